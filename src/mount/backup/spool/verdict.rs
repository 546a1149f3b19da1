//! Decides what the writers' fates mean for a snapshot, and for the script that commits it.
//!
//! A *script* is a process, with all that it has started. One whose own writers have all succeeded
//! gets a good snapshot, whatever another has left in the directory.

use super::store_run::RunFacts;
use crate::backup_api::directory::Ending;
use crate::tree::Ino;
use std::collections::{BTreeMap, BTreeSet};

/// What one writer has done.
pub(super) struct Deed<'a> {
    /// The process and its ancestors.
    pub lineage: &'a [u32],
    pub files: &'a BTreeSet<Ino>,
    pub failure: Option<String>,
}

/// Whether all writers of a script have succeeded since its last `commit`. One without writers has
/// no entry.
pub(super) type Scripts = BTreeMap<u32, bool>;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Verdict {
    pub ending: Ending,
    /// Why work since the last snapshot has failed.
    pub failure: Option<String>,
    /// The files that this failure does not concern. It concerns all others that were written.
    pub spared: BTreeSet<Ino>,
}

pub(super) fn note_deeds(scripts: &mut Scripts, deeds: &[Deed<'_>]) {
    for Deed { lineage, failure, .. } in deeds {
        for process in *lineage {
            *scripts.entry(*process).or_insert(true) &= failure.is_none();
        }
    }
}

/// Judges a snapshot. `committers` has the process of each `commit` that it answers, and whether
/// that script has succeeded. A run of `keepfs backup store` answers for all writers.
pub(super) fn judge(deeds: &[Deed<'_>], run: &RunFacts, committers: &[(u32, bool)]) -> Verdict {
    let failure = run.failure.clone().or(deeds.iter().find_map(|it| it.failure.clone()));

    let has_succeeded = match run.id.is_some() {
        true => failure.is_none() && !run.follows_failure,
        false => committers.iter().all(|(_, has_succeeded)| *has_succeeded),
    };
    let ending = match (committers, has_succeeded) {
        ([], _) => Ending::Pause,
        (_, false) => Ending::Request,
        (_, true) => Ending::Success,
    };

    let is_own = |deed: &&Deed<'_>| committers.iter().any(|(it, _)| deed.lineage.contains(it));
    let own = deeds.iter().filter(is_own).filter(|_| ending == Ending::Success);
    Verdict { ending, failure, spared: own.flat_map(|it| it.files).copied().collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Ending::*;

    /// B62. Each writer is its lineage and whether it fails. It has the file with its own number.
    #[test]
    fn a_commit_answers_for_the_writers_of_its_own_script() {
        type Writers = &'static [(&'static [u32], bool)];
        type Case = (&'static str, Writers, Option<u32>, Ending, &'static [u64]);
        let table: [Case; 6] = [
            ("nobody commits", &[(&[11, 1], false)], None, Pause, &[]),
            ("its writer succeeds", &[(&[11, 1], false)], Some(1), Success, &[11]),
            ("its writer fails", &[(&[11, 1], true)], Some(1), Request, &[]),
            ("one of two fails", &[(&[11, 1], true), (&[12, 1], false)], Some(1), Request, &[]),
            ("another's fails", &[(&[11, 1], true), (&[21, 2], false)], Some(2), Success, &[21]),
            ("it has no writer", &[(&[11, 1], false)], Some(2), Request, &[]),
        ];

        for (situation, writers, committer, ending, spared) in table {
            let file = |(lineage, _): &(&[u32], _)| BTreeSet::from([Ino(lineage[0].into())]);
            let files = Vec::from_iter(writers.iter().map(file));
            let deeds =
                Vec::from_iter(writers.iter().zip(&files).map(|(&(lineage, fails), files)| Deed {
                    lineage,
                    files,
                    failure: fails.then(|| "it has failed".to_owned()),
                }));

            let mut scripts = Scripts::new();
            note_deeds(&mut scripts, &deeds);
            let committers =
                Vec::from_iter(committer.map(|it| (it, scripts.get(&it) == Some(&true))));
            let verdict = judge(&deeds, &RunFacts::default(), &committers);

            assert_eq!(verdict.ending, ending, "{situation}");
            assert_eq!(verdict.spared, spared.iter().copied().map(Ino).collect(), "{situation}");
        }
    }
}
