//! Browser tests of what all pages share: the login, navigation, and failing replicas.

use super::browser::Browser;
use crate::support::console::start_cluster;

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
