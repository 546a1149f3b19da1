//! Simulates observers, and checks that their reads see every acknowledged write.
//!
//! Only the part that a replica sees is modeled: an observer's applied index and its messages.
//! Messages are delayed but stay in order.
//!
//! An observer whose replica stops connects to another. During faults any observer may lag. After
//! recovery, writes must wait for all of them again.

use super::{Event, World};
use crate::replica::clients::observers::Notice;
use crate::replica::{Answer, ClientId, Input};
use crate::session::Interest;
use crate::session::interest::{DELAY_REPORT, mark};
use crate::sim::MILLISECOND;
use crate::sim::workload::context::Request;
use crate::sim::workload::observers::{FIRST_WRITE, ObservedFile, ObserverStep, SimObserver};
use crate::tree::{Command, Create, Ino, NewNode, Reply, Write, WritePosition};

const FIRST_CLIENT: u64 = 1 << 32;
const FILES: usize = 50;
/// The reads per thousand that pick a random file instead of the observer's usual one.
const RANDOM_READ_PERMILLE: u64 = 100;

impl World {
    /// Starts the writers and the observers.
    pub fn start_observers(&mut self) {
        self.write_files(self.settings.length, !self.settings.faults);
        for number in 0..self.settings.observers {
            self.spawn_observer(number % self.settings.replicas);
        }
    }

    /// Starts writing a new set of files for `length` nanoseconds.
    pub fn write_files(&mut self, length: u64, check_reads: bool) {
        if self.settings.observers == 0 {
            return;
        }
        self.observers.files = vec![ObservedFile::default(); FILES];
        (self.observers.until, self.observers.check_reads) = (self.now + length, check_reads);
        for file in 0..FILES {
            self.schedule(500 * MILLISECOND, Event::WriteFile { file });
        }
    }

    fn spawn_observer(&mut self, host: usize) {
        let number = self.observers.all.len();
        self.observers.all.push(SimObserver {
            host,
            boot: 0,
            client: ClientId(FIRST_CLIENT + number as u64),
            applied: 0,
            interest: Interest::default(),
            is_registered: false,
            pending_read: None,
            sent_until: 0,
            received_until: 0,
        });
        let after = self.rng.between(600 * MILLISECOND, 900 * MILLISECOND);
        self.schedule(after, Event::ObserverTurn { number, step: ObserverStep::Connect });
    }

    fn reconnect_observer(&mut self) {
        let host = self.rng.below(self.hosts.len());
        self.spawn_observer(host);
    }

    pub fn step_observer(&mut self, number: usize, step: ObserverStep) {
        let SimObserver { host, boot, client, .. } = self.observers.all[number];
        match step {
            ObserverStep::Connect => {
                let at = &self.hosts[host];
                let running = at.running.as_ref().filter(|_| at.paused_until <= self.now);
                let Some(running) = running else { return self.reconnect_observer() };
                let (zxid, observer) = (running.tree.zxid(), &mut self.observers.all[number]);
                (observer.applied, observer.boot) = (zxid, at.boot);
                self.step(host, Input::ObserverCame { client, session: None, zxid: Some(zxid) });
                self.schedule_read(number);
            }
            ObserverStep::Read if !self.is_up(host, boot) => self.reconnect_observer(),
            ObserverStep::Read => {
                let own = number % FILES;
                let is_random = self.rng.chance(RANDOM_READ_PERMILLE);
                let file = if is_random { self.rng.below(FILES) } else { own };
                self.observer_read(number, file);
                self.schedule_read(number);
            }
            ObserverStep::Receive(notice) => self.observer_receive(number, notice),
            ObserverStep::ReportVisible => {
                let zxid = self.observers.all[number].applied;
                self.observer_send(number, Input::Visible { client, zxid });
            }
        }
    }

    fn schedule_read(&mut self, number: usize) {
        if self.now < self.observers.until || !self.observers.check_reads {
            let after = self.rng.between(10 * MILLISECOND, 400 * MILLISECOND);
            self.schedule(after, Event::ObserverTurn { number, step: ObserverStep::Read });
        }
    }

    /// Reads a file on an observer and checks that it is fresh. Registers interest first if needed.
    fn observer_read(&mut self, number: usize, file: usize) {
        let Some(ino) = self.observers.files[file].ino else { return };
        let observer = &mut self.observers.all[number];
        let (client, id) = (observer.client, file as u64 + 1);
        if observer.is_registered && !observer.interest.has(mark(ino)) {
            if observer.pending_read.is_none() {
                observer.pending_read = Some(file);
                let marks = vec![mark(ino)];
                self.observer_send(number, Input::Interest { client, id, as_of: None, marks });
            }
            return;
        }
        observer.interest.insert(mark(ino));
        let (applied, answered) = (observer.applied, self.observers.files[file].answered);
        // After faults, a replica may lag for long or have left. Without faults, it lags only if
        // its own mount is slow.
        let running = self.hosts[observer.host].running.as_ref();
        let may_lag = self.settings.faults || running.is_some_and(|process| process.mount.lags());
        let was_in_sync =
            self.observers.files[file].in_sync.contains(&self.hosts[observer.host].id);
        let is_checked = self.observers.check_reads && (was_in_sync || !may_lag);
        self.counts.looks += u64::from(is_checked);
        if is_checked && answered > applied {
            let message = format!(
                "observer {number} shows file {file} as of {applied}, though its change at \
                 {answered} was answered"
            );
            self.checker.violation(self.now, message);
        }
        let observer = &mut self.observers.all[number];
        if !observer.is_registered {
            observer.is_registered = true;
            let (as_of, marks) = (Some(observer.applied), observer.interest.marks());
            self.observer_send(number, Input::Interest { client, id: 0, as_of, marks });
        }
    }

    /// Sends an observer's message to its replica, in order.
    fn observer_send(&mut self, number: usize, input: Input) {
        let after = self.rng.between(0, 5 * MILLISECOND);
        let observer = &mut self.observers.all[number];
        observer.sent_until = observer.sent_until.max(self.now + after);
        let (host, boot, after) = (observer.host, observer.boot, observer.sent_until - self.now);
        self.schedule(after, Event::ObserverMessage { host, boot, input: Box::new(input) });
    }

    /// Sends a replica's notice to an observer, in order. It implies the entries applied so far.
    pub fn notify_observer(&mut self, host: usize, client: ClientId, notice: Notice) {
        let Some(number) = client.0.checked_sub(FIRST_CLIENT).map(|number| number as usize) else {
            return;
        };
        debug_assert_eq!(self.observers.all[number].host, host);
        let after = self.rng.between(0, 5 * MILLISECOND);
        let observer = &mut self.observers.all[number];
        observer.received_until = observer.received_until.max(self.now + after);
        let after = observer.received_until - self.now;
        self.schedule(after, Event::ObserverTurn { number, step: ObserverStep::Receive(notice) });
    }

    fn observer_receive(&mut self, number: usize, notice: Notice) {
        let observer = &mut self.observers.all[number];
        match notice {
            Notice::Awaited { zxid } => {
                observer.applied = observer.applied.max(zxid);
                // Invalidating the kernel's cache takes time.
                let after = self.rng.between(0, MILLISECOND);
                self.schedule(
                    after,
                    Event::ObserverTurn { number, step: ObserverStep::ReportVisible },
                );
            }
            Notice::Interest { id: DELAY_REPORT, .. } => {}
            Notice::Interest { id: 0, as_of } => observer.is_registered = as_of.is_some(),
            Notice::Interest { as_of, .. } => {
                observer.applied = observer.applied.max(as_of.unwrap_or(0));
                let Some(file) = observer.pending_read.take() else { return };
                if let Some(ino) = self.observers.files[file].ino {
                    self.observers.all[number].interest.insert(mark(ino));
                    self.observer_read(number, file);
                }
            }
            Notice::KeptAlive { .. } | Notice::Shown { .. } | Notice::News => {}
        }
    }

    pub fn write_file(&mut self, file: usize) {
        let host = file % self.settings.replicas;
        if self.now >= self.observers.until {
            return;
        }
        if self.hosts[host].running.is_none() || self.hosts[host].paused_until > self.now {
            return self.schedule(200 * MILLISECOND, Event::WriteFile { file });
        }
        let command = match self.observers.files[file].ino {
            Some(ino) => {
                let (place, data) = (WritePosition::Replace(0), Box::from(&b"new"[..]));
                Command::Write(Write { ino, place, data, clear_set_id: false })
            }
            None => Command::Create(Create {
                parent: Ino::ROOT,
                name: format!("looked at {file} since {}", self.now).into_bytes().into(),
                node: NewNode::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                ticket: None,
                wait: false,
            }),
        };
        self.submit_request(host, FIRST_WRITE + file as u64, Request::Change(None, command));
    }

    pub fn file_written(&mut self, host: usize, id: u64, answer: &Answer) {
        let file = (id - FIRST_WRITE) as usize;
        let Some(running) = &self.hosts[host].running else { return };
        let written = &mut self.observers.files[file];
        if let Ok(Reply::Created { ino, .. }) = answer {
            written.ino = Some(*ino);
        }
        let now = written.ino.and_then(|ino| running.tree.attributes(ino));
        if answer.is_ok() {
            written.answered = now.map_or(0, |now| now.mzxid);
            let others = running.replica.status().attentive.into_iter();
            written.in_sync = others.chain([self.hosts[host].id]).collect();
        }
        let after = self.rng.between(20 * MILLISECOND, 200 * MILLISECOND);
        self.schedule(after, Event::WriteFile { file });
    }
}
