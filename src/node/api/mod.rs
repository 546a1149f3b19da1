//! The operations that callers request from a running [`Node`](super::Node).

pub(crate) mod clients;
mod limits;
pub(crate) mod metrics_page;
mod mount_host;
pub(crate) mod status;
pub(crate) mod tokens;
