//! Grafts: copies a file or subtree of one tree into another, as new changes.
//!
//! A [`Planner`] compares the two trees and lists the edits that make them equal. It tries each
//! edit on a copy of the target, so a plan that breaks a rule fails before anything is proposed.
//! The edits then travel through the log in batches. They name paths rather than inodes, so one
//! batch can create a directory and fill it. Permissions are checked again when they are applied.

mod apply;
mod caller;
mod command;
mod extract;
mod guard;
mod one_step;
mod plan;
mod publication;
mod publication_plan;
mod readers;
mod removal_plan;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use caller::{Action, Caller, Shown};
pub(crate) use command::{Edit, EditBatch, RefusedEdit};
pub(crate) use guard::Guard;
pub(crate) use one_step::OneStep;
pub(crate) use plan::{Extra, PlanError, PlannedEdit, Planner};
pub(crate) use publication::{Publication, PublishedEdit, Publisher};
pub(crate) use publication_plan::{Comparison, KeptFor, PublicationPlan, Source, SourceEntry};
pub(crate) use readers::Readers;
