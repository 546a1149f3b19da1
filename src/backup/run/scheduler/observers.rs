//! The scheduler's additional duties for nodes whose host is an observer.

use super::Scheduler;
use super::node_state::{Host, NodeState};
use super::watch::Concern;
use crate::backup::catalog::newest_first;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::history::{HISTORY, HostIdentity};
use crate::backup::run::status::pause;
use crate::backup::strategy::Fault;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use crate::tree::{Command, LOST_HISTORY, is_tree_node_name};

impl Scheduler {
    /// Claims the nodes of the connected observers. Keeps those of a lost one until the end of its
    /// runs is recorded.
    pub(super) fn announce_agents(&mut self) {
        let busy = self.owned.iter().filter(|(_, owned)| owned.running.is_some());
        let busy = busy.filter_map(|(name, _)| self.backup_dir.host(&self.backup_dir.node(name)?));
        let announced = self.backup_dir.announce(&self.me, &self.agents.names(), &busy.collect());
        if let Err(error) = announced {
            log::warn!("backup: {error}; will retry");
            self.touched.insert(Concern::Everything);
        }
    }

    /// Reads a node's tasks and errors, and records in its state where they run. Returns `None` if
    /// the node has just moved: tasks are valid only for the host that it had when they were read.
    pub(super) fn load_tasks(&mut self, node: &Node) -> Option<(Vec<Task>, Vec<Fault>)> {
        let backup_dir = &self.backup_dir;
        let observer = backup_dir.observer(node);
        let (tasks, faults) = backup_dir.tasks(node);
        if observer != backup_dir.observer(node) || !self.is_mine(node) {
            return None;
        }
        let connection = |name: String| {
            let is_announced = backup_dir.scheduler_of(&name).as_ref() == Some(&self.me);
            self.agents.get(&name).filter(|_| is_announced).map_or(Host::Absent, Host::Observer)
        };
        let mut host = observer.map_or(Host::Local, connection);

        let mut refusal = None;
        if let Host::Observer(agent) = &host
            && !backup_dir.0.tree().token_may_write(agent.token, node.directory)
        {
            let why = format!("the token of {} may not write this node", agent.name);
            refusal = Some(why + ", so nothing is backed up");
            host = Host::Absent;
        }

        // A new node must not inherit the history of a removed one with its name.
        let is_replaced = |it: &NodeState| it.directory != node.directory && it.running.is_none();
        if self.owned.get(&node.name).is_some_and(is_replaced) {
            self.owned.remove(&node.name);
        }

        // The lost cluster's history knows the sizes and disks that its strategy must find.
        let is_idle = self.owned.get(&node.name).is_none_or(|it| it.running.is_none());
        let lost_history = backup_dir.read(node.directory, LOST_HISTORY);
        if let Some(history) = lost_history.filter(|_| is_idle && !tasks.is_empty()) {
            self.hold(node, &tasks).ok()?;
            self.owned.remove(&node.name);
            backup_dir.put(node.directory, HISTORY, &history).ok()?;
            let name = LOST_HISTORY.as_bytes().into();
            backup_dir.submit(Command::Unlink { parent: node.directory, name }).ok()?;
        }

        let load = || NodeState::load(backup_dir, node);
        let before = self.owned.entry(node.name.clone()).or_insert_with(load).history.host.clone();
        let identity = self.identity_of(node).or(before.clone());

        // An operator who writes another name into `host` means that host's files.
        if let (Some(before), Some(now)) = (&before, &identity)
            && before.name == now.name
            && before.number != now.number
        {
            match self.has_stream_from(node, &now.name) {
                true => pause::hold(backup_dir, node).ok()?,
                false => self.hold(node, &tasks).ok()?,
            }
        }

        let owned = self.owned.get_mut(&node.name)?;
        owned.history.host = identity;
        owned.set_host(host);
        owned.refusal = refusal;
        Some((tasks, faults))
    }

    fn identity_of(&self, node: &Node) -> Option<HostIdentity> {
        let name = self.backup_dir.host(node)?;
        let tree = self.backup_dir.0.tree();

        let number = match tree.members().iter().find(|member| member.name == name) {
            Some(member) => member.incarnation,
            None => tree.binding(&name)?.key,
        };
        (number != 0).then_some(HostIdentity { name, number })
    }

    /// Returns whether `host` has written the node's newest stream.
    fn has_stream_from(&self, node: &Node, host: &str) -> bool {
        let mut all = newest_first(&*self.catalog, &node.name).into_iter().flatten();
        let newest = all.find(|(_, it)| it.is_written_stream() && !it.is_outsider());
        newest.is_some_and(|(_, it)| it.writer == host) && !is_tree_node_name(node.name.as_bytes())
    }

    /// Keeps the blank files of a new host from becoming the newest snapshot.
    fn hold(&self, node: &Node, tasks: &[Task]) -> Result<(), Error> {
        let has_only_streams = !tasks.is_empty() && tasks.iter().all(Task::is_of_streams);
        if has_only_streams || !pause::has_runs(&*self.catalog, &node.name)? {
            return Ok(());
        }
        pause::hold(&self.backup_dir, node)
    }
}
