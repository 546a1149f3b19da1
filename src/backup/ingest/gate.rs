//! The gate that every new snapshot passes, whoever wrote it. [`admit`] decides its time and its
//! state, and with them its rank, which says what it may displace.
//!
//! A snapshot is compared with the *baseline*: the newest earlier one of its source that has lost
//! nothing. After a loss, later snapshots therefore stay suspect until one is accepted.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::model::manifest::{Manifest, Run, State, timestamp};
use crate::backup::model::stored_text::Marker;
use crate::backup::truncation::Content;
use crate::error::Error;
use crate::tree::is_tree_node_name;
use crate::util::size::bytes;
use jiff::{SignedDuration, Timestamp};

/// A source has shrunk drastically if less than `1 / SHRINK_FACTOR` of it is left.
pub const SHRINK_FACTOR: u64 = 5;
/// The factor for a drop in bytes alone. It is larger, because one big temporary file can dominate
/// the size.
const BYTES_FACTOR: u64 = 10;
/// Smaller sources vary too much to be judged by their size or by their number of entries.
const BYTES_MIN: u64 = 10 << 10;
pub const ENTRIES_MIN: u64 = 20;
/// A snapshot that claims to be older than its upload by this much is taken for an old one.
const BACKDATED_FROM: SignedDuration = SignedDuration::from_mins(5);

const HELD: &str = "the node is held until `keepfs backup resume`: its source may be blank";

/// What the writer of a snapshot has noticed, besides what the manifest says.
#[derive(Default)]
pub struct Findings {
    /// Why the snapshot may lack data that its source has.
    pub flaw: Option<String>,
    /// Why the source seems to have lost data.
    pub loss: Option<String>,
    /// What a parser has found in a stream.
    pub content: Content,
    pub warnings: Vec<String>,
    /// The time that a client states.
    pub claimed: Option<Timestamp>,
    /// Whether a stream that has only shrunk stays complete, because no `keep` rule applies to it.
    pub may_shrink: bool,
}

/// Sets the time, state, reason and warning of a new snapshot.
pub fn admit(catalog: &dyn Catalog, new: &mut Manifest, found: Findings) -> Result<(), Error> {
    assert!(new.is_complete() && new.reason.is_none(), "only the gate judges a new snapshot");
    let Findings { flaw, mut loss, content, mut warnings, claimed, may_shrink } = found;
    if let Some(claimed) = claimed {
        set_time(catalog, new, claimed)?;
    }

    // An outsider displaces nothing of the node, and the tree may shrink, as when a queue drains.
    let is_compared = !new.is_outsider() && !is_tree_node_name(new.host.as_bytes());
    let series = new.series();
    let before = baseline(catalog, new, |it| it.series() == series)?.filter(|_| is_compared);
    let shrinkage = before.as_ref().and_then(|before| shrinkage(new, before));

    if let Content::Empty(what) = &content {
        // A restic client in a container may have another host name each time.
        let of_any_host = newest_baseline(catalog, &new.host, |it| it.series() == series)?;
        let before =
            before.as_ref().or(of_any_host.as_ref().filter(|_| is_compared && !new.rebuilt));
        match before.filter(|before| has_content(before, new)) {
            Some(_) => loss = loss.or(Some(what.clone())),
            None => warnings.push(what.clone()),
        }
    }
    let is_held = is_compared && !new.rebuilt && catalog.is_held(&new.host);
    let loss = loss.or(emptied_path(catalog, new)?).or(is_held.then(|| HELD.to_owned()));
    let loss = loss.or(shrinkage.clone().filter(|_| !may_shrink));

    new.reason = reason(new.run.as_ref(), join(flaw.into_iter().chain(content.defect())), loss);
    if new.reason.is_some() {
        new.state = State::Suspect;
    }

    let mut warnings = Vec::from_iter(warnings.iter().map(|it| Marker::SOURCE_LOSS.unset(it)));
    if let Some(before) = before.filter(|_| new.is_complete()) {
        let unaccepted = shrinkage.map(|it| Marker::SOURCE_LOSS.set(&it));
        warnings.extend(unaccepted.or_else(|| halved(new, &before)));
    }
    new.warning = join(warnings);
    Ok(())
}

fn join(parts: impl IntoIterator<Item = String>) -> Option<String> {
    parts.into_iter().reduce(|all, part| all + "; " + &part)
}

/// Dates a snapshot as its client does, if that makes it an old one. No claim makes it newer than
/// its upload.
fn set_time(catalog: &dyn Catalog, new: &mut Manifest, claimed: Timestamp) -> Result<(), Error> {
    let uploaded: Timestamp = new.started.parse().expect("the commit has written the time");
    let claimed = claimed.max(Timestamp::UNIX_EPOCH).min(new.finished_at().unwrap_or(uploaded));
    new.started = timestamp(claimed);

    // Earlier releases stored any claim as the start.
    let group = new.group();
    let newest = newest_first(catalog, &new.host)?.find(|(_, it)| it.group() == group);
    let is_overtaken = newest.is_some_and(|(_, it)| it.started.min(it.finished) > new.started);

    if is_overtaken || uploaded.duration_since(claimed) > BACKDATED_FROM {
        new.finished.clone_from(&new.started);
        new.finished_nanos = claimed.subsec_nanosecond();
        new.rebuilt = true;
    }
    Ok(())
}

/// Returns the node's newest baseline for which `is_wanted` holds.
pub fn newest_baseline(
    catalog: &dyn Catalog,
    node: &str,
    is_wanted: impl Fn(&Manifest) -> bool,
) -> Result<Option<Manifest>, Error> {
    let mut all = newest_first(catalog, node)?.map(|(_, manifest)| manifest);
    Ok(all.find(|manifest| manifest.is_baseline() && is_wanted(manifest)))
}

/// Like [`newest_baseline`], among the snapshots that precede `new` on its host.
fn baseline(
    catalog: &dyn Catalog,
    new: &Manifest,
    is_wanted: impl Fn(&Manifest) -> bool,
) -> Result<Option<Manifest>, Error> {
    let precedes = |it: &Manifest| !new.rebuilt || it.finished <= new.finished;
    newest_baseline(catalog, &new.host, |it| {
        precedes(it) && it.restic_host() == new.restic_host() && is_wanted(it)
    })
}

/// Returns whether `before` holds more than the `empty` snapshot.
fn has_content(before: &Manifest, empty: &Manifest) -> bool {
    let is_marked = before.warning.as_deref().is_some_and(|it| Marker::EMPTY.is_in(it));
    !is_marked && before.bytes > 0 && before.sha256 != empty.sha256
}

/// Describes the loss if one of the paths is an empty directory, and was not in its baseline.
fn emptied_path(catalog: &dyn Catalog, new: &Manifest) -> Result<Option<String>, Error> {
    for path in new.run.iter().flat_map(|run| &run.empty) {
        let has_path = |it: &Manifest| it.run.as_ref().is_some_and(|run| run.paths.contains(path));
        let before = baseline(catalog, new, has_path)?.and_then(|it| it.run);

        if before.is_some_and(|before| !before.empty.contains(path)) {
            return Ok(Some(format!("nothing is left in {path}; its disk may not be mounted")));
        }
    }
    Ok(None)
}

/// Describes the loss if the source is drastically smaller than `before`.
fn shrinkage(new: &Manifest, before: &Manifest) -> Option<String> {
    let entries = |of: &Manifest| of.run.as_ref().map_or(0, |run| run.entries);

    let change = if before.bytes >= BYTES_MIN && new.bytes < before.bytes / BYTES_FACTOR {
        format!("{} to {}", bytes(before.bytes), bytes(new.bytes))
    } else if entries(before) >= ENTRIES_MIN
        && entries(new) < entries(before) / SHRINK_FACTOR
        && new.bytes < before.bytes / 2
    {
        format!("{} entries to {}", entries(before), entries(new))
    } else {
        return None;
    };
    Some(format!("the source has shrunk from {change} since {}", before.name()))
}

fn halved(new: &Manifest, before: &Manifest) -> Option<String> {
    (new.bytes < before.bytes / 2).then(|| {
        let [now, previous] = [new.bytes, before.bytes].map(bytes);
        format!("{now} are less than half of the {previous} that {} has", before.name())
    })
}

/// Returns the `reason` to store. A `loss` can be accepted unless there is a flaw, whatever that
/// quotes. A few named entries that a run has missed are no such flaw.
pub(super) fn reason(
    run: Option<&Run>,
    flaw: Option<String>,
    loss: Option<String>,
) -> Option<String> {
    let missed = run.and_then(Run::flaw);
    let has_only_gaps = run.is_some_and(Run::has_only_gaps);

    match (flaw.or(missed.clone().filter(|_| !has_only_gaps)), loss) {
        (Some(flaw), _) => Some(Marker::SOURCE_LOSS.unset(&flaw)),
        (None, Some(loss)) => Some(Marker::SOURCE_LOSS.set(&loss)),
        (None, None) => missed.map(|gaps| Marker::PARTIAL.set(&gaps)),
    }
}
