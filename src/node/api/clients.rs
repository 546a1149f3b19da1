//! Additional clients of a node. Each has its own session, which can migrate to another node.

use super::status;
use crate::cluster::CacheSubscriber;
use crate::cluster::activity::Activity;
use crate::cluster::feed::Reader;
use crate::cluster::history::HistoryStore;
use crate::cluster::kept_session::{KeepsSession, KeptSession};
use crate::cluster::metrics::MetricSource;
use crate::cluster::mount_host::MountHostRef;
use crate::cluster::pipelining::{ApplyHook, PipelinedCluster, Submission};
use crate::node::client_state::{ClientState, DetachedClient};
use crate::node::queues::{Job, fail_job};
use crate::node::shared::Shared;
use crate::node::{Cluster, Done, Node, SessionCallback, Status};
use crate::replica::Input;
use crate::session::ClientId;
use crate::tree::{Command, Refusal, SessionId, Tree, Zxid};
use parking_lot::RwLockReadGuard;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// A client with its own session, created by [`Node::attach`] or [`Node::arrive`].
///
/// Dropping the client ends the session.
pub struct NodeClient {
    pub(super) node: Node,
    pub(super) state: Arc<ClientState>,
    is_detached: bool,
}

impl Node {
    /// Creates a client. `name` identifies it among the clients of this host.
    ///
    /// When the client's first session opens, any older session with the same name ends.
    pub fn attach(&self, name: &[u8]) -> NodeClient {
        self.attach_resuming(name, None)
    }

    /// Like [`Node::attach`], but resumes the session `kept` if it is still open.
    pub(crate) fn attach_resuming(&self, name: &[u8], kept: Option<KeptSession>) -> NodeClient {
        let name = name.into();
        self.register_client(|state| Job::Attach { state, name, kept })
    }

    /// Resumes, on this node, the session of a client that left another with
    /// [`NodeClient::depart`].
    pub fn arrive(&self, detached: DetachedClient) -> NodeClient {
        self.register_client(|state| Job::Resume { state, detached: Box::new(detached) })
    }

    fn register_client(&self, job: impl FnOnce(Arc<ClientState>) -> Job) -> NodeClient {
        let state = Arc::new(ClientState::new(self.shared().next_client()));
        self.shared().queues.send_job(job(Arc::clone(&state)));
        NodeClient { node: self.clone(), state, is_detached: false }
    }
}

impl NodeClient {
    /// Detaches the client from this node, keeping its session and pending requests.
    ///
    /// Pass the result to [`Node::arrive`] on another node. Returns `None` if this node has
    /// stopped.
    pub fn depart(mut self) -> Option<DetachedClient> {
        self.is_detached = true;
        let (reply, detached) = crossbeam_channel::bounded(1);
        self.node.shared().queues.send_job(Job::Depart { client: self.state.id, reply });
        detached.recv().ok()
    }
}

impl Cluster for NodeClient {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.node.tree()
    }

    fn session(&self) -> Option<SessionId> {
        self.state.lease.session()
    }

    fn await_session(&self, callback: SessionCallback) {
        self.node.shared().await_session(&self.state, callback);
    }

    fn submit(&self, session: SessionId, command: Command, done: Done) {
        self.node.submit(session, command, done);
    }

    fn time_limit(&self) -> Option<std::time::Duration> {
        self.node.time_limit()
    }

    fn mount_host(&self) -> Option<MountHostRef<'_>> {
        Some(MountHostRef(self))
    }

    fn barrier(&self, done: Done) {
        self.node.barrier(done);
    }

    fn subscribe(&self, subscriber: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        self.node.shared().subscribe(&self.state, subscriber)
    }

    fn wake_on_change(&self, waker: &std::task::Waker) {
        self.node.wake_on_change(waker);
    }

    fn made_visible(&self, zxid: Zxid) {
        self.node.shared().made_visible(&self.state, zxid);
    }

    fn history(&self) -> Option<&dyn HistoryStore> {
        self.node.history()
    }

    fn has_quorum(&self) -> bool {
        status::can_commit(self.node.shared())
    }

    fn status(&self) -> Status {
        status::gather(self.node.shared(), &self.state)
    }

    fn metrics(&self) -> String {
        self.node.metrics()
    }

    fn add_metrics(&self, source: Weak<dyn MetricSource>) {
        self.node.add_metrics(source);
    }

    fn activity(&self) -> Activity {
        self.node.activity()
    }

    fn note_refusal(&self, refusal: Refusal) {
        self.node.note_refusal(refusal);
    }

    fn set_mounted(&self, mounted: bool) {
        self.node.set_mounted(mounted);
    }
}

impl KeepsSession for NodeClient {
    fn keep_session(&self) -> Option<KeptSession> {
        self.node.shared().queues.keep_session(self.state.id)
    }

    fn close_session_at_stop(&self) {
        self.node.shared().queues.send_job(Job::CloseSessionAtStop { client: self.state.id });
    }
}

impl PipelinedCluster for NodeClient {
    fn submit_all(&self, submissions: &mut Vec<Submission>) {
        let shared = self.node.shared();
        let submitted = Instant::now();
        let jobs = submissions.drain(..).map(|Submission { session, command, done }| {
            shared.published.metrics.record_submit();
            Job::Submit { session, command, done, submitted }
        });

        shared.queues.inbox.send_all(jobs).unwrap_or_else(|jobs| jobs.for_each(fail_job));
    }

    fn hasten_keep_alive(&self) {
        let input = Input::HastenKeepAlive { client: self.state.id };
        self.node.shared().queues.send_job(Job::Input(input));
    }

    fn set_apply_hook(&self, hook: ApplyHook) {
        self.node.shared().apply_hook.set(hook);
    }
}

impl Drop for NodeClient {
    fn drop(&mut self) {
        if !self.is_detached {
            self.node.shared().queues.send_job(Job::CloseClient { client: self.state.id });
        }
    }
}

impl Shared {
    /// Allocates a client id.
    pub fn next_client(&self) -> ClientId {
        ClientId(self.next_client_id.fetch_add(1, Ordering::Relaxed))
    }

    pub fn submit(&self, session: SessionId, command: Command, done: Done) {
        self.published.metrics.record_submit();
        self.queues.send_job(Job::Submit { session, command, done, submitted: Instant::now() });
    }

    /// Implements [`Cluster::subscribe`] for one client.
    pub fn subscribe(
        &self,
        state: &Arc<ClientState>,
        subscriber: Option<Arc<dyn CacheSubscriber>>,
    ) -> Reader {
        let (reader, subscribed) = crossbeam_channel::bounded(1);
        self.queues.send_job(Job::Subscribe { state: Arc::clone(state), subscriber, reader });
        // The node has stopped, so this reader will receive no changes.
        subscribed.recv().unwrap_or_else(|_| self.queues.feed.read())
    }

    /// Records that a client has made the tree visible up to `zxid`. Wakes the driver only if that
    /// is progress and no wake-up is pending.
    pub fn made_visible(&self, state: &ClientState, zxid: Zxid) {
        let before = state.visible.fetch_max(zxid, Ordering::AcqRel);
        if before < zxid && !self.queues.visible_pending.swap(true, Ordering::AcqRel) {
            let _ = self.queues.inbox.send(Job::Wake);
        }
    }
}
