//! Tells this host from others, also from those that have its name.
//!
//! Another host of this name is known only where a mount here was refused its backups. Another
//! certificate or domain proves nothing: one machine can have several, and can be renamed.

use crate::admin::{Daemon, ReadHeader, Verb, find_mount};
use crate::backup::model::identity::{IdentifiedHost, Identity};
use crate::backup::restore::{Details, SourceHost};
use crate::backup::run::NodeStatus;
use crate::cluster::Status;
use crate::error::Error;
use crate::util::machine;
use serde_json::{Value, json};
use std::cell::LazyCell;

/// Returns the status of each replica and mount on this host that answers.
pub(super) fn local_daemons(selected: &Daemon) -> Vec<Status> {
    let sockets =
        Daemon::all().into_iter().chain(selected.is_listening().then(|| selected.clone()));
    let replicas = sockets.filter_map(|it| it.request(Verb::Status, Value::Null).ok());
    let mounts = find_mount::all().into_iter().filter_map(|it| find_mount::status(&it).ok());
    replicas.chain(mounts).collect()
}

/// Fails if `node` has this host's name in its `host`, but runs on another host.
pub(super) fn check_runs_here(daemon: &Daemon, node: &str) -> Result<(), Error> {
    let Daemon::Remote(_, certificate) = daemon else { return Ok(()) };
    let name = &certificate.subject().name;

    if known_namesake(daemon, node, name).is_none() {
        return Ok(());
    }
    Err(Error::Other(format!(
        "the node {node} backs up another host that is also named {name}: enroll this host with \
         another --name, or add --allow-other-host to back up the other one"
    )))
}

/// Returns whether one of this host's daemons is known to run `node`.
pub(super) fn runs(daemon: &Daemon, node: &str) -> bool {
    node_host(daemon, node).is_some_and(|host| runs_here(daemon, &host))
}

/// Returns the host that runs `node`, or `None` if it has none or the daemon does not tell.
fn node_host(daemon: &Daemon, node: &str) -> Option<IdentifiedHost> {
    daemon.request(Verb::BackupHost, json!({"host": node})).ok().flatten()
}

/// Returns a sentence that names both hosts, unless every snapshot was made of this host's files.
pub(super) fn mismatch(
    daemon: &Daemon,
    header: &ReadHeader,
    details: &Details,
) -> Result<Option<String>, Error> {
    let here = this_host(daemon)?;
    let node = &header.manifest.host;

    let namesake = LazyCell::new(|| known_namesake(daemon, node, &here.name));
    for source in &details.sources {
        let name = match &source.host {
            SourceHost::Named(name) => name.clone(),
            SourceHost::Unrecorded { writer } => unrecorded_host(daemon, header, &here, writer)?,
            SourceHost::Hostname(name) => match here.differs_from_restic(name) {
                None => continue,
                mismatch => return Ok(mismatch),
            },
        };
        if name != here.name {
            return Ok(here.differs_from(&name));
        }

        if is_of_namesake(source.certificate, identity(daemon), || *namesake) {
            return Ok(Some(format!(
                "the files are those of another host that is also named {name}"
            )));
        }
    }
    Ok(None)
}

/// Returns whether a snapshot under the name of this host, whose identity is `own`, is another's.
/// One without a `certificate` is of a replica, or of a release up to 0.1.8.
fn is_of_namesake(
    certificate: Option<u64>,
    own: Identity,
    namesake: impl FnOnce() -> Option<Identity>,
) -> bool {
    match certificate {
        Some(number) => Identity::Certificate(number) != own && namesake().is_some(),
        None => namesake() == Some(Identity::Replica),
    }
}

/// Returns the host that runs `node`, if it is known to be another one that also has `name`.
fn known_namesake(daemon: &Daemon, node: &str, name: &str) -> Option<Identity> {
    let host = node_host(daemon, node)?;
    (host.name == name && !runs_here(daemon, &host) && was_refused(name)).then_some(host.identity)
}

/// Returns whether a mount here was refused the backups of `name`.
fn was_refused(name: &str) -> bool {
    let mut mounts = find_mount::all().into_iter().filter_map(|it| find_mount::status(&it).ok());

    mounts.any(|status| status.name == name && status.host.refused_backups.is_some())
}

/// Returns the host of a snapshot that records only `writer`, the replica that received it.
fn unrecorded_host(
    daemon: &Daemon,
    header: &ReadHeader,
    here: &Host,
    writer: &str,
) -> Result<String, Error> {
    let node = json!({"host": header.manifest.host});
    let rows: Vec<NodeStatus> = daemon.request(Verb::BackupStatus, node)?;

    Ok(match rows.into_iter().next().and_then(|row| row.host) {
        // A replica receives the snapshots of observers, but not of other replicas.
        Some(host) if host != here.name || !here.is_replica => host,
        _ => writer.to_owned(),
    })
}

/// This host, as the cluster knows it.
struct Host {
    name: String,
    is_replica: bool,
}

impl Host {
    fn differs_from(&self, other: &str) -> Option<String> {
        (other != self.name).then(|| sentence(other, &self.name))
    }

    fn differs_from_restic(&self, stated: &str) -> Option<String> {
        let own = machine::full_name();

        match compare_names(stated, &own) {
            Likeness::OtherDomain if was_refused(&self.name) => Some(sentence(stated, &own)),
            Likeness::OtherDomain | Likeness::Same => None,
            Likeness::Different => self.differs_from(stated),
        }
    }
}

fn sentence(other: &str, own: &str) -> String {
    format!("the files are those of {other}, but this is {own}")
}

fn this_host(daemon: &Daemon) -> Result<Host, Error> {
    let of =
        |status: &Status| Host { name: status.name.clone(), is_replica: !status.is_of_observer() };
    let Daemon::Remote(_, certificate) = daemon else {
        return Ok(of(&daemon.request(Verb::Status, Value::Null)?));
    };

    // A certificate can be copied to another host, so the daemons that run here count more.
    let name = certificate.subject().name.clone();
    let local = local_daemons(daemon);
    Ok(match local.iter().find(|status| status.name == name) {
        Some(status) => of(status),
        None if local.is_empty() => Host { name, is_replica: false },
        None => Host {
            name: format!("{}, with the certificate of {name}", local[0].name),
            is_replica: false,
        },
    })
}

/// One machine can have several certificates of one name, so all of its daemons count.
fn runs_here(selected: &Daemon, host: &IdentifiedHost) -> bool {
    let may_be_it = |status: &Status| match host.identity {
        Identity::Replica => !status.is_of_observer(),
        Identity::Certificate(_) => {
            status.is_of_observer()
                && status.session.as_ref().is_none_or(|it| host.sessions.contains(it))
        }
    };

    identity(selected) == host.identity
        || local_daemons(selected).iter().any(|it| it.name == host.name && may_be_it(it))
}

fn identity(daemon: &Daemon) -> Identity {
    match daemon {
        Daemon::Local(_) => Identity::Replica,
        Daemon::Remote(_, certificate) => Identity::Certificate(certificate.number()),
    }
}

#[derive(Debug, PartialEq)]
enum Likeness {
    Same,
    OtherDomain,
    Different,
}

/// Compares two host names as far as both go.
fn compare_names(one: &str, other: &str) -> Likeness {
    let mut labels = one.split_terminator('.').zip(other.split_terminator('.'));
    let agree = |(one, other): (&str, &str)| one.eq_ignore_ascii_case(other);

    if !labels.next().is_some_and(agree) {
        Likeness::Different
    } else if labels.all(agree) {
        Likeness::Same
    } else {
        Likeness::OtherDomain
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_a_namesakes_only_if_that_is_known() {
        let own = Identity::Certificate(1);
        let other = Some(Identity::Certificate(2));

        for (situation, certificate, namesake, expected) in [
            ("this host has made it", Some(1), other, false),
            ("the namesake has made it", Some(2), other, true),
            ("this host may have several certificates", Some(2), None, false),
            ("a replica has the name", None, Some(Identity::Replica), true),
            ("a former owner of the name may have made it with 0.1.8", None, other, false),
        ] {
            assert_eq!(is_of_namesake(certificate, own, || namesake), expected, "{situation}");
        }
    }

    #[test]
    fn host_names_are_compared_as_far_as_both_go() {
        for (one, other, expected) in [
            ("db1", "db1", Likeness::Same),
            ("db1", "db1.east.example.org", Likeness::Same),
            ("DB1.east", "db1.east.example.org.", Likeness::Same),
            ("db1.east.example.org", "db1.west.example.org", Likeness::OtherDomain),
            ("db1.east", "db2.east", Likeness::Different),
            ("db1", "db10", Likeness::Different),
            ("", "db1", Likeness::Different),
        ] {
            assert_eq!(compare_names(one, other), expected, "{one} and {other}");
            assert_eq!(compare_names(other, one), expected, "{other} and {one}");
        }
    }
}
