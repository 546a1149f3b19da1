//! Handlers for the `member.*` requests. Each waits until its change is committed and returns the
//! resulting members.

use super::{AdminError, AdminRequest, to_json};
use crate::backup::run::status::files::BackupDir;
use crate::cluster::{Cluster, MemberStatus};
use crate::node::ReplicaId;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct MemberArguments {
    /// The member's name or id.
    member: String,
    /// Whether to replace the member even if it is reachable.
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
pub fn remove(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let MemberArguments { member: wanted, .. } = request.arguments()?;
    let vacant = request.node.tree().vacancies();
    let without = |name: &str| Vec::from_iter(vacant.iter().filter(|it| *it != name).cloned());

    let (member, _) = match find_member(request) {
        Err(_) if vacant.contains(&wanted) => {
            record_vacancies(request, without(&wanted), None)?;
            return list(request);
        }
        found => found?,
    };

    remove_and_record(request, &member, without(&member.name))
        .inspect_err(|_| drop(record_vacancies(request, vacant, None)))
}

/// Removes a member so that a new data directory can join under its name. Rejects this replica
/// itself, and a reachable member unless `force` is set.
pub fn replace(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let (member, force) = find_member(request)?;
    let MemberStatus { name, .. } = &member;
    if member.is_self {
        return Err(AdminError::Refused(format!(
            "{name} is this replica and cannot replace itself: run the command on another replica"
        )));
    }
    if member.reachable && !force {
        return Err(AdminError::Refused(format!(
            "{name} is alive and has the data directory that the cluster knows: stop it first, \
             or use --force"
        )));
    }

    let mut vacant = request.node.tree().vacancies();
    vacant.retain(|other| other != name);
    vacant.push(name.clone());
    remove_and_record(request, &member, vacant)
}

/// The record comes first, so that the status is never OK in between. But a tree that refuses it
/// must not prevent a repair.
fn remove_and_record(
    request: &AdminRequest<'_>,
    member: &MemberStatus,
    vacant: Vec<String>,
) -> Result<Value, AdminError> {
    if let Err(error) = record_vacancies(request, vacant, Some(member)) {
        log::warn!("cannot record which replicas await a successor: {error}");
    }

    request.node.remove_member(ReplicaId(member.id))?;
    list(request)
}

/// Records the vacancies that the cluster has once `leaving` is gone.
fn record_vacancies(
    request: &AdminRequest<'_>,
    names: Vec<String>,
    leaving: Option<&MemberStatus>,
) -> Result<(), AdminError> {
    let stays = |it: &&MemberStatus| !it.learner && leaving.is_none_or(|gone| gone.id != it.id);
    let voters = request.node.status().members.iter().filter(stays).count();

    Ok(BackupDir::new(request.cluster()).put_vacancies(names, voters)?)
}

pub fn transfer(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let (member, _) = find_member(request)?;
    request.node.transfer_leadership(ReplicaId(member.id))?;
    list(request)
}

/// Returns the member that the request names, and its `force` flag. A name takes precedence over an
/// id.
fn find_member(request: &AdminRequest<'_>) -> Result<(MemberStatus, bool), AdminError> {
    let MemberArguments { member: wanted, force } = request.arguments()?;
    let members = request.node.status().members;
    let by_name = members.iter().find(|member| member.name == wanted);
    let by_id = members.iter().find(|member| member.id.to_string() == wanted);
    match by_name.or(by_id) {
        Some(member) => Ok((member.clone(), force)),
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
