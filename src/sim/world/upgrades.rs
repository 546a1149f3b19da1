//! Simulates upgrades and occasional downgrades. A version below the cluster's feature level must
//! detect that and stop.

use super::{Event, World};
use crate::sim::host::program;
use crate::sim::{MILLISECOND, SECOND};
use crate::tree::{BASE_LEVEL, Level, Tree};

/// The highest feature level in the simulation. Those above the real ones have only probes.
const LEVEL_MAX: Level = BASE_LEVEL + 5;

impl World {
    /// Picks the version that a host runs at its next start.
    pub fn choose_program(&mut self, host: usize) {
        let installed = self.hosts[host].upgrade.take().unwrap_or(BASE_LEVEL);
        let level = self.hosts[host].program.level.max(installed);
        let boot = self.hosts[host].boot;
        let level = match self.rng.below(8) {
            chosen if boot == 0 => level + 1 + (chosen % 2) as Level,
            0 | 1 => level + 1,
            2 if self.settings.faults && !self.faults_ended => {
                level.saturating_sub(2).max(BASE_LEVEL)
            }
            _ => level,
        };
        self.hosts[host].program = program(level.min(LEVEL_MAX));
    }

    /// Schedules a rolling upgrade of all hosts.
    pub fn upgrade_everyone(&mut self) {
        let level = (self.newest_level() + 1).min(LEVEL_MAX);
        self.trace.record(self.now, format_args!("all are upgraded to level {level}"));
        for host in 0..self.hosts.len() {
            let after = host as u64 * SECOND / 2;
            self.schedule(after, Event::Upgrade { host, level });
        }
    }

    /// Upgrades a host, and restarts it if it is running.
    pub fn upgrade(&mut self, host: usize, level: Level) {
        if self.faults_ended {
            return;
        }
        let newer = self.hosts[host].program.level.max(level);
        self.hosts[host].upgrade = Some(newer);

        if self.hosts[host].running.is_some() && self.rng.chance(300) {
            self.kill(host);
            self.restart_within(host, SECOND / 4);
        } else {
            self.begin_stop(host);
        }
    }

    /// Returns the highest feature level on any running host. A joining host must support it.
    pub fn newest_level(&self) -> Level {
        let trees = self.hosts.iter().filter_map(|host| Some(&host.running.as_ref()?.tree));
        trees.map(Tree::level).fold(BASE_LEVEL, Level::max)
    }

    /// Upgrades and restarts a host that failed because its version is too old. Returns `false` if
    /// it failed for another reason.
    pub fn upgrade_if_too_old(&mut self, host: usize, reason: &str) -> bool {
        // This host may be the first to apply the entry that raises the level.
        let newest = self.checker.highest_level().max(self.newest_level());
        if !reason.contains("written by a newer keepfs") || self.hosts[host].program.level >= newest
        {
            return false;
        }
        self.counts.too_old += 1;
        self.hosts[host].program = program(newest);
        let away = self.rng.between(10 * MILLISECOND, SECOND);
        self.schedule(away, Event::Start { host });
        true
    }

    /// Checks that every member has declared its version, and that the cluster has the highest
    /// level that all support.
    pub fn check_levels(&mut self) {
        let Some(first) = self.members().first().copied() else { return };
        let Some(running) = &self.hosts[first].running else { return };
        let tree = &running.tree;
        let (level, of_all) = (tree.level(), tree.level_of_all());
        let undeclared = |host: &&usize| {
            let host = &self.hosts[**host];
            tree.program(host.id).cloned().unwrap_or_default() != host.program
        };
        let members = self.members();
        let undeclared: Vec<usize> = members.iter().filter(undeclared).copied().collect();
        if level < of_all {
            self.checker
                .violation(self.now, format!("the level is {level}, but all support {of_all}"));
        }
        if !undeclared.is_empty() {
            let message = format!("hosts {undeclared:?} have not declared their version");
            self.checker.violation(self.now, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Settings;

    /// F12: the clients publish drafts, on an observer too.
    #[test]
    fn drafts_are_linearizable_under_faults() {
        let settings = Settings { observers: 1, ..Settings::default() };
        let seeds = crate::seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(2);

        let published = crate::seeds::each(1..=seeds, |seed| {
            let mut world = World::new(seed, &settings);
            let report = super::super::play(&mut world, seed, &settings).0;
            assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
            world.workload.drafts
        });
        assert!(published.iter().sum::<u64>() > 20 * seeds, "{published:?}");
    }
}
