//! Removes a member: hands its backups over, records the vacancies, and changes the membership.

use super::{AdminError, AdminRequest, BodyWriter};
use crate::backup::departure::{Departure, MovedNodes};
use crate::backup::run::status::files::BackupDir;
use crate::cluster::{Cluster, MemberStatus};
use crate::node::{Node, ReplicaId};
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{RecvTimeoutError, bounded};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// One line of JSON in the body of a reply.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RemovalEvent {
    /// The daemon is at work. The text describes what it copies.
    Progress(Option<String>),
    /// The final message of a removal, with the resulting members.
    Removed { members: Value, notes: Vec<String> },
    /// The final message if the member stays.
    Failed(String),
}

/// What becomes of the member's name.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Succession {
    None,
    /// A new data directory will take it, and with it the member's nodes.
    Expected,
}

pub(super) struct Removal {
    node: Node,
    name: String,
    /// `None` if the member is gone already, and only its name is given up.
    id: Option<ReplicaId>,
    succession: Succession,
    departure: Arc<Departure>,
}

/// A completed removal.
struct Outcome {
    members: Vec<MemberStatus>,
    /// What the operator must know.
    notes: Vec<String>,
}

type Observe<'a> = dyn FnMut(Option<String>) -> Result<(), AdminError> + 'a;

impl Removal {
    pub fn new(
        request: &AdminRequest<'_>,
        name: String,
        id: Option<ReplicaId>,
        succession: Succession,
        is_forced: bool,
    ) -> Removal {
        let departure = Arc::new(request.backup.departure(request.writer(), &name, is_forced));
        Removal { node: request.node.clone(), name, id, succession, departure }
    }

    /// Returns a reply whose body runs the removal, and consists of [`RemovalEvent`]s.
    pub fn reply(self) -> (Value, BodyWriter) {
        (Value::Null, Box::new(move |to| self.stream(to)))
    }

    fn stream(&self, to: &mut dyn Write) -> std::io::Result<()> {
        let mut send = |event: RemovalEvent| {
            writeln!(to, "{}", serde_json::json!(event)).and_then(|()| to.flush())
        };

        // The client waits only for a limited time, also for the reply's first line.
        send(RemovalEvent::Progress(None))?;
        let outcome = self.run(&mut |activity| Ok(send(RemovalEvent::Progress(activity))?));

        send(match outcome {
            Ok(Outcome { members, notes }) => {
                RemovalEvent::Removed { members: serde_json::json!(members), notes }
            }
            Err(error) => RemovalEvent::Failed(error.to_string()),
        })
    }

    /// An error from `observe` cancels the removal.
    fn run(&self, observe: &mut Observe<'_>) -> Result<Outcome, AdminError> {
        let mut notes = match self.id {
            Some(_) => self.hand_over(observe).inspect_err(|_| self.departure.cancel())?,
            None => Vec::new(),
        };

        // A replica that removes itself can change nothing afterward.
        let nodes = match self.succession {
            Succession::None => self.departure.move_nodes(),
            Succession::Expected => MovedNodes::default(),
        };
        let before = self.node.status().members;
        self.change_members().inspect_err(|_| self.departure.return_nodes(&nodes))?;

        notes.extend(nodes.notes);
        for note in &notes {
            log::info!("removal of {}: {note}", self.name);
        }
        Ok(Outcome { members: self.remaining_members(before), notes })
    }

    /// A replica that has removed itself hears from nobody any more, and may never apply its own
    /// removal. It reports what it has seen `before`.
    fn remaining_members(&self, mut before: Vec<MemberStatus>) -> Vec<MemberStatus> {
        if !before.iter().any(|it| it.is_self && self.id == Some(ReplicaId(it.id))) {
            return self.node.status().members;
        }

        before.retain(|member| !member.is_self);
        before
    }

    fn hand_over(&self, observe: &mut Observe<'_>) -> Result<Vec<String>, AdminError> {
        let departure = Arc::clone(&self.departure);
        let (sender, receiver) = bounded(1);
        let work = move || drop(sender.send(departure.hand_over()));
        threads::spawn_child("backup handover", work).map_err(std::io::Error::from)?;

        loop {
            match Shutdown::current().recv_timeout(&receiver, PROGRESS_INTERVAL) {
                Ok(outcome) => return Ok(outcome?),
                Err(RecvTimeoutError::Timeout) => observe(self.departure.activity())?,
                Err(RecvTimeoutError::Disconnected) => {
                    let why = format!("{} is not removed: this replica is stopping", self.name);
                    return Err(AdminError::Refused(why));
                }
            }
        }
    }

    /// The record comes first, so that the status is never OK in between. But a tree that refuses
    /// it must not prevent a repair.
    fn change_members(&self) -> Result<(), AdminError> {
        let before = self.node.tree().vacancies();
        let mut vacant = Vec::from_iter(before.iter().filter(|it| **it != self.name).cloned());
        vacant.extend((self.succession == Succession::Expected).then(|| self.name.clone()));

        let Some(id) = self.id else { return self.record_vacancies(vacant, None) };
        if let Err(error) = self.record_vacancies(vacant, Some(id)) {
            log::warn!("cannot record which replicas await a successor: {error}");
        }

        let removed = self.node.remove_member(id);
        if removed.is_err() && self.succession == Succession::None {
            drop(self.record_vacancies(before, None));
        }
        Ok(removed.map(drop)?)
    }

    /// Records the vacancies that the cluster has once `leaving` is gone.
    fn record_vacancies(
        &self,
        names: Vec<String>,
        leaving: Option<ReplicaId>,
    ) -> Result<(), AdminError> {
        let stays = |it: &&MemberStatus| !it.learner && leaving != Some(ReplicaId(it.id));
        let voters = self.node.status().members.iter().filter(stays).count();

        Ok(BackupDir::new(Arc::new(self.node.clone())).put_vacancies(names, voters)?)
    }
}
