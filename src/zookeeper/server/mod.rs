//! The socket server, which connects a gateway to the network, the clock and the cluster.
//!
//! One thread runs a task for each [`socket`] and one for the [`driver`]. Socket tasks only move
//! bytes. The driver runs after all that were ready, so their writes reach the log as one batch.

mod answers;
pub(super) mod deferred;
mod driver;
mod listener;
mod metrics;
mod socket;
mod tickets;

use super::auth::Authenticator;
use super::auth::tls::Tls;
use super::backup::BackupView;
use super::gateway::{Announcement, Gateway};
use super::settings::Settings;
use crate::cluster::pipelining::PipelinedCluster;
use crate::error::Error;
use crate::limits::ZOOKEEPER_SESSIONS_MAX;
use crate::tree::ReplicaId;
use crate::util::descriptors;
use crate::util::threads::ThreadGroup;
use driver::Driver;
use listener::{Listener, Security};
use metrics::Metrics;
use parking_lot::Mutex;
use socket::Hub;
use std::sync::Arc;
use tickets::Tickets;
use tokio::sync::Notify;

/// A running ZooKeeper server. Dropping it closes its ports and connections; the clients' sessions
/// can then be resumed on other hosts.
pub(crate) struct Server {
    _threads: ThreadGroup,
}

impl Server {
    /// Binds the ports and starts the thread. `replica` and `backups` are `None` on an observer.
    pub fn start(
        cluster: Arc<dyn PipelinedCluster>,
        settings: Settings,
        replica: Option<ReplicaId>,
        backups: Option<BackupView>,
    ) -> Result<Server, Error> {
        let authenticator = Authenticator::load(&settings)?;
        if settings.kerberos.removes_realm && settings.sasl_super_users == ["super"] {
            log::warn!(
                "the Kerberos principal `super` of this realm passes every ACL: name the \
                 administrators in zookeeper_sasl_super_users"
            );
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime
            .map_err(|error| Error::Other(format!("cannot start the ZooKeeper server: {error}")))?;
        let entered = runtime.enter();
        let mut listeners = Vec::new();
        if let Some(address) = &settings.address {
            let security = match settings.tls.as_ref().filter(|_| settings.port_unification) {
                Some(tls) => Security::Either(Tls::load(tls)?),
                None => Security::Plain,
            };
            listeners.push(Listener::bind(address, security)?);
        }
        if let Some(tls) = settings.tls_only() {
            listeners.push(Listener::bind(&tls.address, Security::Tls(Tls::load(tls)?))?);
        }
        drop(entered);

        let address = settings.address.as_ref().or(settings.tls.as_ref().map(|tls| &tls.address));
        let announcement = replica
            .filter(|_| settings.publish_addresses)
            .zip(address.cloned())
            .map(|(replica, address)| Announcement { replica, address });
        let gateway = Gateway::new(settings, announcement, connections_max());
        cluster.set_apply_hook(gateway.apply_hook());
        let hub = Arc::new(Mutex::new(Hub::new(gateway)));
        runtime.spawn(Metrics::register(&*cluster, connections_max()).update(Arc::clone(&hub)));
        let threads = ThreadGroup::default();
        let tickets = Tickets::start(&threads)?;
        runtime.spawn(Driver::new(cluster, backups, tickets).run(Arc::clone(&hub)));
        for listener in listeners {
            runtime.spawn(listener.run(Arc::clone(&hub), authenticator.clone()));
        }
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        threads.on_stop(move || stop.notify_one());
        threads.spawn("zookeeper", move || runtime.block_on(stopped.notified()))?;
        Ok(Server { _threads: threads })
    }
}

/// Returns the limit on connections. Other listeners may leave room for fewer.
fn connections_max() -> usize {
    descriptors::Kind::ZooKeeper.most().min(ZOOKEEPER_SESSIONS_MAX)
}
