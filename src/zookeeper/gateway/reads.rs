//! Answers queries from the local tree.

use super::limits::RESPONSE_BYTES_MAX;
use super::watches::Target;
use crate::limits::ACL_BYTES_MAX;
use crate::tree::SessionId;
use crate::tree::znodes::{Credentials, Identity, Permissions, Scheme, Stat, Znodes};
use crate::zookeeper::protocol::LENGTH_BYTES;
use crate::zookeeper::protocol::codes::ErrorCode;
use crate::zookeeper::protocol::request::{Query, WatchKinds};
use crate::zookeeper::protocol::response::{Body, Response};
use std::borrow::Cow;
use std::cell::Cell;

/// The bytes that a query counts for each znode that it visits without returning it.
const VISIT_BYTES: usize = 4;
/// The estimated size of a queued read and its response, without path, data, names and ACL.
const READ_OVERHEAD_BYTES: usize = 256;
/// The estimated size of a child's name in a response.
const CHILD_BYTES: usize = 64;
const QUOTA_ROOT: &str = "/zookeeper/quota";

/// Answers the queries of one request.
pub(super) struct Reads<'t, 'c> {
    znodes: Znodes<'t>,
    session: SessionId,
    caller: &'c Credentials,
    open_exists: bool,
    response_bytes: usize,
    /// The bytes of all queries in the connection's turn.
    turn_bytes: &'c Cell<usize>,
}

impl<'t, 'c> Reads<'t, 'c> {
    pub fn new(
        znodes: Znodes<'t>,
        session: SessionId,
        caller: &'c Credentials,
        turn_bytes: &'c Cell<usize>,
    ) -> Reads<'t, 'c> {
        Reads { znodes, session, caller, open_exists: false, response_bytes: 0, turn_bytes }
    }

    /// Sets whether `exists` needs no permission.
    pub fn with_open_exists(self, open_exists: bool) -> Reads<'t, 'c> {
        Reads { open_exists, ..self }
    }

    pub fn query(&mut self, query: Query, target: Target<'_>) -> Response<'t> {
        let Some(znode) = self.znodes.get(target.namespace, target.path) else {
            let is_malformed = query == Query::Exists && target.path.contains('\0');
            return Err(if is_malformed { ErrorCode::BadArguments } else { ErrorCode::NoNode });
        };
        let sees_digests = query == Query::Acl && znode.allows(self.caller, Permissions::ADMIN);
        let is_open = query == Query::Exists && self.open_exists;
        if !is_open && !sees_digests && !znode.allows(self.caller, Permissions::READ) {
            return Err(ErrorCode::NoAuth);
        }
        let stat = znode.stat();
        match query {
            Query::Exists => Ok(Body::Stat(stat)),
            Query::Data => {
                self.reserve(size_of::<Stat>() + stat.data_length as usize)?;
                let data = self.quota_usage(target.path).or_else(|| znode.data());
                let data_length = data.as_ref().map_or(0, Vec::len) as i32;
                Ok(Body::Data(data, Stat { data_length, ..stat }))
            }
            Query::Children | Query::ChildrenAndStat => {
                let names = self.names(znode.children(self.session).map(Cow::from))?;
                Ok(Body::Names(names, (query == Query::ChildrenAndStat).then_some(stat)))
            }
            Query::Acl => {
                let mut entries = znode.acl().entries().to_vec();
                if !sees_digests {
                    entries.iter_mut().for_each(|entry| hide_digest(&mut entry.identity, ":x"));
                }
                Ok(Body::Acl(entries, stat))
            }
            Query::DescendantCount => {
                let count = znode.descendant_count();
                self.charge(count * VISIT_BYTES);
                Ok(Body::Number(count as i32))
            }
        }
    }

    /// Returns the current data of a quota's statistics znode, or `None` for any other path.
    fn quota_usage(&mut self, path: &str) -> Option<Vec<u8>> {
        let usage = self.znodes.quota_statistics(path)?;
        self.charge(usage.count as usize * VISIT_BYTES);
        Some(usage.to_data())
    }

    /// Lists the session's ephemeral znodes whose path starts with `prefix`.
    pub fn ephemerals(&mut self, prefix: &str) -> Response<'t> {
        let prefix = if matches!(prefix.trim(), "" | "/") { "" } else { prefix };
        let paths = self.znodes.ephemerals(self.session).into_iter();
        self.charge(paths.len() * VISIT_BYTES);
        let matching = paths.filter(|path| path.starts_with(prefix)).map(Cow::from);
        Ok(Body::Names(self.names(matching)?, None))
    }

    /// Lists the caller's identities, without password hashes.
    pub fn identities(&self) -> Body<'t> {
        let mut identities = self.caller.identities.clone();
        identities.iter_mut().for_each(|identity| hide_digest(identity, ""));
        Body::Identities(identities)
    }

    fn names(
        &mut self,
        names: impl Iterator<Item = Cow<'t, str>>,
    ) -> Result<Vec<Cow<'t, str>>, ErrorCode> {
        names.map(|name| self.reserve(LENGTH_BYTES + name.len()).map(|()| name)).collect()
    }

    fn charge(&mut self, bytes: usize) {
        self.response_bytes += bytes;
        self.turn_bytes.update(|total| total + bytes);
    }

    /// Charges `bytes`, and fails if the response is then too large.
    fn reserve(&mut self, bytes: usize) -> Result<(), ErrorCode> {
        self.charge(bytes);
        if self.response_bytes > RESPONSE_BYTES_MAX {
            Err(ErrorCode::QuotaExceeded)
        } else {
            Ok(())
        }
    }
}

/// Estimates the size of a read and its response, if the znode first grows by `growth` bytes.
/// Returns `None` for a query that may visit a whole subtree.
pub(super) fn estimate_bytes(
    znodes: Znodes<'_>,
    query: Query,
    target: Target<'_>,
    growth: usize,
) -> Option<usize> {
    let znode = || znodes.get(target.namespace, target.path);
    let content = match query {
        Query::DescendantCount => return None,
        Query::Data if target.path.starts_with(QUOTA_ROOT) => return None,
        Query::Exists => 0,
        Query::Data => growth + znode().map_or(0, |znode| znode.stat().data_length as usize),
        Query::Children | Query::ChildrenAndStat => {
            growth + znode().map_or(0, |znode| znode.child_count() * CHILD_BYTES)
        }
        Query::Acl => ACL_BYTES_MAX,
    };

    Some(READ_OVERHEAD_BYTES + target.path.len() + content)
}

/// Returns the watch that a read with this response sets, if it asks for one.
pub(super) fn watch_kinds(query: Query, response: &Response<'_>) -> Option<WatchKinds> {
    match (query, response) {
        (Query::Exists | Query::Data, Ok(_)) | (Query::Exists, Err(ErrorCode::NoNode)) => {
            Some(WatchKinds::DATA)
        }
        (_, Ok(_)) => Some(WatchKinds::CHILDREN),
        (_, Err(_)) => None,
    }
}

/// Replaces everything after the user name of a `digest` identity.
fn hide_digest(identity: &mut Identity, replacement: &str) {
    if identity.scheme == Scheme::Digest
        && let Some(colon) = identity.id.find(':')
    {
        identity.id.replace_range(colon.., replacement);
    }
}
