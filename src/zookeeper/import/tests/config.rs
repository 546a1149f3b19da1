//! The translation of `zoo.cfg`.

use super::fixture::{Source, assert_contains};
use crate::error::Error;
use crate::zookeeper::import::config::{Overrides, ZooConfig};
use std::fs;
use std::path::Path;

pub const ENSEMBLE: &str = "\
tickTime=2000
initLimit=10
clientPort=2181
secureClientPort=2281
ssl.keyStore.location=/etc/zk/server.pem
ssl.trustStore.location=/etc/zk/trust.jks
ssl.trustStore.password=hunter2
jute.maxbuffer=0x400000
enforce.auth.enabled=true
enforce.auth.schemes=digest, x509
zookeeper.skipACL=yes
server.1=[fd00::1]:2888:3888|zoo1:2888:3888:participant;2182
server.2=0.0.0.0:2888:3888
server.3=zoo3:2888:3888:observer;zoo3:2181
";

/// Returns the `keepfs.toml` for `text`, followed by a relative `dataDir`.
pub fn translate(source: &Source, text: impl AsRef<[u8]>) -> Result<String, String> {
    let config = read(source, text).map_err(|error| error.to_string())?;
    Ok(config.to_toml(Path::new("/data"), "this-host"))
}

/// Reads `text`, followed by a relative `dataDir`.
pub fn read(source: &Source, text: impl AsRef<[u8]>) -> Result<ZooConfig, Error> {
    let path = source.dir.path().join("zoo.cfg");
    fs::write(&path, [text.as_ref(), b"\n\ndataDir=."].concat()).unwrap();
    ZooConfig::read(&path, &Overrides::default(), source)
}

#[test]
fn an_ensemble_member_is_translated() {
    let source = Source::with(&[("../myid", b"2\n")]);
    let text = translate(&source, ENSEMBLE).unwrap();
    let expected = toml::toml! {
        data = "/data"
        name = "zk2"
        listen = "[::]:2888"
        advertise = "this-host:2888"
        zookeeper = "0.0.0.0:2181"
        zookeeper_tls = "0.0.0.0:2281"
        zookeeper_certificate = "/etc/zk/server.pem"
        zookeeper_client_ca = "/etc/keepfs-zookeeper-ca.pem"
        zookeeper_min_session_timeout = "4s"
        zookeeper_max_session_timeout = "40s"
        zookeeper_connections_per_address = 60
        zookeeper_max_request_size = "4194304"
        zookeeper_publish_addresses = true
        zookeeper_sweep_interval = "60s"
        zookeeper_require_auth = ["digest", "x509"]
    };
    assert_eq!(text.parse::<toml::Table>().unwrap(), expected);
    assert_contains(&text, "#   listen = \"[fd00::1]:2888\"\n#   join = [\"this-host:2888\"]");
    assert_contains(&text, "server.3 is an observer");
    source.assert_warned("server.1 has several addresses");
    source.assert_warned("zoo.cfg:2: initLimit is ignored");
    source.assert_warned("zoo.cfg:11: zookeeper.skipACL is ignored");
    source.assert_warned("ssl.trustStore.location is not a PEM file");
    assert!(!source.warnings.borrow().contains("hunter2"));
}

#[test]
fn the_settings_of_logins_are_translated() {
    let source = Source::with(&[]);
    let config = "clientPort=2181\nclient.portUnification=true\nssl.keyStore.location=/zk.pem
        ssl.clientAuth=none\nsuperUser=admin\nsuperUser.2=ops@EXAMPLE.TEST
        X509AuthenticationProvider.superUser=CN=root,O=Example\nensembleAuthName=blue, green
        authProvider.1=org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider
        kerberos.removeHostFromPrincipal=true\nkerberos.removeRealmFromPrincipal=TRUE
        security.auth_to_local=DEFAULT";
    let table = translate(&source, config).unwrap().parse::<toml::Table>().unwrap();

    let expected = toml::toml! {
        zookeeper_port_unification = true
        zookeeper_certificate = "/zk.pem"
        zookeeper_sasl_super_users = ["admin", "ops@EXAMPLE.TEST"]
        zookeeper_x509_super_user = "CN=root,O=Example"
        zookeeper_ensemble_names = ["blue", "green"]
        zookeeper_kerberos_remove_host = true
    };
    for (name, value) in &expected {
        assert_eq!(table.get(name), Some(value), "{name}");
    }
    assert!(!table.contains_key("zookeeper_tls"));
    assert!(!table.contains_key("zookeeper_kerberos_remove_realm"));
    source.assert_warned("set zookeeper_keytab");
    source.assert_warned("superUser replaces the SASL user `super`");

    let both = translate(&source, format!("{config}\nsecureClientPort=2281")).unwrap();
    assert_contains(&both, "zookeeper_port_unification = true\nzookeeper_tls = ");
}

#[test]
fn quotas_and_read_only_mode_are_translated() {
    let text = "clientPort=2181\nenforceQuota=true\nreadonlymode.enabled=true";
    let settings = translate(&Source::with(&[]), text).unwrap();

    assert_contains(&settings, "zookeeper_enforce_quota = true\nzookeeper_read_only_mode = true\n");
}

#[test]
fn the_sweep_interval_is_translated_within_its_range() {
    let source = Source::with(&[]);
    for (millis, expected) in [(1500, "1500ms"), (1, "200ms")] {
        let text = format!("clientPort=2181\nznode.container.checkIntervalMs={millis}");
        let expected = format!("zookeeper_sweep_interval = \"{expected}\"");
        assert_contains(&translate(&source, text).unwrap(), &expected);
    }
    source.assert_warned("checkIntervalMs (1) is out of range");
}

#[test]
fn every_spelling_of_a_property_is_read() {
    let spellings: [&[u8]; 7] = [
        b"\xef\xbb\xbfclientPort=2181\r\n",
        b"  clientPort  =\t2181  ",
        b"clientPort: 2181",
        b"! old\rclientPort 2181\rdataLogDir=\r",
        b"# caf\xe9 \\\nclientPort=1\nclientPort=2181",
        b"client\\u0050ort=21\\\r\n    81",
        b"dynamicConfigFile=/nonexistent/zoo.cfg.dynamic.1",
    ];
    let dynamic = b"server.1=zoo1\\:2888\\:3888:participant;0.0.0.0:2181";
    let source = Source::with(&[("../myid", b"1"), ("../zoo.cfg.dynamic.1", dynamic)]);
    for text in spellings {
        assert_contains(&translate(&source, text).unwrap(), "\nzookeeper = \"0.0.0.0:2181\"");
        assert_eq!(*source.warnings.borrow(), "");
    }
}

#[test]
fn a_value_that_is_not_utf8_is_refused() {
    let source = Source::with(&[]);
    let error = translate(&source, b"clientPort=2181\r\ndataLogDir=/caf\xe9").unwrap_err();

    assert_contains(&error, "zoo.cfg: line 2 is not UTF-8");
}

#[test]
fn bad_and_refused_settings_are_named() {
    let source = Source::with(&[]);
    for (text, expected) in [
        ("\nclientPort=70000", "zoo.cfg:2: clientPort must be a port"),
        ("tickTime=2000 # ms", "a comment needs its own line"),
        ("server.1=zoo1", "server.1 must be HOST:PORT:PORT"),
        ("group.1=1:2\nweight.1=1", "zoo.cfg:1: group.1 is refused"),
        ("group.1=1:2\nweight.1=1", "zoo.cfg:2: weight.1 is refused"),
        ("authProvider.1=com.example.Ldap", "authProvider.1 is refused"),
        ("security.auth_to_local=RULE:[1:$1] DEFAULT", "only by the rule DEFAULT"),
        ("letAnySaslUserDoX=anyone", "letAnySaslUserDoX is refused"),
        ("enforce.auth.enabled=true", "needs enforce.auth.schemes"),
        ("dataLogDir=/nonexistent", "give --logs DIR"),
        ("x=c:\\users", "line 1 has an invalid \\u escape"),
        ("a\0=\0", "zoo.cfg: this is not UTF-8 text"),
        (&"#".repeat(2 << 20), "too large"),
    ] {
        assert_contains(&translate(&source, text).unwrap_err(), expected);
    }
}

#[test]
fn the_replicas_that_follow_get_addresses_of_their_own() {
    let source = Source::with(&[("../myid", b"2\n")]);
    let ensemble = "clientPort=2181\nclientPortAddress=one\n\
                    server.1=one:2888:3888\nserver.2=one:2889:3889\nserver.3=two:2888:3888";
    let mut config = read(&source, ensemble).unwrap();
    config.leave_quorum_ports();

    let text = config.to_toml(Path::new("/data"), "one");
    assert_contains(&text, "\nlisten = \"one:7412\"");
    assert_contains(&text, "#   listen = \"one:7411\"");
    assert_contains(&text, "#   listen = \"two:7411\"");
    assert_contains(&text, "#   zookeeper = \"one:PORT\"");
    assert_contains(&text, "#   zookeeper = \"two:2181\"");
}
