//! Tests of the process queries.

use super::*;
use std::process::{Command, Stdio};

fn status(lines: &str) -> Status {
    Status(format!("Name:\tsleep\nState:\tS (sleeping)\nThreads:\t1\n{lines}"))
}

#[test]
fn this_process_is_known() {
    let me = std::process::id();
    assert_eq!(process_of(me), Some(me));
    assert_eq!(translate_pid(me, me), Some(me));
    assert_eq!(close_cause(me), CloseCause::NotEnding);
    assert!(!command_line(me).is_empty());
    assert_eq!(with_ancestors(me).nth(1), Some(std::os::unix::process::parent_id()));
}

#[test]
fn a_process_without_signals_is_not_interrupted() {
    // This process may have a pending SIGCHLD from another test.
    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    assert_eq!(interruption(child.id()), Interruption::None);
    child.wait().unwrap();
}

#[test]
fn a_wrong_guess_of_a_threads_process_is_not_returned() {
    let find = || {
        let parent = std::os::unix::process::parent_id();
        RECENT_PROCESSES.iter().for_each(|guess| guess.store(parent, Ordering::Relaxed));
        [crate::procfs::this_thread(); 2].map(process_of)
    };
    assert_eq!(std::thread::spawn(find).join().unwrap(), [Some(std::process::id()); 2]);
}

#[test]
fn an_ended_process_is_not_alive() {
    let mut child = Command::new("true").spawn().expect("true starts");
    let pid = child.id();
    let readable = pidfd(pid).expect("the child is not reaped");
    child.wait().expect("the child ends");
    drop(readable);
    assert_eq!(translate_pid(std::process::id(), pid), None);
    assert_eq!(interruption(pid), Interruption::Certain);
    assert!(pidfd(pid).is_err());
}

#[test]
fn arguments_are_joined_by_spaces() {
    let mut child = Command::new("sleep").arg("30").stdin(Stdio::null()).spawn().unwrap();
    // The parent resumes slightly before the kernel has set up the child's arguments.
    let mut command = command_line(child.id());
    for _ in 0..500 {
        if &*command == b"sleep 30" {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
        command = command_line(child.id());
    }
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(&*command, b"sleep 30");
}

#[test]
fn a_pending_signal_interrupts_unless_blocked_ignored_or_only_a_stop() {
    let pending = "SigPnd:\t0000000000000000\nShdPnd:\t0000000000000002\n";
    let with = |rest: &str| status(&format!("{pending}{rest}")).interruption();
    assert_eq!(with(""), Interruption::Certain);
    assert_eq!(with("SigBlk:\t0000000000000002\n"), Interruption::None);
    assert_eq!(with("SigIgn:\t0000000000000002\n"), Interruption::None);
    let stop = "SigPnd:\t0000000000080000\n";
    assert_eq!(status(stop).interruption(), Interruption::None);
    let caught = format!("{stop}SigCgt:\t0000000000080000\n");
    assert_eq!(status(&caught).interruption(), Interruption::Certain);
}

#[test]
fn sigint_is_a_termination_signal_and_sigchld_is_not() {
    let with = |lines: &str| status(&format!("SigPnd:\t0\n{lines}")).has_termination_signal();
    let caught = "SigCgt:\t0000000000010002\nSigBlk:\t0\nSigIgn:\t0\n";
    assert!(with(&format!("ShdPnd:\t0000000000000002\n{caught}")));
    assert!(!with(&format!("ShdPnd:\t0000000000010000\n{caught}")));
    assert!(!with("ShdPnd:\t0000000000000002\nSigBlk:\t0\nSigIgn:\t0000000000000002\n"));
}
