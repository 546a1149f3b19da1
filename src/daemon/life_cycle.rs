//! The loop in which a replica or an observer serves: readiness, signals, reloads, the watchdog
//! and the announcement of its stop.

use super::http::HttpService;
use super::malloc_trim::HeapTrimmer;
use super::reload::Settings;
use super::sd_notify::ServiceNotifier;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::console::Phase;
use crate::error::Error;
use crossbeam_channel::{Receiver, select};
use std::time::Duration;

/// The shortest interval between two ticks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A daemon whose services have started.
pub struct LifeCycle<'a> {
    pub cluster: &'a dyn Cluster,
    pub http: &'a HttpService,
    pub memory: &'a mut HeapTrimmer,
    /// Delivers the signals.
    pub stop: &'a Receiver<i32>,
    /// Becomes ready when the daemon has nothing left to serve.
    pub ended: Receiver<()>,
    /// Returns the time since the thread that updates the tree last ran.
    pub stalled_for: &'a dyn Fn() -> Duration,
}

impl LifeCycle<'_> {
    /// Serves until a stop signal, which it returns, the end of `ended`, or an error of `tick`.
    ///
    /// `apply` takes reloaded settings. `tick` does the periodic work, and returns the next pause.
    pub fn run(
        self,
        settings: &mut Settings<'_>,
        announce: impl FnOnce(),
        mut apply: impl FnMut(&Config) -> Result<(), Error>,
        mut tick: impl FnMut() -> Result<Duration, Error>,
    ) -> Result<Option<i32>, Error> {
        // A host that lacks a quorum starts without a session. A single replica is its own quorum.
        let is_alone = matches!(&self.cluster.status().members[..], [only] if only.is_self);
        if is_alone || self.cluster.has_quorum() {
            let _ = self.cluster.wait_for_session();
        }

        self.http.enter(Phase::Serving);
        announce();
        let mut notifier = ServiceNotifier::from_env();
        notifier.ready(self.cluster);

        let mut pause = POLL_INTERVAL;
        let outcome = loop {
            select! {
                recv(self.stop) -> signal => match signal.unwrap_or_default() {
                    signal if settings.is_reload_signal(signal) => settings.reload(&mut apply),
                    signal => {
                        log::info!("signal {signal}: stopping");
                        break Ok(Some(signal));
                    }
                },
                recv(self.ended) -> _ => break Ok(None),
                default(pause) => {}
            }

            match tick() {
                Ok(next) => pause = next,
                Err(error) => break Err(error),
            }
            self.memory.tick(self.cluster);
            notifier.tick(self.cluster, (self.stalled_for)());
        };

        notifier.stopping();
        self.http.enter(Phase::Stopping);
        outcome
    }
}
