//! Reports nodes whose `host` names neither a replica nor an observer that runs backups.

use super::files::{BackupDir, Node};
use crate::backup::strategy::Fault;

impl BackupDir {
    /// Returns the error in a node's `host`, if any. A node that only receives streams from an
    /// observer has neither a `strategy` nor a `status`, and needs no replica.
    pub fn host_fault(&self, node: &Node) -> Option<Fault> {
        let (host, replicas) = (self.host(node), self.replicas());
        if host.as_ref().is_some_and(|host| replicas.contains(host) || self.binding(host).is_some())
        {
            return None;
        }
        let has = |name| self.read(node.directory, name).is_some_and(|text| !text.is_empty());
        let problem = match host {
            _ if !has("strategy") && !has("status") => return None,
            Some(host) if host.contains(char::REPLACEMENT_CHARACTER) => {
                "it is not UTF-8".to_owned()
            }
            Some(host) => format!("no replica is called \"{host}\""),
            None => "it names no replica".to_owned(),
        };
        let replicas = replicas.join(", ");
        let remedy = format!("write one of {replicas}, or run `keepfs mount --backups` there");
        Some(Fault::new(1, format!("{problem}, so nothing is backed up; {remedy}")))
    }
}
