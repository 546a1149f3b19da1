//! Brings the gateway up to date with the tree: its lease, the sessions and the watches.

use super::connection::Phase;
use super::effects::Effect;
use super::presence::PULSE_VALIDITY_MIN;
use super::queued_reads::{Evaluated, EvaluatedRead};
use super::turn::CloseReason;
use super::watches::Target;
use super::{Context, Gateway};
use crate::tree::SessionId;
use crate::tree::znodes::{Attachment, EventKind, Permissions, ZnodeEvent};
use crate::zookeeper::protocol::jute::Writer;
use std::time::Duration;

impl Gateway {
    /// Processes all changes since the last call. No response may show the tree before this.
    pub(super) fn catch_up(&mut self, context: Context<'_>) {
        let serving = self.availability.session(context);
        if serving != self.shared.serving {
            self.change_session(serving, context);
        }
        self.set_read_only(self.availability.is_read_only(context, &self.shared.settings));

        self.deliver_events(context);
        self.check_presence(context);
    }

    /// Renews the proof of presence, and releases the handshakes and output that wait for it.
    fn check_presence(&mut self, context: Context<'_>) {
        let serving = self.shared.serving;
        if serving.is_some() {
            self.presence.pulse_if_due(context.now, &mut self.shared.outbox);
        }

        let is_attending = self.presence.is_attending(context.now);
        if !std::mem::replace(&mut self.shared.is_attending, is_attending) && is_attending {
            self.resume_handshakes();
        }

        let age = serving.map_or(Duration::ZERO, |own| self.presence.age(own, context));
        let last_age = std::mem::replace(&mut self.proof_age, age);
        if last_age >= PULSE_VALIDITY_MIN && age < last_age {
            let waiting = self.connections.select(|connection| connection.output.len() > 0);
            self.shared.outbox.effects.extend(waiting.into_iter().map(Effect::Wake));
        }
    }

    fn resume_handshakes(&mut self) {
        let waiting = self.connections.select(|it| matches!(it.phase, Phase::New { .. }));
        waiting.into_iter().for_each(|id| self.ready.push(id));
    }

    /// Tells the tree which events are still needed, and closes the connections whose events it
    /// has dropped. The gateway must have caught up.
    pub(super) fn retain_events(&mut self, context: Context<'_>) {
        let znodes = context.tree.znodes();
        let lagging = self.connections.select(|connection| {
            connection.backlog.first().is_some_and(|first| znodes.event(first).is_none())
        });
        lagging.into_iter().for_each(|id| self.close(id, CloseReason::EventsLost));

        let needed = self.connections.iter().filter_map(|(_, it)| it.backlog.first());
        znodes.retain_events(needed.min());
    }

    fn deliver_events(&mut self, context: Context<'_>) {
        let cursor = std::mem::replace(&mut self.cursor, context.tree.zxid());
        if cursor == self.cursor {
            return;
        }

        // Reads and events are merged in log order, so a read's watch fires for exactly the changes
        // that the read did not see.
        let Evaluated { reads, frames } = self.shared.queued_reads.lock().take_evaluated();
        let mut reads = reads.iter().peekable();
        let Some(events) = context.tree.znodes().events_after(cursor) else {
            reads.for_each(|read| self.accept_read(read, &frames));

            // Clients find out what they have missed when they reconnect.
            let behind = self.connections.select(|connection| !connection.backlog.is_empty());
            for id in self.shared.watches.connections().into_iter().chain(behind) {
                self.close(id, CloseReason::EventsLost);
            }
            self.retain_events(context);
            return self.reconcile_all_sessions(context);
        };

        for event in events {
            while let Some(read) = reads.next_if(|read| read.zxid < event.zxid) {
                self.accept_read(read, &frames);
            }

            match event.kind {
                EventKind::Changed { .. } => self.fire_watches(event),
                EventKind::OverQuota { ref subject, limit, unit, is_hard } => {
                    let (verb, kind) = if is_hard { ("refused", "hard") } else { ("made", "soft") };
                    self.warn(format_args!(
                        "{verb} a write beyond the {kind} quota of {limit} {unit} on {subject:?}"
                    ));
                }
                EventKind::Attached(Attachment { session, .. })
                | EventKind::SessionEnded(session) => {
                    self.reconcile_session(session, context);
                }
            }
        }
        reads.for_each(|read| self.accept_read(read, &frames));
    }

    /// Sets the watch of an evaluated read, and holds its response until its turn.
    fn accept_read(&mut self, evaluated: &EvaluatedRead, frames: &[u8]) {
        let EvaluatedRead { read, zxid, watch, frame } = evaluated;
        self.connections.edit(read.id, |connection| {
            if connection.is_closing() {
                return;
            }

            let host = connection.address.ip();
            match watch.map(|kinds| self.shared.watches.add(read.id, host, read.target(), kinds)) {
                None | Some(Ok(())) => connection.held.hold_response(*zxid, &frames[frame.clone()]),
                Some(Err(error)) => {
                    let mut refusal = Vec::new();
                    Writer::new(&mut refusal).response(read.xid, *zxid, &Err(error));
                    connection.held.hold_response(*zxid, &refusal);
                }
            }
        });

        self.enforce_buffer_limits();
    }

    /// Closes the connections of the previous keepfs session, and serves under `serving` from now.
    fn change_session(&mut self, serving: Option<SessionId>, context: Context<'_>) {
        match serving {
            Some(_) => log::info!("serving ZooKeeper clients"),
            None => log::warn!("not serving ZooKeeper clients: this host is cut off from a quorum"),
        }
        self.shared.serving = serving;
        let dependent = self.connections.select(|connection| {
            matches!(connection.phase, Phase::Attached(_)) || !connection.pipeline.is_empty()
        });
        dependent.into_iter().for_each(|id| self.close(id, CloseReason::NotServing));
        self.resume_handshakes();
        self.reconcile_all_sessions(context);

        let has_inherited = self.shared.timers.sessions().next().is_some();
        self.presence.begin(context.tree.zxid(), has_inherited);
    }

    /// Enters or leaves read-only mode. Its clients then reconnect, and so learn of the quorum.
    fn set_read_only(&mut self, is_read_only: bool) {
        if std::mem::replace(&mut self.shared.is_read_only, is_read_only) == is_read_only {
            return;
        }
        if is_read_only {
            return log::warn!(
                "serving stale reads to ZooKeeper clients that allow read-only mode"
            );
        }

        let readers = self.connections.select(|it| matches!(it.phase, Phase::ReadOnly { .. }));
        readers.into_iter().for_each(|id| self.close(id, CloseReason::NotServing));
    }

    fn reconcile_all_sessions(&mut self, context: Context<'_>) {
        let timed: Vec<_> = self.shared.timers.sessions().collect();
        let stored = context.tree.znodes().sessions().map(|(session, _)| session);
        stored.chain(timed).for_each(|session| self.reconcile_session(session, context));
    }

    fn reconcile_session(&mut self, session: SessionId, context: Context<'_>) {
        let (znodes, serving) = (context.tree.znodes(), self.shared.serving);
        // A client that is closing its session still gets its responses.
        if let Some(id) = self.shared.timers.reconcile(session, znodes, serving, context.now)
            && self.connections.get(id).is_some_and(|connection| connection.phase != Phase::Leaving)
        {
            self.close(id, CloseReason::SessionGone);
        }
    }

    fn fire_watches(&mut self, event: &ZnodeEvent) {
        let EventKind::Changed { change, namespace, ref path, ref acl } = event.kind else {
            return;
        };
        if self.shared.watches.is_empty() {
            return;
        }

        let target = Target { namespace, path: self.shared.paths.spell(path) };
        // The tree repeats the creation of a private znode when a `chmod` opens it.
        let is_private = acl.is_private() && !self.shared.settings.open_exists;
        let is_superuser =
            |id| self.connections.get(id).is_some_and(|it| it.login.credentials().is_superuser);
        let keeps_watch = |id| is_private && !is_superuser(id);

        for id in self.shared.watches.fire(target, change, keeps_watch) {
            self.connections.edit(id, |connection| {
                let may_read = self.shared.settings.open_exists
                    || acl.allows(connection.login.credentials(), Permissions::READ);
                if !may_read {
                    return;
                }

                // The connection gets a turn when it has sent output, or a held response is due.
                let must_wait = !connection.backlog.is_empty()
                    || connection.holds_back(event)
                    || !connection.has_room_for_event();
                if must_wait {
                    return connection.backlog.push(event.number);
                }

                if connection.output.len() == 0 {
                    self.shared.outbox.effects.push(Effect::Wake(id));
                }
                connection.send_event(event, &mut self.shared.paths, &mut self.shared.traffic);
            });
            self.enforce_buffer_limits();
        }
    }
}
