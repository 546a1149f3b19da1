//! The files and summaries from which operators learn the state of their backups.
//!
//! Any replica can gather a node's `record` from the tree, and `health` decides on it. The `status`
//! file, `keepfs backup status`, the alarms, the metrics and the console only present that verdict.
//!
//! Scripts and scoped hosts parse a node's `status`, so its keys and first words stay.

pub(crate) mod alarms;
pub(crate) mod copies;
mod expected_tasks;
mod exposed_key;
pub(crate) mod files;
pub(crate) mod gauges;
pub(crate) mod health;
#[cfg(test)]
mod health_tests;
pub(crate) mod history;
mod host_errors;
mod idle_settings;
pub mod matrix;
mod node_problems;
mod observers;
pub(crate) mod pause;
pub(crate) mod record;
mod remedy;
pub(crate) mod render;
pub(crate) mod saved_sources;
pub(crate) mod sheet;
pub(crate) mod strategy_errors;
pub(crate) mod summary;
pub(crate) mod task_status;
#[cfg(test)]
mod tests;
