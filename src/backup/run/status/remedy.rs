//! What an operator can do about a finding on a backup node.

use crate::tree::UNREVIEWED;
use crate::util::escape;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    Resume,
    StartHost,
    EditStrategy,
    Accept,
    Review,
    Schedule,
    Run,
    /// A run has failed, for any cause.
    RunAgain,
    Store,
    Drill,
    /// No copy is intact.
    ReplaceData,
    CompleteCopies,
    ReachBucket,
    /// The replicas that hold the node lack the bucket.
    HoldAtBucket,
    /// The bucket has a snapshot of unknown origin.
    ForgetInBucket,
    /// A replica has one.
    RebuildCatalog,
    Prune,
    MakeRecoveryKey,
    /// Other users can read the cluster key.
    ProtectKey,
}

impl Remedy {
    pub fn describe(self, node: &str) -> String {
        let directory = format!("/backup/node/{node}");
        let node = escape::argument(node);

        match self {
            Remedy::Resume => {
                format!("restore its data on its host, and then run `keepfs backup resume {node}`")
            }
            Remedy::StartHost => format!(
                "start its host; if that is gone for good, restore the node on another one, and \
                 write its name into {directory}/host in the tree"
            ),
            Remedy::EditStrategy => {
                format!("correct {directory}/strategy in the tree, or the strategy that it names")
            }
            Remedy::Accept => format!("if that is intended, run `keepfs backup accept {node}`"),
            Remedy::Review => {
                format!("on a replica, remove {directory}/{UNREVIEWED} in the tree to accept it")
            }
            Remedy::Schedule => format!(
                "give it a task or a stream; to do without it, run `keepfs backup delete {node}`"
            ),
            Remedy::Run => format!("when its source is ready, run `keepfs backup run {node}`"),
            Remedy::RunAgain => {
                format!("correct the cause if it lasts, and run `keepfs backup run {node}`")
            }
            Remedy::Store => "check the program that writes this backup, and run it again".into(),
            Remedy::Drill => format!("correct the cause, and run `keepfs backup drill {node}`"),
            Remedy::ReplaceData => format!(
                "start any replica that is down. Otherwise make a new backup, run `keepfs backup \
                 forget {node}@SNAPSHOT` for each one that fails `keepfs backup verify \
                 {node}@SNAPSHOT`, and then `keepfs backup prune {node}`"
            ),
            Remedy::CompleteCopies => {
                "`keepfs backup matrix` names the replicas: start them, or free space there".into()
            }
            Remedy::ReachBucket => "check the bucket, its credentials and the network".into(),
            Remedy::HoldAtBucket => format!(
                "give the bucket to a replica that holds the node, or set `copies` in \
                 {directory}/strategy to the number of replicas; a full replica holds none"
            ),
            Remedy::ForgetInBucket => {
                "restore what you need from it with restic, and run `restic forget` on it".into()
            }
            Remedy::RebuildCatalog => format!(
                "run `keepfs backup rebuild-catalog --yes` to add it; if that does not list it, \
                 restore what you need with restic, and delete its file in \
                 backup/node/{node}/snapshots in that replica's data directory"
            ),
            Remedy::Prune => format!("correct the cause, and run `keepfs backup prune {node}`"),
            Remedy::ProtectKey => format!(
                "in the tree, give {directory}/backup the owner root and remove `readers` \
                 beside it, and then replace the key with `keepfs key rotate`"
            ),
            Remedy::MakeRecoveryKey => format!(
                "on its host, run `keepfs backup key recovery-key {node}`, and store the result"
            ),
        }
    }
}
