//! Simulates clients that migrate between replicas while they create files.
//!
//! Every acknowledged file must exist at the end, and no create may be applied twice.

use super::{Event, World};
use crate::replica::{Answer, ClientId, Failure, Input};
use crate::session::Client;
use crate::sim::MILLISECOND;
use crate::sim::workload::migrants::{FIRST_MIGRANT_REQUEST, MIGRANTS, Migrant};
use crate::tree::{Command, Create, Ino, NewNode, Refusal, SessionId};

impl World {
    pub fn start_migrants(&mut self) {
        for migrant in 0..MIGRANTS {
            self.migrants.all.push(Migrant::Detached);
            self.schedule(MILLISECOND, Event::MigrantTurn { migrant });
        }
    }

    /// Runs one turn of a migrant and schedules the next, until time `last`.
    pub fn step_migrant(&mut self, migrant: usize, last: u64) {
        // A client in transit at the end must still reach a replica.
        let is_over = self.now >= last;
        if is_over && !matches!(self.migrants.all[migrant], Migrant::InTransit(_)) {
            return;
        }
        let next = self.rng.between(5 * MILLISECOND, 300 * MILLISECOND);
        self.schedule(next, Event::MigrantTurn { migrant });
        match std::mem::replace(&mut self.migrants.all[migrant], Migrant::Detached) {
            Migrant::Detached => self.attach(migrant),
            Migrant::InTransit(client) => self.arrive(migrant, client),
            // The client was lost when its host crashed.
            Migrant::At { host, boot, .. } if !self.is_up(host, boot) => {}
            at @ Migrant::At { host, .. }
                if self.is_paused(host) || self.now < self.workload.lull_until =>
            {
                self.migrants.all[migrant] = at;
            }
            Migrant::At { host, boot, client } if self.rng.below(3) > 0 => {
                self.make_file(host, client);
                self.migrants.all[migrant] = Migrant::At { host, boot, client };
            }
            Migrant::At { host, client, .. } => self.depart(migrant, host, client),
        }
    }

    /// Picks a random host. Returns `None` if it is down, paused or leaving.
    fn pick_live_host(&mut self) -> Option<usize> {
        let host = self.rng.below(self.hosts.len());
        let is_available = self.hosts[host].running.is_some() && !self.hosts[host].leaving;
        (is_available && !self.is_paused(host)).then_some(host)
    }

    fn attach(&mut self, migrant: usize) {
        let Some(host) = self.pick_live_host() else { return };
        let client = self.next_client();
        let name = format!("traveller {migrant}").into_bytes().into();
        self.step(host, Input::Attach { client, name });
        let boot = self.hosts[host].boot;
        self.migrants.all[migrant] = Migrant::At { host, boot, client };
    }

    fn next_client(&mut self) -> ClientId {
        self.migrants.attached += 1;
        ClientId(self.migrants.attached)
    }

    fn depart(&mut self, migrant: usize, host: usize, client: ClientId) {
        let moment = self.hosts[host].read_clock(self.now);
        let Some(running) = &mut self.hosts[host].running else { return };
        if !self.settings.faults && running.replica.session(client).is_none() {
            // A session that opens after the client has left would expire.
            let boot = self.hosts[host].boot;
            self.migrants.all[migrant] = Migrant::At { host, boot, client };
            return;
        }
        if let Some(client) = running.replica.depart(moment, client) {
            self.trace.record(self.now, format_args!("traveller {migrant} leaves h{host}"));
            self.migrants.all[migrant] = Migrant::InTransit(Box::new(client));
        }
        self.step(host, Input::Tick);
    }

    fn arrive(&mut self, migrant: usize, client: Box<Client>) {
        let Some(host) = self.pick_live_host() else {
            self.migrants.all[migrant] = Migrant::InTransit(client);
            return;
        };
        let id = self.next_client();
        let moment = self.hosts[host].read_clock(self.now);
        if let Some(running) = &mut self.hosts[host].running {
            running.replica.arrive(moment, id, *client, &running.tree);
        }
        self.trace.record(self.now, format_args!("traveller {migrant} comes to h{host}"));
        self.step(host, Input::Tick);
        let boot = self.hosts[host].boot;
        self.migrants.all[migrant] = Migrant::At { host, boot, client: id };
    }

    fn make_file(&mut self, host: usize, client: ClientId) {
        let Some(running) = &self.hosts[host].running else { return };
        let Some(session) = running.replica.session(client) else { return };
        self.migrants.requests += 1;
        let id = FIRST_MIGRANT_REQUEST + self.migrants.requests;
        let name = format!("travelled {}", self.migrants.requests);
        let command = create(&name);
        self.migrants.waiting.insert(id, name);
        self.submit_for_migrant(host, id, session, command);
    }

    fn submit_for_migrant(&mut self, host: usize, id: u64, session: SessionId, command: Command) {
        self.step(host, Input::Submit { id, session, command });
    }

    pub fn on_migrant_reply(&mut self, id: u64, answer: &Answer) {
        let Some(name) = self.migrants.waiting.remove(&id) else {
            return self.checker.violation(self.now, format!("request {id} was answered twice"));
        };
        match answer {
            Ok(_) => self.migrants.acknowledged.push(name),
            Err(Failure::Refused(Refusal::AlreadyExists)) => {
                self.checker.violation(self.now, format!("{name} was created twice"));
            }
            Err(_) => {}
        }
    }

    /// Checks that every acknowledged file exists.
    pub fn check_migrants(&mut self) {
        let members = self.members();
        let mut running = members.iter().filter_map(|host| self.hosts[*host].running.as_ref());
        let Some(running) = running.next() else { return };
        let is_lost = |name: &&String| running.tree.lookup(Ino::ROOT, name.as_bytes()).is_err();
        let lost: Vec<String> =
            self.migrants.acknowledged.iter().filter(is_lost).cloned().collect();
        self.counts.travelled += self.migrants.acknowledged.len() as u64;
        for name in lost {
            self.checker.violation(self.now, format!("{name} was acknowledged, and is lost"));
        }
    }
}

fn create(name: &str) -> Command {
    Command::Create(Create {
        parent: Ino::ROOT,
        name: name.as_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}
