//! Handlers for the `backup.*` requests that compare, search, filter and forget snapshots.

use super::backup::{ReadHeader, TargetArguments, catalog};
use super::{Action, AdminError, AdminRequest, BodyWriter, Caller, NodeAction, to_json};
use crate::backup::ForgetMode;
use crate::backup::catalog::Catalog;
use crate::backup::free::{FreePlan, Freeing};
use crate::backup::restore::{Holes, Output, RestoreFilter, SelectedTarget, Target, Wanted};
use serde::Deserialize;
use serde_json::Value;
use std::io::Write;

#[derive(Deserialize)]
struct DiffArguments {
    /// A second target, or only its `SNAPSHOT[:PATH]`.
    new: Option<String>,
}

#[derive(Deserialize)]
struct FindArguments {
    patterns: Vec<String>,
    ignore_case: bool,
}

#[derive(Deserialize)]
struct SelectArguments {
    filter: RestoreFilter,
    with_data: bool,
    details: Option<Wanted>,
    #[serde(default)]
    holes: Holes,
}

#[derive(Deserialize)]
struct ForgetArguments {
    mode: ForgetMode,
}

#[derive(Deserialize)]
struct FreeArguments {
    host: String,
    confirmed: FreePlan,
}

fn target(request: &AdminRequest<'_>) -> Result<Target, AdminError> {
    request.target(&request.arguments::<TargetArguments>()?.target)
}

/// Compares two targets of a node. Returns their snapshots, and a body with the differences.
pub fn diff(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let DiffArguments { new } = request.arguments()?;
    let (old, catalog) = (target(request)?, catalog(request));
    let new = new.map(|text| match Target::resolve(&text, &catalog) {
        Ok(new) if catalog.is_registered(&new.node) => Ok(new),
        _ => Target::in_node(&old.node, &format!("@{}", text.trim_start_matches('@'))),
    });
    let new = new.map(|new| request.in_callers_zone(new?)).transpose()?;
    if let (Caller::Remote(host), Some(new)) = (&request.caller, &new) {
        let action = Action::OnNode(&new.node, NodeAction::ReadFiles);
        request.backup.authorize(request.node, host, action)?;
    }

    let diff = request.backup.diff(old, new)?;
    Ok((to_json(&diff.header)?, Box::new(move |to| diff.send(to))))
}

/// Searches a node's snapshots. The body has the versions that match.
pub fn find(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let FindArguments { patterns, ignore_case } = request.arguments()?;
    let finder = request.backup.find(target(request)?, &patterns, ignore_case);
    let finder = finder?;
    Ok((Value::Null, Box::new(move |to| finder.send(to))))
}

/// Replies as `backup.read` does, with only the entries that a filter selects.
pub fn select(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let SelectArguments { filter, with_data, details, holes } = request.arguments()?;
    let target = target(request)?;
    let (mut opened, mut provenance) = request.backup.open_all(&target, Output::Tree, details)?;
    opened.holes = holes;
    let top = target.file_path().unwrap_or("/".as_ref());
    provenance.retain_gaps(|gap| !filter.excludes(gap, top));

    let in_place = provenance.details.clone().filter(|_| details == Some(Wanted::InPlace));
    let mut header = ReadHeader::new(&target, &opened, provenance);

    let whole = opened.share();
    let selected = SelectedTarget::new(opened, &target, &filter)?;
    header.unmatched = selected.unmatched(&filter)?;

    let body: BodyWriter = Box::new(move |to| {
        let send = |to: &mut dyn Write| selected.walk(with_data, &mut |frame| frame.send(to));
        match in_place {
            Some(details) => details.send(&whole, to, send),
            None => send(to).and_then(|()| to.flush()),
        }
    });
    Ok((to_json(header)?, body))
}

/// Returns whether the target's path is known to be in none of the selected snapshots.
pub fn is_absent(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(request.backup.is_absent(&target(request)?)?)
}

/// Marks a snapshot for deletion, or takes that back.
pub fn forget(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let ForgetArguments { mode } = request.arguments()?;
    to_json(request.backup.forget(&target(request)?, mode)?)
}

/// Returns what [`free`] would delete.
pub fn free_plan(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let host = super::backup::NodeFilter::of(request)?.unwrap_or_default();
    to_json(Freeing::new(request.backup, request.node.bulk(), &host)?.plan()?)
}

/// Ends the grace period of a node on all replicas.
pub fn free(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let FreeArguments { host, confirmed } = request.arguments()?;
    to_json(Freeing::new(request.backup, request.node.bulk(), &host)?.run(&confirmed)?)
}

/// Marks a node for deletion, or takes that back.
pub fn delete(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let ForgetArguments { mode } = request.arguments()?;
    let TargetArguments { target, .. } = request.arguments()?;
    to_json(request.backup.delete(&target, mode)?)
}
