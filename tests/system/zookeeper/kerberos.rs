//! Tests of Kerberos logins, with MIT's KDC on loopback, the Java client and kazoo.

use crate::support::cluster::Cluster;
use crate::support::needs::needs;
use crate::support::server::Server;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address, has_programs, shell};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// The settings of the KDC and of its clients. Nothing is looked up in the DNS.
const KRB5_CONF: &str = "
[libdefaults]
default_realm = KEEP.TEST
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
qualify_shortname = \"\"
udp_preference_limit = 1
[realms]
KEEP.TEST = {
    kdc = ADDRESS
    kdc_listen = ADDRESS
    kdc_tcp_listen = ADDRESS
    database_name = DIR/principals
    key_stash_file = DIR/stash
}
[logging]
default = STDERR
";

/// Creates the principals. The server's keytab has an outdated key of `zookeeper/stale`.
const PRINCIPALS: &str = r#"
    kdb5_util create -s -P master
    add() { keytab=$1; shift; for name; do
        echo "addprinc -randkey $name"; echo "ktadd -k $keytab $name"
    done; }
    {
        add server.keytab zookeeper/{localhost,127.0.0.1,stale} HTTP/localhost
        add clients.keytab kafka/one kafka/two guest admin
        echo 'cpw -randkey zookeeper/stale'
    } | kadmin.local

    section() { echo "$1 { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true
        storeKey=true doNotPrompt=true keyTab=\"$PWD/$2.keytab\" principal=\"$3\"; };"; }
    section Server server zookeeper/localhost > jaas
    for name in kafka/one kafka/two guest admin; do section ${name#*/} clients $name; done >> jaas
    echo super=top > users
    echo "127.0.0.1 localhost stale $(hostname)" > hosts"#;

/// The start of a Python script that has the keys of `kafka/one`. Its argument is the realm's
/// directory.
const PYTHON_CLIENT: &str = "
import os, sys
os.environ.update(KRB5_CONFIG=sys.argv[1] + '/krb5.conf', KRB5CCNAME='MEMORY:',
    KRB5_CLIENT_KTNAME=sys.argv[1] + '/clients.keytab')
";

/// A KDC and the files of its principals.
struct Realm {
    _kdc: Server,
    files: TempDir,
}

impl Realm {
    /// Returns `None` if the test must be skipped.
    fn start() -> Option<Realm> {
        if !can_mount() || !has_programs(&["krb5kdc", "kdb5_util", "kadmin.local"]) {
            return None;
        }

        let files = tempfile::tempdir().unwrap();
        let dir = files.path().to_str().unwrap();
        let address = free_address();
        let config = format!("{dir}/krb5.conf");
        fs::write(&config, KRB5_CONF.replace("ADDRESS", &address).replace("DIR", dir)).unwrap();
        shell::sh(&format!(
            "cd {dir}; umask 077; export KRB5_CONFIG={config} KRB5_KDC_PROFILE={config}{PRINCIPALS}"
        ));

        let mut command = Command::new("krb5kdc");
        command.arg("-n").env("KRB5_CONFIG", &config).env("KRB5_KDC_PROFILE", &config);
        command.env("KRB5RCACHEDIR", dir);
        let kdc = Server::start(command, &files.path().join("kdc.log")).unwrap();
        eventually("the KDC listens", WAIT_TIMEOUT, || TcpStream::connect(&address).is_ok());

        Some(Realm { _kdc: kdc, files })
    }

    fn path(&self, name: &str) -> &'static str {
        self.files.path().join(name).to_str().unwrap().to_owned().leak()
    }

    /// Starts a replica with the keytab, the administrator `admin` and further settings.
    fn start_keepfs(&self, settings: &[(&'static str, &'static str)]) -> Cluster {
        let kerberos = [
            ("KRB5_CONFIG", self.path("krb5.conf")),
            ("KRB5RCACHEDIR", self.path("")),
            ("KEEPFS_ZOOKEEPER_KEYTAB", self.path("server.keytab")),
            ("KEEPFS_ZOOKEEPER_SASL_SUPER_USERS", "admin"),
        ];
        let settings = [LISTENER_SETTINGS, &kerberos, settings].concat();
        start_cluster_as(Path::new(KEEPFS), 1, settings.leak())
    }

    fn jvm_options(&self) -> [&'static str; 3] {
        let options = [
            ("java.security.krb5.conf", "krb5.conf"),
            ("java.security.auth.login.config", "jaas"),
            ("jdk.net.hosts.file", "hosts"),
        ];
        options.map(|(name, file)| &*format!("-D{name}={}", self.path(file)).leak())
    }

    fn start_java(&self, address: &str, logins: &[&str]) -> Program {
        let program = ["tests/system/zookeeper/SaslLogins.java", address];
        Program::java(&[&self.jvm_options()[..], &program, logins].concat())
    }

    fn python(&self, code: &str, address: &str) -> String {
        Program::python(&["-c", &[PYTHON_CLIENT, code].concat(), self.path(""), address]).finish()
    }

    /// Returns the first SASL message of a new login.
    fn ticket(&self) -> Request {
        let code = "
import base64, kerberos
_, context = kerberos.authGSSClientInit('zookeeper@localhost')
kerberos.authGSSClientStep(context, '')
print(base64.b64decode(kerberos.authGSSClientResponse(context)).hex())";
        Request::sasl(&hex::decode(self.python(code, "")).unwrap())
    }
}

fn has_python_kerberos() -> bool {
    let is_installed = Command::new(PYTHON).args(["-c", "import kerberos, puresasl"]).output();
    let is_installed = is_installed.is_ok_and(|output| output.status.success());
    needs("python3-kerberos and python3-pure-sasl", is_installed)
}

#[test]
fn the_java_client_gets_the_same_identities_and_refusals_as_from_zookeeper() {
    let Some(realm) = Realm::start().filter(|_| has_curator()) else { return };
    let zookeeper = Ensemble::start(
        1,
        "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider
        kerberos.removeHostFromPrincipal=true\nkerberos.removeRealmFromPrincipal=true
        superUser=admin",
        &[&QUICK_START[..], &realm.jvm_options()].concat(),
    );
    let keepfs = realm.start_keepfs(&[
        ("KEEPFS_ZOOKEEPER_KERBEROS_REMOVE_HOST", "true"),
        ("KEEPFS_ZOOKEEPER_KERBEROS_REMOVE_REALM", "true"),
    ]);

    let logins = ["one", "two", "guest", "admin", "one=zookeeper/stale", "one=HTTP/localhost"];
    let expected =
        "kafka reads\nkafka reads\nguest is kept out\nadmin reads\nAuthFailed\nAuthFailed";
    assert_eq!(realm.start_java(&zookeeper.addresses[0], &logins).finish(), expected);
    assert_eq!(realm.start_java(keepfs.zookeeper(0), &logins).finish(), expected);

    keepfs.replicas[0].wait_for_log("zookeeper/stale@KEEP.TEST");
}

#[test]
fn a_realm_that_has_the_default_administrator_gets_a_warning() {
    let Some(realm) = Realm::start() else { return };
    let keepfs = realm.start_keepfs(&[
        ("KEEPFS_ZOOKEEPER_SASL_SUPER_USERS", "super"),
        ("KEEPFS_ZOOKEEPER_KERBEROS_REMOVE_REALM", "true"),
    ]);

    keepfs.replicas[0].wait_for_log("`super` of this realm passes every ACL");
}

#[test]
fn kazoo_logs_in_with_kerberos_or_a_password_on_one_port() {
    let Some(realm) = Realm::start().filter(|_| has_kazoo() && has_python_kerberos()) else {
        return;
    };
    let keepfs = realm.start_keepfs(&[
        ("KEEPFS_ZOOKEEPER_SASL_USERS", realm.path("users")),
        ("KEEPFS_ZOOKEEPER_REQUIRE_AUTH", "sasl"),
    ]);

    let code = "
from kazoo.client import KazooClient
from kazoo.security import CREATOR_ALL_ACL
def client(**options):
    zk = KazooClient(sys.argv[2], timeout=100, sasl_options=options)
    zk.start(100)
    return zk
zk = client(mechanism='GSSAPI', authorization_id='admin')
zk.create('/first', acl=CREATOR_ALL_ACL)
print(zk.get_acls('/first')[0][0].id.id)
read = client(mechanism='DIGEST-MD5', username='super', password='top').get_async('/first')
read.wait()
print(type(read.exception).__name__)";
    assert_eq!(realm.python(code, keepfs.zookeeper(0)), "kafka/one@KEEP.TEST\nNoAuthError");
}

#[test]
fn a_ticket_counts_once_and_only_with_its_session_key() {
    let Some(realm) = Realm::start().filter(|_| has_python_kerberos()) else { return };
    let keepfs = realm.start_keepfs(&[("KEEPFS_ZOOKEEPER_REQUIRE_AUTH", "sasl")]);
    let refuses = |mut client: Client, request: &Request| {
        client.send(request);
        client.wait_for_close()
    };
    let connect = || Client::connect(keepfs.zookeeper(0));

    let ticket = realm.ticket();
    let mut client = connect();
    client.call(ticket.clone()).unwrap();
    assert_eq!(refuses(client, &Request::children("/")), [Err(Code(-124))], "half a login");

    let mut client = connect();
    client.call(realm.ticket()).unwrap();
    client.call(Request::sasl(b"")).unwrap();
    assert_eq!(
        refuses(client, &Request::sasl(&[1, 0, 0, 0])),
        [Err(Code::AUTH_FAILED)],
        "unsigned"
    );

    for token in [ticket, Request::sasl(b"\x60junk"), Request::sasl(&[0x60; 100_000])] {
        assert_eq!(refuses(connect(), &token), [Err(Code::AUTH_FAILED)]);
    }
}

#[test]
fn a_keytab_that_hangs_delays_no_other_client() {
    let Some(realm) = Realm::start().filter(|_| has_python_kerberos()) else { return };
    let keepfs = realm.start_keepfs(&[]);
    let keytab = realm.path("server.keytab");
    shell::sh(&format!("mv {keytab} {keytab}.real; mkfifo {keytab}"));

    let mut waiting = Client::connect(keepfs.zookeeper(0));
    waiting.send(&realm.ticket());
    waiting.flush().unwrap();
    // This returns once the server has opened the pipe, from which it then reads.
    let pipe = File::options().write(true).open(keytab).unwrap();

    Client::connect(keepfs.zookeeper(0)).create("/meanwhile", b"", Mode::Persistent);
    waiting.socket().set_nonblocking(true).unwrap();
    assert_eq!(waiting.socket().peek(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);

    fs::rename(format!("{keytab}.real"), keytab).unwrap();
    drop(pipe);
    assert!(Client::connect(keepfs.zookeeper(0)).call(realm.ticket()).is_ok());
}

#[test]
fn a_keytab_that_cannot_work_prevents_the_start() {
    let Some(realm) = Realm::start() else { return };
    let enter = format!("cd {}; umask 077", realm.path(""));
    shell::sh(&format!(
        "{enter}; {KEEPFS} key > key; install -m 644 server.keytab open
        grep -v default_realm krb5.conf > realmless.conf"
    ));
    let check = |variables: &str| {
        let script = format!(
            "unset ${{!KEEPFS_@}}
            {enter}; export KRB5_CONFIG=krb5.conf KEEPFS_ZOOKEEPER_KEYTAB=server.keytab
            {variables} {KEEPFS} serve --check --config /dev/null --name a --data data --key key \
                --listen 127.0.0.1:1 --bootstrap a=127.0.0.1:1 --zookeeper 127.0.0.1:2"
        );
        shell::try_sh(&script, WAIT_TIMEOUT)
    };

    for variables in ["", "KEEPFS_ZOOKEEPER_KERBEROS_SERVICE=HTTP", "KRB5_CONFIG=realmless.conf"] {
        let valid = check(variables);
        assert_eq!(valid.code, Some(0), "{variables}: {}", valid.err);
    }
    for (variables, expected) in [
        ("KEEPFS_ZOOKEEPER_KEYTAB=missing", "zookeeper_keytab"),
        ("KEEPFS_ZOOKEEPER_KEYTAB=open", "chmod 600"),
        ("KEEPFS_ZOOKEEPER_KEYTAB=users", "cannot use a key of zookeeper/HOST"),
        ("KEEPFS_ZOOKEEPER_KEYTAB=clients.keytab", "cannot use a key of zookeeper/HOST"),
        ("KEEPFS_ZOOKEEPER_KERBEROS_SERVICE=zookeeper/localhost", "only the SERVICE"),
        ("KRB5_CONFIG=realmless.conf KEEPFS_ZOOKEEPER_KERBEROS_REMOVE_REALM=true", "default_realm"),
    ] {
        let shell::ScriptResult { code, err, .. } = check(variables);
        assert_eq!((code, err.lines().count()), (Some(2), 1), "{variables}: {err}");
        assert!(err.contains(expected), "{variables}: {err}");
    }
}
