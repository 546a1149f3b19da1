//! Everyday programs, each run on a mount and on a local directory.
//!
//! Both runs must print the same output. It must also match `NAME.out`, so that a step that fails
//! in both runs fails the test.
//!
//! A script starts in its own directory. `$B` and `$C` are that directory on two other hosts; in
//! the local run they are the directory itself. The script's first line lists the programs that it
//! needs, and `root` or `namespaces` if it needs those privileges.
//!
//! In `NAME.out`, [`ANY`] stands for text that depends on the kernel or on a program's version.

use super::HOST;
use crate::support;
use crate::support::shell::try_sh;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time limit for each script. It allows for a machine that is compiling at the same time.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(400);

/// Matches any text, line breaks included.
const ANY: &str = "[..]";
/// Starts a line in which local filesystems differ. It is checked against `NAME.out` only.
const AS_EXT4: &str = "as ext4: ";

macro_rules! programs {
    ($($name:ident)*) => {
        const ALL: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                compare(stringify!($name));
            }
        )*
    };
}

programs! {
    builds closed_readers copies crowds databases descriptors editors errors extended_attributes
    git handles in_use lock_programs locks namespaces nano pip python redirections replaced_names
    rotation searches servers set_id shell_locks sparse_files times truncation vim
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fs/promises/programs")
        .join(format!("{name}.sh"))
}

fn can_run(name: &str) -> bool {
    let text = fs::read_to_string(script(name)).unwrap();
    let needs = text.lines().next().and_then(|line| line.strip_prefix("# needs: "));
    let is_met = |need| match need {
        "root" => support::is_root(),
        "namespaces" => support::can_make_namespaces(),
        program => support::has_programs(&[program]),
    };
    support::can_mount() && needs.expect("the script starts with `# needs:`").split(' ').all(is_met)
}

fn compare(name: &str) {
    if !can_run(name) {
        return;
    }
    let local = tempfile::tempdir().unwrap();
    let cluster = HOST.mounted(3);
    let hosts = cluster.fresh(name);
    let [on_mount, on_disk] =
        [&hosts[..], &[local.path().to_owned()]].map(|hosts| run(name, hosts));
    assert!(on_disk.ends_with("exit code 0\n"), "{name}.sh fails on the local disk:\n{on_disk}");
    let is_portable = |line: &&str| !line.starts_with(AS_EXT4);
    let same = on_mount.lines().filter(is_portable).eq(on_disk.lines().filter(is_portable));
    assert!(same, "{name}.sh on a mount:\n{on_mount}\nand on a disk:\n{on_disk}");
    let expected = fs::read_to_string(script(name).with_extension("out")).unwrap();
    if let Some(missing) = first_mismatch(&expected, &on_mount) {
        panic!("{name}.sh printed:\n{on_mount}\nbut {name}.out expects:\n{missing}");
    }
}

/// Returns the script's output and exit code. Trims trailing spaces, and replaces the script's
/// directory on any host with `DIR`.
fn run(name: &str, hosts: &[PathBuf]) -> String {
    let [a, b, c] = [0, 1, 2].map(|index| hosts[index.min(hosts.len() - 1)].display().to_string());
    let path = script(name).display().to_string();
    let inherited = r#"PATH="$PATH:/usr/sbin:/sbin" TMPDIR="${TMPDIR:-/tmp}""#;
    let environment = format!("{inherited} LC_ALL=C TZ=UTC B={b} C={c}");
    let script = format!("cd {a}; umask 022; exec env -i {environment} bash {path} 2>&1");
    let result = try_sh(&script, SCRIPT_TIMEOUT);
    let code = result.code.map_or("none (timed out)".into(), |code| code.to_string());
    let output = [a, b, c].iter().fold(result.out, |text, host| text.replace(host, "DIR"));
    format!("{output}exit code {code}").lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// Returns the first piece of `expected`, between two [`ANY`], that `output` lacks in its place.
fn first_mismatch<'a>(expected: &'a str, output: &str) -> Option<&'a str> {
    let pieces: Vec<&str> = expected.split(ANY).collect();
    let [first, middle @ .., last] = &pieces[..] else {
        return (expected != output).then_some(expected);
    };
    let Some(mut rest) = output.strip_prefix(first) else { return Some(first) };
    for piece in middle {
        let Some((_, after)) = rest.split_once(piece) else { return Some(piece) };
        rest = after;
    }
    (!rest.ends_with(last)).then_some(last)
}

#[test]
fn expected_output_matches_whole_and_in_order() {
    assert_eq!(first_mismatch("a\n", "a\n"), None);
    assert_eq!(first_mismatch("a\n", "a\nb\n"), Some("a\n"));
    let mismatch = |output| first_mismatch("a[..]b[..]c[..]d", output);
    assert_eq!(["abcd", "a\n-b-c-d"].map(mismatch), [None; 2]);
    assert_eq!(["-abcd", "acd", "acbd", "abcd-"].map(mismatch), ["a", "b", "c", "d"].map(Some));
}

#[test]
fn every_script_is_run() {
    for file in fs::read_dir(script("any").parent().unwrap()).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        assert!(
            path.extension().unwrap() == "rs" || ALL.contains(&name),
            "{name} is missing from `programs!`"
        );
    }
}
