//! Sockets, TLS streams and frames: the layers below every protocol between hosts.

pub(crate) mod backlog;
mod fragments;
pub mod frame;
pub mod framed;
mod pacer;
pub(crate) mod polled;
pub(crate) mod socket;
pub(crate) mod split;
pub(super) mod tcp_info;
pub(crate) mod tls_stream;
