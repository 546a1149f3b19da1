//! Tests of the tracker, with real pipelines.

use super::*;
use std::process::{Command, Stdio};

/// Runs a pipeline whose last command is the writer. Returns the failure reported at the close,
/// and the one reported after it.
fn close(pipeline: &str) -> (Option<String>, Option<String>) {
    let directory = tempfile::tempdir().unwrap();
    let script = format!("{pipeline}; exit 0");
    let mut shell = Command::new("bash");
    shell.current_dir(directory.path()).args(["-c", &script]).stdin(Stdio::null());
    let mut shell = shell.spawn().unwrap();
    let here = |name: &str| directory.path().join(name);
    let read = || std::fs::read_to_string(here("writer")).ok()?.trim().parse::<u32>().ok();
    let writer = std::iter::from_fn(|| {
        std::thread::sleep(Duration::from_millis(5));
        Some(read())
    });
    let writer = writer.flatten().next().unwrap();
    let mut producers = Producers::opened_by(Some(writer));
    producers.written_by(writer, 1);
    std::fs::write(here("go"), "").unwrap();
    while !here("closes").exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let at_close = producers.at_close(Some(writer));
    std::fs::write(here("closed"), "").unwrap();
    shell.wait().unwrap();
    (at_close, producers.after_close())
}

const WAIT: &str = "until [ -e go ]; do sleep 0.01; done";

fn writer(reads: &str, ends: &str) -> String {
    format!(
        "bash -c 'echo $$ > writer; {reads}; touch closes
             until [ -e closed ]; do sleep 0.01; done; {ends}'"
    )
}

#[test]
fn a_producer_beyond_the_limit_leaves_the_stream_unverified() {
    let start = |_| Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let mut writers = Vec::from_iter((0..=RUNNING_MAX).map(start));

    let mut producers = Producers::default();
    for writer in &writers {
        assert_eq!(producers.failure_reason(), None);
        producers.track(writer.id(), Route::Direct, false);
    }

    assert!(producers.failure_reason().unwrap().contains("more than 64 processes"));
    writers.iter_mut().for_each(|writer| drop(writer.wait()));
}

#[test]
fn a_failure_in_any_pipeline_stage_is_reported() {
    // Once a line has arrived, every stage has connected its pipes.
    let last = format!("{{ read -r _; exec {}; }}", writer("cat > /dev/null", "exit 0"));
    let (fault, _) = close(&format!("(echo x; {WAIT}; exit 3) | cat | cat | {last}"));
    let fault = fault.expect("the first stage failed");
    assert!(fault.ends_with("failed with exit code 3"), "{fault}");
    let (fault, _) = close(&format!("(echo x; {WAIT}; kill -9 $BASHPID) | {last}"));
    assert!(fault.unwrap().ends_with("was killed by signal 9"));
    let (fault, later) = close(&format!("(echo x; false; {WAIT}; (exit 4) || true) | {last}"));
    assert_eq!((fault, later), (None, None));
}

#[test]
fn a_part_that_connects_its_input_late_is_traced_at_the_first_write() {
    let directory = tempfile::tempdir().unwrap();
    let script = format!(
        "mkfifo end closed; (read -r _ < end; exit 3) |
             {{ exec 9<&0 </dev/null; touch started; {WAIT}; exec <&9; touch connected; cat; }} |
             bash -c 'echo $$ > pid; mv pid writer; cat; touch closes; read -r _ < closed'"
    );
    let mut shell = Command::new("bash");
    shell.current_dir(&directory).args(["-c", &script]).stdin(Stdio::null());
    let mut shell = shell.spawn().unwrap();
    let here = |name: &str| directory.path().join(name);
    let wait_for = |name: &str| {
        while !here(name).exists() {
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    ["started", "writer"].into_iter().for_each(wait_for);
    let writer = std::fs::read_to_string(here("writer")).unwrap().trim().parse().unwrap();
    let mut producers = Producers::opened_by(Some(writer));
    std::fs::write(here("go"), "").unwrap();
    wait_for("connected");
    producers.written_by(writer, 1);
    std::fs::write(here("end"), "\n").unwrap();
    wait_for("closes");
    let fault = producers.at_close(Some(writer));
    std::fs::write(here("closed"), "\n").unwrap();
    shell.wait().unwrap();
    assert!(fault.or_else(|| producers.after_close()).unwrap().ends_with("exit code 3"));
}

#[test]
fn a_producer_cut_off_by_its_reader_has_not_failed() {
    let last = writer("head -c 1000 > /dev/null", "exit 0");
    assert_eq!(close(&format!("yes | {last}")), (None, None));
    assert_eq!(close(&format!("(yes; exit 1) | {last}")), (None, None));
}

#[test]
fn a_writer_may_fail_after_it_has_closed() {
    let last = writer(WAIT, "exit 2");
    let (fault, later) = close(&last);
    assert_eq!(fault, None);
    assert!(later.unwrap().ends_with("failed with exit code 2"));
}
