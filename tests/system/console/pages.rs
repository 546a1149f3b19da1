//! Browser tests of what all pages share: the login, navigation, and failing replicas.

use super::browser::Browser;
use crate::support::console::{start_cluster, start_cluster_with};

#[test]
fn login_keyboard_and_history_work() {
    let Some(browser) = Browser::acquire() else { return };
    browser.run("navigation.mjs", &mut start_cluster(1));
}

#[test]
fn pages_outlast_a_killed_leader_a_lost_quorum_and_their_own_daemon() {
    let Some(browser) = Browser::acquire() else { return };
    browser.run("failures.mjs", &mut start_cluster(3));
}

#[test]
fn pages_agree_with_the_status() {
    let Some(browser) = Browser::acquire() else { return };
    let settings = &[("KEEPFS_RESTIC_LISTEN", "8000")];
    browser.run("problems.mjs", &mut start_cluster_with(1, settings));
}
