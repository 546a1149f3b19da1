//! Tests that all subcommands select their daemon in the same way, and what scripts capture from
//! `keepfs backup`.

use crate::support::cluster::{Cluster, quoted};
use crate::support::shell::ScriptResult;
use crate::support::{KEEPFS, can_mount};
use serde_json::{Value, json};
use std::time::Duration;

/// Runs `script` in the cluster's directory, with `$k` set to the program.
fn try_sh(cluster: &Cluster, script: &str) -> ScriptResult {
    let directory = quoted(cluster.dir.path());
    let script = format!("cd {directory}; export KEEPFS_RUN=$PWD/.run; k={KEEPFS}\n{script}");
    cluster.try_sh(&script, Duration::from_secs(120))
}

pub(super) fn sh(cluster: &Cluster, script: &str) -> String {
    let ran = try_sh(cluster, script);
    assert_eq!(ran.code, Some(0), "{script}\n{ran:#?}");
    ran.out
}

#[test]
fn every_subcommand_accepts_every_form_of_at() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    // In this directory, `a` is only the daemon's name.
    let prelude = "mkdir -p elsewhere $a/sub; cd elsewhere";
    for (number, at) in ["a", "../data/a", "../.run/a.sock", "$a", "$a/sub"].iter().enumerate() {
        let script = format!(
            "{prelude}; run() {{ $k $1 --at {at} \"${{@:2}}\"; }}; f=/file{number}
            for command in status sessions locks limits 'member list' 'token list' 'backup list'
            do run $command >/dev/null; done
            run create $f >/dev/null; echo text | run put $f; cat $a$f; run cat $f
            run ls | grep -x ${{f#/}}; run wait $f; run role /lock
            run lock $f sh -c 'echo $KEEPFS_LOCK'
            run once job{number} --per day echo once; run elect job{number} echo elected
            test -e $a/once/job{number}; test -e $a/elect/job{number}
            run doctor --json > doctor.json || true; grep -q \"\\\"at\\\": \\\"$a\\\"\" doctor.json"
        );
        let file = format!("file{number}");
        let locked = cluster.path(0, &file);
        let expected = format!("text\ntext\n{file}\nlocks\n{}\nonce\nelected\n", locked.display());
        assert_eq!(sh(&cluster, &script), expected, "--at {at}");
    }
}

#[test]
fn at_overrides_the_environment_which_overrides_the_working_directory() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let selected = |command: &str| {
        let members = sh(&cluster, &format!("cd $c; {command} member list --json"));
        let members: Vec<Value> = serde_json::from_str(&members).unwrap();
        members.iter().find(|member| member["is_self"] == true).unwrap()["name"].clone()
    };
    assert_eq!(selected("$k"), "c");
    assert_eq!(selected("KEEPFS_MOUNT=$b $k"), "b");
    assert_eq!(selected("at() { $k $@ --at $a; }; KEEPFS_MOUNT=$b at"), "a");

    for (command, message) in [
        ("$k member list --at typo", "no daemon named typo runs"),
        ("$k create --at typo f", "typo is not in a keepfs mount, and names no running daemon"),
        ("$k create --at $a f", "but --at selects"),
        ("$k create --at $c --cluster x f", "--at cannot be combined with --cluster"),
    ] {
        let ran = try_sh(&cluster, &format!("cd $c; {command}"));
        assert!(ran.code == Some(1) && ran.err.contains(message), "{command}: {ran:?}");
    }
    assert!(!cluster.path(2, "f").exists());
}

#[test]
fn the_path_of_a_backup_node_selects_its_cluster() {
    if !can_mount() {
        return;
    }
    let default = Cluster::start(1);
    let other = Cluster::start(1);
    sh(&default, "mkdir $a/backup/node/db; echo default > $a/backup/node/db/backup");
    sh(&other, "mkdir $a/backup/node/db");

    let nodes = quoted(&other.path(0, "backup/node"));
    let prelude = format!("export KEEPFS_MOUNT=$a; nodes={nodes}");
    for (command, output) in [
        ("$k backup store $nodes/db/ -- echo other >&2; cat $nodes/db/backup", "other\n"),
        ("$k backup restore $nodes/db@latest -", "other\n"),
        ("ln -s $nodes/../.. link; $k backup restore link/backup/node/db -", "other\n"),
        ("cd $nodes/../..; $k backup restore backup/node/db -", "other\n"),
        ("cd $nodes; $k backup restore ./db/ -", "other\n"),
        ("cd $nodes/..; $k backup restore node/db@latest -", "other\n"),
        ("cd $nodes/db; $k backup restore . -", "other\n"),
        ("cd $a; ln -s $nodes/db .; $k backup restore ./db/ -", "other\n"),
        ("cd $nodes; $k backup restore db/ -", "default\n"),
        ("KEEPFS_CLUSTER=127.0.0.1:1 $k backup restore $nodes/db -", "other\n"),
        ("$k backup restore /backup/node/db -", "default\n"),
        ("$k backup restore $a/backup/node/db - --at data/a", "default\n"),
        ("$k backup delete $nodes/db >&2; ls $nodes/db | grep -x paused", "paused\n"),
    ] {
        assert_eq!(sh(&default, &format!("{prelude}; {command}")), output, "{command}");
    }

    for (arguments, message) in [
        ("delete $nodes/db --at $a", "two mounts"),
        ("forget {$a/backup/node,$nodes}/db@latest", "two mounts"),
        ("prune $nodes/db --cluster 127.0.0.1:1", "cannot be combined with --cluster"),
        ("delete unmounted/backup/node/db", "is not in a keepfs mount"),
        ("delete data/a/backup/node/db", "is not in a keepfs mount"),
    ] {
        let ran = try_sh(&default, &format!("{prelude}; $k backup {arguments}"));
        assert!(ran.code == Some(1) && ran.err.contains(message), "{arguments}: {ran:?}");
    }
    assert!(!default.path(0, "backup/node/db/paused").exists());
}

#[test]
fn backup_subcommands_print_only_their_result_to_standard_output() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    sh(&cluster, "mkdir $a/backup/node/db; echo dump > $a/backup/node/db/backup");
    assert!(sh(&cluster, "$k backup hold db@latest --at $a").ends_with(" is held\n"));

    cluster.replicas[2].stop();
    let rotated = try_sh(&cluster, "$k backup key password db --rotate --at $a");
    assert!(rotated.err.contains("does not open the copies on c yet"), "{rotated:?}");
    assert_eq!(rotated.out, sh(&cluster, "$k backup key password db --at $a"));
    let printed = sh(&cluster, "$k backup key password db --json --at $a");
    let printed: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(printed, json!({"node": "db", "password": rotated.out.trim()}));
}

#[test]
fn put_never_shows_a_private_file_to_other_users() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let script = "umask 022; mkdir a/d; install -m 600 /dev/null a/d/secret
        zxid() { getfattr --only-values -n user.keepfs.zxid a; }
        first=$(zxid); echo new | $k put a/d/secret
        for at in $(seq $first $(zxid)); do
            find a/.keepfs/history/$at/d -name '.put-*' -printf '%M\\n'
        done | cut -c 5- | sort -u";

    assert_eq!(sh(&cluster, script), "------\n");
}
