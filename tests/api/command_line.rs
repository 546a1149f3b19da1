//! Released subcommands, flags and mount options are still accepted.

use crate::api::lists;
use crate::support::{KEEPFS, free_address};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Runs the program under the name `words[0]`. Returns its output, or the first line of its error.
fn run(words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(KEEPFS);
    let output = command.arg0(words[0]).args(&words[1..]).stdin(Stdio::null()).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).lines().take(1).collect()),
    }
}

/// The parser checks arguments from left to right, so a final `--help` succeeds only if all before
/// it are valid, and keeps the subcommand from running.
fn parse(command: &str, arguments: &str) -> Result<String, String> {
    let words = command.split(' ').chain(arguments.split_whitespace()).chain(["--help"]);
    run(&words.collect::<Vec<_>>())
}

#[test]
fn released_subcommands_and_flags_are_accepted() {
    let mut breaks = Vec::new();
    for line in lists::read("flags.txt") {
        let (command, uses) = line.split_once(": ").expect("COMMAND: ARGUMENTS, ...");
        // A removed subcommand could otherwise pass as a positional argument of its parent.
        if !parse(command, "").is_ok_and(|help| help.contains(&format!("Usage: {command}"))) {
            breaks.push(format!("`{command}` is gone"));
            continue;
        }
        for arguments in uses.split(", ") {
            if let Err(error) = parse(command, arguments) {
                breaks.push(format!("`{command} {arguments}`: {error}"));
            }
        }
    }
    lists::assert_no_breaks(&breaks);
}

#[test]
fn a_wrong_use_is_not_hidden_by_help() {
    for wrong in ["--no-such-flag", "-Z", "--shared=1", "-s1", "--timeout", "--timeout=never"] {
        assert!(parse("keepfs lock", wrong).is_err(), "{wrong}");
    }
}

#[test]
fn released_mount_options_are_accepted() {
    let (directory, source) = (tempfile::tempdir().unwrap(), free_address());
    let point = directory.path().to_str().unwrap();
    // With `-f` the options are checked, and nothing is contacted or mounted.
    let mount = |option: &str| run(&["mount.keepfs", "-f", "-o", option, &source, point]);
    assert!(mount("no_such_option").is_err());
    let options = lists::read("mount_options.txt");
    let refused =
        |option: &String| mount(option).err().map(|error| format!("-o {option}: {error}"));
    lists::assert_no_breaks(&options.iter().filter_map(refused).collect::<Vec<_>>());
}
