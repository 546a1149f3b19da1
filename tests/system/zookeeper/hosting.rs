//! Tests of the listener's settings, its four-letter words, and the hosts that can run it.

use crate::support::cluster::{Cluster, Settings};
use crate::support::shell;
use crate::support::zookeeper::{
    Acl, Client, EventKind, LISTENER_SETTINGS, Mode, Request, WAIT_TIMEOUT, four_letter_word,
    server_mode, start_cluster, start_cluster_as,
};
use crate::support::{KEEPFS, can_mount, eventually, free_address, has_programs};
use std::fs;
use std::net::TcpListener;
use std::path::Path;

#[test]
fn invalid_settings_are_reported_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    // The test run's own variables would be reported as unknown settings.
    let enter = format!("unset ${{!KEEPFS_@}}; cd {}", dir.path().display());
    shell::sh(&format!(
        "{enter}; {KEEPFS} key > key; mkfifo pipe; echo hunter2 | tee open > junk
        chmod 644 open; chmod 600 junk"
    ));
    let check = |lines: &str| {
        let base = "name='a'\ndata='data'\nkey='key'\nlisten='127.0.0.1:1'\n\
                    bootstrap=['a=127.0.0.1:1']\nzookeeper='127.0.0.1:2'";
        fs::write(dir.path().join("settings"), format!("{base}\nzookeeper_{lines}")).unwrap();
        shell::try_sh(&format!("{enter}; {KEEPFS} serve --check --config settings"), WAIT_TIMEOUT)
    };
    let valid = check("words = 'stat, *'");
    assert_eq!(valid.code, Some(0), "{}", valid.err);
    for (lines, expected) in [
        ("tls = '2281'", "HOST:PORT"),
        ("tls = '127.0.0.1:2'", "needs a port of its own"),
        ("tls = '127.0.0.1:3'", "needs zookeeper_certificate"),
        ("tls = '127.0.0.1:3'\nzookeeper_certificate = 'junk'", "has no PEM certificate"),
        ("port_unification = true", "needs zookeeper_certificate"),
        ("kerberos_remove_host = true", "needs zookeeper_keytab"),
        ("keytab = 'pipe'", "not a regular file"),
        ("x509_super_user = 'admin'", "must be a subject"),
        ("client_ca = 'junk'", "needs zookeeper_tls"),
        ("min_session_timeout = '1m'", "(40s) must be at least"),
        ("max_request_size = '1GiB'", "between 4KiB and 16MiB"),
        ("connections_per_address = -1", "line 7"),
        ("words = ['stats']", "\"stats\" is not one of"),
        ("super_digest = 'super:hunter2'", "must be USER:HASH"),
        ("require_auth = ['sasl']", "needs zookeeper_sasl_users"),
        ("sasl_users = 'app=hunter2'", "no such file"),
        ("sasl_users = 'pipe'", "not a regular file"),
        ("sasl_users = 'open'", "chmod 600"),
        ("sasl_users = 'junk'", "line 1 is not USER=PASSWORD"),
    ] {
        let shell::ScriptResult { code, err, .. } = check(lines);
        assert_eq!((code, err.lines().count()), (Some(2), 1), "{lines}: {err}");
        assert!(err.contains(expected) && !err.contains("hunter2"), "{lines}: {err}");
    }
}

#[test]
fn pem_files_are_read_as_editors_leave_them_or_their_fault_is_named() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let enter = format!("unset ${{!KEEPFS_@}}; cd {}", dir.path().display());
    shell::sh(&format!(
        "{enter}; {KEEPFS} key > key; printf '\\357\\273\\277' > mark
        new() {{ openssl req -x509 -nodes -subj /CN=$1 -keyout $1.key -out $1.crt -newkey ${{@:2}}; }}
        curve='ec -pkeyopt ec_paramgen_curve'
        new a $curve:P-256; new b rsa:2048; new p521 $curve:P-521; new short rsa:1024"
    ));
    let settings = "name='a'\ndata='data'\nkey='key'\nlisten='127.0.0.1:1'\n\
                    bootstrap=['a=127.0.0.1:1']\nzookeeper_tls='127.0.0.1:2'\n\
                    zookeeper_certificate='server'\nzookeeper_client_ca='ca'";
    fs::write(dir.path().join("settings"), settings).unwrap();

    let good = "cat a.crt a.key";
    for (server, ca, code, expected) in [
        ("cat mark a.crt b.crt mark a.key", "cat p521.crt mark b.crt", 0, "CA number 1"),
        ("head -c -1 a.crt; cat a.key", r"printf '\351\n'; sed 's/.*/  &\r/' a.crt", 0, ""),
        ("cat p521.crt p521.key", good, 2, "the private key uses the curve P-521"),
        ("cat p521.crt; openssl ec -in p521.key", good, 2, "uses the curve P-521"),
        ("cat short.crt short.key", good, 2, "RSA of 2048"),
        ("cat b.crt a.crt a.key", good, 2, "does not belong to the first certificate"),
        ("cat a.crt", good, 2, "no PEM private key"),
        ("cat a.crt; head -n 2 a.key", good, 2, "no END line"),
        ("cat a.crt; openssl ec -in a.key -aes128 -passout pass:abcd", good, 2, "is encrypted"),
        ("cat a.crt a.key | iconv -t UTF-16", good, 2, "is UTF-16"),
        (good, "cat p521.crt", 0, "because its key uses the curve P-521"),
        (good, "cat short.crt", 0, "RSA of 2048"),
    ] {
        shell::sh(&format!("{enter}; ({server}) > server; ({ca}) > ca"));
        let check = format!("{enter}; {KEEPFS} serve --check --config settings");
        let ran = shell::try_sh(&check, WAIT_TIMEOUT);

        assert!(ran.code == Some(code) && ran.err.contains(expected), "{server}, {ca}: {ran:?}");
    }
}

#[test]
fn up_fails_on_a_taken_port_and_serves_on_a_free_one() {
    if !can_mount() {
        return;
    }
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let (at, listen) = (dir.path().display(), free_address());
    let up = format!(
        "KEEPFS_RUN={at}/run exec {KEEPFS} up {at}/mount --data {at}/data --listen {listen} \
         --zookeeper"
    );
    let taken = TcpListener::bind(free_address()).unwrap();
    let taken_address = taken.local_addr().unwrap().to_string();
    let failed = shell::try_sh(&format!("{up} {taken_address}"), WAIT_TIMEOUT);
    assert!(failed.code == Some(1) && failed.err.contains(&taken_address), "{}", failed.err);

    let mut daemon = shell::background(&format!("{up} {address}"));
    eventually("it serves", WAIT_TIMEOUT, || {
        server_mode(&address).as_deref() == Some("standalone")
    });
    assert!(four_letter_word(&address, "dump").unwrap().contains("not in the whitelist"));
    daemon.signal_and_wait(libc::SIGTERM, WAIT_TIMEOUT);
}

#[test]
fn four_letter_words_describe_clients_and_their_watches() {
    if !can_mount() {
        return;
    }
    let settings = [LISTENER_SETTINGS, &[("KEEPFS_ZOOKEEPER_WORDS", "*")]].concat().leak();
    let cluster = start_cluster_as(Path::new(KEEPFS), 1, settings);
    let address = cluster.zookeeper(0);
    let mut client = Client::connect(address);
    client.create("/member", b"", Mode::Ephemeral);
    client.call(Request::get("/member").watched()).unwrap();
    let (session, peer) = (client.session.id, client.socket().local_addr().unwrap());
    for (word, expected) in [
        ("isro", "rw"),
        ("srvr", "Mode: standalone\nNode count: 5\n"),
        ("mntr", "zk_watch_count\t1\n"),
        ("mntr", "zk_ephemerals_count\t1\n"),
        ("conf", &address.replace("127.0.0.1:", "clientPort=")),
        ("envi", "\nzookeeper.version=3.9."),
        ("dirs", "\nlogdir_size: "),
        ("stat", &format!(" /{peer}[1](queued=0,")),
        ("cons", &format!("sid={session:#x},lop=GETD,")),
        ("dump", &format!("Sessions with Ephemerals (1):\n{session:#x}:\n\t/member\n")),
        ("wchs", "1 connections watching 1 paths"),
        ("wchp", &format!("/member\n\t{session:#x}\n")),
        ("crst", "reset"),
        ("cons", &format!("recved=0,sent=0,sid={session:#x}")),
        ("srst", "reset"),
        ("srvr", "Latency min/avg/max: 0/0.0000/0\n"),
    ] {
        let answer = four_letter_word(address, word).unwrap();
        assert!(answer.contains(expected), "{word} lacks {expected:?}:\n{answer}");
    }
}

#[test]
fn a_replica_that_restarts_without_a_listener_withdraws_its_address() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster_as(Path::new(KEEPFS), 3, publishing());
    let lists = |cluster: &Cluster, count| {
        let conf = four_letter_word(cluster.zookeeper(0), "conf").unwrap();
        conf.matches(":participant;").count() == count
    };
    eventually("three servers are listed", WAIT_TIMEOUT, || lists(&cluster, 3));
    cluster.replicas[2].stop();
    cluster.replicas[2].zookeeper = None;
    cluster.run(&[2]);
    eventually("two servers are listed", WAIT_TIMEOUT, || lists(&cluster, 2));

    // One replica's withdrawal takes the other's address too, which is announced again.
    for index in 0..2 {
        cluster.replicas[index].stop();
        cluster.replicas[index].settings = LISTENER_SETTINGS;
        cluster.run(&[index]);
        eventually("it serves again", WAIT_TIMEOUT, || {
            server_mode(cluster.zookeeper(index)).is_some()
        });
        eventually("its address is withdrawn", WAIT_TIMEOUT, || lists(&cluster, 1 - index));
    }
}

fn publishing() -> Settings {
    [LISTENER_SETTINGS, &[("KEEPFS_ZOOKEEPER_PUBLISH_ADDRESSES", "true")]].concat().leak()
}

#[test]
fn a_cluster_publishes_no_addresses_and_describes_its_roles() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(3);
    eventually("probes find a leader with two followers", WAIT_TIMEOUT, || {
        let metrics = cluster.zookeepers().into_iter().map(|it| four_letter_word(&it, "mntr"));
        let metrics: String = metrics.map(Result::unwrap).collect();
        let expected = [
            ("zk_peer_state\tleading - broadcast\n", 1),
            ("zk_peer_state\tfollowing - broadcast\n", 2),
            ("zk_synced_followers\t2\n", 1),
            ("zk_synced_observers\t0\n", 1),
            ("zk_pending_syncs\t0\n", 1),
            ("zk_leader_uptime\t", 1),
        ];
        expected.iter().all(|(line, count)| metrics.matches(line).count() == *count)
    });

    for address in cluster.zookeepers() {
        assert_eq!(Client::connect(&address).sync().get("/zookeeper/config"), b"");
        assert_eq!(
            four_letter_word(&address, "conf").unwrap().matches(":participant\n").count(),
            3
        );
    }
}

#[test]
fn open_exists_shows_a_closed_znode_and_its_changes_but_not_its_data() {
    if !can_mount() {
        return;
    }
    let settings = [LISTENER_SETTINGS, &[("KEEPFS_ZOOKEEPER_OPEN_EXISTS", "true")]].concat().leak();
    let cluster = start_cluster_as(Path::new(KEEPFS), 1, settings);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.create("/closed", b"secret", Mode::Persistent);
    let acl = vec![Acl::anyone(Acl::ALL & !Acl::READ)];
    client.call(Request::SetAcl { path: "/closed".into(), acl, version: -1 }).unwrap();

    assert!(client.call(Request::get("/closed")).is_err());
    client.call(Request::exists("/closed").watched()).unwrap();
    client.set("/closed", b"changed");
    assert_eq!(client.next_event().unwrap(), EventKind::DataChanged.at("/closed"));

    // Between two writes, the read is evaluated while the log is applied.
    let write = || Request::set("/closed", b"");
    [write(), Request::exists("/closed"), write(), Request::CloseSession]
        .iter()
        .for_each(|request| client.send(request));
    let outcomes = client.wait_for_close();
    assert!(outcomes.len() == 4 && outcomes.iter().all(Result::is_ok), "{outcomes:?}");
}

#[test]
fn an_observer_serves_clients_and_its_mount_shows_their_writes() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(1);
    let address = free_address();
    cluster.add_observer(None, vec!["--zookeeper".into(), address.clone()]);
    let mut client = Client::connect(&address);
    assert!(four_letter_word(&address, "srvr").unwrap().contains("Mode: observer\n"));
    client.create("/value", b"", Mode::Ephemeral);
    for value in (0..300).map(|number| number.to_string()) {
        client.set("/value", value.as_bytes());
        assert_eq!(fs::read_to_string(cluster.path(1, "zk/value")).unwrap(), value);
    }
    for mount in ["a", "b"] {
        client.call(Request::children("/").watched()).unwrap();
        cluster.sh(&format!("mkdir ${mount}/zk/from-{mount}"));
        assert_eq!(client.next_event().unwrap(), EventKind::ChildrenChanged.at("/"));
    }
    cluster.replicas[1].stop();
    assert_eq!(client.resume_at(cluster.zookeeper(0)).get("/value"), b"299");
}

#[test]
fn a_majority_of_a_new_cluster_serves_clients() {
    if !can_mount() {
        return;
    }
    let addresses = (0..3).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, &[]);
    for replica in &mut cluster.replicas {
        replica.zookeeper = Some(free_address());
    }

    cluster.run(&[0, 1]);
    for index in [0, 1] {
        Client::connect(cluster.zookeeper(index)).create("/a-", b"", Mode::Sequential);
    }
}
