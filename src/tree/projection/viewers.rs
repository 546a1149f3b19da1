//! [`Viewers`]: the hosts to which a replica sends projections, indexed by their paths.

use super::effects::{Effects, NameChange, Topic};
use super::image::Image;
use super::job_news::WaitingJobs;
use super::outline::{MARK, levels_below};
use super::patch::{AppliedEntry, Audience, NeedsImage};
use super::paths::join;
use super::record::Head;
use super::viewer::Viewer;
use crate::tree::access::observer_certificate;
use crate::tree::znodes::projection::{Recipients, SentAbsences};
use crate::tree::{Change, Command, Name, Outcome, Proposal, SessionId, Subtrees, Tree, Zxid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// What to send to a host.
pub(crate) enum Feed {
    Patch { zxid: Zxid, bytes: Arc<[u8]> },
    Image(Box<Image>),
}

/// `Id` names a connection.
pub(crate) struct Viewers<Id> {
    all: BTreeMap<Id, Viewer>,
    by_path: BTreeMap<Vec<u8>, BTreeSet<Id>>,
    by_certificate: BTreeMap<u64, BTreeSet<Id>>,
    /// What the tree no longer tells once an entry is applied. `None` without viewers.
    known: Option<Known>,
    feeds: Vec<(Id, Feed)>,
    /// The tree of the latest images, which hosts that connect at the same index share.
    shared_tree: Weak<Tree>,
}

struct Known {
    head: Head,
    absences: SentAbsences,
    waiting_jobs: WaitingJobs,
    /// The certificate of each observer's session.
    certificates: BTreeMap<SessionId, u64>,
}

/// Why an entry concerns a host.
#[derive(Default)]
struct Concern<'a> {
    paths: BTreeSet<&'a [u8]>,
    certificate: Option<u64>,
}

impl Known {
    fn of(tree: &Tree) -> Known {
        let certificates = tree
            .sessions
            .iter()
            .filter_map(|(id, session)| Some((id, observer_certificate(&session.state.client)?)));

        let absences = tree.znodes.sent_absences();
        Known {
            head: Head::of(tree),
            absences,
            waiting_jobs: WaitingJobs::default(),
            certificates: certificates.collect(),
        }
    }

    fn add_opened(&mut self, tree: &Tree, changes: &[Change]) {
        for change in changes {
            if let Change::SessionOpened { session } = change
                && let Some((_, client)) = tree.client_of(*session)
            {
                self.certificates.extend(observer_certificate(client).map(|it| (*session, it)));
            }
        }
    }

    fn remove_ended(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::SessionEnded { session } = change {
                self.certificates.remove(session);
            }
        }
    }

    fn proposer(&self, proposal: &Proposal) -> Option<u64> {
        match &proposal.command {
            Command::OpenSession { client, .. } => observer_certificate(client),
            Command::MoveSession { session, .. } => self.certificates.get(session).copied(),
            _ => self.certificates.get(&proposal.session).copied(),
        }
    }
}

impl<Id> Default for Viewers<Id> {
    fn default() -> Self {
        Viewers {
            all: BTreeMap::new(),
            by_path: BTreeMap::new(),
            by_certificate: BTreeMap::new(),
            known: None,
            feeds: Vec::new(),
            shared_tree: Weak::new(),
        }
    }
}

impl<Id: Copy + Ord> Viewers<Id> {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a host, and queues its image. The tree must be watched from its next entry on.
    pub fn add(&mut self, id: Id, viewer: Viewer, tree: &Tree) {
        let viewer = tree.widened(&viewer).unwrap_or(viewer);
        self.remove(id);
        let known = self.known.get_or_insert_with(|| Known::of(tree));
        known.waiting_jobs.refresh(tree, viewer.certificate);

        for path in viewer.subtrees.paths() {
            self.by_path.entry(path.into()).or_default().insert(id);
        }
        self.by_certificate.entry(viewer.certificate).or_default().insert(id);
        self.all.insert(id, viewer);
        self.queue_image(id, tree);
    }

    pub fn remove(&mut self, id: Id) {
        let Some(viewer) = self.all.remove(&id) else { return };

        for path in viewer.subtrees.paths() {
            remove_from(&mut self.by_path, path.into(), id);
        }
        remove_from(&mut self.by_certificate, viewer.certificate, id);
        self.known.take_if(|_| self.all.is_empty());
    }

    /// Queues a new image for every host, because the tree was replaced.
    pub fn restart(&mut self, tree: &Tree) {
        self.known = (!self.is_empty()).then(|| Known::of(tree));
        self.shared_tree = Weak::new();

        for (id, viewer) in self.all.clone() {
            self.add(id, viewer, tree);
        }
    }

    /// Returns what was queued since the last call, oldest first.
    pub fn take_feeds(&mut self) -> Vec<(Id, Feed)> {
        std::mem::take(&mut self.feeds)
    }

    /// Queues the patches for the entry that was just applied to the tree.
    pub fn follow(&mut self, tree: &mut Tree, proposal: &Proposal, outcome: &Outcome) {
        let Some(mut known) = self.known.take() else { return };
        let effects = Effects::take(tree, &outcome.changes, &mut known.absences);
        // A cluster's first entry changes every cookie, which no patch can express.
        let Some(effects) = effects.filter(|_| known.head.cluster.name_key == tree.name_key) else {
            return self.restart(tree);
        };

        let is_head_new = !known.head.is_current(tree);
        if is_head_new {
            known.head = Head::of(tree);
        }
        known.add_opened(tree, &outcome.changes);

        let proposer = known.proposer(proposal);
        let local_proposer = proposer.filter(|it| self.by_certificate.contains_key(it));
        let jobs = known.waiting_jobs.follow(tree, &effects, proposal, local_proposer);

        let entry = AppliedEntry {
            tree,
            proposal,
            outcome,
            effects: &effects,
            jobs: &jobs,
            proposer,
            certificates: &known.certificates,
            head: is_head_new.then_some(&known.head),
        };

        // These get only their new image. After a patch, they would take it for old.
        let widened = self.widened_by(entry);
        widened.keys().for_each(|id| self.remove(*id));

        for (audience, ids) in self.audiences(entry) {
            let patch = entry.patch_for(&audience).map(Arc::<[u8]>::from);
            for id in ids {
                match patch.as_ref().map(Arc::clone) {
                    Ok(bytes) => self.feeds.push((id, Feed::Patch { zxid: tree.zxid, bytes })),
                    Err(NeedsImage) => self.queue_image(id, tree),
                }
            }
        }

        known.remove_ended(&outcome.changes);
        self.known = Some(known);
        widened.into_iter().for_each(|(id, viewer)| self.add(id, viewer, tree));
    }

    /// Returns the hosts that need more subtrees after an entry, widened.
    fn widened_by(&self, entry: AppliedEntry<'_>) -> BTreeMap<Id, Viewer> {
        let AppliedEntry { tree, effects, outcome, proposer, .. } = entry;
        let may_hold_link = |ino| effects.had_entries(tree, ino) || effects.is_link(tree, ino);
        let is_locked = |ino| tree.locks.holder(ino).is_some();

        let mut ids: BTreeSet<Id> = BTreeSet::new();
        for change in outcome.changes.iter().filter_map(NameChange::of) {
            let changes_way = change.old.into_iter().chain(change.new).any(may_hold_link);
            if (changes_way || change.old.is_some_and(is_locked))
                && let Some(path) = effects.path_of(change.parent, change.name)
            {
                let paths = self.paths_about(&Topic { path, concerns_below: true });
                ids.extend(paths.into_iter().flat_map(|path| &self.by_path[path]));
            }
        }

        // A file can move while the request for its lock is on the way.
        if effects.queues.inodes().next().is_some()
            && let Some(of_host) = proposer.and_then(|it| self.by_certificate.get(&it))
            && let Some(client) = proposing_client(entry)
        {
            ids.extend(of_host.iter().filter(|id| self.all[*id].is_narrowed_by(client)));
        }

        ids.into_iter().filter_map(|id| Some((id, tree.widened(&self.all[&id])?))).collect()
    }

    fn queue_image(&mut self, id: Id, tree: &Tree) {
        let shared = self.shared_tree.upgrade().filter(|shared| shared.zxid == tree.zxid);
        let shared = shared.unwrap_or_else(|| Arc::new(tree.clone()));
        self.shared_tree = Arc::downgrade(&shared);

        let image = Image::new(shared, self.all[&id].clone());
        self.feeds.push((id, Feed::Image(Box::new(image))));
    }

    /// Groups the hosts that an entry concerns. The time depends only on their number.
    fn audiences(&self, entry: AppliedEntry<'_>) -> Vec<(Audience, Vec<Id>)> {
        let mut concerns: BTreeMap<Id, Concern<'_>> = BTreeMap::new();
        if entry.head.is_some() {
            concerns.extend(self.all.keys().map(|id| (*id, Concern::default())));
        }

        let topics = entry.effects.topics(&entry.outcome.changes);
        for path in BTreeSet::from_iter(topics.iter().flat_map(|topic| self.paths_about(topic))) {
            for id in &self.by_path[path] {
                concerns.entry(*id).or_default().paths.insert(path);
            }
        }
        for certificate in certificates_about(entry) {
            for id in self.by_certificate.get(&certificate).into_iter().flatten() {
                concerns.entry(*id).or_default().certificate = Some(certificate);
            }
        }

        let client = proposing_client(entry);
        let mut groups: BTreeMap<_, Vec<Id>> = BTreeMap::new();
        for (id, Concern { paths, certificate }) in concerns {
            let viewer = &self.all[&id];
            let has_proposed = client.is_some_and(|it| viewer.is_narrowed_by(it));
            groups
                .entry((paths, certificate, viewer.allowed(), has_proposed))
                .or_default()
                .push(id);
        }
        let groups = groups.into_iter().map(|(key, ids)| {
            let (paths, certificate, allowed, is_narrowed_proposer) = key;
            let subtrees = Subtrees::new(paths.into_iter().map(String::from_utf8_lossy));
            let allowed = allowed.cloned();
            (Audience { subtrees, certificate, allowed, is_narrowed_proposer }, ids)
        });
        groups.collect()
    }

    /// Returns the hosts' paths that a topic concerns.
    fn paths_about<'a>(&'a self, topic: &Topic) -> Vec<&'a [u8]> {
        let Topic { path, concerns_below } = topic;
        let ends = (0..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'));

        let mut paths = Vec::new();
        for above in ends.map(|end| &path[..end]) {
            paths.extend(self.by_path.get_key_value(above).map(|(top, _)| top.as_slice()));

            let marks = self.paths_with_prefix([above, MARK.as_bytes()].concat());
            paths.extend(marks.filter(|mark| levels_below(mark, path).is_some()));
        }
        if *concerns_below {
            paths.extend(self.paths_with_prefix(join(path, b"")));
        }
        paths
    }

    fn paths_with_prefix(&self, prefix: Vec<u8>) -> impl Iterator<Item = &[u8]> {
        let later = self.by_path.range(prefix.clone()..).map(|(top, _)| top.as_slice());
        later.take_while(move |top| top.starts_with(&prefix))
    }
}

fn proposing_client(entry: AppliedEntry<'_>) -> Option<&Name> {
    Some(entry.tree.client_of(entry.proposal.session)?.1)
}

/// Returns the certificates of the sessions that an entry concerns.
fn certificates_about(entry: AppliedEntry<'_>) -> BTreeSet<u64> {
    let changed = entry.outcome.changes.iter().filter_map(|change| match change {
        Change::Granted { session, .. }
        | Change::Broken { session, .. }
        | Change::SessionOpened { session }
        | Change::SessionMoved { session }
        | Change::SessionEnded { session } => Some(session),
        _ => None,
    });
    let gateways = entry.effects.znode_updates.iter().filter_map(|update| match &update.to {
        Recipients::Gateway(gateway) => Some(gateway),
        Recipients::Readers(_) | Recipients::Listers(_) => None,
    });

    let certificates = changed.chain(gateways).filter_map(|it| entry.certificates.get(it));
    certificates.chain(entry.jobs.keys()).copied().chain(entry.proposer).collect()
}

fn remove_from<K: Ord, Id: Ord>(index: &mut BTreeMap<K, BTreeSet<Id>>, key: K, id: Id) {
    if index.get_mut(&key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
        index.remove(&key);
    }
}
