//! Lists the nodes, and starts a node's backup.

use super::params;
use super::viewer::{PublicNode, are_shared_strategies_public};
use crate::cluster::backups::{Health, NodeList, NodeReport};
use crate::console::call::Call;
use crate::console::name::Name;
use crate::console::reply::{self, Reply};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    node: Option<Name>,
}

pub fn list(call: &Call) -> Reply {
    let ListQuery { node: only } = call.query()?;
    let only = only.as_ref().map(|node| params::name("node", node)).transpose()?;
    let mut report = call.host().backups.nodes()?;
    let NodeList { nodes, omitted } = &mut report.state;
    if !call.is_admin() {
        let (tree, all) = (call.tree(), nodes.len());
        let are_shared_public = are_shared_strategies_public(&tree);
        nodes.retain_mut(|node| {
            let public = PublicNode::find(&tree, &node.name);
            public.inspect(|public| public.redact(node, are_shared_public)).is_some()
        });
        *omitted += all - nodes.len();
    }
    nodes.retain(|node| only.is_none_or(|name| node.name == name));
    for node in nodes {
        node.name = Name::from(node.name.as_bytes()).to_string();
        if report.stale.is_some() {
            withdraw_ok(node);
        }
    }
    reply::json(&report)
}

/// Removes the claims that hold only while a report is current.
fn withdraw_ok(node: &mut NodeReport) {
    if node.health == Health::Ok {
        node.health = Health::Unknown;
    }
    for copy in node.copies.iter_mut().filter(|copy| copy.state == "ok") {
        copy.state = "unknown".into();
    }
    node.running = None;
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct RunRequest {
    node: Name,
    strategy: Name,
}

#[derive(Serialize)]
struct RunReply {
    requested: RunRequest,
}

pub fn run(call: &Call) -> Reply {
    let request: RunRequest = call.body()?;
    let node = params::name("node", &request.node)?;
    let strategy = params::name("strategy", &request.strategy)?;
    call.logged(format_args!("start backup {} of {}", request.strategy, request.node), || {
        Ok(call.host().backups.start(node, strategy)?)
    })?;
    reply::json(&RunReply { requested: request })
}
