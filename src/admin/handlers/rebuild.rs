//! Handler for `backup.rebuild`, which rebuilds the catalog from the manifests stored next to the
//! packs.

use super::backup::catalog;
use super::{AdminError, AdminRequest, BodyWriter, to_json};
use crate::backup::repair::rebuild::succession::{Role, Succession};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

#[derive(Deserialize)]
struct RebuildArguments {
    /// Whether to apply the changes. `false` is a dry run.
    /// A client of 0.1.9 that sends `role` calls it `applies`.
    #[serde(alias = "applies")]
    acts: bool,
    role: Option<Role>,
}

/// The reply to `backup.rebuild`. One line of JSON follows for each of its `steps`.
#[derive(Serialize, Deserialize)]
pub struct RebuildHeader {
    pub steps: usize,
    /// One message for each replica that could not be queried.
    pub silent: Vec<String>,
    /// What has failed besides the steps.
    pub problems: Vec<String>,
    /// What the operator must know or do.
    pub notes: Vec<String>,
}

/// Collects the manifests from all replicas. The rebuild itself runs while the body is written.
pub fn rebuild(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let RebuildArguments { acts, role } = request.arguments()?;
    let catalog = catalog(request);
    let backup = Arc::clone(request.backup);
    let plan = backup.find_manifests(&catalog)?;
    let succession = backup.succeed(&catalog, &plan, role, acts)?;

    let Succession { problems, notes } = succession;
    let header =
        RebuildHeader { steps: plan.count(), silent: plan.silent.clone(), problems, notes };
    let body = move |to: &mut dyn std::io::Write| {
        backup.rebuild(&catalog, &plan, acts, &mut |step| {
            let line = serde_json::to_string(step).expect("a step always serializes");
            writeln!(to, "{line}")
        })
    };
    Ok((to_json(header)?, Box::new(body)))
}
