//! Reports the settings without an effect, in the strategies of the nodes and in the shared ones.

use super::files::{BackupDir, Node};
use crate::backup::strategy::{Effect, effects};
use crate::tree::Ino;
use std::collections::{BTreeMap, BTreeSet};

/// Returns an error for each such setting that one node or any node has, as `PATH, line N: reason`.
///
/// A shared strategy may serve paths and commands alike. Its setting is an error only if it has an
/// effect in no task of any node.
pub(super) fn idle_settings(backup_dir: &BackupDir, only: Option<&Node>) -> Vec<String> {
    let find = |name: &str| backup_dir.read(Ino::BACKUP_STRATEGY, name);
    let mut idle = BTreeMap::new();
    let mut effective = BTreeSet::new();

    for node in backup_dir.nodes() {
        let text = backup_dir.read(node.directory, "strategy").unwrap_or_default();
        for Effect { origin, lacking } in effects(&text, &find) {
            let path = match &origin.file {
                Some(name) => format!("/backup/strategy/{name}"),
                None => format!("/backup/node/{}/strategy", node.name),
            };
            let setting = format!("{path}, line {}: {}", origin.line, origin.key);
            match lacking {
                None => drop(effective.insert(setting)),
                Some(why) if only.is_none_or(|it| *it == node) => drop(idle.insert(setting, why)),
                Some(_) => {}
            }
        }
    }

    idle.retain(|setting, _| !effective.contains(setting));
    idle.iter().map(|(setting, why)| format!("{setting} has no effect: {why}")).collect()
}
