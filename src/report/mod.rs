//! The verdict on a status, and the status, locks and sessions as rows and as text, for all front
//! ends.

pub(crate) mod problems;
pub(crate) mod rows;
pub(crate) mod text;
