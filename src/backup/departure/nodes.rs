//! Gives the nodes of a leaving replica another host.
//!
//! Only a node that merely receives snapshots can move. A task would save the new host's files in
//! place of the old one's, and its snapshots would then displace the right ones.

use super::Departure;
use crate::backup::run::status::files::Node;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use crate::tree::is_tree_node_name;

/// The result of [`Departure::move_nodes`].
#[derive(Default)]
pub(crate) struct MovedNodes {
    moved: Vec<Node>,
    /// What the operator must know.
    pub notes: Vec<String>,
}

impl Departure {
    /// Writes another replica into the `host` of each node that can move.
    pub fn move_nodes(&self) -> MovedNodes {
        let name = &self.name;
        let mut result = MovedNodes::default();

        // The replica that saves the tree adopts its node.
        let mut owned = self.backup_dir.nodes();
        owned.retain(|node| !is_tree_node_name(node.name.as_bytes()));
        owned.retain(|node| self.backup_dir.host(node).as_ref() == Some(name));

        for node in owned {
            match self.move_node(&node) {
                Ok(host) => {
                    result.notes.push(format!(
                        "{0}: its host is now {host}; to give it back to an observer named {name}, \
                         write that name into /backup/node/{0}/host on a replica",
                        node.name
                    ));
                    result.moved.push(node);
                }
                Err(why) => result.notes.push(format!(
                    "warning: {0} has no host now, so it is neither run nor pruned ({why}): \
                     restore it on another host, and write that name into /backup/node/{0}/host",
                    node.name
                )),
            }
        }
        result
    }

    /// Undoes [`Departure::move_nodes`], after the removal has failed.
    pub fn return_nodes(&self, nodes: &MovedNodes) {
        for node in &nodes.moved {
            if let Err(error) = self.set_host(node, &self.name) {
                log::warn!("backup of {}: its host stays another replica: {error}", node.name);
            }
        }
    }

    /// Returns the new host.
    fn move_node(&self, node: &Node) -> Result<String, Error> {
        let stays = |why: &str| Err(Error::Other(why.into()));
        let (tasks, faults) = self.backup_dir.tasks(node);
        let repository = self.repository(&node.name)?;

        let is_passive = |task: &Task| task.is_of_streams() && task.strategy.check.is_none();
        if !tasks.iter().all(is_passive) {
            return stays("its tasks use that host's files or programs");
        }
        if !faults.is_empty() || self.backup_dir.0.tree().unreviewed(node.directory).is_some() {
            return stays("its strategy has an error, or awaits a review");
        }
        if repository.as_ref().is_some_and(|it| it.credentials.are_hosts()) {
            return stays("no other host has its key");
        }

        match self.staying(&node.name, repository.as_deref())?.into_iter().next() {
            Some(host) => self.set_host(node, &host.name).map(|()| host.name),
            None => stays("no replica that stays is up"),
        }
    }

    fn set_host(&self, node: &Node, host: &str) -> Result<(), Error> {
        self.backup_dir.put(node.directory, "host", format!("{host}\n").as_bytes())
    }
}
