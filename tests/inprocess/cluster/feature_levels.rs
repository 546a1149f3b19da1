//! Feature levels in a cluster of mixed versions. The cluster runs at the highest level that all
//! members support, and refuses a binary below that level.

use crate::inprocess::eventually;
use crate::support::free_address;
use crate::support::node;
use keepfs::cluster::Cluster as _;
use keepfs::error::Error;
use keepfs::node::{Failure, Node, NodeConfig, Program, Start};
use keepfs::tree::{Command, Level, Refusal, Reply};
use std::time::Duration;
use tempfile::TempDir;

struct Host {
    name: &'static str,
    listen: String,
    data: TempDir,
    node: Option<Node>,
}

impl Host {
    fn new(name: &'static str) -> Host {
        let free = free_address();
        Host { name, listen: free, data: tempfile::tempdir().unwrap(), node: None }
    }

    fn try_start(&self, level: Level, start: Start) -> Result<Node, Error> {
        self.try_start_as(Program { level, version: format!("0.{level}.0") }, start)
    }

    fn try_start_as(&self, program: Program, start: Start) -> Result<Node, Error> {
        Node::start(NodeConfig {
            program,
            op_timeout: Duration::from_secs(20),
            session_timeout: Duration::from_secs(20),
            election_timeout: Duration::from_secs(1),
            ..node::config(self.name, &self.listen, self.data.path(), start)
        })
    }

    fn start(&mut self, level: Level, start: Start) {
        self.node = Some(self.try_start(level, start).unwrap());
    }

    fn stop(&mut self) {
        self.node.take().unwrap().stop();
    }

    fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    fn level(&self) -> Level {
        self.node().tree().level()
    }

    fn probe(&self, level: Level) -> Result<Reply, Failure> {
        let node = self.node();
        let command = Command::Probe { level };
        node.wait_for_session().and_then(|session| node.submit_and_wait(session, command))
    }

    /// Returns each member's version and level, as this replica's status reports them.
    fn versions(&self) -> Vec<Option<(String, Level)>> {
        let members = self.node().status().members.into_iter();
        members.map(|member| Some((member.version?, member.level?))).collect()
    }
}

fn cluster(levels: [Level; 3]) -> [Host; 3] {
    let _ = env_logger::try_init(); // Set RUST_LOG=info and pass --nocapture to see the logs.
    let mut hosts = ["a", "b", "c"].map(Host::new);
    let list = hosts.each_ref().map(|host| (host.name.to_owned(), host.listen.clone()));
    let bootstrap = || Start::Bootstrap(list.to_vec());

    // The other two would raise the level without `a`, should it be slow to connect.
    hosts[0].start(levels[0], bootstrap());
    hosts[1].start(levels[1], bootstrap());
    eventually("a has reported its version", || matches!(hosts[0].versions()[..], [Some(_), ..]));
    hosts[2].start(levels[2], bootstrap());
    hosts
}

fn expected_versions(levels: [Level; 3]) -> Vec<Option<(String, Level)>> {
    levels.into_iter().map(|level| Some((format!("0.{level}.0"), level))).collect()
}

/// U1, U2: the level rises once every member, online or not, supports it. Until then every replica
/// refuses newer commands.
#[test]
fn the_level_rises_when_all_members_support_it() {
    let mut hosts = cluster([6, 7, 7]);
    eventually("all members have reported their version", || {
        hosts.iter().all(|host| host.versions() == expected_versions([6, 7, 7]))
    });
    for host in &hosts {
        assert_eq!(host.probe(7), Err(Failure::Refused(Refusal::TooNew)), "{}", host.name);
        assert_eq!(host.probe(6), Ok(Reply::Done), "{}", host.name);
    }
    // An offline member still holds the level back.
    hosts[0].stop();
    eventually("a is unreachable", || {
        hosts[1..].iter().all(|host| !host.node().status().members[0].reachable)
    });
    // The leader considers a raise whenever it applies an entry, so before the second of these.
    (0..2).for_each(|_| assert_eq!(hosts[1].probe(6), Ok(Reply::Done)));
    assert_eq!(hosts[1].level(), 6);
    assert_eq!(hosts[1].versions(), expected_versions([6, 7, 7]));
    hosts[0].start(8, Start::Existing);
    eventually("the level is 7", || hosts.iter().all(|host| host.level() == 7));
    for host in &hosts {
        assert_eq!(host.probe(7), Ok(Reply::Done), "{}", host.name);
        assert_eq!(host.probe(8), Err(Failure::Refused(Refusal::TooNew)), "{}", host.name);
    }
    assert_eq!(hosts[2].versions(), expected_versions([8, 7, 7]));
}

/// U3: a binary below the cluster's level can neither restart nor join, and reports why.
#[test]
fn an_older_binary_is_refused_with_an_explanation() {
    let mut hosts = cluster([7, 7, 7]);
    eventually("the level is 7", || hosts.iter().all(|host| host.level() == 7));

    // The old binary learns the level from its own log or from its peers.
    hosts[1].stop();
    hosts[1].start(6, Start::Existing);
    let failure = || hosts[1].node().failed().unwrap_or_default();
    eventually("the older binary stops", || !failure().is_empty());
    assert!(
        failure().contains("written by a newer keepfs (level 7; this version supports up to 6)"),
        "{:?}",
        failure()
    );
    assert!(hosts[1].node().was_refused());
    assert_eq!(hosts[0].probe(7), Ok(Reply::Done), "the other replicas should keep working");
    hosts[1].stop();

    let mut new = Host::new("new");
    let join = Start::Join(vec![hosts[0].listen.clone()]);
    let refused = new.try_start(6, join.clone()).map(drop).unwrap_err().to_string();
    assert!(refused.contains("new runs an older keepfs (level 6)"), "{refused}");
    new.start(7, join);
    eventually("the new member has reported its version", || {
        new.versions().last() == Some(&Some(("0.7.0".to_owned(), 7)))
    });

    hosts[1].start(7, Start::Existing);
    eventually("the replica works again with a current binary", || {
        hosts[1].probe(7) == Ok(Reply::Done)
    });
}

/// U1, U3: a new cluster does not wait for an initial member that has never run. If that member
/// arrives with an older binary, it stops.
#[test]
fn a_majority_of_a_new_cluster_raises_the_level() {
    let mut hosts = ["a", "b", "c"].map(Host::new);
    let list = hosts.each_ref().map(|host| (host.name.to_owned(), host.listen.clone()));
    let bootstrap = || Start::Bootstrap(list.to_vec());
    hosts[0].start(8, bootstrap());
    hosts[1].start(7, bootstrap());
    eventually("the level is 7", || hosts[..2].iter().all(|host| host.level() == 7));
    assert_eq!(hosts[0].versions()[2], Some(("unknown".to_owned(), 7)));

    hosts[1].stop();
    hosts[1].start(8, Start::Existing);
    eventually("the level is 8", || hosts[..2].iter().all(|host| host.level() == 8));

    hosts[2].start(7, bootstrap());
    eventually("the older binary stops", || hosts[2].node().failed().is_some());
    let failure = hosts[2].node().failed().unwrap();
    assert!(failure.contains("written by a newer keepfs (level 8;"), "{failure}");
    assert_eq!(hosts[0].probe(8), Ok(Reply::Done));

    hosts[2].stop();
    hosts[2].start(8, Start::Existing);
    eventually("all members have the same state", || {
        let digest = hosts[0].node().status().digest;
        hosts.iter().all(|host| {
            host.versions() == expected_versions([8; 3]) && host.node().status().digest == digest
        })
    });
}

#[test]
fn a_member_that_dies_before_it_reports_its_version_does_not_hold_the_level_back() {
    let mut hosts = ["a", "b", "c"].map(Host::new);
    let list = hosts.each_ref().map(|host| (host.name.to_owned(), host.listen.clone()));
    let bootstrap = || Start::Bootstrap(list.to_vec());
    // The leader records this for a member that is slow to report its version.
    let unreported = Program { level: 6, version: "unknown".to_owned() };
    hosts[2].node = Some(hosts[2].try_start_as(unreported, bootstrap()).unwrap());
    hosts[0].start(7, bootstrap());
    eventually("a has reported its version", || matches!(hosts[0].versions()[..], [Some(_), ..]));
    hosts[1].start(7, bootstrap());
    eventually("b has reported its version", || hosts[0].versions()[1].is_some());

    hosts[2].stop();
    eventually("the level is 7", || hosts[..2].iter().all(|host| host.level() == 7));
}
