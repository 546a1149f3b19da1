//! A replica that records the cut-over, and members whose ports the test opens.

use crate::cluster::following::{Digests, EnsembleMember, FollowPhase, FollowStatus};
use crate::error::Error;
use crate::tree::Zxid;
use crate::zookeeper::follow::cut_over::readiness::Readiness;
use crate::zookeeper::follow::cut_over::replica::{Ending, View};
use crate::zookeeper::follow::cut_over::{Options, Replica, run};
use crate::zookeeper::follow::learner::Committed;
use crate::zookeeper::follow::learner::tests::leader::zxid;
use std::cell::RefCell;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU8, Ordering};

/// Returns voters with closed ports, on a loopback address that no other test uses.
pub fn voters(count: u64) -> Vec<EnsembleMember> {
    static HOSTS: AtomicU8 = AtomicU8::new(1);
    let host =
        format!("127.36.{}.{}", std::process::id() as u8, HOSTS.fetch_add(1, Ordering::Relaxed));
    let ports: Vec<_> = (0..2 * count).map(|_| TcpListener::bind((&*host, 0)).unwrap()).collect();
    let address = |index: u64| ports[index as usize].local_addr().unwrap().to_string();
    let voter = |index: u64| EnsembleMember {
        id: index + 1,
        quorum: address(2 * index),
        election: address(2 * index + 1),
        clients: None,
        is_voter: true,
        config: None,
    };
    let voters = (0..count).map(voter).collect();

    // The child of another test may share the descriptors.
    for port in ports {
        rustix::net::shutdown(port, rustix::net::Shutdown::Both).unwrap();
    }
    voters
}

pub struct MockReplica {
    pub view: RefCell<View>,
    pub readiness: Readiness,
    /// The zxids of the transactions that came with the cut-over.
    pub applied: RefCell<Option<Vec<Zxid>>>,
}

impl MockReplica {
    /// Follows three stopped voters, and has their fifth transaction.
    pub fn new() -> MockReplica {
        let following = FollowStatus {
            phase: FollowPhase::Stopped,
            reason: None,
            zxid: Some(zxid(5)),
            behind: None,
            heard_secs_ago: 0,
            digests: Digests::Agree,
            members: voters(3),
        };
        let view = View {
            following: Some(following),
            has_quorum: true,
            has_listener: true,
            voters: 2,
            down: Vec::new(),
        };
        MockReplica {
            view: RefCell::new(view),
            readiness: Readiness::default(),
            applied: RefCell::default(),
        }
    }

    pub fn change(&self, change: impl FnOnce(&mut FollowStatus)) {
        change(self.view.borrow_mut().following.as_mut().unwrap());
    }

    pub fn member(&self, index: usize) -> EnsembleMember {
        self.view.borrow().following.as_ref().unwrap().members[index].clone()
    }

    /// Cuts over, and returns the zxids that were applied for it.
    #[track_caller]
    pub fn accept(&self, options: &Options) -> Vec<Zxid> {
        run(self, options, &|_| {}).unwrap();
        self.applied.take().unwrap()
    }

    #[track_caller]
    pub fn assert_refuses(&self, options: &Options, expected: &str) {
        let refusal = run(self, options, &|_| {}).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
        assert_eq!(*self.applied.borrow(), None);
    }
}

impl Replica for MockReplica {
    fn readiness(&self) -> Result<Readiness, Error> {
        Ok(self.readiness.clone())
    }

    fn view(&self) -> Result<View, Error> {
        Ok(self.view.borrow().clone())
    }

    fn finish(&self, ending: &Ending, transactions: &[Vec<u8>]) -> Result<Zxid, Error> {
        let zxid_of = |bytes: &Vec<u8>| Committed::new(bytes.clone()).unwrap().zxid;
        let zxids: Vec<Zxid> = transactions.iter().map(zxid_of).collect();
        let last = zxids.last().copied().unwrap_or(ending.after);
        self.applied.replace(Some(zxids));
        Ok(last)
    }
}
