//! Tests of what `keepfs undo` takes for one command, and of what it leaves alone.

use super::history::{can_run, sh};
use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::token;
use crate::support::has_programs;

/// H3
#[test]
fn one_undo_reverts_each_everyday_mistake() {
    let programs = ["ansible-playbook", "ed", "patch", "perl", "python3", "rsync", "vim"];
    if !can_run() || !has_programs(&programs) {
        return;
    }

    let cluster = Cluster::start(1);
    let state = quoted(&cluster.dir.path().join("state"));
    let remote = format!("remote=\"--cluster {} --state \"{state}", token(&cluster, 0));
    sh(&cluster, &format!("{remote}\n{}", include_str!("mistakes.sh")));
}

/// H8
#[test]
fn an_undo_spares_other_changes_locks_and_jobs_and_refuses_half_a_command() {
    if !can_run() {
        return;
    }

    let settings = &[("KEEPFS_HISTORY_SIZE", "8MiB")];
    sh(&Cluster::start_with(1, settings), include_str!("safety.sh"));
}
