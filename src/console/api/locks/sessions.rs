//! The sessions of replicas, observers and ZooKeeper clients.
//!
//! Viewers see all of them, because every user may read `.keepfs/sessions`.

use super::filter::{Filter, Listing};
use crate::cluster::health::observers::MissingObserver;
use crate::cluster::jobs;
use crate::console::call::Call;
use crate::console::name::Name;
use crate::console::reply::{self, Reply};
use crate::tree::{OBSERVER_PREFIX, SessionView, Tree};
use serde::Serialize;

/// The most sessions of each kind, so that one kind cannot crowd out the others.
const SESSIONS_MAX: usize = 200;

#[derive(Serialize)]
struct Sessions {
    replicas: Listing<Session>,
    observers: Listing<Session>,
    zookeeper: Listing<Session>,
    missing_observers: Listing<MissingObserver>,
}

#[derive(Serialize)]
struct Session {
    id: String,
    host: Name,
    client: Name,
    via: Option<Name>,
    opened: String,
    timeout_seconds: f64,
    locks: usize,
    ephemerals: usize,
}

/// Returns three lists of up to 200 sessions each, sorted by host: `replicas`, `observers` and
/// `zookeeper`. Commands that run with `--cluster` count as observers. `filter` matches `host`,
/// `via` and `id`. Viewers see all sessions.
///
/// `missing_observers` lists up to 200 observers that are expected and have no session, with the
/// `host`, `path` and `record` of `keepfs status --json`.
///
/// Fields of a session:
///
/// - `id`: The id, in hexadecimal
/// - `host`: The host's name, or a ZooKeeper client's address
/// - `client`: The client's name on its host; empty for a replica's own mount
/// - `via`: The host that it last connected to; null if that host is gone
/// - `opened`, `timeout_seconds`: When it began, and how long it lasts without contact
/// - `locks`, `ephemerals`: How many locks it holds or waits for, and how many ephemeral entries it
///   owns
pub(super) fn list(call: &Call) -> Reply {
    let filter = Filter::of(call)?;
    let mut missing = call.cluster().activity().health.missing_observers;
    missing.retain(|observer| filter.is_in(observer.host.as_bytes()));
    let missing_observers = Listing::new(missing.into_iter(), SESSIONS_MAX, 0);

    let tree = call.tree();
    let mut views = jobs::sessions(&tree);
    views.retain(|view| {
        filter.is_in(&view.host)
            || filter.equals(view.session)
            || via(&tree, view).is_some_and(|host| filter.is_in(host))
    });
    views.sort_by(|left, right| (&left.host, &left.client).cmp(&(&right.host, &right.client)));
    let (zookeeper, hosts): (Vec<_>, _) =
        views.iter().partition(|view| tree.znodes().session(view.session).is_some());
    let (observers, replicas) =
        hosts.into_iter().partition(|view| view.client.starts_with(OBSERVER_PREFIX));
    let [replicas, observers, zookeeper] = [replicas, observers, zookeeper].map(|views| {
        Listing::new(views.into_iter().map(|view| describe(&tree, view)), SESSIONS_MAX, 0)
    });
    reply::json(&Sessions { replicas, observers, zookeeper, missing_observers })
}

fn describe(tree: &Tree, view: &SessionView) -> Session {
    Session {
        id: view.session.to_string(),
        host: Name::from(&*view.host),
        client: Name::from(&*view.client),
        via: via(tree, view).map(Name::from),
        opened: reply::time(view.opened),
        timeout_seconds: f64::from(view.timeout_ms) / 1000.0,
        locks: view.locks,
        ephemerals: view.ephemerals,
    }
}

/// Returns the host that the client is connected to, or `None` if that host is gone.
fn via<'t>(tree: &'t Tree, view: &SessionView) -> Option<&'t [u8]> {
    if let Some(client) = tree.znodes().session(view.session) {
        return tree.host_or_address(client.gateway);
    }
    let replica = tree.members().iter().find(|member| member.id == view.replica)?;
    Some(replica.name.as_bytes())
}
