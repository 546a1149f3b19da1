//! The agent on an observer: stays connected to one replica, and starts the steps that it sends.

use super::protocol::{CHECK, Hello, Instruction, SERVICE, Step, StrategyEdit, Zone};
use super::step::StepRunner;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::after_hooks::{AfterHooks, DRAIN_TIMEOUT};
use crate::backup::run::status::files::BackupDir;
use crate::cluster::Cluster;
use crate::cluster::health::AgentRefusal;
use crate::cluster::mount_host::is_clone;
use crate::error::Error;
use crate::peers::identity::MountCertificate;
use crate::peers::rpc::bulk;
use crate::peers::rpc::call::{Call, Dial};
use crate::util::escape;
use crate::util::threads::{Spawner, ThreadGroup};
use crossbeam_channel::{Sender, bounded};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The delay before the agent tries the next replica.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a start waits for the first replica's answer.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `after` hooks wait for canceled steps. Longer than a command can ignore SIGTERM.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(11);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CLONE: &str = "another host uses this host's certificate";

pub struct AgentConfig {
    pub cluster: Arc<dyn Cluster>,
    pub certificate: Arc<MountCertificate>,
    /// Returns the current addresses of the replicas.
    pub replicas: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    pub mount: PathBuf,
    /// The directory with this host's certificate.
    pub state: PathBuf,
}

/// A running agent. Dropping it cancels its runs, and waits a limited time for their `after` hooks.
pub struct Agent {
    threads: ThreadGroup,
    worker: Arc<Worker>,
}

struct Worker {
    config: AgentConfig,
    refusal: AgentRefusal,
    threads: Spawner,
    after_hooks: Arc<AfterHooks>,
    /// The connection that waits for the next step.
    idle: Mutex<Weak<TcpStream>>,
    /// The cancellation handles of the steps in progress.
    steps: Mutex<Vec<Weak<ProgressTracker>>>,
}

impl Agent {
    /// Starts the agent. Waits for a replica's first answer, from which on this host can edit its
    /// strategies.
    pub fn start(config: AgentConfig, refusal: AgentRefusal) -> Result<Agent, Error> {
        let threads = ThreadGroup::default();
        let worker = Arc::new(Worker {
            after_hooks: Arc::new(AfterHooks::within(&config.state)?),
            config,
            refusal,
            threads: threads.spawner(),
            idle: Mutex::default(),
            steps: Mutex::default(),
        });
        let (shared, (answered, first_answer)) = (worker.clone(), bounded(1));
        // A random start spreads the observers over the replicas.
        let [first] = crate::util::random::bytes()?;
        threads.spawn_blocking("backup agent", move || shared.run(first.into(), &answered))?;
        let _ = first_answer.recv_timeout(START_TIMEOUT);
        Ok(Agent { threads, worker })
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.threads.signal();
        if let Some(idle) = self.worker.idle.lock().upgrade() {
            let _ = idle.shutdown(Shutdown::Both);
        }

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let worker = self.worker.clone();
        let (running, ended) = bounded::<()>(0);
        let drain = move || {
            worker.abandon_runs("keepfs is stopping");
            drop(running);
        };
        if let Err(error) = self.threads.spawn_blocking("backup hooks", drain) {
            log::error!("backup: {error}");
        }

        let _ = ended.recv_deadline(deadline);
        self.worker.wait_for_steps(deadline);
        self.threads.stop();
    }
}

impl Worker {
    /// Tries the replicas in turn. Logs a replica's error once, until the next success.
    fn run(&self, first: usize, answered: &Sender<()>) {
        self.after_hooks.run_abandoned();

        let mut logged = BTreeMap::new();
        for turn in first.. {
            let replicas = (self.config.replicas)();
            if self.is_clone() {
                let _ = answered.try_send(());
                self.abandon_runs(CLONE);
            } else if let Some(address) = replicas.get(turn % replicas.len().max(1)) {
                let connected = self.connect(address, answered).inspect(|_| {
                    log::info!("backup: the replica at {address} schedules this host's backups");
                    logged.clear();
                });
                let Err(error) = connected.and_then(|call| self.serve(address, call, answered));
                let why = escape::line(error);
                let is_new = logged.insert(address.clone(), why.clone()).as_ref() != Some(&why);
                if is_new && !self.threads.shutdown().is_stopping() {
                    log::warn!("backup: cannot run backups through {address}: {why}; will retry");
                }
            }
            if self.after_hooks.has_active() && !self.threads.shutdown().is_stopping() {
                self.abandon_runs("lost the connection to the replica");
            }
            if !self.threads.shutdown().sleep(RETRY_DELAY) {
                return;
            }
        }
    }

    fn is_clone(&self) -> bool {
        is_clone(&*self.config.cluster)
    }

    /// Cancels the steps in progress, and runs the `after` hooks that no replica will ask for.
    fn abandon_runs(&self, why: &str) {
        self.steps.lock().iter().filter_map(Weak::upgrade).for_each(|step| step.stop(why));
        self.wait_for_steps(Instant::now() + CANCEL_TIMEOUT);

        self.after_hooks.abandon_active();
        self.after_hooks.run_abandoned();
    }

    fn wait_for_steps(&self, deadline: Instant) {
        let is_busy = || self.steps.lock().iter().any(|step| step.strong_count() > 0);
        while is_busy() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Opens an idle connection, and waits until the replica has admitted it.
    fn connect(&self, address: &str, answered: &Sender<()>) -> io::Result<Call> {
        let dial = |name: &str| bulk::call(&[address.to_owned()], &self.config.certificate, name);
        let uid = rustix::process::geteuid().as_raw();
        let mut call = SERVICE.open(dial, &Hello::Ready { uid, zone: Zone::local() })?;
        *self.idle.lock() = call.socket();

        let refusal = match call.receive()? {
            Instruction::Refused(why) => Some(why),
            _ => None,
        };
        self.refusal.lock().clone_from(&refusal);
        let _ = answered.try_send(());

        match refusal {
            Some(why) => Err(io::Error::other(why)),
            None => call.send(&()).map(|()| call),
        }
    }

    fn serve(
        &self,
        address: &str,
        mut call: Call,
        answered: &Sender<()>,
    ) -> io::Result<Infallible> {
        while !self.threads.shutdown().is_stopping() {
            match call.receive()? {
                _ if self.is_clone() => return Err(io::Error::other(CLONE)),
                Instruction::Wait => call.send(&())?,
                Instruction::Refused(why) => return Err(io::Error::other(why)),
                Instruction::Run { node, step } => {
                    // Connect first: without any connection, this host would count as absent.
                    let next = self.connect(address, answered);
                    self.start_step(call, node, step).map_err(io::Error::other)?;
                    call = next?;
                }
            }
        }
        Err(io::ErrorKind::Interrupted.into())
    }

    fn start_step(&self, call: Call, node: String, step: Step) -> Result<(), Error> {
        let (mut steps, tally) = (self.steps.lock(), Arc::default());
        if self.threads.shutdown().is_stopping() {
            return Ok(());
        }
        steps.retain(|step| step.strong_count() > 0);
        steps.push(Arc::downgrade(&tally));
        let name = escape::line(&node);
        let runner = StepRunner {
            backup_dir: BackupDir::new(self.config.cluster.clone()),
            after_hooks: self.after_hooks.clone(),
            mount: self.config.mount.clone(),
            state: self.config.state.clone(),
            call: Mutex::new(Some(call)),
            node,
            tally,
        };
        let failed = move |error| log::error!("backup of {name}: {error}");
        Ok(self
            .threads
            .spawn_blocking("backup run", move || runner.run(step).unwrap_or_else(failed))?)
    }
}

/// Has a replica validate the new text of a node's `strategy`, and record a rejection. If no
/// replica answers, the text passes, and the node's `status` reports its errors later.
pub fn check_strategy(
    dial: &Dial,
    node: String,
    text: Vec<u8>,
    is_appended: bool,
) -> io::Result<()> {
    match CHECK.call(&**dial, &Hello::Check(StrategyEdit { node, text, is_appended })) {
        Ok(0) | Err(_) => Ok(()),
        Ok(errno) => Err(io::Error::from_raw_os_error(errno)),
    }
}
