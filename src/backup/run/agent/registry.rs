//! Admits agents to a replica, and keeps their idle connections.

use super::handle::{AgentHandle, Loan};
use super::protocol::{Hello, Instruction, SILENCE_MAX, StrategyEdit};
use crate::backup::error::error_text;
use crate::backup::run::status::files::BackupDir;
use crate::error::{Error, errno_of};
use crate::peers::rpc::call::Call;
use crate::tree::{Binding, ENROLL_AGAIN, Ino};
use crossbeam_channel::{Sender, bounded};
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval between keep-alives on an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The agents that are connected to this replica.
pub struct Agents {
    backup_dir: BackupDir,
    connected: Mutex<BTreeMap<Identity, Connected>>,
    /// Called when an agent arrives or leaves.
    on_change: Box<dyn Fn() + Send + Sync>,
}

/// The name and the number of a certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    name: String,
    key: u64,
}

struct Connected {
    handle: AgentHandle,
    lend: Sender<Loan>,
    connections: usize,
}

impl Agents {
    pub fn new(backup_dir: BackupDir, on_change: impl Fn() + Send + Sync + 'static) -> Agents {
        Agents { backup_dir, connected: Mutex::default(), on_change: Box::new(on_change) }
    }

    /// Returns the agent to which `name` is bound, if it is connected.
    pub fn get(&self, name: &str) -> Option<AgentHandle> {
        let key = self.backup_dir.binding(name)?.key;
        let identity = Identity { name: name.to_owned(), key };
        self.connected.lock().get(&identity).map(|agent| agent.handle.clone())
    }

    pub fn names(&self) -> Vec<String> {
        self.connected.lock().keys().map(|identity| identity.name.clone()).collect()
    }

    /// Serves one connection. `check` validates an edit that the caller is allowed to make.
    pub fn serve(
        &self,
        mut call: Call,
        check: impl FnOnce(&StrategyEdit) -> io::Result<()>,
    ) -> io::Result<()> {
        call.set_timeout(Some(SILENCE_MAX))?;
        let caller = Identity { name: call.subject()?.name, key: call.key()? };
        let token = call.subject()?.incarnation;

        match call.receive()? {
            Hello::Check(edit) => {
                let is_own = self.backup_dir.node(&edit.node).is_some_and(|node| {
                    let tree = self.backup_dir.0.tree();
                    tree.may_edit_strategy(node.directory, &caller.name, caller.key)
                        && !tree.token_squashes_root(token)
                });
                // The tree decides about all other edits.
                let checked = if is_own { check(&edit) } else { Ok(()) };
                call.send(&checked.map_or_else(|error| errno_of(&error), |()| 0))
            }
            Hello::Ready { uid, zone } => {
                if let Err(error) = self.check_scope(token).and_then(|()| self.bind(&caller, uid)) {
                    return call.send(&Instruction::Refused(error_text(&error)));
                }
                let lend = self.add(&caller, token, zone.resolve());
                let served = self.keep_idle(&caller, call, &lend);
                self.remove(&caller);
                served
            }
        }
    }

    /// Fails unless the token's hosts may write a node, so that no other can take a host's name.
    fn check_scope(&self, token: u64) -> Result<(), Error> {
        let tree = self.backup_dir.0.tree();
        let names = tree.names(Ino::BACKUP_NODE);
        let nodes = names.filter_map(|name| tree.lookup(Ino::BACKUP_NODE, name).ok());
        if nodes.chain([Ino::BACKUP_NODE]).any(|ino| tree.token_may_write(token, ino)) {
            return Ok(());
        }

        let why = "this host's token may write no backup node: issue one with --write \
                   /backup/node/NODE";
        Err(Error::Backup(why.into()))
    }

    /// Binds the caller's name to its certificate. Fails if another host has that name.
    fn bind(&self, Identity { name, key }: &Identity, uid: u32) -> Result<(), Error> {
        let (backup_dir, file) = (&self.backup_dir, Binding::file_name(name));
        let binding = Binding { key: *key, uid };
        if backup_dir.binding(name) != Some(binding) {
            backup_dir.catch_up()?;
        }
        let why = if backup_dir.0.tree().is_replica_name(name) {
            format!("{name} is the name of a replica: {ENROLL_AGAIN}")
        } else if backup_dir.binding(name).is_some_and(|bound| bound.key != *key) {
            format!("another certificate runs backups as {name}: {}", Binding::remedy(name))
        } else {
            return backup_dir.put(Ino::BACKUP_STRATEGY, &file, binding.to_text().as_bytes());
        };
        Err(Error::Backup(why))
    }

    /// Exchanges keep-alives until a step has used the connection. Ends early if this replica
    /// cannot schedule, so that the agent moves to another.
    fn keep_idle(&self, caller: &Identity, call: Call, lend: &Sender<Loan>) -> io::Result<()> {
        let (_returned, in_use) = bounded(0);
        let (mut loan, backup_dir) = (Loan { call, _returned }, &self.backup_dir);
        while backup_dir.0.session().is_some()
            && !self.is_dismissed(caller)
            && backup_dir.binding(&caller.name).is_some_and(|bound| bound.key == caller.key)
        {
            loan.call.send(&Instruction::Wait)?;
            loan.call.receive::<()>()?;
            let Err(unused) = lend.send_timeout(loan, KEEPALIVE_INTERVAL) else {
                // The listener tracks a connection only as long as its thread runs.
                let _ = in_use.recv();
                break;
            };
            loan = unused.into_inner();
        }
        Ok(())
    }

    fn is_dismissed(&self, caller: &Identity) -> bool {
        let connected = self.connected.lock();
        let idle = connected.get(caller).filter(|agent| agent.connections == 1);
        idle.is_some_and(|agent| agent.handle.is_dismissed.load(Ordering::Relaxed))
    }

    fn add(&self, caller: &Identity, token: u64, zone: TimeZone) -> Sender<Loan> {
        let mut connected = self.connected.lock();
        let agent = connected.entry(caller.clone()).or_insert_with(|| {
            (self.on_change)();
            let (lend, idle) = bounded(0);
            let handle = AgentHandle {
                name: caller.name.clone(),
                zone: zone.clone(),
                token,
                idle,
                is_dismissed: Default::default(),
            };
            Connected { handle, lend, connections: 0 }
        });
        agent.handle.zone = zone;
        agent.connections += 1;
        agent.lend.clone()
    }

    fn remove(&self, caller: &Identity) {
        let mut connected = self.connected.lock();
        let Some(agent) = connected.get_mut(caller) else { return };
        agent.connections -= 1;
        if agent.connections == 0 {
            connected.remove(caller);
            (self.on_change)();
        }
    }
}
