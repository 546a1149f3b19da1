//! The panic policy: a panic ends the process.
//!
//! After a panic, the thread's data is in an unknown state, and other threads may wait for it
//! forever. The process therefore logs the reason and exits at once, to be restarted by its service
//! manager. The mount is left dead (ENOTCONN), so that nothing writes to the directory under it.
//!
//! The exception is [`contained`], for calls into crates that panic on bad input instead of
//! returning an error. Threads started by such crates are unnamed, and their panics reach the
//! caller, at the latest when it joins them. Every keepfs thread has a name, which a test enforces.
//! The console contains its handlers too.
//!
//! Panics are contained in raft-engine and rustic_core, which panic on bad data from disk, in the
//! S3 client, and in the parsers of settings, strategies, patterns, certificates and saved trees. A
//! stack overflow or a failed allocation cannot be contained, so their input has limits. In library
//! tests, where keepfs does not own the process, a panic fails only the node.

use super::escape;
use log::error;
use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

/// The exit code after a panic: `EX_SOFTWARE` of sysexits.h.
pub const EXIT_CODE: i32 = 70;
/// The time allowed for logging a panic, in seconds. The log's reader may have stopped reading.
const LOG_TIMEOUT_SECS: libc::c_uint = 2;

static EXIT_ON_PANIC: AtomicBool = AtomicBool::new(false);
/// The number of [`contained`] calls in progress on all threads.
static CALLS: AtomicUsize = AtomicUsize::new(0);
static HOOK: Once = Once::new();

thread_local! {
    /// The nesting depth of [`contained`] calls on this thread.
    static CONTAINED: Cell<usize> = const { Cell::new(0) };
}

/// Makes any later panic log one line and exit with [`EXIT_CODE`], without unwinding or cleanup. A
/// backtrace is logged too if `RUST_BACKTRACE` is set.
pub fn end_the_process() {
    EXIT_ON_PANIC.store(true, Ordering::Release);
    install_hook();
}

/// Runs `call`, and converts a panic into an error with the panic's message on one line.
pub fn contained<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    install_hook();
    CALLS.fetch_add(1, Ordering::AcqRel);
    CONTAINED.set(CONTAINED.get() + 1);
    let result = catch_unwind(AssertUnwindSafe(call));
    CONTAINED.set(CONTAINED.get() - 1);
    CALLS.fetch_sub(1, Ordering::AcqRel);
    result.map_err(|panic| escape::joined(text(&*panic)))
}

/// Contains all later panics of this thread. It is for a runtime that catches those of its tasks.
pub(crate) fn contain_thread() {
    CONTAINED.set(CONTAINED.get() + 1);
}

/// Returns the message of a panic payload.
pub fn text(panic: &(dyn Any + Send)) -> &str {
    let string = panic.downcast_ref::<String>().map(String::as_str);
    string.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// Installs the panic hook once. The previous hook still handles uncontained panics until
/// [`end_the_process`] is called.
fn install_hook() {
    HOOK.call_once(|| {
        let previous = take_hook();
        set_hook(Box::new(move |info| {
            let foreign = thread::current().name().is_none();
            if CONTAINED.get() > 0 || (foreign && CALLS.load(Ordering::Acquire) > 0) {
                log::debug!("contained: {}", describe(info));
            } else if !EXIT_ON_PANIC.load(Ordering::Acquire) {
                previous(info);
            } else if foreign {
                log::warn!("contained, after its call: {}", describe(info));
            } else {
                log_and_exit(info);
            }
        }));
    });
}

fn describe(info: &PanicHookInfo) -> String {
    let location = info.location().map_or_else(|| "?".to_owned(), ToString::to_string);
    let thread = thread::current();
    let name = thread.name().unwrap_or("without a name");
    format!("thread {name} panicked at {location}: {}", text(info.payload()))
}

fn log_and_exit(info: &PanicHookInfo) -> ! {
    // SAFETY: `alarm` has no preconditions. SIGALRM has no handler here, so it ends the process.
    unsafe { libc::alarm(LOG_TIMEOUT_SECS) };
    error!("{}; this process ends", describe(info));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        error!("{backtrace}");
    }
    log::logger().flush();
    // SAFETY: exits without running destructors, which could wait for another thread.
    unsafe { libc::_exit(EXIT_CODE) }
}
