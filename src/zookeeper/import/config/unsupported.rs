//! Classifies the settings of `zoo.cfg` that have no equivalent in keepfs.

use super::properties::Property;

/// The authentication providers that keepfs has built in.
const PROVIDERS: [&str; 5] = ["Digest", "Ensemble", "IP", "SASL", "X509"];

/// Prefixes of keys, and why those settings are ignored.
const IGNORED: &[(&[&str], &str)] = &[
    (&["initLimit", "syncLimit", "cnxTimeout", "election"], "see keepfs's election_timeout"),
    (&["snap", "preAllocSize", "autopurge.", "txnLog"], "keepfs compacts its own log"),
    (&["forceSync", "syncEnabled"], "keepfs always syncs its log"),
    (
        &["sslQuorum", "ssl.quorum.", "quorum.", "portUnification"],
        "replicas always use TLS with the cluster key",
    ),
    (&["ssl.keyStore.", "ssl.trustStore."], "keepfs reads unencrypted PEM files"),
    (&["java.security.auth.login.config"], "see zookeeper_sasl_users and zookeeper_keytab"),
    (&["java.security.krb5."], "keepfs takes the default realm from KRB5_CONFIG or /etc/krb5.conf"),
    (&["admin."], "there is no AdminServer; use `keepfs status` or the four-letter words"),
    (&["metricsProvider."], "the metrics are in `mntr` and in .keepfs/metrics"),
    (&["localSessions"], "all sessions are global, and existing local ones expire"),
    (&["reconfigEnabled", "standaloneEnabled"], "`keepfs member` changes the membership"),
    (&["authProvider."], "this provider is built in"),
    (&["kerberos.", "jaasLoginRenew"], "keepfs needs only zookeeper_keytab, and no ticket"),
    (&["security.auth_to_local"], "keepfs always applies the rule DEFAULT"),
    (&["zookeeper."], "in zoo.cfg, ZooKeeper reads it only without `zookeeper.`"),
];

/// Returns why the import must stop at this setting, or `None` if it can be ignored. Ignoring one
/// of these would lock clients out, let others in, or change what counts as a quorum.
pub(super) fn reason_to_refuse(property: &Property) -> Option<&'static str> {
    let Property { key, value, .. } = property;
    if key == "letAnySaslUserDoX" {
        return Some("in keepfs, a `sasl` entry of an ACL matches only the user that it names");
    }
    match key.split_once('.')? {
        ("group" | "weight", _) => Some("keepfs has only majority quorums"),
        ("security", "auth_to_local") if value != "DEFAULT" => {
            Some("keepfs maps Kerberos principals only by the rule DEFAULT, so ACLs would differ")
        }
        ("authProvider", _) if !PROVIDERS.iter().any(|name| is_provider(property, name)) => {
            Some("keepfs cannot load authentication providers")
        }
        ("ssl", "authProvider") if value != "x509" => {
            Some("keepfs cannot load authentication providers")
        }
        ("ssl", "crl" | "ocsp") if property.is_true() => {
            Some("keepfs does not check whether certificates are revoked")
        }
        ("DigestAuthenticationProvider", "digestAlg")
            if !value.replace('-', "").eq_ignore_ascii_case("SHA1") =>
        {
            Some("keepfs computes `digest` identities only with SHA-1")
        }
        ("DigestAuthenticationProvider", "enabled") if !property.is_true() => {
            Some("keepfs always accepts `digest` logins")
        }
        _ => None,
    }
}

pub(super) fn reason_to_ignore(property: &Property) -> &'static str {
    let matches = |prefixes: &[&str]| prefixes.iter().any(|it| property.key.starts_with(it));
    let known = IGNORED.iter().find(|(prefixes, _)| matches(prefixes));
    known.map_or("keepfs has no such setting", |(_, reason)| reason)
}

/// Returns whether the value is the class of ZooKeeper's authentication provider `name`.
pub(super) fn is_provider(property: &Property, name: &str) -> bool {
    property.value == format!("org.apache.zookeeper.server.auth.{name}AuthenticationProvider")
}
