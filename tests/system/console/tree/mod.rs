//! The Tree page and its API.

mod changing;
mod reading;
mod viewers;

use super::browser::Browser;
use crate::support::cluster::Cluster;
use crate::support::console::{self, Api};
use serde_json::Value;

/// Starts a cluster, unless the test is skipped.
fn start(count: usize) -> Option<Cluster> {
    crate::support::can_mount().then(|| console::start_cluster(count))
}

/// Returns the reply of the route `tree/ROUTE` for a path.
fn read(api: &Api, route: &str, path: &str, more: &[(&str, &str)]) -> Value {
    let response = api.get(&format!("tree/{route}"), &[&[("path", path)], more].concat());
    assert_eq!(response.status, 200, "{route} {path}: {}", response.text());
    response.json()
}

/// Returns one string field of each row.
fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a str> {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap_or_default()).collect()
}

#[test]
fn the_page_browses_edits_and_undoes() {
    let Some(browser) = Browser::acquire() else { return };
    browser.run("tree.mjs", &mut console::start_cluster(2));
}
