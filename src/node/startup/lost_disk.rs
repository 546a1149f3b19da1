//! Keeps an initial member that has lost its disk from running a second cluster.
//!
//! Its start looks like the first one. But the members of its cluster still dial it, with the same
//! key and under its name. So it listens for them before it bootstraps, and one call is enough to
//! refuse the start.
//!
//! A cluster that runs already is stopped only if its one replica has bootstrapped it, and the
//! calls show that the other cluster is in use.

use super::cluster_id::Origin;
use crate::disk::permissions;
use crate::error::Error;
use crate::node::shared::Shared;
use crate::tree::BackupOrigin;
use log::{info, warn};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a replica listens before it bootstraps. Members dial once a second.
const LISTENING_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The file in the data directory that tells the first start that no other host has the key.
const NEW_KEY_FILE: &str = "new-key";
/// The file in the data directory that says why the replica was stopped.
const REFUSED_FILE: &str = "refused";

/// Spares the first start in `data` the listening, because its key has just been generated.
pub(crate) fn note_new_key(data: &Path) -> Result<(), Error> {
    let path = data.join(NEW_KEY_FILE);
    permissions::write(&path, b"").map_err(Error::file("write", path))
}

/// Gives the members of an existing cluster time to call. The transport must run, and the driver
/// must not.
///
/// Fails if a sole initial member is refused. One of several is left to fail as a running node,
/// after which it tries to join the others.
pub(super) fn listen(shared: &Shared) -> Result<(), Error> {
    let has_new_key = fs::remove_file(shared.data.join(NEW_KEY_FILE)).is_ok();

    if !has_new_key && !is_skipped_by_test() {
        info!("listening for members of an existing cluster before creating one");
        let deadline = Instant::now() + LISTENING_TIME;
        while shared.failed().is_none() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    let is_alone = shared.services.identity.lock().members.len() == 1;
    shared.failed().filter(|_| is_alone).map_or(Ok(()), |why| Err(Error::Refused(why.clone())))
}

fn is_skipped_by_test() -> bool {
    cfg!(feature = "testing") && std::env::var("TEST_QUICK_BOOTSTRAP").is_ok_and(|it| it == "1")
}

/// Handles a call from `caller`, whose `cluster` has a member with this replica's name and address.
pub(crate) fn handle_call(shared: &Shared, caller: &str, cluster: u128) {
    let name = &shared.config.name;
    let rejoin = format!(
        "If {name} has lost its data, run `keepfs member replace {name}` on {caller}, and start \
         {name} with an empty data directory and `join` in place of `bootstrap`"
    );

    if shared.services.identity.lock().cluster.is_none() {
        return shared.fail_as_rejected(format!(
            "cannot create a cluster: {caller} runs one that has {name} as a member. {rejoin}. To \
             create a new cluster, stop all replicas of the old one first"
        ));
    }
    if !may_be_second_cluster(shared) {
        return;
    }

    let mut callers = shared.published.foreign_callers.lock();
    if !callers.record(cluster, caller, Instant::now()) {
        return;
    }

    let file = shared.data.join(REFUSED_FILE);
    let reason = format!(
        "{name} has created a second cluster: {caller} runs one that has {name} as a \
         member. {rejoin}. What was written here is only in the present directory. To keep this \
         cluster instead, stop all replicas of the other one, and remove {}",
        file.display()
    );

    if let Err(error) = permissions::replace_file(&file, reason.as_bytes()) {
        warn!("{}", Error::file("write", file)(error));
    }
    shared.fail_as_rejected(reason);
}

/// Returns `false` if a replica has joined this cluster, or an operator has recovered into it.
fn may_be_second_cluster(shared: &Shared) -> bool {
    // Without a session, the tree may be in the middle of its log, where it had only one member.
    if shared.own_client.lease.session().is_none() {
        return false;
    }

    let tree = shared.tree.read();
    tree.cluster().is_some_and(|cluster| Origin::Alone.is_of(cluster))
        && tree.members().len() == 1
        && tree.backup_origin() == BackupOrigin::Own
}

/// Fails if the replica in `data` was stopped as a second cluster. Otherwise a restart would serve
/// again until the next calls.
pub(super) fn check_not_stopped(data: &Path) -> Result<(), Error> {
    let file = data.join(REFUSED_FILE);

    match fs::read_to_string(&file) {
        Ok(reason) => Err(Error::Refused(reason)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::file("read", file)(error)),
    }
}
