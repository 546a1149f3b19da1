//! Takes one snapshot of a `backup` directory:
//!
//! 1. The mount takes the snapshot claim, lists the directory, and freezes its unstored files.
//! 2. If nothing has changed meanwhile, it takes the record of the changes. Later ones go into the
//!    next snapshot.
//! 3. It judges the writers, and sends the listing and the new data.
//! 4. It marks the files as stored.

use super::claims::{Claim, Claimant};
use super::failures::Judge;
use super::items::{Item, path_of};
use super::listing::{self, Lacking, Pieces, Prepared};
use super::local::Holds;
use super::open::set_mark;
use super::state::{Changes, Commit, SpooledBackup};
use super::store_run::{RunFacts, RunSnapshot};
use super::stored::StoredFiles;
use super::verdict::{self, Deed, Verdict};
use super::writers::Writers;
use super::{SpooledBackups, node_of};
use crate::backup_api::directory::{Ending, Work};
use crate::backup_api::streams::DirectoryOutcome;
use crate::cluster::Failure;
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::mount::backup::node_name;
use crate::mount::kernel::errno;
use crate::procfs::processes;
use crate::tree::{DataMark, FileVersion, Ino, Kind, SessionId, StoredData, Tree};
use crate::util::test_points::Point;
use crossbeam_channel::unbounded;
use foldhash::HashSet;
use rustix::io::Errno;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;

/// How an attempt has ended.
pub(super) enum Attempt {
    /// With the answer to its commits.
    Done(Result<(), Errno>),
    /// The directory has changed, or the replica needs more data.
    Again,
    /// Another mount is writing.
    OtherWriter,
}

/// The moment that a snapshot records.
struct Moment<'a, 't> {
    directory: Ino,
    session: SessionId,
    tree: &'t Tree,
    items: Vec<Item<'t>>,
    changes: &'a Changes,
    verdict: Verdict,
    run: RunFacts,
}

impl SpooledBackups {
    /// Stores the directory, unless a guard is made after the first `guards`. The commits that the
    /// snapshot is for move to `served`. `lacking` is the stored data that a replica has asked for.
    pub(super) fn take_snapshot(
        &self,
        backup: &SpooledBackup,
        guards: u64,
        served: &mut Vec<Commit>,
        lacking: &mut HashSet<StoredData>,
    ) -> io::Result<Attempt> {
        let directory = backup.directory;
        let has_other_writer =
            |tree: &Tree| self.claimant(tree, directory, Claim::Writer) == Claimant::Other;
        // The local tree may be behind, which must not fail a `commit`.
        let is_awaited = !backup.state.lock().commits.is_empty();
        if !is_awaited && has_other_writer(&self.core.cluster.tree()) {
            return Ok(Attempt::OtherWriter);
        }

        let session = self.take_claim(directory, Claim::Snapshot).map_err(errno::io_of_failure)?;
        let tree = self.core.cluster.frozen();
        if has_other_writer(&tree) {
            return Ok(Attempt::OtherWriter);
        }

        let items = self.items(&tree, directory, lacking);
        let Some((changes, mut writers)) = backup.take_changes(guards) else {
            return Ok(Attempt::Again);
        };

        let has_file = items.iter().any(|it| it.attributes.kind != Kind::Directory);
        let run = self.run_facts(node_of(&tree, directory), has_file, changes.has_file);
        let disturbed = changed_elsewhere(&tree, &items, &changes);
        let verdict = self.judge_writers(backup, &mut writers, &disturbed, &run, served);

        let moment =
            Moment { directory, session, tree: &tree, items, changes: &changes, verdict, run };
        let attempt = self.store_moment(moment, lacking);
        if !matches!(attempt, Ok(Attempt::Done(_))) {
            backup.put_back(changes, writers);
        }
        attempt
    }

    /// Also selects the commits: the first that waits, and all whose scripts have fared alike.
    fn judge_writers(
        &self,
        backup: &SpooledBackup,
        writers: &mut Writers,
        disturbed: &BTreeMap<Ino, &str>,
        run: &RunFacts,
        served: &mut Vec<Commit>,
    ) -> Verdict {
        let verdicts = writers.verdicts(self.core.view.trusts_producers).into_iter();
        let deeds = Vec::from_iter(verdicts.map(|(writer, failure)| {
            let disturbance = writer.files.iter().find_map(|it| disturbed.get(it));
            let failure = failure.or(disturbance.map(|why| why.to_string()));
            Deed { lineage: &writer.lineage, files: &writer.files, failure }
        }));

        let mut scripts = self.scripts.lock().remove(&backup.directory).unwrap_or_default();
        verdict::note_deeds(&mut scripts, &deeds);
        scripts.retain(|process, _| *process == 0 || processes::is_alive(*process));

        let mut state = backup.state.lock();
        let has_succeeded = |commit: &Commit| scripts.get(&commit.process) == Some(&true);
        let first = state.commits.first().map(has_succeeded);
        served.extend(state.commits.extract_if(.., |it| Some(has_succeeded(it)) == first));
        drop(state);

        let committers = Vec::from_iter(served.iter().map(|it| (it.process, has_succeeded(it))));
        self.scripts.lock().insert(backup.directory, scripts);
        verdict::judge(&deeds, run, &committers)
    }

    fn store_moment(
        &self,
        mut moment: Moment<'_, '_>,
        lacking: &mut HashSet<StoredData>,
    ) -> io::Result<Attempt> {
        let Moment { directory, tree, changes, .. } = moment;
        let has_file = moment.items.iter().any(|it| it.attributes.kind != Kind::Directory);
        let is_wanted = changes.has_any || moment.verdict.ending != Ending::Pause;
        let is_due = has_file && is_wanted || moment.verdict.failure.is_some();
        let Some((store, node)) =
            self.store.as_ref().zip(node_name(tree, directory)).filter(|_| is_due)
        else {
            self.note_run_snapshot(&moment.run, None);
            return Ok(Attempt::Done(Err(Errno::NODATA)));
        };

        let stored_files = OnceCell::new();
        let Prepared { listing, pieces, owners } =
            self.prepare(&mut moment, lacking, &stored_files)?;
        let is_removed =
            &|ino| self.core.cluster.tree().attributes(ino).is_none_or(|it| it.links == 0);
        let mut data =
            Pieces { pieces, stored: stored_files.get(), is_removed, is_overtaken: false };
        let outcome = store.store_directory(&node, &listing, &mut data);
        if data.is_overtaken {
            return Ok(Attempt::Again);
        }
        drop(data);

        let (stored, names) = match outcome? {
            DirectoryOutcome::Stored(stored, names) => (stored, names),
            DirectoryOutcome::Lacks(more) => {
                let known = lacking.len();
                lacking.extend(more);
                return if lacking.len() > known {
                    Ok(Attempt::Again)
                } else {
                    Err(Errno::IO.into())
                };
            }
        };
        lacking.clear();
        Point::DirectoryStored.reach();

        self.name_new_data(&mut moment, &owners, &names)?;
        let marked =
            self.write_marks(moment.session, &moment.items).map_err(errno::io_of_failure)?;

        let verdict = if stored.flaw.is_none() { marked } else { Err(Errno::IO) };
        let bytes = listing.entries.iter().filter_map(|it| it.data).map(|it| it.size()).sum();
        let snapshot = RunSnapshot { name: stored.snapshot, bytes, flaw: stored.flaw };
        self.note_run_snapshot(&moment.run, Some(snapshot));
        Ok(Attempt::Done(verdict))
    }

    /// Puts the `names` of the data that was sent into the marks of its `owners`.
    fn name_new_data(
        &self,
        Moment { directory, items, .. }: &mut Moment<'_, '_>,
        owners: &[Option<usize>],
        names: &[StoredData],
    ) -> io::Result<()> {
        if names.len() == owners.len() {
            let owned = owners.iter().zip(names).filter_map(|(owner, it)| Some(((*owner)?, *it)));
            owned.for_each(|(position, data)| items[position].note_stored(data));
            return Ok(());
        }

        // A replica of 0.1.9 names none, but its snapshot shows them.
        self.catch_up().map_err(errno::io_of_failure)?;
        let stored = self.stored_files(*directory)?;
        for &position in owners.iter().flatten() {
            let found = stored.unmarked(&path_of(items, position), &items[position].attributes)?;
            found.into_iter().for_each(|version| items[position].note_stored(version.data));
        }
        Ok(())
    }

    fn prepare(
        &self,
        Moment { directory, tree, items, changes, verdict, run, .. }: &mut Moment<'_, '_>,
        wanted: &HashSet<StoredData>,
        stored_files: &OnceCell<StoredFiles>,
    ) -> io::Result<Prepared> {
        let stored = || {
            let store = self.snapshots.as_ref().ok_or(Errno::NOTSUP)?;
            Ok(stored_files.get_or_init(|| StoredFiles::of(store, tree, *directory)))
        };

        let mut lacking = Lacking::default();
        if !wanted.is_empty() {
            lacking.found = stored()?.search(wanted.clone())?;
            lacking.lost =
                wanted.iter().filter(|it| !lacking.found.contains_key(it)).copied().collect();
        }

        let ending = verdict.ending;
        let mut work = Work {
            ending,
            command: run.command,
            lacks_flag: run.lacks_flag,
            has_emptied: run.has_emptied,
            ..Work::default()
        };
        let mut judge = Judge { tree, items, changes, verdict, stored: &stored, work: &mut work };
        judge.own_files()?;
        let own_failure = judge.work.failures.first().filter(|_| ending != Ending::Success);
        judge.work.flaw = own_failure.map(|it| it.reason.clone());
        judge.absent_files(&lacking.lost)?;

        let mut prepared = listing::prepare(tree, items, &lacking, work.flaw.is_some());
        prepared.listing.work = work;
        Ok(prepared)
    }

    /// Commits the marks that have changed. One that the tree refuses stays in memory for the next
    /// snapshot. Returns the error for the commits if the tree has no room for one.
    fn write_marks(
        &self,
        session: SessionId,
        items: &[Item<'_>],
    ) -> Result<Result<(), Errno>, Failure> {
        let is_new = |item: &&Item<'_>| item.file.as_ref().is_some_and(|it| it.mark != it.in_tree);
        let changed = Vec::from_iter(items.iter().filter(is_new));
        let mut marked = Ok(());

        for batch in changed.chunks(WORK_IN_ONE_ENTRY_MAX) {
            let (sender, answers) = unbounded();
            for item in batch {
                let sender = sender.clone();
                self.submit_mark(item, |mark| {
                    let done = Box::new(move |answer| drop(sender.send(answer)));
                    self.core.cluster.submit(session, set_mark(item.attributes.ino, &mark), done);
                });
            }
            drop(sender);

            for failure in answers.iter().filter_map(Result::err) {
                let errno = Errno::from_raw_os_error(failure.errno_with_quotas());
                match failure {
                    Failure::Refused(_) if [Errno::NOSPC, Errno::DQUOT].contains(&errno) => {
                        marked = Err(errno)
                    }
                    Failure::Refused(_) => {}
                    unconfirmed => return Err(unconfirmed),
                }
            }
        }

        if let Err(errno) = marked {
            log::error!(
                "other hosts cannot see the sizes of files in a `backup` directory: {errno}"
            );
        }
        Ok(marked)
    }

    /// Calls `submit` while no writer can put a mark of its own before this one.
    fn submit_mark(&self, item: &Item<'_>, submit: impl FnOnce(DataMark)) {
        let file = item.file.as_ref().expect("only a file has a mark");
        let spooled = self.core.view.spooled.get(item.attributes.ino);
        let mut local = spooled.as_ref().map(|it| it.local.lock());
        let is_rewritten = local.as_ref().is_some_and(|it| {
            it.holds == Holds::Unstored && Some(it.changes) != file.local.as_ref().map(|it| it.1)
        });
        if is_rewritten {
            return submit(DataMark { writer: Some(self.id), ..file.mark });
        }

        // Another host may have begun to write the file.
        let tree = self.core.cluster.tree();
        let ctime = tree.attributes(item.attributes.ino).map(|it| it.ctime);
        if tree.data_mark(item.attributes.ino) != file.in_tree {
            return;
        }
        drop(tree);

        if let Some(local) = local.as_mut().filter(|_| file.local.is_some()) {
            local.holds = file.mark.current().map_or(local.holds, |_| Holds::Stored(file.mark));
            spooled.iter().for_each(|it| it.shown.lock().ctime = ctime);
        }
        submit(file.mark);
    }
}

impl Item<'_> {
    fn note_stored(&mut self, data: StoredData) {
        let mark = &mut self.file.as_mut().expect("only a file has data").mark;
        mark.stored = Some(FileVersion::of(&self.attributes, data));
        mark.writer = None;
    }
}

/// Returns the files that this mount has written and another host has disturbed, with the reason.
fn changed_elsewhere(
    tree: &Tree,
    items: &[Item<'_>],
    changes: &Changes,
) -> BTreeMap<Ino, &'static str> {
    let is_written = |ino: &Ino| changes.opened.get(ino).is_some_and(|it| it.is_changed);
    let absent =
        items.iter().filter(|item| item.file.as_ref().is_some_and(|it| it.local.is_none()));
    let taken_over = absent.map(|it| it.attributes.ino).filter(is_written);

    let is_gone = |ino: &Ino| tree.attributes(*ino).is_none_or(|it| it.links == 0);
    let kept = changes.opened.keys().copied().filter(|it| !changes.removed.contains_key(it));
    let removed = kept.filter(is_written).filter(is_gone);

    let taken_over = taken_over.map(|ino| (ino, "files were written elsewhere"));
    taken_over.chain(removed.map(|ino| (ino, "files were removed elsewhere"))).collect()
}
