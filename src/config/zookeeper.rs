//! The settings of the ZooKeeper listener, and their validation.

use super::validate::{check_at_least, check_host_port, check_range, check_secret_path};
use super::{Config, Problems, Size, Span};
use crate::limits::{FILE_BYTES_MAX, FILE_BYTES_MIN};
use crate::tree::znodes::Scheme;
use crate::zookeeper::auth::{distinguished_name, is_digest_identity};
use crate::zookeeper::settings::{KerberosSettings, Settings, TlsSettings, Word};
use std::collections::BTreeSet;
use std::path::PathBuf;

impl Config {
    /// Returns the listener's settings, or `None` if it has no address. They must have been
    /// validated.
    pub(crate) fn zookeeper_listener(&self) -> Option<Settings> {
        let tls = self.zookeeper_tls_address().cloned().zip(self.zookeeper_certificate.clone());
        let client_ca = self.zookeeper_client_ca.clone();
        let settings = Settings {
            address: self.zookeeper.clone(),
            tls: tls.map(|(address, certificate)| TlsSettings { address, certificate, client_ca }),
            port_unification: self.zookeeper_port_unification,
            min_session_timeout: self.zookeeper_min_session_timeout.0,
            max_session_timeout: self.zookeeper_max_session_timeout.0,
            connections_per_address: self.zookeeper_connections_per_address,
            max_request_bytes: self.zookeeper_max_request_size.0 as usize,
            words: self.enabled_words().unwrap_or_default(),
            ttl_nodes: self.zookeeper_ttl_nodes,
            publish_addresses: self.zookeeper_publish_addresses,
            open_exists: self.zookeeper_open_exists,
            enforce_quota: self.zookeeper_enforce_quota,
            read_only_mode: self.zookeeper_read_only_mode,
            sweep_interval: self.zookeeper_sweep_interval.0,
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

    /// Returns the addresses that are set, each with the name of its setting.
    pub(crate) fn zookeeper_addresses(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let all = [("zookeeper", &self.zookeeper), ("zookeeper_tls", &self.zookeeper_tls)];
        all.into_iter().filter_map(|(name, address)| Some((name, address.as_ref()?)))
    }

    /// Returns the files that are set, each with the name of its setting.
    pub(crate) fn zookeeper_files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let all = [
            ("zookeeper_certificate", &self.zookeeper_certificate),
            ("zookeeper_client_ca", &self.zookeeper_client_ca),
            ("zookeeper_sasl_users", &self.zookeeper_sasl_users),
            ("zookeeper_keytab", &self.zookeeper_keytab),
        ];
        all.into_iter().filter_map(|(name, path)| Some((name, path.as_ref()?)))
    }

    pub(super) fn check_zookeeper(&self, problems: &mut Problems) {
        let mut taken = Vec::from_iter(&self.listen);
        for (name, address) in self.zookeeper_addresses() {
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
        self.zookeeper_files().for_each(|(name, path)| check_secret_path(name, path, problems));
        problems.check(&["zookeeper_tls", "zookeeper_certificate"], self.check_zookeeper_tls());
        self.check_zookeeper_logins(problems);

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

        problems.check(&["zookeeper_words"], self.enabled_words());
        problems.check(&["zookeeper_require_auth"], self.required_schemes());
        if !self.zookeeper_super_digest.as_deref().is_none_or(is_digest_identity) {
            let why = "zookeeper_super_digest must be USER:HASH, where HASH is the output of \
                       `printf %s USER:PASSWORD | openssl sha1 -binary | base64`";
            problems.add("zookeeper_super_digest", why);
        }
    }

    fn check_zookeeper_logins(&self, problems: &mut Problems) {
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
    fn zookeeper_tls_address(&self) -> Option<&String> {
        let unified = self.zookeeper.as_ref().filter(|_| self.zookeeper_port_unification);
        self.zookeeper_tls.as_ref().or(unified)
    }

    /// Rejects half a TLS setup, which could be mistaken for protection of the plain port.
    fn check_zookeeper_tls(&self) -> Result<(), &'static str> {
        if self.zookeeper_port_unification && self.zookeeper.is_none() {
            return Err("zookeeper_port_unification needs zookeeper");
        }

        match (self.zookeeper_tls_address(), &self.zookeeper_certificate, &self.zookeeper_client_ca)
        {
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

    fn enabled_words(&self) -> Result<BTreeSet<Word>, String> {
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
