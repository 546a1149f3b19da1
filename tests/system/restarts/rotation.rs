//! Tests of observers during a rotation of the cluster key.

use super::run_on;
use crate::support::cluster::quoted;
use crate::system::releases::Release;

/// P9.
#[test]
fn renewed_observers_keep_their_jobs_and_backups_and_the_others_are_named() {
    run_on(&["observer"], "rotation", &String::new);
}

#[test]
fn a_renewal_waits_for_replicas_of_0_1_7_and_its_observers_are_named() {
    if Release::V0_1_7.is_built() {
        let release = || format!("RELEASE={}", quoted(&Release::V0_1_7.program()));
        run_on(&["observer"], "rotation_upgrade", &release);
    }
}
