//! Gets the answer to a [`Query`] with `--cluster`: from a replica, or else from the whole tree.

use super::{RemoteTree, TargetArgs};
use crate::admin::query::Query;
use crate::cluster::history::FullStatus;
use crate::console::member_view::{Dial, MemberView};
use crate::error::Error;
use crate::observer::ObserverKind;
use std::io;
use std::sync::Arc;

impl TargetArgs {
    /// Passes each block of the answer to `each`. The outer error is that of the connection.
    pub fn query(
        &self,
        query: &Query,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<io::Result<()>, Error> {
        let mut taken = Ok(());
        let sink = &mut |block: &[u8]| {
            taken = each(block);
            taken.is_ok()
        };

        let kind = if query.needs_session() { ObserverKind::Process } else { ObserverKind::Reader };
        if !query.needs_session()
            && let Some(outcome) = query.ask(&self.observer_config(kind)?, sink)
        {
            return Ok(taken.and(outcome));
        }

        let remote = RemoteTree::connect(self, kind, &["/"])?.warn_if_stale();
        let outcome = query.answer(remote.files.cluster(), sink);
        remote.unless_refused(taken.and(outcome))
    }

    /// Returns the status of the cluster, with the members as its leader sees them.
    pub fn remote_status(&self) -> Result<FullStatus, Error> {
        let mut of_replica: Option<FullStatus> = None;
        let _ = Query::Status.ask(&self.observer_config(ObserverKind::Reader)?, &mut |json| {
            of_replica = serde_json::from_slice(json).ok();
            true
        });

        let whole_tree = of_replica.is_none().then_some("/");
        let observer =
            RemoteTree::connect(self, ObserverKind::Reader, whole_tree.as_slice())?.observer;
        let mut full = FullStatus::of(&observer);
        if let Some(replica) = of_replica {
            full.take_tree_state(replica);
        }

        let dial: Dial = Arc::new(move |replica, service| observer.call_replica(replica, service));
        if let Some(view) = MemberView::of_leader(&dial, &full.status) {
            view.apply_to(&mut full);
        }
        Ok(full)
    }
}
