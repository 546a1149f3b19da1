//! Membership changes, transfers of leadership, disk losses and disk rollbacks during a run.

use super::{Event, World};
use crate::replica::Input;
use crate::sim::host::{Host, address_of, incarnation_of, name_of, program};
use crate::sim::{MILLISECOND, SECOND};
use crate::tree::{Member, Tree};

/// The maximum number of hosts in a run.
const HOSTS_MAX: usize = 8;
/// The minimum number of members. Shrinking to one exposes a removed replica that stops too early,
/// because no other vote can replace its own.
const MEMBERS_MIN: usize = 1;
/// The maximum number of removals in progress.
const LEAVING_MAX: usize = 2;
/// The first membership request id, above those of the clients.
const FIRST_REQUEST_ID: u64 = 1 << 40;

impl World {
    /// Asks a random replica to add a host or to remove members.
    pub fn change_members(&mut self) {
        let via = self.rng.below(self.hosts.len());
        let Some(running) = &self.hosts[via].running else { return };
        if self.is_paused(via) {
            return;
        }
        let members = running.tree.members().to_vec();
        if self.hosts.len() < HOSTS_MAX && self.rng.chance(600) {
            let id = FIRST_REQUEST_ID + self.now;
            let (name, address) = (name_of(self.hosts.len()), address_of(self.hosts.len()));
            self.trace.record(self.now, format_args!("h{via} is asked to let {name} join"));
            let incarnation = incarnation_of(self.hosts.len());
            let level = self.newest_level();
            return self.step(via, Input::AddMember { id, name, address, incarnation, level });
        }
        self.request_removal(via, &members);
        if self.rng.chance(400) {
            // Sometimes request a concurrent removal through another replica.
            let via = self.rng.below(self.hosts.len());
            if !self.is_paused(via) {
                self.request_removal(via, &members);
            }
        }
    }

    /// Asks a random replica to make a random host the leader.
    pub fn transfer_leadership(&mut self) {
        let via = self.rng.below(self.hosts.len());
        let to = self.rng.below(self.hosts.len());
        if self.is_paused(via) {
            return;
        }

        self.trace.record(self.now, format_args!("h{via} is asked to let h{to} lead"));
        let id = FIRST_REQUEST_ID + self.now;
        self.step(via, Input::TransferLeadership { id, to: self.hosts[to].id });
    }

    fn request_removal(&mut self, via: usize, members: &[Member]) {
        let outstanding = self.hosts.iter().filter(|host| host.leaving && !host.left).count();
        // Like an operator, remove no healthy member while a lost disk is listed or a rolled-back
        // replica is recovering.
        let any_lost_data = self.hosts.iter().any(|host| host.lost_data || host.recovering);
        if outstanding < LEAVING_MAX
            && members.len() > MEMBERS_MIN + outstanding
            && let Some(member) = self.rng.pick(members)
            && let Some(leaving) = self.hosts.iter().position(|host| host.id == member.id)
            && (!self.hosts[leaving].leaving || self.hosts[leaving].lost_data)
            && (!any_lost_data || self.hosts[leaving].lost_data)
        {
            let (id, member) = (FIRST_REQUEST_ID + self.now + leaving as u64, member.id);
            self.trace.record(self.now, format_args!("h{via} is asked to let h{leaving} leave"));
            self.hosts[leaving].leaving = true;
            self.step(via, Input::RemoveMember { id, member });
        }
    }

    /// Restarts a host under its old id with an empty disk. The cluster must ignore it until it is
    /// removed at the end.
    pub fn lose_a_disk(&mut self, host: usize) {
        if !self.tolerates_disk_loss(host) {
            return;
        }
        self.trace.record(self.now, format_args!("h{host} loses its disk"));
        self.cut_power(host);
        self.hosts[host].lose_disk();
        self.counts.disks_lost += 1;
        let away = self.rng.between(10 * MILLISECOND, SECOND);
        self.schedule(away, Event::Start { host });
    }

    /// Copies a host's disk, or rolls it back to the copy if one exists.
    pub fn copy_or_roll_back_disk(&mut self, host: usize) {
        if !self.tolerates_disk_loss(host) {
            return;
        }
        match self.hosts[host].copy.take() {
            None => self.hosts[host].copy = Some(self.hosts[host].disk.copy()),
            Some(copy) => {
                self.trace.record(self.now, format_args!("h{host} goes back to an older disk"));
                self.cut_power(host);
                self.hosts[host].roll_back(copy);
                self.counts.disks_put_back += 1;
                let away = self.rng.between(10 * MILLISECOND, SECOND);
                self.schedule(away, Event::Start { host });
            }
        }
    }

    /// Returns whether the cluster can tolerate losing `host`'s disk: there are at least three
    /// voters, and no host is leaving, recovering or has lost data.
    fn tolerates_disk_loss(&self, host: usize) -> bool {
        let members = self.members();
        let is_impaired = |(index, host): (usize, &Host)| {
            let is_lost = host.lost_data && members.contains(&index);
            host.leaving && !host.left || host.recovering || is_lost
        };
        self.voters().len() >= 3
            && members.contains(&host)
            && !self.hosts.iter().enumerate().any(is_impaired)
    }

    /// Removes the hosts that lost their disks, and the rolled-back ones whose recovery waits for a
    /// member that has left.
    pub fn remove_lost_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            if self.is_recovery_stuck(host) {
                (self.hosts[host].lost_data, self.hosts[host].leaving) = (true, true);
            }
        }
        for host in 0..self.hosts.len() {
            let member = self.hosts[host].id;
            if self.hosts[host].lost_data {
                let mut members = self.members();
                members.retain(|via| !self.hosts[*via].lost_data);
                for via in members {
                    let id = FIRST_REQUEST_ID + self.now + (host * HOSTS_MAX + via) as u64;
                    self.step(via, Input::RemoveMember { id, member });
                }
            }
        }
    }

    fn is_recovery_stuck(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        let Some(running) = host.running.as_ref().filter(|_| host.recovering) else { return false };
        let voters = running.replica.applied().conf.voters;
        self.hosts.iter().any(|other| other.leaving && voters.contains(&other.id.0))
    }

    /// Creates and starts a host with an empty disk for each new member in `host`'s tree.
    pub fn start_new_members(&mut self, host: usize) {
        let Some(running) = &self.hosts[host].running else { return };
        let is_new = |member: &&Member| !self.hosts.iter().any(|host| host.id == member.id);
        let newcomers: Vec<Member> =
            running.tree.members().iter().filter(is_new).cloned().collect();
        for member in newcomers {
            let index = self.hosts.len();
            self.trace.record(self.now, format_args!("h{index} is replica {}", member.id));
            let mut host = Host::new(index, member.id, &mut self.rng);
            host.program = program(self.newest_level());
            self.hosts.push(host);
            self.workload.add_clients(index, self.settings.clients);
            self.counts.joined += 1;
            let delay = self.rng.between(10 * MILLISECOND, SECOND);
            self.schedule(delay, Event::Start { host: index });
        }
    }

    /// Handles a replica's fatal error. It is a violation unless the version is too old, the host
    /// was leaving, or the leader detected its rollback.
    pub fn on_fatal(&mut self, host: usize, reason: &str) {
        self.trace.record(self.now, format_args!("h{host} stops itself: {reason}"));
        if self.upgrade_if_too_old(host, reason) {
            return self.kill(host);
        }
        if self.hosts[host].leaving {
            self.hosts[host].left = true;
            self.counts.left += 1;
        } else if self.hosts[host].was_rolled_back
            && reason.contains("lost what it had acknowledged")
        {
            let lost = &mut self.hosts[host];
            (lost.lost_data, lost.leaving, lost.left, lost.recovering) = (true, true, true, false);
        } else {
            self.checker.violation(self.now, format!("h{host} stops itself: {reason}"));
        }
        self.kill(host);
        if self.faults_ended && self.hosts[host].lost_data {
            self.remove_lost_hosts();
        }
    }

    /// Returns the hosts that are members in the most up-to-date tree.
    pub fn members(&self) -> Vec<usize> {
        self.hosts_of(|_| true)
    }

    fn voters(&self) -> Vec<usize> {
        self.hosts_of(|member| !member.learner)
    }

    fn hosts_of(&self, predicate: impl Fn(&Member) -> bool) -> Vec<usize> {
        let trees = self.hosts.iter().filter_map(|host| Some(&host.running.as_ref()?.tree));
        let newest: Option<&Tree> = trees.max_by_key(|tree| tree.zxid());
        let members = newest.map_or(&[][..], |tree| tree.members());
        let ids: Vec<_> = members.iter().filter(|m| predicate(m)).map(|member| member.id).collect();
        (0..self.hosts.len()).filter(|host| ids.contains(&self.hosts[*host].id)).collect()
    }
}
