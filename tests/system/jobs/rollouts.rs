//! Tests of the watchers' records and of `keepfs watchers`.

use crate::system::restarts::run_on;

/// W13, W14.
#[test]
fn a_rollout_succeeds_only_when_every_watcher_has_applied_it() {
    run_on(&["observer"], "rollouts", &String::new);
}

/// W13.
#[test]
fn records_of_watchers_keep_to_users_and_scopes() {
    run_on(&["observer"], "rollout_users", &String::new);
}
