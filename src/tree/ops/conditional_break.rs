//! Breaks a lock only if it has not been granted again since an operator looked at it.

use crate::tree::txn::Txn;
use crate::tree::{Command, Ino, Refusal, Reply, Zxid};
use bincode::{Decode, Encode};

/// An [`Command::BreakLock`] with a condition. Like `keepfs unlock`, it is open to observers unless
/// their root is squashed.
#[derive(Encode, Decode)]
pub(crate) struct ConditionalBreak {
    pub ino: Ino,
    /// The largest fencing token of the holders. Any later grant has a larger one.
    pub token: Zxid,
}

impl Txn<'_> {
    /// Runs a [`ConditionalBreak`].
    ///
    /// # Errors
    /// `NotFound` if the lock is not held, `Stale` if it has another token.
    pub fn execute_conditional_break(
        &mut self,
        request: ConditionalBreak,
    ) -> Result<Reply, Refusal> {
        let ConditionalBreak { ino, token } = request;
        if !self.tree.session_may_read(self.live_session()?, ino) {
            return Err(Refusal::Squashed);
        }

        let newest = self.tree.locks.of(ino).iter().filter_map(|lock| lock.token).max();
        if newest.ok_or(Refusal::NotFound)? != token {
            return Err(Refusal::Stale);
        }
        self.execute(&Command::BreakLock { ino })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::znodes::tests::fixture::Fixture;
    use crate::tree::{
        Command, Lock, LockMode, OBSERVER_PREFIX, ReplicaId, SQUASH_XATTR, SessionId, TicketInfo,
        XattrMode,
    };

    /// Takes a shared lock, and returns the command that breaks it.
    fn share(fixture: &mut Fixture, owner: u64) -> Command {
        let (ino, mode) = (Ino::ROOT, LockMode::Shared);
        let who = TicketInfo { pid: 1, uid: 0, command: Box::default() };
        let lock = Lock { ino, owner, start: 0, end: u64::MAX, mode, wait: false, who };
        fixture.apply(fixture.mount, Command::Lock(lock)).unwrap();
        ConditionalBreak { ino, token: fixture.tree.zxid() }.to_command()
    }

    #[test]
    fn a_holder_that_joined_a_shared_lock_prevents_the_break() {
        let mut fixture = Fixture::new();
        let (early, late) = (share(&mut fixture, 1), share(&mut fixture, 2));
        assert_eq!(fixture.apply(fixture.mount, early), Err(Refusal::Stale));
        assert_eq!(fixture.tree.lock_count(), 2);
        assert_eq!(fixture.apply(fixture.mount, late.clone()), Ok(Reply::Done));
        assert_eq!(fixture.apply(fixture.mount, late), Err(Refusal::NotFound));
    }

    #[test]
    fn an_observer_breaks_a_lock_unless_root_is_squashed() {
        let mut fixture = Fixture::new();
        let (host, client, replica) = (b"b"[..].into(), OBSERVER_PREFIX.into(), ReplicaId(1));
        let open = Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };
        fixture.apply(SessionId::NONE, open).unwrap();
        let observer = SessionId(fixture.tree.zxid());
        let command = share(&mut fixture, 1);
        for (setting, expected) in [(b"1", Err(Refusal::Squashed)), (b"0", Ok(Reply::Done))] {
            let (name, value) = (SQUASH_XATTR.into(), setting[..].into());
            let squash = Command::SetXattr { ino: Ino::ROOT, name, value, how: XattrMode::Set };
            fixture.apply(fixture.mount, squash).unwrap();
            assert_eq!(fixture.apply(observer, command.clone()), expected);
        }
    }
}
