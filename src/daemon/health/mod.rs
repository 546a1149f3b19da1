//! The health monitor of a replica or an observer.
//!
//! Once a second, its thread examines the host and the tree, and keeps its `findings` for the
//! status, the metrics and the console. A replica sends what only it can see to its peers
//! (`reports`), beside the log, so that an idle cluster writes nothing. An observer has it recorded
//! in the tree (`registration`), which remembers the observer after it has gone.

mod findings;
mod host_problems;
mod mount_table;
mod peer_faults;
mod registration;
mod reports;
mod tree_scan;

pub(crate) use registration::Registration;

use super::notify::Notifier;
use crate::cluster::Cluster;
use crate::cluster::health::{
    AgentRefusal, HealthSource, ListenerOffer, SharedSettings, WrongKeyFile,
};
use crate::error::Error;
use crate::node::Node;
use crate::util::threads::{Shutdown, ThreadGroup};
use findings::{Findings, Listener};
use host_problems::Lookout;
use reports::Reporter;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const ENSEMBLE_INTERVAL: Duration = Duration::from_secs(10);
/// How long an observer waits after a failed registration.
const REGISTRATION_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A running monitor. Drop it before its mount stops, which it would report as lost.
pub(crate) struct HealthMonitor {
    findings: Arc<Findings>,
    threads: ThreadGroup,
    registration: Option<Registration>,
}

impl HealthMonitor {
    /// Starts the monitor of a replica. `mount` is the resolved mount point of its settings.
    pub fn of_replica(
        node: &Node,
        mount: Option<PathBuf>,
        listener: Option<Listener>,
        offer: ListenerOffer,
        settings: SharedSettings,
        notifier: Arc<Notifier>,
    ) -> Result<HealthMonitor, Error> {
        let cluster = Arc::new(node.clone());
        let findings = Arc::new(Findings::new(cluster, mount, listener, Some(notifier.clone())));
        let monitor = HealthMonitor { findings, threads: Default::default(), registration: None };
        node.set_health_source(monitor.source());
        node.add_metrics(Arc::<Findings>::downgrade(&monitor.findings));
        reports::accept(node.bulk(), Arc::downgrade(&monitor.findings));
        registration::accept(node.bulk(), Arc::new(node.clone()));
        registration::accept_clones(node.bulk(), Arc::downgrade(&monitor.findings));
        monitor.findings.host_problems.clone().accept(node.bulk());
        notifier.start(&monitor.threads)?;

        let findings = Arc::clone(&monitor.findings);
        let shutdown = monitor.threads.shutdown().clone();
        monitor.threads.spawn_blocking("old ensemble", move || {
            while shutdown.sleep(ENSEMBLE_INTERVAL) {
                findings.look_for_old_ensemble();
            }
        })?;

        let mut reporter = Reporter::new(node.clone(), offer, settings, notifier);
        monitor.repeat(move |findings| {
            reporter.report(findings);
            INTERVAL
        })
    }

    /// Starts the monitor of an observer that has mounted the tree at the resolved path `mount`.
    pub fn of_observer(
        registration: Registration,
        mount: PathBuf,
        listener: Option<Listener>,
    ) -> Result<HealthMonitor, Error> {
        let cluster = registration.cluster.clone();
        let monitor = HealthMonitor {
            findings: Arc::new(Findings::new(cluster, Some(mount), listener, None)),
            threads: ThreadGroup::default(),
            registration: Some(registration.clone()),
        };
        registration.cluster.add_metrics(Arc::<Findings>::downgrade(&monitor.findings));

        let mut lookout = Lookout::default();
        monitor.repeat(move |findings| {
            let registered = registration.update(findings);
            lookout.tell(&*registration.cluster, &registration.dial);

            match registered {
                Ok(()) => INTERVAL,
                Err(error) => {
                    log::debug!("cannot register this observer: {error}");
                    REGISTRATION_RETRY_DELAY
                }
            }
        })
    }

    pub fn set_wrong_key_file(&self, problem: Option<WrongKeyFile>) {
        *self.findings.wrong_key_file.lock() = problem;
    }

    pub fn agent_refusal(&self) -> AgentRefusal {
        self.findings.agent_refusal.clone()
    }

    pub fn source(&self) -> Weak<dyn HealthSource> {
        Arc::<Findings>::downgrade(&self.findings)
    }

    /// Stops an observer's monitor. SIGINT is a stop for good, so it also retires the observer.
    pub fn stop(self, signal: i32) {
        self.threads.stop();

        if signal == libc::SIGINT
            && let Some(Err(error)) = self.registration.map(Registration::withdraw)
        {
            log::warn!("the cluster may report this observer as missing: {error}");
        }
    }

    /// Starts the thread. `share` passes the findings on, and returns the pause that follows.
    fn repeat(
        self,
        mut share: impl FnMut(&Findings) -> Duration + Send + 'static,
    ) -> Result<HealthMonitor, Error> {
        let findings = self.findings.clone();
        self.threads.spawn_blocking("health", move || {
            findings.refresh();
            while Shutdown::current().sleep(share(&findings)) {
                findings.refresh();
            }
        })?;
        Ok(self)
    }
}
