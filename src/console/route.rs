//! The declaration of an API route.

use super::call::Call;
use super::reply::Reply;

/// The start of every route's path.
pub(super) const PREFIX: &str = "/api/v1/";

/// A function that answers a request. It runs on a blocking thread.
type Handler = fn(&Call) -> Reply;

pub(super) struct Route {
    /// The path after [`PREFIX`].
    pub name: &'static str,
    pub kind: Kind,
    pub handler: Handler,
}

/// The kind of a route, which selects its method, its checks and its pool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Reads only memory.
    Read,
    /// Waits for a change of the tree, and then reads memory.
    LongPoll,
    /// May wait for a disk or the network.
    SlowRead,
    /// Returns a file, and accepts a ticket in place of a token.
    Download,
    /// Requires an administrator and a quorum.
    Change,
}

impl Route {
    pub const fn read(name: &'static str, handler: Handler) -> Route {
        Route { name, kind: Kind::Read, handler }
    }

    pub const fn long_poll(name: &'static str, handler: Handler) -> Route {
        Route { name, kind: Kind::LongPoll, handler }
    }

    pub const fn slow(name: &'static str, handler: Handler) -> Route {
        Route { name, kind: Kind::SlowRead, handler }
    }

    pub const fn download(name: &'static str, handler: Handler) -> Route {
        Route { name, kind: Kind::Download, handler }
    }

    pub const fn change(name: &'static str, handler: Handler) -> Route {
        Route { name, kind: Kind::Change, handler }
    }

    pub fn method(&self) -> &'static str {
        if self.kind == Kind::Change { "POST" } else { "GET" }
    }
}
