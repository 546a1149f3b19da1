//! The command's refusals, and a cut-over that it witnesses.

use super::fixture::MockReplica;
use crate::cluster::following::{Digests, FollowPhase};
use crate::cluster::health::{ListenerFeature, ListenerOffer};
use crate::zookeeper::follow::cut_over::readiness::offer_of;
use crate::zookeeper::follow::cut_over::{Jvm, Options, run};
use crate::zookeeper::follow::learner::tests::leader::{lead, zxid};
use crate::zookeeper::settings::Settings;
use std::cell::{Cell, RefCell};
use std::fs;
use std::net::TcpListener;
use std::path::Path;

fn forced() -> Options {
    Options { force: true, ..Options::default() }
}

fn waiting() -> Options {
    Options { wait: true, ..forced() }
}

/// Returns a server that was started in `directory`, with the `zoo.cfg` there.
fn jvm(option: &str, directory: &Path) -> Jvm {
    let arguments = ["java", option, "zoo.cfg"].map(String::from).to_vec();
    Jvm { arguments, working_directory: directory.to_owned() }
}

/// Returns the directory of a server that has this id and lists itself at the wildcard address.
fn server_directory(id: u64, quorum_port: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let settings = format!(
        "dataDir={}\nclientPort=2181\nserver.{id}=0.0.0.0:{quorum_port}:1\nserver.9=other:2:3\n",
        path.display()
    );

    fs::create_dir(path.join("version-2")).unwrap();
    // The import refuses such a script. The cut-over must still find and compare the server.
    fs::write(path.join("java.env"), "JVMFLAGS=$(cat flags)").unwrap();
    fs::write(path.join("myid"), id.to_string()).unwrap();
    fs::write(path.join("zoo.cfg"), settings).unwrap();
    directory
}

#[test]
fn a_jvm_is_found_by_its_data_directory_and_else_the_operator_is_asked() {
    let mut replica = MockReplica::new();
    replica.readiness.offers.insert("a".into(), offer_of(&Settings::default()));
    let quorum = replica.member(1).quorum;
    let port = quorum.rsplit_once(':').unwrap().1;

    for (situation, id, port, refusal) in [
        ("a member", 2, port, "on a, set zookeeper_skip_acl"),
        ("a server with another id", 7, port, "run the command on a host of ZooKeeper"),
        ("a server of another ensemble", 2, "4", "run the command on a host of ZooKeeper"),
    ] {
        println!("{situation}");
        let directory = server_directory(id, port);
        let jvms = vec![jvm("-Dzookeeper.skipACL=yes", directory.path())];
        let declining = Options { jvms, confirm: Some(|_| Ok(false)), ..waiting() };
        replica.assert_refuses(&declining, refusal);
    }

    // The settings of another ensemble are no reason to refuse.
    let other = server_directory(2, "4");
    let settings = other.path().join("zoo.cfg");
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + "ssl.crl=true\n").unwrap();

    let told = RefCell::new(String::new());
    let jvms = vec![jvm("-Xmx1g", other.path())];
    let agreeing = Options { jvms, confirm: Some(|_| Ok(true)), ..waiting() };
    run(&replica, &agreeing, &|line| told.borrow_mut().push_str(line)).unwrap();
    assert!(told.take().contains("nothing was compared"));
}

#[test]
fn a_jvm_is_compared_through_the_imported_copy_of_its_settings() {
    let mut replica = MockReplica::new();
    replica.readiness.offers.insert("a".into(), offer_of(&Settings::default()));
    let directory = server_directory(1, "4");
    let original = directory.path().join("zoo.cfg");
    let copy = directory.path().join("copy.cfg");

    fs::copy(&original, &copy).unwrap();
    fs::write(&original, fs::read_to_string(&copy).unwrap() + "ssl.crl=true\n").unwrap();
    replica.change(|it| it.members[0].config = Some(copy.display().to_string()));

    let jvms = vec![jvm("-Dzookeeper.skipACL=yes", directory.path())];
    replica.assert_refuses(&Options { jvms, ..waiting() }, "on a, set zookeeper_skip_acl");
}

#[test]
fn a_replica_that_cannot_take_over_refuses() {
    let replica = MockReplica::new();
    replica.assert_refuses(&Options::default(), "writes after zxid 0x300000005 may be missing");

    replica.change(|it| it.digests = Digests::Diverged);
    replica.assert_refuses(&Options::default(), "the digest of /zk differs");
    assert!(replica.accept(&forced()).is_empty());

    replica.view.borrow_mut().has_quorum = false;
    replica.assert_refuses(&forced(), "keepfs has no quorum");
    replica.change(|it| it.zxid = None);
    replica.assert_refuses(&forced(), "no complete copy");
    replica.view.borrow_mut().has_listener = false;
    replica.assert_refuses(&forced(), "would serve no ZooKeeper clients");
    replica.view.borrow_mut().following = None;
    replica.assert_refuses(&forced(), "follows no ZooKeeper ensemble");
}

#[test]
fn a_member_that_may_run_is_refused_even_with_force() {
    let replica = MockReplica::new();
    let dead = |id| Options { dead: vec![id], ..forced() };
    for address in [replica.member(1).election, replica.member(1).quorum] {
        let _port = TcpListener::bind(address).unwrap();
        replica.assert_refuses(&dead(2), "ZooKeeper still runs on server.2");
    }

    let replica = MockReplica::new();
    replica.change(|it| it.members[2].election = "no port".into());
    replica.assert_refuses(&forced(), "if it is down for good, give --dead 3");
    replica.assert_refuses(&dead(4), "the ensemble has no server.4");
    assert!(replica.accept(&dead(3)).is_empty());
}

#[test]
fn a_witnessed_cut_over_applies_what_the_tree_lacks() {
    let replica = MockReplica::new();
    replica.change(|it| it.phase = FollowPhase::Live);
    let open = |index| TcpListener::bind(replica.member(index).election).unwrap();
    let elections = RefCell::new(Vec::from_iter((0..3).map(open)));
    let quorum_port = TcpListener::bind(replica.member(0).quorum).unwrap();
    let leader = RefCell::new(Some(lead(quorum_port, zxid(5))));

    let operator = |line: &str| {
        if line.starts_with("ready") && elections.borrow().len() == 3 {
            assert!(line.contains("stop server.2") && line.contains("then the leader, server.1"));
            leader.borrow().as_ref().unwrap().send(zxid(6)).unwrap();
            elections.borrow_mut().truncate(1);
        } else if line.contains("now stop server.1") {
            leader.take();
            elections.take();
        }
    };
    let report = run(&replica, &Options { wait: true, ..Options::default() }, &operator).unwrap();
    let report = report.to_string();
    assert!(report.contains("at zxid 0x300000006;") && report.contains("lost its quorum"));
    assert_eq!(replica.applied.take(), Some(vec![zxid(6)]));
}

#[test]
fn the_wait_begins_before_the_members_run_and_refuses_an_unwitnessed_end() {
    let replica = MockReplica::new();
    let elections = RefCell::new(Vec::new());
    let has_started = Cell::new(false);
    let operator = |line: &str| {
        if line.contains("looking for ZooKeeper's leader") {
            elections.take();
        } else if line.contains("start its stopped members again") && !has_started.replace(true) {
            let open = |index| TcpListener::bind(replica.member(index).election).unwrap();
            elections.replace(Vec::from_iter((0..3).map(open)));
        }
    };

    let wait = Options { wait: true, ..Options::default() };
    let refusal = run(&replica, &wait, &operator).unwrap_err();
    assert!(has_started.get() && refusal.to_string().contains("may be missing"), "{refusal}");
}

#[test]
fn a_reconfiguration_ends_the_wait() {
    let replica = MockReplica::new();
    let _port = TcpListener::bind(replica.member(0).election).unwrap();
    let reconfigure = |_: &str| replica.change(|it| it.members.truncate(2));
    let refusal = run(&replica, &waiting(), &reconfigure).unwrap_err();
    assert!(refusal.to_string().contains("members have changed"), "{refusal}");
}

#[test]
fn replicas_that_would_not_serve_are_named() {
    let mut replica = MockReplica::new();
    replica.view.borrow_mut().down = vec!["c".into()];
    replica.readiness.offers.insert("b".into(), ListenerOffer::default());

    let reason = "c is down, b lacks the setting `zookeeper`";
    replica.assert_refuses(&Options::default(), reason);
    replica.assert_refuses(&waiting(), reason);
    assert!(replica.accept(&Options { fewer_replicas: true, ..waiting() }).is_empty());
}

#[test]
fn force_after_the_stop_warns_of_each_reason() {
    let mut replica = MockReplica::new();
    replica.view.borrow_mut().down = vec!["c".into()];
    replica.readiness.offers.insert("a".into(), offer_of(&Settings::default()));
    replica.readiness.needed.features.insert(ListenerFeature::Sasl);

    let told = RefCell::new(String::new());
    run(&replica, &forced(), &|line| told.borrow_mut().push_str(line)).unwrap();
    let told = told.take();
    assert!(told.contains("c is down") && told.contains("set zookeeper_sasl_users"), "{told}");
}

#[test]
fn logins_and_options_of_the_jvm_that_a_replica_lacks_are_named() {
    let mut replica = MockReplica::new();
    replica.readiness.offers.insert("a".into(), offer_of(&Settings::default()));
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("zoo.cfg").display().to_string();
    fs::write(&config, "dataDir=/absent\nclientPort=2181\n").unwrap();
    replica.change(|it| it.members[0].config = Some(config.clone()));
    assert!(replica.accept(&forced()).is_empty());

    for (option, remedy) in [
        ("-Djute.maxbuffer=5000000", "on a, set zookeeper_max_request_size = 5000000"),
        ("-Dzookeeper.skipACL=yes", "on a, set zookeeper_skip_acl"),
        ("-Dzookeeper.authProvider.1=com.example.Own", "cannot load authentication providers"),
    ] {
        let jvms = vec![jvm(option, directory.path())];
        replica.assert_refuses(&Options { jvms, ..waiting() }, remedy);
    }

    replica.readiness.needed.features.insert(ListenerFeature::Sasl);
    replica.assert_refuses(&waiting(), "on a, set zookeeper_sasl_users");
    assert!(replica.accept(&Options { accept_differences: true, ..waiting() }).is_empty());
}

#[test]
fn members_behind_a_proxy_are_never_ready() {
    let replica = MockReplica::new();
    replica.change(|it| it.phase = FollowPhase::Live);
    let _elections = [0, 1, 2].map(|it| TcpListener::bind(replica.member(it).election).unwrap());
    let _leader = lead(TcpListener::bind(replica.member(0).quorum).unwrap(), zxid(5));
    let _proxy = TcpListener::bind(replica.member(1).quorum).unwrap();

    let operator = |line: &str| assert!(!line.starts_with("ready"), "{line}");
    let refusal = run(&replica, &waiting(), &operator).unwrap_err();
    assert!(refusal.to_string().contains("a proxy would hide its stop"), "{refusal}");
}
