//! ZooKeeper's data model on top of the tree.
//!
//! Every inode below `/zk` is a *znode*. It is a file until it gets its first child, and a
//! directory from then on, with its data in the file `.zk-data`. A side table ([`table`]) holds
//! what an inode lacks: the Stat, the ACL and the lifetime.
//!
//! Two kinds of command change znodes:
//!
//! * A [`ZnodeCommand`] comes from a gateway, which serves ZooKeeper clients. Its operations are
//!   validated as a whole ([`plan`]) and then applied ([`update`]).
//! * A mount's ordinary command is restricted to what leaves valid znodes ([`mount_rules`]).
//!
//! Both end in the tree's primitive operations, which keep the table current and record the events
//! that fire watches ([`tracking`]). Clients and mounts therefore see one order of changes.
//!
//! A gateway's command carries paths and the caller's identities, so names, versions and ACLs are
//! checked when it is applied. The tree cannot roll back: it first plays all steps of a `multi` on
//! an overlay.
//!
//! # Why a znode changes from file to directory
//!
//! `cat` and `echo` work on a leaf only if it is a file. The kernel does not let an inode change
//! its type, so the first child puts a new directory in the file's place, and the file becomes its
//! `.zk-data`. It never turns back: a lock's parent would otherwise flip at every release.
//!
//! A rename gives a znode new zxids and versions. Old ones under a new name would defeat
//! `setWatches` and compare-and-set.

mod acl;
mod built_in;
mod digest;
mod dispatch;
mod event_path;
mod events;
mod export;
mod follow;
mod following;
mod graft;
mod import;
mod invariants;
mod lock_directories;
mod mount_quotas;
mod mount_rules;
mod path;
mod plan;
pub(super) mod projection;
mod quotas;
mod request;
mod scope;
mod sessions;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod totals;
mod tracking;
mod update;
mod view;

pub(crate) use acl::*;
pub(crate) use built_in::server_id;
pub(crate) use digest::ZnodeDigest;
pub(crate) use event_path::PathBuffer;
pub(crate) use events::*;
pub(crate) use follow::*;
pub(crate) use following::*;
pub(crate) use graft::*;
pub(crate) use import::*;
pub(crate) use path::{DATA_NAME, is_valid_path};
pub(crate) use request::*;
pub(crate) use table::*;
pub(crate) use view::*;

pub(crate) use super::level::ZNODE_LEVEL;
