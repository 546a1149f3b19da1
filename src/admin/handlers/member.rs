//! Handlers for the `member.*` requests. Each waits until its change is committed and returns the
//! resulting members.

use super::removal::{Removal, Succession};
use super::{AdminError, AdminRequest, BodyWriter, to_json};
use crate::cluster::{Cluster, MemberStatus};
use crate::node::ReplicaId;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct MemberArguments {
    /// The member's name or id.
    member: String,
    /// Whether to replace the member even if it is reachable, and to give up the backups that it
    /// cannot hand over.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
struct AddArguments {
    name: String,
    address: String,
}

pub fn list(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(request.node.status().members)
}

/// Adds a member whose data directory does not exist yet.
pub fn add(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let AddArguments { name, address } = request.arguments()?;
    request.node.add_member(name, address, 0)?;
    list(request)
}

/// Removes a member for good, or stops expecting a successor for one that is gone already.
pub fn remove(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let MemberArguments { member: wanted, force } = request.arguments()?;
    let vacant = request.node.tree().vacancies();

    let (name, id) = match find_member(request) {
        Err(_) if vacant.contains(&wanted) => (wanted, None),
        found => found.map(|member| (member.name, Some(ReplicaId(member.id))))?,
    };
    Ok(Removal::new(request, name, id, Succession::None, force).reply())
}

/// Removes a member so that a new data directory can join under its name. Rejects this replica
/// itself, and a reachable member unless `force` is set.
pub fn replace(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let MemberArguments { force, .. } = request.arguments()?;
    let MemberStatus { id, name, is_self, reachable, .. } = find_member(request)?;
    if is_self {
        return Err(AdminError::Refused(format!(
            "{name} is this replica and cannot replace itself: run the command on another replica"
        )));
    }
    if reachable && !force {
        return Err(AdminError::Refused(format!(
            "{name} is alive and has the data directory that the cluster knows: stop it first, \
             or use --force"
        )));
    }

    Ok(Removal::new(request, name, Some(ReplicaId(id)), Succession::Expected, force).reply())
}

pub fn transfer(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let member = find_member(request)?;
    request.node.transfer_leadership(ReplicaId(member.id))?;
    list(request)
}

/// Returns the member that the request names. A name takes precedence over an id.
fn find_member(request: &AdminRequest<'_>) -> Result<MemberStatus, AdminError> {
    let MemberArguments { member: wanted, .. } = request.arguments()?;
    let members = request.node.status().members;
    let by_name = members.iter().find(|member| member.name == wanted);
    let by_id = members.iter().find(|member| member.id.to_string() == wanted);
    match by_name.or(by_id) {
        Some(member) => Ok(member.clone()),
        None => {
            let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            let wanted = wanted.escape_debug();
            Err(AdminError::Refused(format!(
                "{wanted} is not a member; the members are: {}",
                names.join(", ")
            )))
        }
    }
}
