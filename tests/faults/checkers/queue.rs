//! The queue: no job is lost, finished twice, or claimed twice at the same time (R4).
//!
//! A job may be begun twice, because a claim returns when its worker's session ends.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, Claim, Finish, History};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Job<'a> {
    is_acknowledged: bool,
    /// Its successful claims.
    claims: Vec<&'a Call<Claim>>,
    /// Its successful finishes.
    finishes: Vec<&'a Call<Finish>>,
    /// An attempt to finish it has an unknown outcome.
    may_be_finished: bool,
}

pub fn check(history: &History, found: &mut Violations) {
    let mut jobs: BTreeMap<u64, Job> = BTreeMap::new();
    for enqueue in &history.enqueues {
        jobs.entry(enqueue.op.job).or_default().is_acknowledged = enqueue.is_ok();
    }
    for claim in history.claims.iter().filter(|claim| claim.is_ok()) {
        jobs.entry(claim.op.job).or_default().claims.push(claim);
    }
    for finish in &history.finishes {
        let job = jobs.entry(finish.op.job).or_default();
        match finish.errno {
            None => job.finishes.push(finish),
            Some(libc::ENOENT) => {}
            Some(_) => job.may_be_finished = true,
        }
    }
    for (id, job) in &jobs {
        if job.finishes.len() > 1 {
            found.add(Anomaly::DuplicateJob, format!("{id}: {job:?}"));
        } else if job.finishes.iter().any(|finish| was_claimed_again(job, finish)) {
            found.add(Anomaly::DoubleClaim, format!("{id}: {job:?}"));
        }
    }
    for state in &history.final_states {
        for id in &state.claimed {
            found
                .add(Anomaly::StuckClaim, format!("on {:?}: {id}: {:?}", state.host, jobs.get(id)));
        }
        let mut left: BTreeMap<u64, usize> = BTreeMap::new();
        state.queued.iter().chain(&state.claimed).for_each(|id| *left.entry(*id).or_default() += 1);
        for (id, job) in &jobs {
            let left = left.get(id).copied().unwrap_or(0);
            let existed = job.is_acknowledged || !job.claims.is_empty();
            let anomaly = match left + job.finishes.len() {
                0 if existed && !job.may_be_finished => Anomaly::LostJob,
                2.. if left > 0 => Anomaly::DuplicateJob,
                _ => continue,
            };
            found.add(anomaly, format!("on {:?}: {id} is left {left} times: {job:?}", state.host));
        }
    }
}

/// A claim that ends in a successful finish never returned to the queue, so it is the job's last.
fn was_claimed_again(job: &Job, finish: &Call<Finish>) -> bool {
    let own = job.claims.iter().find(|claim| claim.op.claim == finish.op.claim);
    own.is_some_and(|own| job.claims.iter().any(|other| other.span.start > own.span.end))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, final_state, ok};
    use super::*;
    use crate::faults::history::{Enqueue, FinalState, Record};
    use Anomaly::*;

    fn claim(at: u64) -> Record {
        ok(0, at, at + 1, Claim { job: 7, claim: at }).into()
    }

    fn finish(claim: u64) -> Call<Finish> {
        ok(0, 50, 51, Finish { job: 7, claim })
    }

    fn ending(queued: &[u64], claimed: &[u64], mut records: Vec<Record>) -> Vec<Anomaly> {
        let state = FinalState { queued: queued.into(), claimed: claimed.into(), ..final_state() };
        records.extend([ok(0, 1, 2, Enqueue { job: 7 }).into(), state.into()]);
        anomalies(check, records)
    }

    #[test]
    fn a_job_may_be_begun_twice_and_end_unacknowledged() {
        assert_eq!(ending(&[], &[], vec![claim(10), claim(20), finish(20).into()]), []);
        assert_eq!(ending(&[], &[], vec![claim(10), failed(finish(10)).into()]), []);
        assert_eq!(ending(&[7], &[], vec![claim(10), failed(finish(10)).into()]), []);
    }

    #[test]
    fn lost_and_duplicate_jobs_are_found() {
        let refused = Call { errno: Some(libc::ENOENT), ..finish(10) };
        assert_eq!(ending(&[], &[], vec![claim(10), refused.into()]), [LostJob]);
        assert_eq!(ending(&[7], &[], vec![claim(10), finish(10).into()]), [DuplicateJob]);
        let twice = vec![claim(10), claim(20), finish(10).into(), finish(20).into()];
        assert_eq!(ending(&[], &[], twice), [DuplicateJob]);
    }

    #[test]
    fn double_and_stuck_claims_are_found() {
        assert_eq!(ending(&[], &[], vec![claim(10), claim(20), finish(10).into()]), [DoubleClaim]);
        assert_eq!(ending(&[], &[7], vec![claim(10)]), [StuckClaim]);
    }
}
