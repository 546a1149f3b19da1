//! What worked under a `zoo.cfg` is carried over, or named.

use super::config::{ENSEMBLE, read, translate};
use super::fixture::*;
use crate::tree::znodes::{AclEntry, AclList, Identity, Permissions, Scheme};
use crate::zookeeper::import::config::IpStack;
use crate::zookeeper::import::convert::Inventory;
use crate::zookeeper::import::format::acl::StoredAcl;
use crate::zookeeper::import::quorum;
use crate::zookeeper::members::MemberState;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

const THREE: &str = "clientPort=2181\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";

fn first_member() -> Source {
    Source::with(&[("../myid", b"1")])
}

/// Returns the settings for `text` on a host with `stack`.
fn settings_on(stack: IpStack, source: &Source, text: &str) -> toml::Table {
    let mut config = read(source, text).unwrap();
    config.adapt_to_host(stack, source);
    config.to_toml(Path::new("/data"), "this-host").parse().unwrap()
}

#[test]
fn addresses_are_published_only_if_zookeeper_published_them() {
    for (text, expected) in [
        (THREE, false),
        ("server.1=a:1:2;2181\nserver.2=b:1:2;2181", true),
        ("server.1=a:1:2;2181", false),
        ("server.1=a:1:2;2181\nstandaloneEnabled=false", true),
    ] {
        let settings = translate(&first_member(), text).unwrap();
        assert_eq!(settings.contains("zookeeper_publish_addresses = true"), expected, "{text}");
    }
}

#[test]
fn a_wildcard_covers_the_ip_versions_that_java_used() {
    let ipv4_stack = "java.net.preferIPv4Stack=true";
    for (stack, more, host) in [
        (IpStack::Dual, "", "[::]"),
        (IpStack::Dual, "clientPortAddress=0.0.0.0", "[::]"),
        (IpStack::Dual, ipv4_stack, "0.0.0.0"),
        (IpStack::Ipv4Only, "clientPortAddress=::", "0.0.0.0"),
        (IpStack::Separate, "", "0.0.0.0"),
    ] {
        let source = first_member();
        let text = format!("{THREE}quorumListenOnAllIPs=true\n{more}");
        let settings = settings_on(stack, &source, &text);

        assert_eq!(settings["zookeeper"].as_str().unwrap(), format!("{host}:2181"));
        assert_eq!(settings["listen"].as_str().unwrap(), format!("{host}:1"));
        assert_eq!(source.warnings.borrow().contains("bindv6only"), stack == IpStack::Separate);
        source.assert_warned("no AdminServer");
    }
}

#[test]
fn jvm_options_beside_the_file_are_read_or_named() {
    let java_env = b"# It's no option: -Dzookeeper.skipACL=yes\n\
        export SERVER_JVMFLAGS=\"$SERVER_JVMFLAGS -Xmx1g -Djute.maxbuffer=5000000 \\\n\
        -Dzookeeper.4lw.commands.whitelist=dump -Dzookeeper.clientPort=9 -Xms$HEAP\"\n\
        CLIENT_JVMFLAGS=-Djute.maxbuffer=7000\nOTHER='-Dzookeeper.skipACL=hunter2'\n";
    let source = Source::with(&[
        ("../java.env", java_env),
        ("../environment", b"JAVA_OPTS=-Dzookeeper.extendedTypesEnabled=true"),
        ("../zookeeper-env.sh", b"# caf\xe9\n[ -f more ] && . more"),
    ]);
    let text = "clientPort=2181\njute.maxbuffer=6000\n4lw.commands.whitelist=stat";
    let settings = translate(&source, text).unwrap();

    assert_contains(&settings, "zookeeper_max_request_size = \"5000000\"");
    assert_contains(&settings, "zookeeper_words = [\"srvr\", \"stat\"]");
    assert_contains(&settings, "zookeeper_ttl_nodes = true");
    assert!(!settings.contains("skip_acl"));
    source.assert_warned("java.env:5: skipACL is ignored");
    source.assert_warned("zookeeper-env.sh:2: that script is not read");
    assert!(!source.warnings.borrow().contains("hunter2"));
}

/// Translates a script in which `ON` and `OFF` stand for the two values of `skipACL`.
fn skips_acls(script: &str) -> Result<bool, String> {
    let script =
        script.replace("ON", "-Dzookeeper.skipACL=yes").replace("OFF", "-Dzookeeper.skipACL=no");
    let source = Source::with(&[("../java.env", script.as_bytes())]);

    translate(&source, "clientPort=2181").map(|it| it.contains("zookeeper_skip_acl = true"))
}

#[test]
fn plain_assignments_give_the_options_that_a_shell_gives() {
    for (script, expected) in [
        ("SERVER_JVMFLAGS=\"-Xmx1g ON\"; export SERVER_JVMFLAGS", true),
        ("  JVMFLAGS=ON # it's JVMFLAGS \\\nexport JAVA JVMFLAGS", true),
        ("export JVMFLAGS='ON'\nexport JVMFLAGS=\"-Xmx2g\"", false),
        ("JVMFLAGS=ON\nJVMFLAGS=", false),
        ("JVMFLAGS=ON\nJVMFLAGS=\"${JVMFLAGS}\n-Dzookeeper.log.dir=$LOGS\"", true),
        ("JVMFLAGS=ON\nJVMFLAGS=\"OFF $JVMFLAGS\"", true),
        ("JVMFLAGS=ON\nJVMFLAGS+=\" -Xmx1g\"", true),
        ("JVMFLAGS=\"ON -Dzookeeper.skipACL\"", false),
        ("JVMFLAGS=OFF\nSERVER_JVMFLAGS=ON", false),
        ("if [ -d /a ]; then A=1; fi\nf() {\n:\n}\nJVMFLAGS=ON\nCLIENT_JVMFLAGS=OFF", true),
        ("A=$(echo waiting for it)\nJVMFLAGS=ON", true),
    ] {
        assert_eq!(skips_acls(script), Ok(expected), "{script}");
    }
}

#[test]
fn other_lines_that_name_a_variable_are_refused() {
    for (script, expected) in [
        ("JVMFLAGS=ON\nunset JVMFLAGS", "line 2 is not a plain"),
        ("JVMFLAGS=ON;JVMFLAGS=-Xmx1g", "line 1 is not a plain"),
        ("A=1; JVMFLAGS=ON", "line 1 is not a plain"),
        ("JVMFLAGS=ON true", "line 1 is not a plain"),
        ("false &&\nJVMFLAGS=ON", "line 1 is not a plain"),
        ("JVMFLAGS=\"ON", "line 1 is not a plain"),
        ("A=ON\nJVMFLAGS=\"-Xmx1g $A\"", "line 2 is not a plain"),
        ("JVMFLAGS=\"-Xmx1g${A:+ ON -Xms1g}\"", "line 1 is not a plain"),
        ("JVMFLAGS=\"-Dzookeeper.superUser=$hunter2\"", "line 1 is not a plain"),
        ("JVMFLAGS=\"`cat flags`\"", "line 1 is not a plain"),
        ("JVMFLAGS=@flags", "line 1 is not a plain"),
        ("if false; then\n  JVMFLAGS=ON\nfi", "line 2 may not always run"),
        ("repair() {\n  echo done\n  JVMFLAGS=ON\n}", "line 3 may not always run"),
        ("for it in $A;do\nJVMFLAGS=ON\ndone", "line 2 may not always run"),
        ("if false; then\nA=$(true\n)\nJVMFLAGS=ON\nfi", "line 4 may not always run"),
        ("A=${JVMFLAGS:=ON}", "line 1 is not a plain"),
        ("[ -f repair ] || return\nJVMFLAGS=ON", "line 2 may not always run"),
        ("cat <<END\nJVMFLAGS=ON\nEND", "line 2 may not always run"),
        ("JVMFLAGS=\"ON\"\r\n", "line 1 has a carriage return"),
        ("\u{feff}JVMFLAGS=ON", "byte order mark"),
        (&format!("A='{}'\nJVMFLAGS=ON", "\n".repeat(60_000)), "line 1 is not a plain"),
        ("J\0V\0M\0", "not UTF-8"),
    ] {
        let error = skips_acls(script).expect_err(script);

        assert_contains(&error, expected);
        assert!(error.contains("--jvm-options") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn stores_that_the_server_cannot_load_are_named() {
    let warnings = |key_store: &str, trust_store: &str| {
        let source = Source::with(&[]);
        let mut text = String::from("secureClientPort=2281\n");
        for (name, pem) in [("keyStore", key_store), ("trustStore", trust_store)] {
            let path = source.path(&format!("{name}.pem"));
            fs::write(&path, pem).unwrap();
            text += &format!("ssl.{name}.location={}\n", path.display());
        }
        settings_on(IpStack::Dual, &source, &text);
        source.warnings.take()
    };
    let pem = |label: &str, der: &[u8]| {
        let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
        format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
    };
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = pem("CERTIFICATE", made.cert.der());
    let key = pem("PRIVATE KEY", &made.signing_key.serialize_der());

    assert!(!warnings(&format!("{key}{certificate}"), &certificate).contains("will not start"));

    let both = warnings(&(pem("ENCRYPTED PRIVATE KEY", b"secret") + &certificate), "");
    assert_contains(&both, "the key is encrypted");
    assert_contains(&both, "trustStore.pem: the file has no PEM certificate");

    let mut old = made.cert.der().to_vec();
    let version = old.windows(5).position(|it| it == [0xa0, 3, 2, 1, 2]).unwrap();
    old[version + 4] = 0;
    assert_contains(&warnings(&(key + &pem("CERTIFICATE", &old)), &certificate), "version 3");
}

#[test]
fn data_near_a_limit_and_closed_znodes_are_named() {
    let long_names = (0..32_769).map(|number| format!("/p/{number:0510}"));
    let long_names = Vec::from_iter(long_names);
    let mut znodes = vec![znode("/p"), znode("/zookeeper"), znode("/zookeeper/config")];
    let warnings = |znodes: &[Znode<'_>], acl: AclList| {
        let source = Source::with(&[("snapshot.0", &snapshot(znodes))]);
        let mut recovered = source.recover().unwrap();
        recovered.state.znodes.get_mut("/p").unwrap().acl = StoredAcl::List(acl);
        source.warnings.take();
        read(&source, "clientPort=1").unwrap().adapt_to(&Inventory::of(&recovered), &source);
        source.warnings.take()
    };
    assert_eq!(warnings(&znodes, AclList::world(Permissions::READ)), "");
    assert_contains(&warnings(&znodes[..1], AclList::world(Permissions::READ)), "ZooKeeper 3.4");

    znodes.extend(long_names.iter().map(|path| Znode { owner: SESSION, ..znode(path) }));
    let identity = Identity { scheme: Scheme::Digest, id: "u".repeat(20_000) };
    let acl = AclList::new(vec![AclEntry { permissions: Permissions::ALL, identity }]);
    let found = warnings(&znodes, acl);
    assert_contains(&found, "not everyone may read /p, and keepfs needs READ for `exists`");
    assert_contains(&found, "the ACL of /p has 20008 bytes");
    assert_contains(&found, "the names of the children of /p take");
    assert_contains(&found, "session 0x1000000dead0001 has 32769 ephemeral znodes");
}

#[test]
fn a_rehearsal_takes_none_of_the_ports_of_production() {
    let source = Source::with(&[("../myid", b"2")]);
    let config = read(&source, format!("{ENSEMBLE}clientPort=12181")).unwrap();
    let text = config.to_rehearsal_toml(Path::new("/trial"), "this-host");
    let settings: toml::Table = text.parse().unwrap();

    let addresses = ["listen", "zookeeper", "zookeeper_tls"].map(|name| settings[name].as_str());
    assert_eq!(addresses, ["127.0.0.1:17411", "127.0.0.1:12182", "127.0.0.1:12281"].map(Some));
    assert!(!settings.contains_key("advertise"));
    assert_contains(&text, "#   advertise = \"this-host:2888\"");
    assert_eq!(text.matches("/trial").count(), 1);
}

#[test]
fn a_client_port_is_assumed_only_for_a_member_with_a_host_of_its_own() {
    let clients = |text: &str| {
        let members = read(&first_member(), text).unwrap().members();
        Vec::from_iter(members.into_iter().map(|member| member.clients.unwrap_or_default()))
    };
    assert_eq!(clients("clientPort=2181"), ["127.0.0.1:2181"]);
    assert_eq!(clients(THREE), ["a:2181", "b:2181", "c:2181"]);
    assert_eq!(clients(&THREE.replace("=b", "=a")), ["a:2181", "", "c:2181"]);
    assert_eq!(clients("server.1=a:1:2;7\nserver.2=a:3:4;b:8"), ["a:7", "b:8"]);
}

#[test]
fn members_that_have_or_can_form_a_quorum_stop_the_import() {
    use MemberState::*;
    let source = first_member();
    let members = read(&source, format!("{THREE}server.4=d:1:2:observer")).unwrap().members();
    let judge = |states: [MemberState; 4]| quorum::judge(&members, &states, &source);

    let refusal = judge([Stopped, Serving { is_leader: true }, Stopped, Stopped]).unwrap_err();
    assert_contains(&refusal.to_string(), "server.2 (b:1) leads");
    assert_contains(&refusal.to_string(), "--rehearse");
    assert!(judge([Stopped, Running, Running, Stopped]).is_err());
    judge([Stopped, Stopped, Stopped, Stopped]).unwrap();
    assert_eq!(*source.warnings.borrow(), "");

    judge([Stopped, Running, Unreachable(ErrorKind::TimedOut.into()), Running]).unwrap();
    source.assert_warned("server.2 (b:1) still runs");
    source.assert_warned("server.3 (c:1) cannot be reached: timed out");
}
