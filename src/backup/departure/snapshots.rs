//! Finds the files of one node that only the leaving replica has, and has them copied.

use super::{Departure, Outcome};
use crate::backup::catalog::newest_first;
use crate::backup::file_id::FileKind;
use crate::backup::model::manifest::{Holder, Manifest, State, timestamp};
use crate::backup::repair::handover::{Files, Handover};
use crate::backup::repair::overview::last_good;
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::Peer;
use crate::error::Error;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A request that fails after this long has timed out. Each further one would take as long.
const SILENCE: Duration = Duration::from_secs(10);

/// The files of the leaving replica, compared with those of the replicas that stay.
struct Comparison<'a> {
    /// The files that none of those has.
    sole: Files,
    /// The replicas that have answered, each with the files that it lacks.
    candidates: Vec<(&'a Peer, Files)>,
    /// Why the others have not.
    problems: Vec<String>,
    /// Whether the last candidate that was tried has got all that it lacked.
    is_whole: bool,
}

impl Departure {
    pub(super) fn hand_over_node(
        &self,
        node: &str,
        repository: &Repository,
        staying: &[Peer],
    ) -> Result<Outcome, Error> {
        let snapshots = Vec::from_iter(newest_first(&*self.catalog, node)?.map(|(_, it)| it));
        if snapshots.is_empty() {
            return Ok(Outcome::Unneeded);
        }

        let handover = Handover { repository, peers: &*self.peers, progress: &self.progress };
        let recorded = BTreeSet::from_iter(snapshots.iter().map(|it| it.snapshot));
        let unlisted = |why| self.judge_by_reports(node, &handover, &snapshots, staying, why);
        let Some(leaver) = self.leaver() else { return Ok(unlisted("it is down".into())) };
        let files = match self.ask(&leaver, || handover.held_by(&leaver, &recorded)) {
            Ok(files) => files,
            Err(error) => return Ok(unlisted(error.to_string())),
        };

        let mut comparison = self.compare(&handover, &files, staying);
        if comparison.sole.is_empty() {
            return Ok(Outcome::Unneeded);
        }

        // A replica that has just joined has not read the limits yet.
        repository.store.pace().set_limits(&self.catalog.terms(node)?.bandwidths);
        let sole =
            Vec::from_iter(snapshots.iter().filter(|it| comparison.sole.contains(&file(it))));
        if let Some(to) = self.copy(node, &handover, &leaver, &mut comparison) {
            // After a failure, the files may be spread over several replicas.
            if comparison.is_whole {
                self.add_holder(node, &sole, &to)?;
            }
            return Ok(Outcome::HandedTo(to));
        }

        let sole = &comparison.sole - &repository.in_bucket().unwrap_or_default();
        let mut endangered = Vec::from_iter(snapshots.iter().filter(|it| sole.contains(&file(it))));
        // Beside a whole copy, the rest is unused data, such as that of an aborted backup.
        if endangered.is_empty() && !sole.is_empty() && !self.has_whole_copy(node, staying)? {
            endangered.extend(&snapshots);
        }

        let problem = comparison.problems.pop();
        Ok(failure(endangered, problem.unwrap_or_else(|| "no replica that stays is up".into())))
    }

    /// Passes the leaving replica's receipts on to `to`, which now has all of its files. If `to`
    /// dies before it reports its copy, the manifests then still show what it has.
    fn add_holder(&self, node: &str, snapshots: &[&Manifest], to: &str) -> Result<(), Error> {
        let at = timestamp(self.catalog.now()?);
        let add = |manifest: &mut Manifest| {
            let receipt = |name: &str| manifest.holders.iter().find(|it| it.replica == name);
            let Some(former) = receipt(&self.name).filter(|_| receipt(to).is_none()) else {
                return;
            };

            let holder = Holder { replica: to.to_owned(), at: at.clone(), ..former.clone() };
            manifest.holders.push(holder);
            if let Some(wanted) = manifest.wanted {
                manifest.want(wanted);
            }
        };

        for snapshot in snapshots {
            self.progress.go_on()?;
            // A prune may have removed it meanwhile.
            if let Err(error) = self.catalog.amend(node, &snapshot.name(), &add) {
                log::warn!("cannot record that {to} has {node}@{}: {error}", snapshot.name());
            }
        }
        Ok(())
    }

    /// Decides without the files of the leaving replica, which cannot be listed for the reason
    /// `why`. The others may have a snapshot's file before its data, so their receipt or their
    /// report must confirm it.
    fn judge_by_reports(
        &self,
        node: &str,
        handover: &Handover<'_>,
        snapshots: &[Manifest],
        staying: &[Peer],
        why: String,
    ) -> Outcome {
        let is_holder = |of: &Manifest, name: &str| of.holders.iter().any(|it| it.replica == name);
        let places = self.placer.places();
        let report_of = |name: &str| places.iter().find(|it| it.peer.name == name)?.has.get(node);

        let has_copy = report_of(&self.name).is_some_and(|it| !it.elsewhere || it.bytes > 0);
        let mut endangered = Vec::from_iter(snapshots);
        endangered.retain(|it| it.state != State::Bad && (has_copy || is_holder(it, &self.name)));

        for peer in staying {
            let report = report_of(&peer.name);
            if endangered.is_empty() || report.is_some_and(|it| it.missing > 0) {
                continue;
            }

            let is_whole = report.is_some_and(|it| it.snapshot.is_some());
            let files = Files::from_iter(endangered.iter().map(|it| file(it)));
            let found = self.ask(peer, || handover.verified_on(peer, &files)).unwrap_or_default();
            endangered.retain(|it| {
                !(found.contains(&file(it)) && (is_whole || is_holder(it, &peer.name)))
            });
        }

        if !endangered.is_empty() {
            let in_bucket = handover.repository.in_bucket().unwrap_or_default();
            endangered.retain(|it| !in_bucket.contains(&file(it)));
        }
        failure(endangered, why)
    }

    fn compare<'a>(
        &self,
        handover: &Handover<'_>,
        files: &Files,
        staying: &'a [Peer],
    ) -> Comparison<'a> {
        let mut comparison = Comparison {
            sole: files.clone(),
            candidates: Vec::new(),
            problems: Vec::new(),
            is_whole: false,
        };

        for peer in staying {
            if comparison.sole.is_empty() {
                break;
            }
            match self.ask(peer, || handover.verified_on(peer, files)) {
                Ok(verified) => {
                    comparison.sole.retain(|file| !verified.contains(file));
                    comparison.candidates.push((peer, files - &verified));
                }
                Err(error) => comparison.problems.push(error.to_string()),
            }
        }
        comparison
    }

    /// Gives the first candidate that can take them all the files that it lacks, so that its copy
    /// restores alone. Returns its name, or `None` if some files are still only on `from`.
    fn copy(
        &self,
        node: &str,
        handover: &Handover<'_>,
        from: &Peer,
        Comparison { sole, candidates, problems, is_whole }: &mut Comparison<'_>,
    ) -> Option<String> {
        for (to, lacking) in candidates.iter() {
            // The order is packs, indexes, snapshots: no file arrives before those that it needs.
            let copied = lacking.iter().enumerate().try_for_each(|(done, file)| {
                let count = format!("{done} of {} files", lacking.len());
                *self.activity.lock() =
                    Some(format!("{node}: handing over to {}, {count}", to.name));

                handover.copy(*file, from, to)?;
                sole.remove(file);
                Ok::<(), Error>(())
            });
            *self.activity.lock() = None;

            *is_whole = copied.is_ok();
            problems.extend(copied.err().map(|error| error.to_string()));
            if sole.is_empty() {
                return Some(to.name.clone());
            }
        }
        None
    }

    /// Returns whether a replica that stays reports its copy as `ok`.
    fn has_whole_copy(&self, node: &str, staying: &[Peer]) -> Result<bool, Error> {
        let (newest, _) = last_good(&*self.catalog, node)?;
        let newest = newest.map(|it| it.snapshot);

        let places = self.placer.places();
        let places = places.iter().filter(|place| staying.contains(&place.peer));
        let mut copies = places.filter_map(|place| place.has.get(node));
        Ok(newest.is_some()
            && copies.any(|it| it.snapshot == newest && it.missing == 0 && !it.elsewhere))
    }

    fn ask(
        &self,
        peer: &Peer,
        request: impl FnOnce() -> Result<Files, Error>,
    ) -> Result<Files, Error> {
        if self.silent.lock().contains(&peer.id) {
            return Err(Error::Backup(format!("{} does not answer", peer.name)));
        }

        let began = Instant::now();
        let answer = request();
        if answer.is_err() && began.elapsed() > SILENCE {
            self.silent.lock().insert(peer.id);
        }
        answer
    }
}

fn file(snapshot: &Manifest) -> FileKey {
    (FileKind::Snapshot, snapshot.snapshot)
}

fn failure(endangered: Vec<&Manifest>, why: String) -> Outcome {
    match endangered.is_empty() {
        true => Outcome::Unneeded,
        false => {
            Outcome::Failed { snapshots: endangered.iter().map(|it| it.name()).collect(), why }
        }
    }
}
