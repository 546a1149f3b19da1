//! Rules on which safety or progress rests. The simulator can take each out, to show that it
//! notices.
//!
//! Without the feature `testing`, [`Rule::holds`] is the constant `true`, so no shipped build has a
//! switch. With it, a rule is out only on a thread that is inside `Rule::without`.
//!
//! `LogIsSyncedAtOpen` is taken out of the model of the disk, and all others out of the real code.
//! Add a rule with each fix of a protocol. If no seed misses it, the simulator lacks a fault or an
//! assertion.

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "one is only in a model"))]
        pub enum Rule {
            $($(#[$doc])* $name,)*
        }

        #[cfg(feature = "testing")]
        impl Rule {
            pub const ALL: &[Rule] = &[$(Rule::$name,)*];
        }
    };
}

rules! {
    /// A leader gives Raft no ReadIndex context twice.
    RoundContextsAreUnique,
    /// A follower acknowledges entries only after they are on its disk.
    AcksFollowSync,
    /// A replica syncs its log when it opens it.
    LogIsSyncedAtOpen,
    /// A leader offers an early commit only of entries that are on its own disk.
    OffersFollowSync,
    /// A barrier waits until the leader has committed what it has offered.
    BarriersWaitBehindOffers,
    /// A reply waits for every mount that may have a read lease.
    RepliesWaitForLeases,
    /// A replica waits out the read leases of a predecessor that has crashed.
    PredecessorsLeasesAreAwaited,
    /// A replica waits out the read lease of an observer that has left.
    AbandonedLeasesAreAwaited,
    /// An observer gives up its read lease when it loses its connection.
    DisconnectRevokesLease,
    /// An observer confirms its own entries like any other.
    OwnEntriesAreUnconfirmed,
    /// A mount shows nothing behind a new name until its kernel has the reply.
    UnansweredNamesHideChanges,
    /// A session's new connection ends its older one.
    NewConnectionEndsOlder,
    /// An observer stops if its history is not its replica's.
    ObserverChecksHistory,
    /// A leader acknowledges a keep-alive only after a round has confirmed it.
    KeepAlivesAwaitRound,
    /// A new leader gives every session a full timeout.
    ElectionRestartsTimeouts,
    /// A session's lease counts from when its keep-alive was sent.
    LeaseCountsFromSending,
    /// A gateway times its sessions while its barriers are only slow.
    SlowGatewayCounts,
    /// After a resume, a gateway waits as long as the reaper before it expires the session.
    ResumeWaitsForOldGateway,
    /// A resumed session keeps at least its timeout.
    ResumeKeepsTimeout,
    /// An election gets the time that the disks need.
    ElectionsWaitForDisks,
    /// A client gets a session however long a commit takes.
    SessionsOutwaitCommits,
}

#[cfg(not(feature = "testing"))]
impl Rule {
    #[inline(always)]
    pub(crate) const fn holds(self) -> bool {
        true
    }
}

#[cfg(feature = "testing")]
thread_local! {
    static TAKEN_OUT: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "testing")]
impl Rule {
    pub(crate) fn holds(self) -> bool {
        TAKEN_OUT.get() != Some(self)
    }

    /// Runs `run` with this rule taken out on the current thread.
    pub fn without<T>(self, run: impl FnOnce() -> T) -> T {
        struct Restore(Option<Rule>);

        impl Drop for Restore {
            fn drop(&mut self) {
                TAKEN_OUT.set(self.0);
            }
        }

        let _restore = Restore(TAKEN_OUT.replace(Some(self)));
        run()
    }
}
