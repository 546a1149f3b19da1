//! Finds the snapshots that a restore reads: the newest usable one of each series.

use super::selector::Selector;
use super::target::Target;
use super::{TargetOpener, delivered_names, remarks};
use crate::backup::catalog::{deliveries, directories, newest_first};
use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::FileId;
use crate::backup::model::delivery::Delivery;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::night::{self, Listing, Neighbor, Role};
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const CONTINUED: &str = "its part of a file that was appended to later";
const REPLACED: &str = "a later snapshot replaces it, so its other files are left out";
const BEFORE_UPGRADE: &str = "it is from before the upgrade, and has files that `backup` lacked";

/// Something that a restore does not use, although the user may expect it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Skipped {
    pub snapshot: String,
    pub why: String,
    /// It should have been used but cannot be read, so the restore is incomplete.
    pub unreadable: bool,
    /// The one entry that is skipped, if the rest of the snapshot is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<String>,
    /// Whether it only tells what a failure has done to the files of a snapshot that is used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remark: bool,
}

impl Skipped {
    pub(super) fn new(snapshot: &str, why: String) -> Skipped {
        let snapshot = snapshot.to_owned();
        Skipped { snapshot, why, unreadable: false, gap: None, is_remark: false }
    }

    pub(super) fn unreadable(snapshot: &str, error: &Error) -> Skipped {
        Skipped {
            unreadable: true,
            ..Skipped::new(snapshot, format!("it cannot be read: {error}"))
        }
    }

    /// Returns whether it is a good part of the restored night, with files that the restore lacks.
    /// The reason decides, because a daemon of 0.1.9 sends nothing else.
    pub(super) fn has_omitted_files(&self) -> bool {
        [CONTINUED, REPLACED, BEFORE_UPGRADE].contains(&self.why.as_str())
    }
}

/// A snapshot that has the target.
pub(super) struct Source {
    pub name: String,
    pub manifest: Manifest,
    pub found: StoredEntry,
}

impl Source {
    /// Returns whether the target is a directory in a good part of a night.
    pub fn is_delivered_directory(&self) -> bool {
        self.manifest.is_part() && self.manifest.is_whole() && self.found.entry.is_directory()
    }
}

/// What a search does with a snapshot that lacks only a few named entries.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Partial {
    Skipped,
    /// The caller fills and reports its gaps.
    Used,
}

/// The result of a search.
pub(super) struct Search {
    /// The snapshots that have the target, newest first. Never empty.
    pub sources: Vec<Source>,
    /// The deliveries that add files to the one among `sources`, newest first.
    pub earlier: Vec<Source>,
    pub skipped: Vec<Skipped>,
    /// A reader for all of `sources`.
    pub reader: Box<dyn SnapshotReader>,
}

/// A snapshot that was passed over for an older one of its series.
struct PassedOver {
    series: String,
    skipped: Skipped,
    /// Whether to report it even if no snapshot of its series is used.
    is_notable: bool,
}

struct Searcher<'a> {
    opener: &'a TargetOpener,
    target: &'a Target,
    partial: Partial,
    reader: Option<Box<dyn SnapshotReader>>,
    sources: Vec<Source>,
    passed: Vec<PassedOver>,
    /// The series for which the search is over.
    settled: BTreeSet<String>,
    first_error: Option<Error>,
    /// The snapshots that are known to lack the target without a look.
    lacking: BTreeSet<FileId>,
}

/// Searches the snapshots of the target's node for which `wanted` is true.
pub(super) fn search(
    opener: &TargetOpener,
    target: &Target,
    include: fn(&Manifest) -> bool,
    partial: Partial,
) -> Result<Search, Error> {
    let found = search_among(opener, target, partial, &|it| include(it) && target.may_be_in(it));
    if found.is_ok() || target.file_path().is_none() {
        return found;
    }

    // The target of a link is outside the paths that a manifest names.
    let mut all = newest_first(&*opener.catalog, &target.node).into_iter().flatten();
    if all.any(|(_, manifest)| manifest.run.is_some() && target.may_be_in(&manifest)) {
        return found;
    }
    search_among(opener, target, partial, &|it| include(it) && it.run.is_some()).or(found)
}

fn search_among(
    opener: &TargetOpener,
    target: &Target,
    partial: Partial,
    include: &dyn Fn(&Manifest) -> bool,
) -> Result<Search, Error> {
    let catalog = &*opener.catalog;
    let selector = target.selector_as_of(catalog)?;
    let mut searcher = Searcher {
        opener,
        target,
        partial,
        reader: None,
        sources: Vec::new(),
        passed: Vec::new(),
        settled: BTreeSet::new(),
        first_error: None,
        lacking: BTreeSet::new(),
    };
    let (mut incomplete, mut outside) = (Vec::new(), BTreeMap::new());
    let names = catalog.snapshots(&target.node)?.into_iter().rev();
    // Report series whose snapshots all lie outside the selected period.
    let is_period = matches!(selector, Selector::Period(_));
    for name in names.filter(|name| is_period || selector.matches_name(name)) {
        let json = catalog.manifest(&target.node, &name);
        let manifest = match json.and_then(|json| Manifest::from_json(&json)) {
            Ok(manifest) => manifest,
            Err(error) if selector.matches_name(&name) && error.errno() != libc::ENOENT => {
                searcher.pass_over(name.clone(), Skipped::new(&name, error.to_string()), true);
                continue;
            }
            Err(_) => continue,
        };
        let series = manifest.series();
        if searcher.settled.contains(&series) || !include(&manifest) {
            continue;
        }
        if manifest.is_outsider() && !selector.matches(&name, &manifest) {
            if selector.matches_name(&name) {
                searcher.pass_over_outsider(&name, &manifest);
            }
        } else if !selector.matches(&name, &manifest) {
            outside.entry(series).or_insert(name);
        } else if manifest.is_whole()
            || partial == Partial::Used && target.is_beside_gaps(&manifest)
        {
            searcher.try_snapshot(name, manifest)?;
        } else {
            let why = format!("it is {}", manifest.complaint().unwrap_or_default());
            searcher.pass_over(series, Skipped::new(&name, why), true);
            incomplete.push((name, manifest));
        }
    }
    // A suspect or bad snapshot is read only if it is named, and no complete one is.
    for (name, manifest) in incomplete {
        if selector != Selector::Latest && searcher.sources.is_empty() {
            searcher.try_snapshot(name, manifest)?;
        }
    }
    for (series, name) in outside {
        if is_period && !searcher.settled.contains(&series) {
            let why = format!("[{series}] has no usable snapshot at that time");
            searcher.pass_over(series, Skipped::new(&name, why), true);
        }
    }

    let is_merged = partial == Partial::Used && !target.names_a_snapshot();
    let earlier = if is_merged { searcher.earlier_deliveries()? } else { Vec::new() };
    searcher.finish(earlier)
}

/// Opens a snapshot, which loads the repository's index.
pub(super) fn browse(
    opener: &TargetOpener,
    node: &str,
    manifest: &Manifest,
) -> Result<Box<dyn SnapshotReader>, Error> {
    let repository = opener.repositories.of_host(node, &*opener.catalog)?;
    let repository =
        repository.ok_or_else(|| Error::Backup(format!("{node} has no repository")))?;
    opener.engine.browse(&repository, manifest.snapshot)
}

impl Searcher<'_> {
    fn pass_over(&mut self, series: String, skipped: Skipped, is_notable: bool) {
        self.passed.push(PassedOver { series, skipped, is_notable });
    }

    /// Reports the newest stream of an outsider, and ends the search in its series.
    fn pass_over_outsider(&mut self, name: &str, manifest: &Manifest) {
        let why = format!("it was written by {}, an outsider in this node", manifest.writer);
        self.pass_over(manifest.series(), Skipped::new(name, why), true);
        self.settled.insert(manifest.series());
    }

    /// Makes this snapshot the source of its series if it has the target.
    fn try_snapshot(&mut self, name: String, manifest: Manifest) -> Result<(), Error> {
        let series = manifest.series();
        let is_lacking = self.lacking.contains(&manifest.snapshot);
        let found = if is_lacking { Ok(None) } else { self.find(&manifest) };

        // Neither an empty directory nor an older snapshot's files are what the user asks for.
        if let Some(why) = found.as_ref().ok().and_then(|it| self.omission(&manifest, it.as_ref()))
        {
            let (node, path) = (&self.target.node, self.target.shown_path());
            self.first_error.get_or_insert(Error::Backup(format!(
                "{name} does not have the contents of {path}: {why}; name an earlier snapshot that \
                 has them, as in {node}@SNAPSHOT:{path}"
            )));
            self.pass_over(series.clone(), Skipped::new(&name, why), true);
            self.settled.insert(series);
            return Ok(());
        }

        match found {
            Ok(Some(found)) => {
                self.passed.retain(|passed| passed.skipped.snapshot != name);
                if let Some(shrinkage) = manifest.unaccepted_shrinkage() {
                    let former = shrinkage.rsplit(' ').next().unwrap_or_default();
                    let why = format!("it is the last of the former size; {name} is much smaller");
                    self.pass_over(series.clone(), Skipped::new(former, why), true);
                }
                self.add_remarks(&name, &manifest);
                self.sources.push(Source { name, manifest, found });
                self.settled.insert(series);
            }
            Ok(None) => {
                self.lacking.extend(manifest.extends());
                let why = format!("it has no {}", self.target.shown_path());
                self.pass_over(series, Skipped::new(&name, why), self.sources.is_empty());
            }
            Err(locked @ Error::Locked(_)) => return Err(locked),
            // An older snapshot is no substitute: this one may have newer data.
            Err(error) => {
                self.pass_over(series.clone(), Skipped::unreadable(&name, &error), true);
                self.settled.insert(series);
                self.first_error.get_or_insert(error);
            }
        }
        Ok(())
    }

    fn add_remarks(&mut self, name: &str, manifest: &Manifest) {
        let reader = self.reader.as_deref().expect("the snapshot was searched");
        let skip = |it: remarks::Sentence| Skipped {
            gap: it.path,
            unreadable: it.is_loss,
            is_remark: true,
            ..Skipped::new(name, it.text)
        };
        let all = match remarks::on(self.target, manifest, reader) {
            Ok(remarks) => remarks.into_iter().map(skip).collect(),
            Err(error) => vec![Skipped::unreadable(name, &error)],
        };

        for skipped in all {
            self.pass_over(manifest.series(), skipped, true);
        }
    }

    /// Returns the other parts of the night of the delivery that was found, and reports the
    /// deliveries whose files the restore lacks.
    fn earlier_deliveries(&mut self) -> Result<Vec<Source>, Error> {
        self.report_parts_before_upgrade()?;

        let found = self.sources.iter().find(|it| it.is_delivered_directory());
        let Some(found) = found else { return Ok(Vec::new()) };
        let all = deliveries::up_to(&*self.opener.catalog, &self.target.node, &found.name)?;
        let Some((newest, earlier)) = all.split_first() else { return Ok(Vec::new()) };

        let neighbors = night::select(newest, earlier, &mut |it| self.read_listing(it));
        let mut restored = None;
        let mut sources = Vec::new();

        for Neighbor { delivery, role, is_continued } in &neighbors {
            let manifest = &delivery.manifest;
            let name = manifest.name();
            let mut why = is_continued.then(|| CONTINUED.to_owned());
            match role {
                Role::Failed => why = manifest.complaint().map(|it| format!("it is {it}")),
                Role::Replaced if delivery.files().is_some_and(|it| newest.has_names_of(it)) => {}
                Role::Replaced => {
                    let restored = restored.get_or_insert_with(|| self.names(newest, &neighbors));
                    why = self.has_other_files(delivery, restored).then(|| REPLACED.into()).or(why);
                }
                Role::Part => sources.extend(self.open_part(manifest)),
            }

            if let Some(why) = why {
                self.pass_over(manifest.series(), Skipped::new(&name, why), true);
            }
        }
        Ok(sources)
    }

    /// Reports the parts whose files a whole directory of the same night lacks. That includes the
    /// runs of its own command line, which can write other files each time.
    fn report_parts_before_upgrade(&mut self) -> Result<(), Error> {
        let is_whole_directory =
            |it: &&Source| it.manifest.whole_directory.is_some() && it.found.entry.is_directory();
        let found = self.sources.iter().find(is_whole_directory);
        let Some(whole) = found.and_then(|it| Delivery::of(it.manifest.clone())) else {
            return Ok(());
        };

        let parts = directories::parts_before(&*self.opener.catalog, &whole.manifest)?;
        let mut restored = None;

        for part in parts.iter().rev() {
            let manifest = &part.manifest;
            let restored =
                restored.get_or_insert_with(|| self.read_listing(&whole).unwrap_or_default());
            if self.has_other_files(part, restored) {
                let skipped = Skipped::new(&manifest.name(), BEFORE_UPGRADE.into());
                self.pass_over(manifest.series(), skipped, true);
            }
        }
        Ok(())
    }

    /// Returns a part of a night if it has the target, and reports one that is unreadable.
    fn open_part(&mut self, manifest: &Manifest) -> Option<Source> {
        let name = manifest.name();
        match self.find(manifest) {
            Ok(found) => Some(Source { name, manifest: manifest.clone(), found: found? }),
            Err(error) => {
                self.pass_over(manifest.series(), Skipped::unreadable(&name, &error), true);
                None
            }
        }
    }

    /// Returns the names of all files of a night.
    fn names(&mut self, newest: &Delivery, neighbors: &[Neighbor<'_>]) -> Listing {
        let parts = night::parts(neighbors).into_iter().chain([newest]);
        parts.flat_map(|part| night::listing(part, &mut |it| self.read_listing(it))).collect()
    }

    /// Returns whether a delivery may have the target, and has files that are not `restored`.
    fn has_other_files(&mut self, delivery: &Delivery, restored: &Listing) -> bool {
        let names = night::listing(delivery, &mut |it| self.read_listing(it));
        !names.is_subset(restored) && !matches!(self.find(&delivery.manifest), Ok(None))
    }

    fn read_listing(&mut self, delivery: &Delivery) -> Option<Listing> {
        self.find(&delivery.manifest).ok()?;
        delivered_names::read(self.reader.as_deref()?, delivery)
    }

    /// Returns why a run has left out the target of a restore, which is absent or is `found`.
    fn omission(&self, manifest: &Manifest, found: Option<&StoredEntry>) -> Option<String> {
        let is_restore = self.partial == Partial::Used && manifest.run.is_some();
        let path = self.target.file_path().filter(|_| is_restore)?;
        let reader = self.reader.as_deref()?;

        let is_empty = |it: &StoredEntry| {
            it.entry.is_directory() && reader.list(it).is_ok_and(|entries| entries.is_empty())
        };
        if !found.is_none_or(is_empty) {
            return None;
        }

        // Releases up to 0.1.7 do not record the reason.
        let scope = reader.origin(manifest.snapshot).ok()?.scope?;
        let is_left_out = found.is_some() && scope.left_out.iter().any(|it| it == path);
        let unexplained = || is_left_out.then(|| "the run left them out".to_owned());
        scope.omission(path).or_else(unexplained)
    }

    /// Looks for the target in one snapshot. Loads the repository's index once, and again only if
    /// that fails: opening a snapshot fetches the indexes that it lacks from the peers.
    fn find(&mut self, manifest: &Manifest) -> Result<Option<StoredEntry>, Error> {
        if let Some(reader) = self.reader.as_deref() {
            let root = reader.root_of(manifest.snapshot);
            let root = root.and_then(|root| reader.list(&root).map(|_| root));
            if let Ok(found) = root.and_then(|root| self.target.locate(reader, root, manifest)) {
                return Ok(found);
            }
        }
        let reader = browse(self.opener, &self.target.node, manifest)?;
        let reader = &**self.reader.insert(reader);
        self.target.locate(reader, reader.root(), manifest)
    }

    fn finish(self, earlier: Vec<Source>) -> Result<Search, Error> {
        let Searcher {
            opener, target, reader: browsed, sources, passed, settled, first_error, ..
        } = self;
        let Some(reader) = browsed.filter(|_| !sources.is_empty()) else {
            return Err(first_error.unwrap_or_else(|| target.not_found(&*opener.catalog)));
        };
        let passed = passed.into_iter().filter(|it| it.is_notable || settled.contains(&it.series));
        Ok(Search { sources, earlier, skipped: passed.map(|it| it.skipped).collect(), reader })
    }
}
