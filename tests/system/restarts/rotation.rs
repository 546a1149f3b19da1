//! Tests of observers during a rotation of the cluster key.

use super::run_on;

/// P9.
#[test]
fn renewed_observers_keep_their_jobs_and_backups_and_the_others_are_named() {
    run_on(&["observer"], "rotation", &String::new);
}
