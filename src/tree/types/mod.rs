//! The commands that the log carries, their results, and the value types of both.

pub(crate) mod arguments;
pub(crate) mod cookie_key;
pub(crate) mod ids;
pub(crate) mod member;
pub(crate) mod name;
pub(crate) mod outcome;
pub(crate) mod proposal;
mod size_estimate;
pub(crate) mod time;
pub(crate) mod version;
