//! Runs the ZooKeeper front end in a replica's daemon, and connects it to the backup service.

use crate::backup::Backup;
use crate::backup_api::streams::StreamSink;
use crate::cluster::Cluster;
use crate::cluster::health::ListenerOffer;
use crate::config::Config;
use crate::error::Error;
use crate::node::Node;
use crate::tree::znodes::ZnodeCommand;
use crate::zookeeper::backup::{BackupService, BackupView};
use crate::zookeeper::follow::cut_over::readiness;
use crate::zookeeper::follow::cut_over::replica::Listener;
use crate::zookeeper::follow::service::FollowService;
use crate::zookeeper::reaper::Reaper;
use crate::zookeeper::settings::Settings;
use crate::zookeeper::{DeferredServer, Server};
use std::sync::Arc;
use std::time::Duration;

/// The name of the keepfs session in which a replica proposes its ZooKeeper clients' requests.
const CLIENT: &[u8] = b"zookeeper";

/// A replica's listener, if it has one, and the work that it does for znodes in any case.
pub(super) struct ZooKeeperService {
    server: Option<DeferredServer>,
    pub offer: ListenerOffer,
    follower: Option<FollowService>,
    publishes_address: bool,
    reaper: Reaper,
    sweep_interval: Duration,
}

impl ZooKeeperService {
    /// Starts a listener if `config` has one. It stops on drop.
    pub fn start(
        node: &Node,
        backup: &Arc<Backup>,
        config: &Config,
    ) -> Result<ZooKeeperService, Error> {
        let settings = config.zookeeper_listener();
        let listen = |settings: Settings| {
            let cluster = Arc::new(node.attach(CLIENT));
            let backup = backup.clone();
            let replica = node.id();
            let open = move |settings: Settings| {
                let view =
                    BackupView::start(cluster.clone(), backup.clone(), settings.max_request_bytes)?;
                Server::start(cluster.clone(), settings, Some(replica), Some(view))
            };
            let is_joining = !node.is_founding() && node.tree().zxid() == 0;
            DeferredServer::start(Arc::new(node.clone()), settings, is_joining, open)
        };
        Ok(ZooKeeperService {
            publishes_address: settings.as_ref().is_some_and(|it| it.publish_addresses),
            offer: settings.as_ref().map(readiness::offer_of).unwrap_or_default(),
            server: settings.map(listen).transpose()?,
            follower: None,
            reaper: Reaper::default(),
            sweep_interval: config.zookeeper_sweep_interval.0,
        })
    }

    pub fn listener(&self) -> Option<Listener> {
        self.server.as_ref().map(DeferredServer::state)
    }

    /// Follows the ensemble for as long as the tree does, and otherwise tends the znodes. Fails if
    /// a replica that has just joined cannot open its ports.
    pub fn tick(&mut self, node: &Node) -> Result<(), Error> {
        let is_following = node.tree().following().is_some();
        if !is_following {
            self.follower = None;
            self.tend(node);
        } else if self.follower.is_none() {
            self.follower = Some(FollowService::start(Arc::new(node.clone()))?);
        }
        self.server.as_ref().map_or(Ok(()), DeferredServer::check)
    }

    /// Runs the reaper. Also withdraws an address that only an earlier run published.
    fn tend(&mut self, node: &Node) {
        self.reaper.tick(node, &node.silent_sessions(), self.sweep_interval);
        let replica = node.id();
        let is_stale =
            !self.publishes_address && node.tree().znodes().client_address(replica).is_some();
        if is_stale && let Some(session) = node.session() {
            let withdraw = ZnodeCommand::Announce { replica, address: None };
            node.submit(session, withdraw.to_command(), Box::new(drop));
        }
    }
}

impl BackupService for Backup {
    fn is_valid_login(&self, node: &str, secret: &str) -> bool {
        self.accepts_login(node, secret)
    }

    fn begin_as_login(&self, node: &str) -> std::io::Result<Box<dyn StreamSink>> {
        self.begin_for_login(node)
    }
}
