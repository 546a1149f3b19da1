//! The sessions that this replica's clients resume from a predecessor, or keep for a successor.

use super::Clients;
use crate::replica::context::Context;
use crate::session::{ClientId, KeptSession};
use crate::tree::Tree;

impl Clients {
    /// Makes a client that was just attached resume `kept`.
    pub(crate) fn resume_kept(&mut self, id: ClientId, kept: KeptSession) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        client.resume(kept);
        self.resuming.push(id);
    }

    /// Shows a new state of the tree to the clients that are resuming a session.
    pub(crate) fn find_kept(&mut self, ctx: &Context, tree: &Tree) {
        self.resuming.retain(|id| {
            let Some(client) = self.by_id.get_mut(id) else { return false };
            if let Some(session) = client.find_kept(tree, ctx.now.monotonic) {
                self.by_session.insert(session, *id);
            }
            client.is_resuming()
        });
    }

    pub(crate) fn set_outlasts_lease(&mut self, id: ClientId, outlasts: bool) {
        self.by_id.get_mut(&id).into_iter().for_each(|client| client.set_outlasts_lease(outlasts));
    }

    pub(crate) fn set_kept(&mut self, id: ClientId, is_kept: bool) -> Option<KeptSession> {
        self.by_id.get_mut(&id)?.set_kept(is_kept)
    }
}
