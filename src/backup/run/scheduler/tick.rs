//! One tick of the scheduler: finds the nodes that have changed or are due, and visits them.

use super::watch::Concern;
use super::{Message, Scheduler};
use crate::backup::run::requests::forwarded;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::matrix::MATRIX;
use crate::backup::run::status::pause::PAUSED;
use crate::backup::run::status::record::Survey;
use crate::backup::run::status::task_status::{self, ABORTED};
use crate::backup::transfer::peers::{CLIENT, COPIES};
use crate::backup_api::readers::READERS;
use crate::cluster::{BackupAdvice, UNHEALTHY};
use crate::tree::Ino;
use std::collections::BTreeSet;
use std::time::Instant;

impl Scheduler {
    /// Publishes this replica's state, advances the nodes it owns, and stops the runs of nodes it
    /// no longer owns.
    pub(super) fn tick(&mut self) {
        self.requests.poll();
        if self.retry_barrier_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.catch_up();
        }
        if !self.has_caught_up || self.backup_dir.0.session().is_none() {
            self.touched.insert(Concern::Everything);
            self.publish_subscriptions(false);
            return;
        }

        let mut touched = std::mem::take(&mut self.touched);
        touched.extend(self.watch_cluster().then_some(Concern::Everything));
        // A new coordinator has no verdicts yet.
        let is_coordinator = self.backup_dir.is_coordinator(&self.me);
        touched.extend((is_coordinator != self.alarms.is_some()).then_some(Concern::Everything));

        self.publish_aborted_streams();
        let mut names = self.changed_nodes(touched);

        // Read the requests only after watching them: a request file is created empty and filled
        // later.
        let unanswered = forwarded::unanswered(&self.backup_dir);
        names.extend(unanswered.iter().map(|(_, request)| request.node.clone()));
        self.agenda.take_due(&mut names);

        for name in names {
            let node = self.backup_dir.node(&name).filter(|it| self.backup_dir.is_node(it));
            let inodes = node.as_ref().map(|node| self.inodes_of(node, is_coordinator));
            if self.watched.set(Concern::Node(name.clone()), inodes.unwrap_or_default()) {
                // A file may have appeared in a directory before that was watched.
                let _ = self.sender.send(Message::Changed(Concern::Node(name.clone())));
            }

            let mut requests = unanswered.clone();
            requests.retain(|(_, request)| request.node == name);
            match &node {
                Some(node) if self.is_mine(node) => self.tick_node(node, Some(&requests)),
                Some(_) => self.give_up(&name, "another host runs the backups of this node now"),
                None => self.give_up(&name, "the node was removed"),
            }

            self.verdicts.remove(&name);
            self.subscribed.remove(&name);
            node.into_iter().filter(|_| is_coordinator).for_each(|node| self.judge(node));
        }
        self.publish_alarms(is_coordinator);
        self.publish_subscriptions(is_coordinator);
    }

    /// Returns the nodes that a change concerns. Takes and publishes a new survey if it needs one.
    fn changed_nodes(&mut self, touched: BTreeSet<Concern>) -> BTreeSet<String> {
        let is_refresh = touched.contains(&Concern::Everything) || self.agenda.is_refresh_due();
        let mut names = BTreeSet::new();

        if is_refresh {
            names.extend(self.backup_dir.nodes().into_iter().map(|node| node.name));
            self.agenda.refreshed(names.len());
            names.extend(self.owned.keys().chain(self.verdicts.keys()).cloned());
            self.announce_agents();
        }
        if is_refresh || touched.contains(&Concern::Copies) {
            let new = Survey::take(self.backup_dir.clone(), self.catalog.clone(), &self.overview);
            names.extend(new.changed_since(&self.survey));
            self.survey = new;
            self.publish_copies();
        }

        for concern in touched {
            if let Concern::Node(name) = concern {
                names.insert(name);
            }
        }
        names
    }

    /// Forgets a node, or else stops its run.
    fn give_up(&mut self, name: &str, why: &str) {
        match self.owned.get(name).and_then(|owned| owned.running.as_ref()) {
            Some(running) => running.stop(why),
            None => drop(self.owned.remove(name)),
        }
    }

    /// Watches what all nodes depend on. Returns whether a scheduler or an agent has come or gone.
    fn watch_cluster(&self) -> bool {
        let inodes_in = |directory| self.backup_dir.list(directory).into_iter().map(|(ino, _)| ino);
        let mut everything = vec![Ino::BACKUP, Ino::BACKUP_STRATEGY];
        let mut each_tick = vec![Ino::BACKUP_ORDERS];
        let mut copies = Vec::new();

        everything.extend(inodes_in(Ino::BACKUP_STRATEGY));
        each_tick.extend(inodes_in(Ino::BACKUP_ORDERS));
        for (ino, name) in self.backup_dir.list(Ino::BACKUP) {
            let entry = self.backup_dir.0.tree().attributes(ino);
            if name.starts_with(COPIES) {
                copies.push(ino);
            } else if [MATRIX, UNHEALTHY, BackupAdvice::FILE].contains(&&*name)
                || entry.is_some_and(|it| it.is_directory())
            {
                each_tick.push(ino);
            } else {
                everything.push(ino);
            }
        }
        self.watched.set(Concern::Everything, everything);
        self.watched.set(Concern::Tick, each_tick);
        self.watched.set(Concern::Copies, copies);

        let agents = BTreeSet::from_iter(self.agents.names().into_iter().map(String::into_bytes));
        let mut sessions = self.backup_dir.0.tree().sessions();
        sessions.retain(|it| *it.client == *CLIENT || agents.contains(&*it.host));
        self.watched.set_sessions(sessions.into_iter().map(|it| it.session).collect())
    }

    /// Returns the inodes that a visit of `node` reads.
    fn inodes_of(&self, node: &Node, is_coordinator: bool) -> Vec<Ino> {
        // Another replica may overwrite `status` after the owner has written it. To the
        // coordinator, a change of it signals that the node's health may have changed.
        let is_judged = is_coordinator || self.is_mine(node);
        let names = ["host", "strategy", ABORTED, PAUSED].into_iter();
        // The owner of `backup` and `readers` say who can read the node's streams.
        let names = names.chain(["status", "backup", READERS].into_iter().filter(|_| is_judged));

        let find = |name: &str| self.backup_dir.0.tree().lookup(node.directory, name.as_bytes());
        let mut inodes = Vec::from_iter(names.flat_map(find).chain([node.directory]));
        if is_judged {
            inodes.extend(task_status::inodes_to_watch(&self.backup_dir, &*self.catalog, node));
        }
        inodes
    }
}
