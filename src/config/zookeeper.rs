//! The settings of the ZooKeeper listener, and their validation.

use super::schema::{Group, Setting, settings};
use super::validate::{check_at_least, check_host_port, check_range, check_secret_path};
use super::{Problems, Size, Span};
use crate::limits::{FILE_BYTES_MAX, FILE_BYTES_MIN};
use crate::tree::znodes::Scheme;
use crate::zookeeper::auth::{distinguished_name, is_digest_identity};
use crate::zookeeper::settings::{KerberosSettings, Settings, TlsSettings, Word};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

settings! {
    /// The settings whose names start with `zookeeper`.
    pub(crate) struct ZooKeeperConfig;

    /// The HOST:PORT on which to serve ZooKeeper clients, without TLS. Their `/` is `/zk` in the
    /// tree. Anyone who can connect can use the znodes that ACLs leave open. Default: no listener.
    zookeeper: Option<String> = None, example "\"10.0.0.1:2181\"";
    /// The HOST:PORT on which to serve ZooKeeper clients with TLS, in addition to `zookeeper` or
    /// instead of it. It needs `zookeeper_certificate`. Default: no listener.
    zookeeper_tls: Option<String> = None, example "\"10.0.0.1:2281\"";
    /// Whether the port `zookeeper` also serves clients with TLS. It needs `zookeeper_certificate`.
    zookeeper_port_unification: bool = false;
    /// A PEM file with the certificate, chain and private key for ZooKeeper clients with TLS. It is
    /// read again when it changes.
    zookeeper_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.pem\"";
    /// A PEM file with CA certificates. If it is set, each ZooKeeper client with TLS needs a
    /// certificate that one of them signed, whose subject becomes its `x509` identity. Default:
    /// clients present no certificate.
    zookeeper_client_ca: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper-ca.pem\"";
    /// The shortest session timeout that a ZooKeeper client is granted. 100ms to 24d.
    zookeeper_min_session_timeout: Span = Span(Settings::default().min_session_timeout);
    /// The longest session timeout that a ZooKeeper client is granted. A dead client keeps its
    /// locks and ephemeral znodes for its timeout. `zookeeper_min_session_timeout` to 24d.
    zookeeper_max_session_timeout: Span = Span(Settings::default().max_session_timeout);
    /// The maximum number of ZooKeeper connections from one IP address to this host. 0 means no
    /// limit.
    zookeeper_connections_per_address: usize = Settings::default().connections_per_address;
    /// The maximum size of a ZooKeeper request, like jute.maxbuffer. A larger one closes its
    /// connection. `max_file_size` also limits a znode's data. 4KiB to 16MiB.
    zookeeper_max_request_size: Size = Size(Settings::default().max_request_bytes as u64);
    /// The enabled four-letter words, or "*" for all: conf, cons, crst, dirs, dump, envi, isro,
    /// mntr, ruok, srst, srvr, stat, wchc, wchp and wchs. They need no login, and some reveal
    /// clients' addresses and the paths of znodes. srvr is always enabled.
    zookeeper_words: Vec<String> =
        Settings::default().words.iter().map(|word| word.name().to_owned()).collect();
    /// Whether ZooKeeper clients can create znodes with a time to live.
    zookeeper_ttl_nodes: bool = false;
    /// Whether this replica lists its client address in `/zookeeper/config`. Curator replaces its
    /// own addresses with that list, and older versions then lose their chroot. Give all replicas
    /// the same value.
    zookeeper_publish_addresses: bool = false;
    /// Whether `exists` and watch events need no READ permission, as before ZooKeeper 3.8.4 and
    /// 3.9.2. Any client can then see the Stat of every znode, and the path of every change.
    zookeeper_open_exists: bool = false;
    /// Whether the writes of this host's ZooKeeper clients fail beyond a hard limit in
    /// `/zookeeper/quota`, and are logged beyond a soft one. Hard limits always hold for writes
    /// through a mount.
    zookeeper_enforce_quota: bool = false;
    /// Whether this host, while it has no quorum, answers the reads of ZooKeeper clients that allow
    /// read-only mode. What they read may be stale, and their locks may be lost. It also enables
    /// the word isro, with which they look for a host that has a quorum.
    zookeeper_read_only_mode: bool = false;
    /// The interval at which empty containers and expired TTL znodes are deleted. The leader's
    /// value applies, even if it has no listener. 200ms to 24d.
    zookeeper_sweep_interval: Span = Span(Settings::default().sweep_interval);
    /// The `digest` identity of the administrator, who passes every ACL: the user, a colon, and the
    /// output of `printf %s USER:PASSWORD | openssl sha1 -binary | base64`. Default: none.
    zookeeper_super_digest: Option<String> = None, example "\"super:AAAAAAAAAAAAAAAAAAAAAAAAAAA=\"";
    /// The file with the users who can log in with SASL DIGEST-MD5. It must have mode 0640 or
    /// less, and one USER=PASSWORD on each line. Default: such logins fail.
    zookeeper_sasl_users: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.users\"";
    /// The `sasl` identities of administrators, who pass every ACL.
    zookeeper_sasl_super_users: Vec<String> = Settings::default().sasl_super_users;
    /// The `x509` identity of an administrator: the certificate's subject in RFC 2253 form.
    /// Default: none.
    zookeeper_x509_super_user: Option<String> = None, example "\"CN=admin,O=Example\"";
    /// The keytab with which ZooKeeper clients' Kerberos tickets are verified. It must have mode
    /// 0640 or less, and is read for each login. It needs MIT's libgssapi_krb5. Default: Kerberos
    /// logins fail.
    zookeeper_keytab: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.keytab\"";
    /// The SERVICE in this server's principal SERVICE/HOST@REALM. Tickets for other services in
    /// `zookeeper_keytab` are refused.
    zookeeper_kerberos_service: String = Settings::default().kerberos.service;
    /// Whether the `sasl` identity of a principal USER/HOST@REALM leaves out the host. It applies
    /// only to the default realm of krb5.conf.
    zookeeper_kerberos_remove_host: bool = false;
    /// Whether the `sasl` identity of a principal leaves out the realm. It applies only to the
    /// default realm of krb5.conf.
    zookeeper_kerberos_remove_realm: bool = false;
    /// The names of this cluster. A ZooKeeper client that expects another, with the scheme
    /// `ensemble`, is disconnected. Default: any name is accepted.
    zookeeper_ensemble_names: Vec<String> = Vec::new(), example "[\"production\"]";
    /// The schemes of which a ZooKeeper client must use one before its first request: sasl, x509 or
    /// digest. Any password satisfies digest. Default: anonymous clients are served.
    zookeeper_require_auth: Vec<String> = Vec::new(), example "[\"sasl\", \"x509\"]";
    /// Whether every ZooKeeper client of this host passes all ACLs.
    zookeeper_skip_acl: bool = false;
}

impl ZooKeeperConfig {
    /// Returns the listener's settings, or `None` if it has no address. They must have been
    /// validated.
    pub fn listener(&self) -> Option<Settings> {
        let tls = self.tls_address().cloned().zip(self.zookeeper_certificate.clone());
        let client_ca = self.zookeeper_client_ca.clone();
        let settings = Settings {
            address: self.zookeeper.clone(),
            tls: tls.map(|(address, certificate)| TlsSettings { address, certificate, client_ca }),
            port_unification: self.zookeeper_port_unification,
            min_session_timeout: self.zookeeper_min_session_timeout.0,
            max_session_timeout: self.zookeeper_max_session_timeout.0,
            connections_per_address: self.zookeeper_connections_per_address,
            max_request_bytes: self.zookeeper_max_request_size.0 as usize,
            words: self.words().unwrap_or_default(),
            ttl_nodes: self.zookeeper_ttl_nodes,
            publish_addresses: self.zookeeper_publish_addresses,
            open_exists: self.zookeeper_open_exists,
            enforce_quota: self.zookeeper_enforce_quota,
            read_only_mode: self.zookeeper_read_only_mode,
            sweep_interval: self.sweep_interval(),
            super_digest: self.zookeeper_super_digest.clone(),
            sasl_users: self.zookeeper_sasl_users.clone(),
            kerberos: KerberosSettings {
                keytab: self.zookeeper_keytab.clone(),
                service: self.zookeeper_kerberos_service.clone(),
                removes_host: self.zookeeper_kerberos_remove_host,
                removes_realm: self.zookeeper_kerberos_remove_realm,
            },
            sasl_super_users: items(&self.zookeeper_sasl_super_users).map(str::to_owned).collect(),
            x509_super_user: self.zookeeper_x509_super_user.clone(),
            ensemble_names: items(&self.zookeeper_ensemble_names).map(str::to_owned).collect(),
            skip_acl: self.zookeeper_skip_acl,
            required_schemes: self.required_schemes().unwrap_or_default(),
        };
        (settings.address.is_some() || settings.tls.is_some()).then_some(settings)
    }

    pub fn sweep_interval(&self) -> Duration {
        self.zookeeper_sweep_interval.0
    }

    /// Returns the names of the settings whose values differ in `other`.
    pub fn differences(&self, other: &ZooKeeperConfig) -> Vec<String> {
        self.changed_in(other)
    }

    /// Returns the addresses that are set, each with the name of its setting.
    pub fn addresses(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let all = [("zookeeper", &self.zookeeper), ("zookeeper_tls", &self.zookeeper_tls)];
        all.into_iter().filter_map(|(name, address)| Some((name, address.as_ref()?)))
    }

    /// Returns the files that are set, each with the name of its setting.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let all = [
            ("zookeeper_certificate", &self.zookeeper_certificate),
            ("zookeeper_client_ca", &self.zookeeper_client_ca),
            ("zookeeper_sasl_users", &self.zookeeper_sasl_users),
            ("zookeeper_keytab", &self.zookeeper_keytab),
        ];
        all.into_iter().filter_map(|(name, path)| Some((name, path.as_ref()?)))
    }

    /// Adds the invalid values. `listen` is the address on which the replica serves its peers.
    pub(super) fn find_problems(&self, listen: Option<&String>, problems: &mut Problems) {
        let mut taken = Vec::from_iter(listen);
        for (name, address) in self.addresses() {
            problems
                .check(&[name], check_host_port(address).map_err(|why| format!("{name}: {why}")));
            if taken.contains(&address) {
                let is_shared = self.zookeeper == self.zookeeper_tls;
                let hint =
                    if is_shared { "; or set zookeeper_port_unification instead" } else { "" };
                problems.add(name, format!("{name} ({address}) needs a port of its own{hint}"));
            }
            taken.push(address);
        }
        self.files().for_each(|(name, path)| check_secret_path(name, path, problems));
        problems.check(&["zookeeper_tls", "zookeeper_certificate"], self.check_tls());
        self.find_login_problems(problems);

        let min = ("zookeeper_min_session_timeout", self.zookeeper_min_session_timeout);
        let max = ("zookeeper_max_session_timeout", self.zookeeper_max_session_timeout);
        // The protocol has 31 bits for a timeout in milliseconds.
        let (shortest, longest) = (Span::millis(100), Span::secs(24 * 86_400));
        for (name, value) in [min, max] {
            problems.check(&[name], check_range(name, value, shortest, longest));
        }
        problems.check(&[max.0, min.0], check_at_least(max, 1, min));
        let name = "zookeeper_sweep_interval";
        let interval = self.zookeeper_sweep_interval;
        problems.check(&[name], check_range(name, interval, Span::millis(200), longest));
        let (name, size) = ("zookeeper_max_request_size", self.zookeeper_max_request_size);
        problems
            .check(&[name], check_range(name, size, Size(FILE_BYTES_MIN), Size(FILE_BYTES_MAX)));

        problems.check(&["zookeeper_words"], self.words());
        problems.check(&["zookeeper_require_auth"], self.required_schemes());
        if !self.zookeeper_super_digest.as_deref().is_none_or(is_digest_identity) {
            let why = "zookeeper_super_digest must be USER:HASH, where HASH is the output of \
                       `printf %s USER:PASSWORD | openssl sha1 -binary | base64`";
            problems.add("zookeeper_super_digest", why);
        }
    }

    fn find_login_problems(&self, problems: &mut Problems) {
        let service = &self.zookeeper_kerberos_service;
        if service.is_empty() || service.contains(|c: char| "/@".contains(c) || c.is_control()) {
            let why = "zookeeper_kerberos_service must be only the SERVICE of SERVICE/HOST@REALM";
            problems.add("zookeeper_kerberos_service", why);
        }

        let needs_keytab = [
            ("zookeeper_kerberos_remove_host", self.zookeeper_kerberos_remove_host),
            ("zookeeper_kerberos_remove_realm", self.zookeeper_kerberos_remove_realm),
        ];
        for (name, is_set) in needs_keytab {
            if is_set && self.zookeeper_keytab.is_none() && !problems.has("zookeeper_keytab") {
                problems.add(name, format!("{name} needs zookeeper_keytab"));
            }
        }

        if !self.zookeeper_x509_super_user.as_deref().is_none_or(distinguished_name::is_valid) {
            let why = "zookeeper_x509_super_user must be a subject such as CN=admin,O=Example";
            problems.add("zookeeper_x509_super_user", why);
        }
    }

    /// Returns the address of the port for TLS alone, or else of the plain one if that serves TLS.
    fn tls_address(&self) -> Option<&String> {
        let unified = self.zookeeper.as_ref().filter(|_| self.zookeeper_port_unification);
        self.zookeeper_tls.as_ref().or(unified)
    }

    /// Rejects half a TLS setup, which could be mistaken for protection of the plain port.
    fn check_tls(&self) -> Result<(), &'static str> {
        if self.zookeeper_port_unification && self.zookeeper.is_none() {
            return Err("zookeeper_port_unification needs zookeeper");
        }

        match (self.tls_address(), &self.zookeeper_certificate, &self.zookeeper_client_ca) {
            (Some(_), None, _) if self.zookeeper_tls.is_none() => {
                Err("zookeeper_port_unification needs zookeeper_certificate")
            }
            (Some(_), None, _) => Err("zookeeper_tls needs zookeeper_certificate"),
            (None, Some(_), _) => {
                Err("zookeeper_certificate needs zookeeper_tls or zookeeper_port_unification")
            }
            (None, _, Some(_)) => {
                Err("zookeeper_client_ca needs zookeeper_tls or zookeeper_port_unification")
            }
            _ => Ok(()),
        }
    }

    fn words(&self) -> Result<BTreeSet<Word>, String> {
        let mut words = BTreeSet::from([Word::Srvr]);
        // A read-only client asks the other hosts with it whether they have a quorum.
        words.extend(self.zookeeper_read_only_mode.then_some(Word::Isro));

        for name in items(&self.zookeeper_words) {
            match Word::parse(name.as_bytes()) {
                Some(word) => words.extend([word]),
                None if name == "*" => words.extend(Word::ALL),
                None => {
                    let known = Word::ALL.map(Word::name).join(", ");
                    return Err(format!("zookeeper_words: {name:?} is not one of {known} or *"));
                }
            }
        }
        Ok(words)
    }

    fn required_schemes(&self) -> Result<Vec<Scheme>, String> {
        let scheme = |name| match Scheme::named(name) {
            Some(Scheme::Sasl)
                if self.zookeeper_sasl_users.is_none() && self.zookeeper_keytab.is_none() =>
            {
                Err("zookeeper_require_auth: sasl needs zookeeper_sasl_users or zookeeper_keytab"
                    .into())
            }
            Some(Scheme::X509) if self.zookeeper_client_ca.is_none() => {
                Err("zookeeper_require_auth: x509 needs zookeeper_client_ca".into())
            }
            Some(scheme @ (Scheme::Sasl | Scheme::X509 | Scheme::Digest)) => Ok(scheme),
            _ => Err(format!("zookeeper_require_auth: {name:?} is not sasl, x509 or digest")),
        };
        items(&self.zookeeper_require_auth).map(scheme).collect()
    }
}

/// Returns a list's items without the blanks that a comma-separated variable may have.
fn items(list: &[String]) -> impl Iterator<Item = &str> {
    list.iter().map(|item| item.trim()).filter(|item| !item.is_empty())
}
