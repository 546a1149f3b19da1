//! Checks that every replica will serve ZooKeeper's clients as ZooKeeper does.

use super::refusal::Refusal;
use crate::cluster::Cluster;
use crate::cluster::Status;
use crate::cluster::health::{ListenerFeature as Feature, ListenerOffer};
use crate::tree::znodes::{Lifetime, Scheme};
use crate::zookeeper::import::config::ZooConfig;
use crate::zookeeper::settings::Settings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

/// How long to wait for a replica's first report, and how often to look for it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Readiness {
    /// What the znodes show that clients use.
    pub(super) needed: ListenerOffer,
    /// By replica.
    pub(super) offers: BTreeMap<String, ListenerOffer>,
}

pub(crate) fn offer_of(settings: &Settings) -> ListenerOffer {
    let kerberos = &settings.kerberos;
    let features = [
        (Feature::Serves, true),
        (Feature::Tls, settings.tls.is_some()),
        (Feature::Sasl, settings.sasl_users.is_some() || kerberos.keytab.is_some()),
        (Feature::Kerberos, kerberos.keytab.is_some()),
        (Feature::ShortPrincipals, kerberos.removes_host || kerberos.removes_realm),
        (Feature::X509, settings.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some())),
        (Feature::SuperDigest, settings.super_digest.is_some()),
        (Feature::SkipAcl, settings.skip_acl),
        (Feature::Ttl, settings.ttl_nodes),
        (Feature::ReadOnly, settings.read_only_mode),
    ];

    let features = features.into_iter().filter_map(|(feature, is_on)| is_on.then_some(feature));
    ListenerOffer { features: features.collect(), request_bytes: settings.max_request_bytes }
}

/// Names the setting that provides a feature.
fn setting(feature: Feature) -> &'static str {
    match feature {
        Feature::Serves => "zookeeper",
        Feature::Tls => "zookeeper_tls",
        Feature::Sasl => "zookeeper_sasl_users or zookeeper_keytab, for SASL logins",
        Feature::Kerberos => "zookeeper_keytab",
        Feature::ShortPrincipals => {
            "zookeeper_kerberos_remove_host or zookeeper_kerberos_remove_realm"
        }
        Feature::X509 => "zookeeper_client_ca, for x509 logins",
        Feature::SuperDigest => "zookeeper_super_digest",
        Feature::SkipAcl => "zookeeper_skip_acl",
        Feature::Ttl => "zookeeper_ttl_nodes",
        Feature::ReadOnly => "zookeeper_read_only_mode",
    }
}

fn login_for(scheme: Scheme) -> Option<Feature> {
    match scheme {
        Scheme::Sasl => Some(Feature::Sasl),
        Scheme::X509 => Some(Feature::X509),
        _ => None,
    }
}

/// Returns the replicas' offers, once all that are reachable have reported.
fn await_offers(cluster: &dyn Cluster) -> BTreeMap<String, ListenerOffer> {
    let deadline = Instant::now() + REPORT_TIMEOUT;
    loop {
        let offers = Status::examine(cluster).health.listeners;
        let members = cluster.status().members;
        let is_due = members.iter().any(|it| it.reachable && !offers.contains_key(&it.name));
        if !is_due || Instant::now() >= deadline {
            return offers;
        }
        std::thread::sleep(REPORT_POLL);
    }
}

impl Readiness {
    /// Walks all znodes.
    pub fn of(cluster: &dyn Cluster) -> Readiness {
        let mut needed = ListenerOffer::default();
        let Ok(()) = cluster.frozen().znodes().walk(|_, znode| -> Result<(), Infallible> {
            let logins =
                znode.acl().entries().iter().filter_map(|it| login_for(it.identity.scheme));
            let has_ttl = matches!(znode.stored_lifetime(), Lifetime::Ttl { .. });

            needed.features.extend(logins.chain(has_ttl.then_some(Feature::Ttl)));
            needed.request_bytes = needed.request_bytes.max(znode.stat().data_length as usize);
            Ok(())
        });

        Readiness { needed, offers: await_offers(cluster) }
    }

    /// Fails unless all replicas are up and have a listener.
    pub(super) fn check_replicas(&self, down: &[String]) -> Result<(), Refusal> {
        let deaf = self.offers.iter().filter(|(_, it)| !it.features.contains(&Feature::Serves));
        let deaf = deaf.map(|(name, _)| format!("{name} lacks the setting `zookeeper`"));

        let problems =
            Vec::from_iter(down.iter().map(|name| format!("{name} is down")).chain(deaf));
        if problems.is_empty() { Ok(()) } else { Err(Refusal::Absent(problems.join(", "))) }
    }

    /// Adds what a member's settings allow now.
    pub(super) fn add_settings(&mut self, config: &ZooConfig) {
        let offer = offer_of(&config.listener);
        let has_principals = offer.features.contains(&Feature::ShortPrincipals);
        let logins = config.listener.required_schemes.iter().copied().filter_map(login_for);

        let needed = &mut self.needed;
        needed.features.extend(has_principals.then_some(Feature::Kerberos));
        needed.features.extend(config.has_sasl_provider.then_some(Feature::Sasl));
        needed.features.extend(logins.chain(offer.features));
        needed.request_bytes = needed.request_bytes.max(offer.request_bytes);
    }

    /// Fails if a replica would refuse what clients do now.
    pub(super) fn check_settings(&self) -> Result<(), Refusal> {
        let mut lacking = BTreeMap::<String, Vec<&str>>::new();
        for (name, offer) in
            self.offers.iter().filter(|(_, it)| it.features.contains(&Feature::Serves))
        {
            for feature in self.needed.features.difference(&offer.features) {
                lacking.entry(setting(*feature).into()).or_default().push(name);
            }
            if offer.request_bytes < self.needed.request_bytes {
                let setting = format!("zookeeper_max_request_size = {}", self.needed.request_bytes);
                lacking.entry(setting).or_default().push(name);
            }
        }

        let remedies = Vec::from_iter(
            lacking.iter().map(|(what, names)| format!("on {}, set {what}", names.join(", "))),
        );
        if remedies.is_empty() { Ok(()) } else { Err(Refusal::Different(remedies.join("; "))) }
    }
}
