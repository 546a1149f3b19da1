//! Decides whether the gateway may serve clients, and prepares the tree for them.

use super::Context;
use super::effects::{Caller, Outbox};
use crate::cluster::Answer;
use crate::tree::znodes::{ZnodeCommand, ZnodeError, ZnodeReply};
use crate::tree::{ReplicaId, SessionId, Tree};
use crate::zookeeper::settings::Settings;
use core::net::SocketAddr;
use std::time::Duration;

/// The time without a quorum after which clients are sent to other servers. Elections take less.
const QUORUM_LOSS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which a setup command that has not had its effect is proposed again.
const SETUP_RETRY: Duration = Duration::from_secs(2);

/// A replica's entry in `/zookeeper/config`.
pub(crate) struct Announcement {
    pub replica: ReplicaId,
    /// The `HOST:PORT` that it listens on.
    pub address: String,
}

impl Announcement {
    /// Returns the command that updates the entry, or `None` if it is current. A wildcard address
    /// gets the member's host, because clients dial the entry.
    fn command(&self, tree: &Tree) -> Option<ZnodeCommand> {
        let member = tree.members().iter().find(|member| member.id == self.replica)?;
        let address = match self.address.parse::<SocketAddr>() {
            Ok(bound) if bound.ip().is_unspecified() => {
                format!("{}:{}", member.address.rsplit_once(':')?.0, bound.port())
            }
            _ => self.address.clone(),
        };
        (tree.znodes().client_address(self.replica) != Some(&address))
            .then_some(ZnodeCommand::Announce { replica: self.replica, address: Some(address) })
    }
}

#[derive(Default)]
pub(super) struct Availability {
    announcement: Option<Announcement>,
    quorum_lost_at: Option<Duration>,
    next_setup: Duration,
    /// The obstacle that was last logged.
    reported: Option<String>,
}

impl Availability {
    pub fn new(announcement: Option<Announcement>) -> Availability {
        Availability { announcement, ..Availability::default() }
    }

    pub fn record_quorum(&mut self, has_quorum: bool, now: Duration) {
        self.quorum_lost_at = self.quorum_lost_at.or(Some(now)).filter(|_| !has_quorum);
    }

    /// Returns the keepfs session in which clients may be served now, if any.
    pub fn session(&self, context: Context<'_>) -> Option<SessionId> {
        let is_ready = context.tree.znodes().is_enabled();
        context.lease.filter(|_| is_ready && !self.is_cut_off(context.now))
    }

    /// Returns whether clients that allow it are served read-only now.
    pub fn is_read_only(&self, context: Context<'_>, settings: &Settings) -> bool {
        settings.read_only_mode
            && self.is_cut_off(context.now)
            && context.tree.znodes().is_enabled()
    }

    fn is_cut_off(&self, now: Duration) -> bool {
        self.quorum_lost_at.is_some_and(|since| now >= since + QUORUM_LOSS_TIMEOUT)
    }

    /// Proposes to create `/zk` and to announce this replica, unless that is done.
    pub fn set_up(&mut self, context: Context<'_>, outbox: &mut Outbox) {
        let Context { tree, lease: Some(session), now } = context else { return };
        if now < self.next_setup {
            return;
        }

        let enable = (!tree.znodes().is_enabled()).then_some(ZnodeCommand::Enable);
        let announce = self.announcement.as_ref().and_then(|own| own.command(tree));
        for command in enable.iter().chain(&announce) {
            outbox.submit(Caller::Setup, session, command);
            self.next_setup = now + SETUP_RETRY;
        }
    }

    /// Logs why a setup command was rejected, if the operator has to act.
    pub fn record_answer(&mut self, answer: &Answer) {
        let reply = answer.as_ref().ok().and_then(ZnodeReply::from_reply);
        if reply == Some(ZnodeReply::Rejected(ZnodeError::NotEmpty)) {
            self.report(
                "cannot serve ZooKeeper clients: /zk exists and is not an empty, plain directory; \
                 rename it"
                    .into(),
            );
        }
        if reply == Some(ZnodeReply::Rejected(ZnodeError::NoAuth)) && self.announcement.is_none() {
            self.report(
                "cannot serve ZooKeeper clients: this host's token may not set up /zk; start a \
                 listener on a replica once"
                    .into(),
            );
        }
    }

    fn report(&mut self, obstacle: String) {
        if self.reported.as_ref() != Some(&obstacle) {
            log::warn!("{}", self.reported.insert(obstacle));
        }
    }
}
