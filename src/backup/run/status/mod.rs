//! The files and summaries from which operators learn the state of their backups.

pub(crate) mod alarms;
pub(crate) mod failing;
pub(crate) mod files;
pub(crate) mod history;
mod host_errors;
pub mod matrix;
mod observers;
pub(crate) mod pause;
pub(crate) mod render;
pub(crate) mod strategy_errors;
pub(crate) mod summary;
pub(crate) mod task_status;
#[cfg(test)]
mod tests;
