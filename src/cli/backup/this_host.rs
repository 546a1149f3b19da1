//! Tells this host from others, also from those that have its name.
//!
//! A reinstalled host looks like another of its name, so a restore treats the two alike. A run
//! loses nothing, and is refused only where a mount here was refused the backups of that name.

use crate::admin::{Daemon, ReadHeader, Verb, find_mount};
use crate::backup::model::identity::{IdentifiedHost, Identity};
use crate::backup::restore::{Details, SourceHost};
use crate::backup::run::NodeStatus;
use crate::cluster::Status;
use crate::error::Error;
use crate::node::Binding;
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

    let is_elsewhere = |host: IdentifiedHost| host.name == *name && !runs_here(daemon, &host);
    if !(node_host(daemon, node).is_some_and(is_elsewhere) && was_refused(name)) {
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

    let owner = LazyCell::new(|| local_owner(daemon, node, &here.name));
    for source in &details.sources {
        let name = match &source.host {
            SourceHost::Named(name) => name.clone(),
            SourceHost::Unrecorded { writer } => unrecorded_host(daemon, header, &here, writer)?,
            SourceHost::Hostname(name) => {
                match here.differs_from_restic(name, &machine::full_name()) {
                    None => continue,
                    mismatch => return Ok(mismatch),
                }
            }
        };
        if name != here.name {
            return Ok(here.differs_from(&name));
        }

        let own = if here.is_replica { Identity::Replica } else { identity(daemon) };
        if !is_own(source.certificate, source.is_written, own, || *owner) {
            let can_be_given =
                source.certificate.is_some() && !source.is_written && !here.is_replica;
            return Ok(Some(namesake_sentence(&name, can_be_given)));
        }
    }
    Ok(None)
}

/// Returns whether a snapshot under the name of this host is known to be its own. One without a
/// `certificate` is of a replica, or of a release up to 0.1.8. `owner` returns the certificate that
/// runs backups under that name, if it is on this host.
fn is_own(
    certificate: Option<u64>,
    is_written: bool,
    own: Identity,
    owner: impl FnOnce() -> Option<u64>,
) -> bool {
    // The name passes from one certificate to the next only when an operator frees it.
    certificate.map_or(Identity::Replica, Identity::Certificate) == own
        || owner().is_some_and(|owner| !is_written || certificate == Some(owner))
}

/// Returns the certificate that runs `node` as `name`, if this host is known to have it.
fn local_owner(daemon: &Daemon, node: &str, name: &str) -> Option<u64> {
    let host = node_host(daemon, node).filter(|host| host.name == name)?;
    let Identity::Certificate(number) = host.identity else { return None };

    let has_it = |it: &Status| {
        it.name == name && it.session.as_ref().is_some_and(|it| host.sessions.contains(it))
    };
    (identity(daemon) == host.identity || local_daemons(daemon).iter().any(has_it))
        .then_some(number)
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

    /// restic states the full host name, unless it was told a short one.
    fn differs_from_restic(&self, stated: &str, full_name: &str) -> Option<String> {
        let short_name = full_name.split('.').next().unwrap_or_default();
        let names = [full_name, short_name, &self.name];

        let is_own = names.iter().any(|name| name.eq_ignore_ascii_case(stated));
        (!is_own).then(|| sentence(stated, full_name))
    }
}

fn sentence(other: &str, own: &str) -> String {
    format!("the files are those of {other}, but this is {own}")
}

fn namesake_sentence(name: &str, can_be_given: bool) -> String {
    let sentence = format!("the files were saved as {name}, but not with this host's certificate");
    let file = Binding::file_name(name);

    match can_be_given {
        true => format!("{sentence} (removing /backup/strategy/{file} frees that name)"),
        false => sentence,
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_this_hosts_only_if_that_is_known() {
        let (observer, replica) = (Identity::Certificate(1), Identity::Replica);

        for (situation, certificate, is_written, own, owner, expected) in [
            ("this certificate has made it", Some(1), false, observer, None, true),
            ("another has made it", Some(2), false, observer, None, false),
            ("this host was given the name", Some(2), false, observer, Some(1), true),
            ("a writer never had the name", Some(2), true, observer, Some(1), false),
            ("this host's other certificate wrote it", Some(2), true, observer, Some(2), true),
            ("this replica has made it", None, true, replica, None, true),
            ("an observer had this replica's name", Some(2), false, replica, None, false),
            ("a replica has the name", None, false, observer, None, false),
            ("the name's owner ran 0.1.8", None, false, observer, Some(1), true),
        ] {
            assert_eq!(is_own(certificate, is_written, own, || owner), expected, "{situation}");
        }
    }

    #[test]
    fn another_full_name_is_another_host() {
        let here = Host { name: "shop".into(), is_replica: false };

        for (stated, full_name, is_own) in [
            ("DB1.east.example.org", "db1.east.example.org", true),
            ("db1", "db1.east.example.org", true),
            ("shop", "db1", true),
            ("db1.west.example.org", "db1.east.example.org", false),
            ("db1.west.example.org", "db1", false),
            ("db10", "db1", false),
        ] {
            assert_eq!(here.differs_from_restic(stated, full_name).is_none(), is_own, "{stated}");
        }
    }
}
