//! Issues, revokes and redeems join tokens. Each operation is committed through the log.

use crate::node::queues::Job;
use crate::node::shared::Shared;
use crate::node::{Cluster, Node};
use crate::peers::identity::{Role, Token};
use crate::peers::{EnrollError, Reason};
use crate::replica::{Answer, Failure};
use crate::tree::{Command, ReadToken, Refusal, Scope, ScopedToken, TOKENS_MAX, TokenTerms, Tree};
use crate::util::oneshot;
use std::time::Duration;

/// How long a handshake waits for a barrier before it calls a denial transient.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// Issues a join token and waits until it is committed.
    ///
    /// # Errors
    /// Returns a message if there is no quorum, there are too many tokens, or `terms` exceed the
    /// limits.
    pub fn issue_token(&self, terms: TokenTerms) -> Result<Token, String> {
        #[cfg(feature = "testing")]
        if terms.mount && std::env::var_os("TEST_SCOPED").is_some() {
            let scope = Scope { write: Some(vec![Scope::TEST_ROOT.into()]), root_squash: false };
            return self.issue_scoped_token(terms, scope, Some(Vec::new()));
        }

        let token = self.new_token(&terms)?;
        self.record_token(token.sealed.claims.id, terms).map(|()| token)
    }

    /// Like [`Node::issue_token`], for a token whose hosts are restricted to `scope`. With
    /// `read`, they get only those paths and the ones that they may write.
    pub(crate) fn issue_scoped_token(
        &self,
        terms: TokenTerms,
        scope: Scope,
        read: Option<Vec<String>>,
    ) -> Result<Token, String> {
        if !terms.mount {
            return Err("a replica gets the cluster key, so its token cannot be restricted: use \
                        --role observer"
                .into());
        }
        let token = self.new_token(&terms)?;

        // A path may just have been created through another replica.
        let barrier = oneshot::call(|done| self.barrier(done));
        barrier.recv().unwrap_or(Err(Failure::Stopping)).map_err(retry_message)?;
        scope.check(&self.tree()).map_err(|error| error.to_string())?;

        let issued = ScopedToken { token: token.sealed.claims.id, terms, scope };
        let Some(read) = read else {
            return self.commit_record(issued.to_command()).map(|()| token);
        };

        let reader = ReadToken { issued, read };
        reader.check(&self.tree()).map_err(|error| error.to_string())?;
        self.commit_record(reader.to_command()).map(|()| token)
    }

    /// Returns a token that is not recorded yet.
    fn new_token(&self, terms: &TokenTerms) -> Result<Token, String> {
        // A session implies a finished bootstrap, and so a membership to take the addresses from.
        self.wait_for_session().map_err(retry_message)?;
        let addresses = self.members().into_iter().map(|member| member.address).collect();
        let role = if terms.mount { Role::Mount } else { Role::Replica };
        Token::new(&self.bulk().keyring(), addresses, role).map_err(|error| error.to_string())
    }

    /// Commits the record of the token with this id.
    pub(crate) fn record_token(&self, token: u64, terms: TokenTerms) -> Result<(), String> {
        self.commit_record(Command::IssueToken { token, terms })
    }

    fn commit_record(&self, issue: Command) -> Result<(), String> {
        match commit(self.shared(), issue) {
            Ok(_) => Ok(()),
            Err(Failure::Refused(Refusal::NoSpace)) => Err(format!(
                "the cluster already has {TOKENS_MAX} tokens; wait for one to expire, or revoke \
                 one that mounts have used"
            )),
            Err(Failure::Refused(Refusal::Invalid)) => Err(format!(
                "the token's lifetime, uses or name are outside the allowed limits; a token has \
                 at most {} uses",
                self.tree().token_uses_max()
            )),
            Err(failure) => Err(retry_message(failure)),
        }
    }

    /// Revokes a token on all replicas and waits for the commit.
    ///
    /// # Errors
    /// Returns a message if the token is unknown or there is no quorum.
    pub fn revoke_token(&self, token: u64) -> Result<(), String> {
        match commit(self.shared(), Command::RevokeToken { token }) {
            Ok(_) => Ok(()),
            Err(Failure::Refused(_)) => Err(rejection_message(&self.tree(), token, None)),
            Err(failure) => Err(retry_message(failure)),
        }
    }
}

/// Commits one use of a token by the host `name`. The log decides whether the use is allowed.
pub(crate) fn redeem(
    shared: &Shared,
    token: u64,
    name: &str,
    joiner: u64,
) -> Result<(), EnrollError> {
    match commit(shared, Command::RedeemToken { token, name: name.into(), joiner }) {
        Ok(_) => Ok(()),
        Err(Failure::Refused(_)) => {
            Err(EnrollError::Refused(rejection_message(&shared.tree.read(), token, Some(name))))
        }
        Err(failure) => Err(EnrollError::Later(retry_message(failure))),
    }
}

/// Classifies why a mount's token is not admitted: it is revoked, this cluster does not know it, or
/// the cause may be transient.
pub(crate) fn classify_denied(shared: &Shared, token: u64) -> Reason {
    if shared.tree.read().token(token).is_some_and(|record| record.revoked) {
        return Reason::Forgotten;
    }
    // A replica that is replaying its log has not seen the token yet.
    let barrier = oneshot::call(|done| shared.queues.send_job(Job::Barrier { done }));
    let is_current = matches!(barrier.recv_timeout(BARRIER_TIMEOUT), Ok(Ok(_)));
    let is_unknown = shared.tree.read().token(token).is_none();
    if is_current && is_unknown { Reason::Cluster } else { Reason::Other }
}

/// Submits a command in the node's own session and waits for the result. Waits for the session
/// first, because the replica may have just started.
pub(crate) fn commit(shared: &Shared, command: Command) -> Answer {
    let session = shared.wait_for_session(&shared.own_client)?;
    let answer = oneshot::call(|done| shared.submit(session, command, done));
    answer.recv().unwrap_or(Err(Failure::Stopping))
}

/// Returns the error message for a failure that may succeed on retry.
pub(super) fn retry_message(failure: Failure) -> String {
    match failure {
        Failure::NoQuorum => {
            "the cluster has no quorum; `keepfs status` shows which replicas are missing".into()
        }
        _ => format!("the cluster is temporarily unavailable; try again ({failure:?})"),
    }
}

/// Explains why the tree rejected an operation on a token.
fn rejection_message(tree: &Tree, token: u64, name: Option<&str>) -> String {
    let Some(record) = tree.token(token) else {
        return format!("the cluster knows no token {token:016x}; it may have expired");
    };
    let required_name =
        record.terms.name.as_deref().filter(|only| name.is_some_and(|name| name != *only));
    match required_name {
        Some(only) => {
            format!("this token is for {only} only: if that is this host, pass `--name {only}`")
        }
        None if record.revoked => "this token is revoked".into(),
        None if record.left == 0 => "this token is used up".into(),
        None => "this token has expired".into(),
    }
}
