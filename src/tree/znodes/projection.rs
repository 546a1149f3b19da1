//! The part of a projection that only ZooKeeper's data model needs.
//!
//! A host gets the znodes and events in its subtrees, and the sessions of its own gateway.

use super::acl::{AclList, Permissions};
use super::built_in::ROOT_NAME;
use super::event_path::{EventPath, PathBuffer};
use super::events::{EventKind, ZnodeChange};
use super::path;
use super::request::{Attachment, Namespace};
use super::table::{Absence, ClientSession, Znode, ZnodeTable};
use crate::tree::tracked::Earlier;
use crate::tree::{Ino, SessionId, Tree};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What every host gets.
#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(in crate::tree) struct ZnodeHead {
    root: Option<Ino>,
    ending: BTreeSet<SessionId>,
}

/// A change to a projection's znode table. The order of variants is part of the wire format.
#[derive(Clone, Encode, Decode)]
pub(in crate::tree) enum ZnodeUpdate {
    Node(Ino, Option<Znode>),
    Session(SessionId, Option<Arc<ClientSession>>),
    Absence(SessionId, Option<Absence>),
    Changed { change: ZnodeChange, namespace: Namespace, path: String, acl: AclList },
    Attached(Attachment),
    SessionEnded(SessionId),
}

/// An update, and who may have it.
pub(in crate::tree) struct Addressed {
    pub update: ZnodeUpdate,
    pub to: Recipients,
}

pub(in crate::tree) enum Recipients {
    /// The host of the gateway with this keepfs session.
    Gateway(SessionId),
    /// The hosts that read this path of the tree.
    Readers(Vec<u8>),
    /// The same, and those that got the event of the child.
    Listers(Vec<u8>),
}

/// The absences as the hosts know them.
#[derive(Default)]
pub(in crate::tree) struct SentAbsences(BTreeMap<SessionId, Absence>);

impl Znode {
    /// Returns what a host may know of a znode on the way to its subtrees.
    pub(in crate::tree) fn as_ancestor(&self) -> Znode {
        let acl = AclList::world(Permissions::READ);
        let mut ancestor = Znode { origin: self.origin, acl, ..Znode::default() };

        ancestor.update_ext(|ext| ext.name = self.name().map(Box::from));
        ancestor
    }
}

impl ZnodeTable {
    pub(in crate::tree) fn head(&self) -> ZnodeHead {
        ZnodeHead { root: self.root, ending: self.ending.clone() }
    }

    pub(in crate::tree) fn set_head(&mut self, head: ZnodeHead) {
        self.root = head.root;
        self.ending = head.ending;
    }

    pub(in crate::tree) fn set_watched(&mut self, is_watched: bool) {
        self.nodes.set_watched(is_watched);
        self.sessions.set_watched(is_watched);
    }

    pub(in crate::tree) fn sent_absences(&self) -> SentAbsences {
        SentAbsences(self.absences.clone())
    }

    /// Returns the sessions and absences of some gateways, for an image.
    pub(in crate::tree) fn of_gateways(&self, gateways: &BTreeSet<SessionId>) -> Vec<ZnodeUpdate> {
        let sessions = self.sessions.iter().filter(|(_, it)| gateways.contains(&it.gateway));
        let sessions = sessions.map(|(id, it)| ZnodeUpdate::Session(id, Some(it.clone())));

        let absences = self.absences.iter().filter(|(gateway, _)| gateways.contains(gateway));
        let absences = absences.map(|(gateway, it)| ZnodeUpdate::Absence(*gateway, Some(*it)));
        sessions.chain(absences).collect()
    }
}

impl Tree {
    /// Returns the last entry's events, and its changes to sessions and absences. Returns `None` if
    /// it had more events than the tree retains.
    pub(in crate::tree) fn take_znode_updates(
        &mut self,
        sent: &mut SentAbsences,
    ) -> Option<Vec<Addressed>> {
        let earlier = self.znodes.sessions.take_watched();
        let table = &self.znodes;
        let mut updates = Vec::new();

        for id in earlier.keys() {
            let new = table.sessions.get(*id);
            for gateway in table.gateways_of(*id, &earlier) {
                let kept = new.filter(|it| it.gateway == gateway).cloned();
                updates.push(to_gateway(gateway, ZnodeUpdate::Session(*id, kept)));
            }
        }

        if sent.0 != table.absences {
            for gateway in BTreeSet::from_iter(sent.0.keys().chain(table.absences.keys())) {
                let absence = table.absences.get(gateway);
                if sent.0.get(gateway) != absence {
                    let update = ZnodeUpdate::Absence(*gateway, absence.copied());
                    updates.push(to_gateway(*gateway, update));
                }
            }
            *sent = table.sent_absences();
        }

        let mut paths = PathBuffer::default();
        for event in table.events.after(self.zxid - 1)? {
            let (session, update) = match &event.kind {
                EventKind::Changed { change, namespace, path, acl } => {
                    updates.push(to_readers(*change, *namespace, paths.spell(path), acl));
                    continue;
                }
                EventKind::Attached(it) => (it.session, ZnodeUpdate::Attached(*it)),
                EventKind::SessionEnded(it) => (*it, ZnodeUpdate::SessionEnded(*it)),
                // The replicas log it. Its subject may be outside the subtrees.
                EventKind::OverQuota { .. } => continue,
            };
            let gateways = table.gateways_of(session, &earlier);
            updates.extend(gateways.into_iter().map(|it| to_gateway(it, update.clone())));
        }
        Some(updates)
    }

    pub(in crate::tree) fn apply_znode_update(&mut self, update: ZnodeUpdate) {
        let table = &mut self.znodes;
        match update {
            ZnodeUpdate::Node(ino, znode) => {
                self.take_znode(ino);
                znode.into_iter().for_each(|znode| self.put_znode(ino, znode));
            }
            ZnodeUpdate::Session(id, Some(session)) => _ = table.sessions.insert(id, session),
            ZnodeUpdate::Session(id, None) => _ = table.sessions.remove(id),
            ZnodeUpdate::Absence(id, Some(absence)) => _ = table.absences.insert(id, absence),
            ZnodeUpdate::Absence(id, None) => _ = table.absences.remove(&id),
            ZnodeUpdate::Changed { change, namespace, path, acl } => {
                let path = EventPath::whole(path);
                table.events.push(self.zxid, EventKind::Changed { change, namespace, path, acl });
            }
            ZnodeUpdate::Attached(it) => table.events.push(self.zxid, EventKind::Attached(it)),
            ZnodeUpdate::SessionEnded(it) => {
                table.events.push(self.zxid, EventKind::SessionEnded(it));
            }
        }
    }

    /// Drops what a projection has of a gateway whose keepfs session has ended.
    pub(in crate::tree) fn forget_gateway(&mut self, gateway: SessionId) {
        let table = &mut self.znodes;
        table.absences.remove(&gateway);

        let own = table.sessions.iter().filter(|(_, session)| session.gateway == gateway);
        for id in Vec::from_iter(own.map(|(id, _)| id)) {
            table.sessions.remove(id);
        }
    }
}

impl ZnodeTable {
    /// Returns the gateway that a session had before the last entry, then any other that it has.
    fn gateways_of(
        &self,
        session: SessionId,
        earlier: &Earlier<Arc<ClientSession>, SessionId>,
    ) -> Vec<SessionId> {
        let old = earlier.get(&session).and_then(Option::as_ref);
        let states = old.into_iter().chain(self.sessions.get(session));

        let mut gateways = Vec::from_iter(states.map(|state| state.gateway));
        gateways.dedup();
        gateways
    }
}

fn to_gateway(gateway: SessionId, update: ZnodeUpdate) -> Addressed {
    Addressed { update, to: Recipients::Gateway(gateway) }
}

fn to_readers(change: ZnodeChange, namespace: Namespace, path: &str, acl: &AclList) -> Addressed {
    let mut in_tree = match namespace {
        Namespace::Main => [b"/", ROOT_NAME].concat(),
        Namespace::BackupLock => b"/backup/lock".to_vec(),
    };
    for name in path.split('/').filter(|name| !name.is_empty()) {
        in_tree.push(b'/');
        in_tree.extend_from_slice(path::entry_name(name).as_bytes());
    }

    let to = match change {
        ZnodeChange::ChildrenChanged => Recipients::Listers(in_tree),
        _ => Recipients::Readers(in_tree),
    };
    let update = ZnodeUpdate::Changed { change, namespace, path: path.into(), acl: acl.clone() };
    Addressed { update, to }
}

impl ZnodeUpdate {
    /// Returns the event of a znode on the way to a host's subtrees, without its ACL.
    pub fn as_of_ancestor(&self) -> ZnodeUpdate {
        let mut update = self.clone();
        if let ZnodeUpdate::Changed { acl, .. } = &mut update {
            *acl = AclList::world(Permissions::READ);
        }
        update
    }
}
