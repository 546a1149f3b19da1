//! Runs each test of a program in its own process and namespaces, with a time limit.
//!
//! A program that includes this module starts in one of three roles. Started by Cargo or by hand,
//! it is the runner: it lists its own tests, and starts itself as the [`supervisor`] of each. The
//! supervisor starts it once more, and Rust's standard harness then runs that one test.

mod namespaces;
mod slots;
mod supervisor;
mod times;

use crate::support::needs::{NOTES_VARIABLE, SKIPPED, skip_test};
use crate::support::plan::{PLAN, SCOPED_VARIABLE, TEST_VARIABLE, TestName, Tier};
use libtest_mimic::{Arguments, Completion, Conclusion, Failed, Trial};
use namespaces::{Namespaces, Storage};
use slots::Slots;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, process};
use tempfile::TempDir;
use times::Times;
use xxhash_rust::xxh3::xxh3_64;

/// Names a file with the tests to run, one on each line. A test runs as often as it is listed.
const LIST_VARIABLE: &str = "TEST_LIST";

/// Runs before `main`, because only the standard harness, which owns `main`, collects `#[test]`s.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = take_role;

extern "C" fn take_role() {
    if env::var_os(TEST_VARIABLE).is_some() {
        return;
    }

    match &Vec::from_iter(env::args())[..] {
        [_, flag, name] if flag == supervisor::FLAG => {
            process::exit(supervisor::run(&TestName::new(name)))
        }
        _ => run_all().exit(),
    }
}

/// What the tests share.
struct Run {
    directory: TempDir,
    namespaces: Namespaces,
    slots: Slots,
    captures_output: bool,
    times: Times,
    has_abandoned: AtomicBool,
}

fn run_all() -> Conclusion {
    let mut arguments = Arguments::from_args();
    let from_environment = env::var("RUST_TEST_THREADS").ok().and_then(|text| text.parse().ok());
    arguments.test_threads = arguments.test_threads.or(from_environment).or(Some(slots::COUNT));

    let mut tests = list(&[]);
    let ignored = list(&["--ignored"]);
    PLAN.assert_matches(&tests);
    tests.extend(PLAN.scoped_twins(&tests));

    let is_named = arguments.filter.is_some() || env::var_os(LIST_VARIABLE).is_some();
    let tier = Tier::from_environment().unwrap_or(if is_named { Tier::Named } else { Tier::Quick });
    let mut tests = PLAN.select(tier, tests);
    if let Some(file) = env::var_os(LIST_VARIABLE) {
        let listed = Vec::from_iter(fs::read_to_string(file).unwrap().lines().map(TestName::new));
        assert!(listed.iter().all(|it| tests.contains(it)), "{LIST_VARIABLE} has an unknown test");
        tests = listed;
    }

    // A test that needs the whole machine would drain it, so those go first. The hash mixes the
    // modules that compute with those that wait.
    tests.sort_by_key(|test| {
        (PLAN.slots(test) < slots::COUNT, !PLAN.is_slow(test), xxh3_64(test.as_str().as_bytes()))
    });

    let run = Arc::new(Run {
        directory: public_directory(&env::temp_dir()),
        namespaces: Namespaces::available(),
        slots: Slots::new(),
        captures_output: !arguments.nocapture,
        times: Times::default(),
        has_abandoned: false.into(),
    });

    let trial = |test: TestName| {
        let run = run.clone();
        let is_ignored = ignored.contains(&test);
        Trial::ignorable_test(test.as_str().to_owned(), move || run.test(&test))
            .with_ignored_flag(is_ignored)
    };
    let conclusion = libtest_mimic::run(&arguments, tests.into_iter().map(trial).collect());

    run.times.print_summary();
    if tier == Tier::Named && conclusion.num_ignored > 0 {
        eprintln!(
            "`tests/run --setup` installs what most tests lack, and `--setup --long` the rest."
        );
    }
    if run.has_abandoned.load(Ordering::Relaxed) {
        std::mem::forget(run);
    }
    conclusion
}

/// Asks the standard harness for this program's tests.
fn list(options: &[&str]) -> Vec<TestName> {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--list", "--format=terse"]).args(options).env(TEST_VARIABLE, "");
    let output = command.output().unwrap();
    assert!(output.status.success(), "cannot list the tests: {output:?}");

    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    lines.filter_map(|line| line.strip_suffix(": test")).map(TestName::new).collect()
}

/// Creates a directory that other users can enter. Its name is short, to leave room for sockets.
fn public_directory(parent: &Path) -> TempDir {
    let directory = tempfile::Builder::new().prefix("k").rand_bytes(4).tempdir_in(parent).unwrap();
    fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
    directory
}

/// Prints the start of a failure at once. The harness prints all of it when every test has ended.
fn print_failure(test: &TestName, output: &str, end: &str) {
    const LINES_MAX: usize = 20;

    let lines = Vec::from_iter(output.lines());
    let panic = lines.iter().position(|line| line.contains(" panicked at "));
    let first = panic.unwrap_or(lines.len().saturating_sub(LINES_MAX));
    let shown = lines[first..].iter().take(LINES_MAX).map(|line| format!("    {line:.300}\n"));
    eprint!("FAILED {} ({end})\n{}", test.as_str(), String::from_iter(shown));
}

impl Run {
    fn test(&self, test: &TestName) -> Result<Completion, Failed> {
        if self.namespaces == Namespaces::None && PLAN.needs_root(test) {
            skip_test(test.as_str(), "it needs root and unshare");
            return Ok(Completion::ignored());
        }

        let _slots = self.slots.take(PLAN.slots(test));
        let directory = public_directory(self.directory.path());
        let output = directory.path().with_extension("output");
        let notes = directory.path().with_extension("notes");

        let storage = if PLAN.needs_disk(test) { Storage::Disk } else { Storage::Memory };
        let mut command = self.namespaces.for_test(test).command(&env::current_exe()?, storage);
        command
            .args([supervisor::FLAG, test.unscoped().unwrap_or(test.as_str())])
            .stdin(Stdio::null());
        command.envs(test.unscoped().map(|_| (SCOPED_VARIABLE, "1")));
        command
            .env("TMPDIR", directory.path())
            .env(NOTES_VARIABLE, &notes)
            .env_remove(LIST_VARIABLE);
        if self.captures_output {
            let file = File::options().create(true).append(true).open(&output)?;
            command.stdout(file.try_clone()?).stderr(file);
        }

        let status = self.times.run(test, &mut command)?;

        let notes = fs::read_to_string(notes).unwrap_or_default();
        eprint!("{notes}");
        if !status.is_some_and(|status| status.success()) {
            let output = fs::read(output).unwrap_or_default();
            let output = String::from_utf8_lossy(&output);
            let end =
                status.map_or("abandoned: it outlives its time limit".into(), |it| it.to_string());
            if status.is_none() {
                // Its mounts may hang.
                self.has_abandoned.store(true, Ordering::Relaxed);
                std::mem::forget(directory);
            }

            print_failure(test, &output, &end);
            return Err(format!("{output}({end})").into());
        }

        match notes.lines().any(|line| line.starts_with(SKIPPED)) {
            true => Ok(Completion::ignored()),
            false => Ok(Completion::Completed),
        }
    }
}
