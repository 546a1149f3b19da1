//! The handlers of admin requests, and which of them other hosts may use.

pub(crate) mod backup;
mod cut_over;
mod export;
pub(crate) mod keys;
mod limits;
mod listing;
mod lock;
mod member;
mod mount;
pub(crate) mod rebuild;
pub(crate) mod removal;
pub(crate) mod rotation;
mod snapshots;
mod status;
pub(crate) mod token;
pub(crate) mod tree;
pub(crate) mod verify;

use crate::admin::Verb;
use crate::admin::error::AdminError;
use crate::admin::served_mounts::ServedMounts;
use crate::backup::Backup;
use crate::backup::access::{self, Action, NodeAction};
use crate::backup::restore::{CallerTimes, Target};
use crate::cluster::Cluster;
use crate::node::{Ino, NOBODY, Node};
use crate::util::moment;
use crate::zookeeper::follow::cut_over::replica::Listener;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// An admin request, with the parts of the daemon that its handler can use.
pub struct AdminRequest<'a> {
    /// The replica, for members, tokens, keys and mounts. Other handlers use
    /// [`AdminRequest::cluster`].
    pub node: &'a Node,
    pub backup: &'a Arc<Backup>,
    pub mounts: &'a ServedMounts,
    /// `None` if the replica has no ZooKeeper listener, and for another host's request.
    pub zookeeper: Option<&'a Listener>,
    pub caller: Caller<'a>,
    pub arguments: Value,
}

/// The sender of a request.
pub enum Caller<'a> {
    /// Root or the daemon's user, with its connection to the socket.
    Local { uid: u32, socket: &'a UnixStream },
    /// Another host, over the replica's network port.
    Remote(access::Caller),
}

impl Caller<'_> {
    /// Returns the user as whom the request runs. The users of another host are unknown.
    fn uid(&self) -> u32 {
        match self {
            Caller::Local { uid, .. } => *uid,
            Caller::Remote(_) => NOBODY,
        }
    }
}

impl fmt::Display for Caller<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Local { uid, .. } => write!(f, "user {uid}"),
            Caller::Remote(host) => write!(f, "host {:?}", host.name),
        }
    }
}

/// The arguments that a client adds to those of every backup request.
#[derive(serde::Deserialize)]
struct CallerClock {
    times: CallerTimes,
    zone: String,
}

/// Writes the body that follows a reply line.
pub type BodyWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()>>;

/// A reply with an optional body.
pub type HandlerResult = Result<(Value, Option<BodyWriter>), AdminError>;

/// Authorizes a request, and runs its handler.
pub fn dispatch(verb: Verb, request: &AdminRequest<'_>) -> HandlerResult {
    if let Caller::Remote(host) = &request.caller {
        authorize(verb, request, host)?;
    }

    let with_body = |(value, body)| (value, Some(body));
    let reply = match verb {
        Verb::BackupDiff => return snapshots::diff(request).map(with_body),
        Verb::BackupFind => return snapshots::find(request).map(with_body),
        Verb::BackupRead => return backup::read(request).map(with_body),
        Verb::BackupRebuild => return rebuild::rebuild(request).map(with_body),
        Verb::BackupSelect => return snapshots::select(request).map(with_body),
        Verb::BackupVerify => return verify::verify(request).map(with_body),
        Verb::ExportZookeeper => return export::zookeeper(request).map(with_body),
        Verb::FollowCutOver => return cut_over::cut_over(request).map(with_body),
        Verb::MemberRemove => return member::remove(request).map(with_body),
        Verb::MemberReplace => return member::replace(request).map(with_body),
        Verb::TreeRestore => return tree::restore(request).map(with_body),
        Verb::TreeSave => return tree::save(request).map(with_body),
        Verb::BackupAbsent => snapshots::is_absent(request),
        Verb::BackupAccept => backup::accept(request),
        Verb::BackupCheck => backup::check(request),
        Verb::BackupDelete => snapshots::delete(request),
        Verb::BackupDrill => backup::drill(request),
        Verb::BackupForget => snapshots::forget(request),
        Verb::BackupFree => snapshots::free(request),
        Verb::BackupFreePlan => snapshots::free_plan(request),
        Verb::BackupHold => backup::hold(request),
        Verb::BackupHost => backup::host(request),
        Verb::BackupList => backup::list(request),
        Verb::BackupLogin => keys::login(request),
        Verb::BackupMatrix => backup::matrix(request),
        Verb::BackupNewPassword => keys::new_password(request),
        Verb::BackupPassword => keys::password(request),
        Verb::BackupPause => backup::pause(request),
        Verb::BackupPreview => backup::preview(request),
        Verb::BackupPrune => backup::prune(request),
        Verb::BackupQuorum => status::has_quorum(request),
        Verb::BackupRecoveryKey => keys::recovery_key(request),
        Verb::BackupRestic => keys::restic(request),
        Verb::BackupRestored => backup::restored(request),
        Verb::BackupRun => backup::run(request),
        Verb::BackupStatus => backup::status(request),
        Verb::BackupUnlock => keys::unlock(request),
        #[cfg(feature = "testing")]
        Verb::CatchUp => status::catch_up(request),
        Verb::ConsoleRevoke => token::revoke_login(request),
        Verb::ExportActivity => export::activity(request),
        Verb::FollowReadiness => cut_over::readiness(request),
        Verb::FollowView => cut_over::view(request),
        Verb::KeyCutOff => rotation::cut_off(request),
        Verb::Limits => limits::limits(request),
        Verb::LockBreak => lock::break_lock(request),
        Verb::Locks => listing::locks(request),
        Verb::MemberAdd => member::add(request),
        Verb::MemberList => member::list(request),
        Verb::MemberTransfer => member::transfer(request),
        Verb::Mount => mount::mount(request),
        Verb::MountList => mount::list(request),
        Verb::NotifyTest => status::send_test_message(request),
        Verb::Sessions => listing::sessions(request),
        Verb::Status => status::status(request),
        Verb::TokenIssue => token::issue(request),
        Verb::TokenIssueReader => token::issue_reader(request),
        Verb::TokenIssueScoped => token::issue_scoped(request),
        Verb::TokenList => token::list(request),
        Verb::TokenRevoke => token::revoke(request),
    };
    Ok((reply?, None))
}

/// Fails unless another host may make the request.
fn authorize(
    verb: Verb,
    request: &AdminRequest<'_>,
    host: &access::Caller,
) -> Result<(), AdminError> {
    let decide = |action: Action<'_>| -> Result<(), AdminError> {
        Ok(request.backup.authorize(request.node, host, action)?)
    };
    let on_target = |action| -> Result<(), AdminError> {
        let backup::TargetArguments { target, .. } = request.arguments()?;
        match Target::resolve(&target, &backup::catalog(request)) {
            Ok(target) => decide(Action::OnNode(&target.node, action)),
            // The error tells which nodes exist.
            Err(error) => decide(Action::Inspect).and(Err(error.into())),
        }
    };
    let on_control_file = |file| -> Result<(), AdminError> {
        let backup::JobArguments { host, what } = request.arguments()?;
        decide(Action::OnNode(&host, NodeAction::Control { file, text: &what }))
    };

    match verb {
        Verb::BackupQuorum => Ok(()),
        Verb::BackupMatrix => decide(Action::Inspect),
        Verb::BackupCheck
        | Verb::BackupHost
        | Verb::BackupList
        | Verb::BackupPreview
        | Verb::BackupStatus => {
            let host = backup::NodeFilter::of(request)?;
            decide(host.as_deref().map_or(Action::Inspect, Action::InspectNode))
        }
        Verb::BackupAbsent
        | Verb::BackupDiff
        | Verb::BackupFind
        | Verb::BackupRead
        | Verb::BackupSelect
        | Verb::BackupVerify => on_target(NodeAction::ReadFiles),
        Verb::BackupAccept => on_target(NodeAction::Accept),
        Verb::BackupDrill => on_control_file("drill"),
        Verb::BackupHold => on_control_file("hold"),
        Verb::BackupPrune => on_control_file("prune"),
        Verb::BackupRestored => on_control_file("paused"),
        Verb::BackupRun => on_control_file("run"),
        Verb::LockBreak => {
            let lock::BreakArguments { ino } = request.arguments()?;
            decide(Action::BreakLock(Ino(ino)))
        }
        _ => decide(Action::Administer),
    }
}

impl AdminRequest<'_> {
    fn cluster(&self) -> Arc<dyn Cluster> {
        Arc::new(self.node.clone())
    }

    /// Returns the client for plain changes to files. The node's own session is the mount's, whose
    /// kernel would keep what it has cached of them.
    fn writer(&self) -> Arc<dyn Cluster> {
        self.backup.client().unwrap_or_else(|| self.cluster())
    }

    /// Parses a target, and reads its time in the caller's zone.
    fn target(&self, text: &str) -> Result<Target, AdminError> {
        self.in_callers_zone(Target::resolve(text, &backup::catalog(self))?)
    }

    /// Reads a target's time as the caller has read it, or else in the zone that the caller sent.
    fn in_callers_zone(&self, target: Target) -> Result<Target, AdminError> {
        let CallerClock { times, zone } = self.arguments()?;
        if let Some(moment) = times.get(&target) {
            return Ok(target.at(moment, &backup::catalog(self))?);
        }

        let zone = match target.written_time() {
            Some(_) => moment::zone_named(&zone)
                .map_err(|error| format!("the daemon does not know your time zone: {error}"))?,
            None => TimeZone::UTC,
        };
        let now = Timestamp::now().to_zoned(zone);
        Ok(target.in_zone(&now, &backup::catalog(self))?)
    }

    /// Deserializes the arguments into the handler's type.
    fn arguments<T: DeserializeOwned>(&self) -> Result<T, AdminError> {
        serde_json::from_value(self.arguments.clone()).map_err(AdminError::InvalidArguments)
    }
}

fn to_json(reply: impl serde::Serialize) -> Result<Value, AdminError> {
    Ok(serde_json::to_value(reply).map_err(io::Error::from)?)
}
