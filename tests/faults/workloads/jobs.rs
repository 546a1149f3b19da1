//! `keepfs once`, `keepfs elect` and `flock`, and the commands that they run.

use super::client::Client;
use super::process::Role;
use crate::faults::history::{FlockBeat, Heartbeat, OnceRun, Time};
use crate::support::send;
use jiff::Timestamp;
use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

const ONCE_FILE: &str = "run/once";
const ELECT_FILE: &str = "run/elect";
const FLOCK_FILE: &str = "run/flock";
const PERIOD_MS: i64 = 4000;
/// An elected command resigns after this time. It is longer than the session timeout, so a command
/// that is not killed in time meets its successor.
const TERM: Duration = Duration::from_secs(16);
const HEARTBEAT_EVERY: Duration = Duration::from_millis(50);

/// Starts `keepfs once` when the next period begins, as cron does, or sometimes a second late.
pub fn start_once(client: &Client) {
    let until_next = PERIOD_MS - Timestamp::now().as_millisecond() % PERIOD_MS;
    let delay = until_next as u64 + [0, 0, 0, 1000][client.roll(4)];
    if client.stops_within(Duration::from_millis(delay)) {
        return;
    }
    let (file, period) = (client.path(ONCE_FILE), format!("{}s", PERIOD_MS / 1000));
    let arguments = ["once", file.to_str().unwrap(), "--per", &period, "--quiet"];
    let command = client.assignment.with_role(Role::OnceCommand);
    // Under faults every exit code is possible.
    command.command_under_keepfs(&arguments).status().unwrap();
}

/// Records the period of this run. The cluster's time decides it, so it is taken from the run's own
/// line in the job's file (J7, J9).
pub fn once_command(client: &Client) {
    client.call(OnceRun { period: 0 }, |run| {
        let text = std::fs::read_to_string(client.path(ONCE_FILE))?;
        let line = text.lines().last().unwrap_or_default();
        let word = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
        // If this command has lost its lock, the last line may be its successor's.
        let is_own = word("host=") == Some(&client.host().name().to_string());
        let started = word("started=").filter(|_| is_own).ok_or(ErrorKind::InvalidData)?;
        let started: Timestamp = started.parse().map_err(io::Error::other)?;
        run.period = started.as_millisecond() / PERIOD_MS;
        Ok(())
    });
    sleep(Duration::from_millis(300));
}

pub fn stand_for_election(client: &Client) {
    let file = client.path(ELECT_FILE);
    let arguments = ["elect", file.to_str().unwrap(), "--grace", "0.2"];
    let command = client.assignment.with_role(Role::ElectCommand);
    let mut elect = command.command_under_keepfs(&arguments).spawn().unwrap();
    while elect.try_wait().unwrap().is_none() {
        if client.stops_within(Duration::from_millis(200)) {
            send(elect.id(), libc::SIGTERM);
            break;
        }
    }
    elect.wait().unwrap();
}

/// Ignores SIGTERM, so that only the supervisor's SIGKILL ends it before its term is over.
pub fn elect_command(client: &Client) {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGTERM, libc::SIG_IGN) };
    let token = std::env::var("KEEPFS_TOKEN").unwrap().parse().unwrap();
    let began = Instant::now();
    while began.elapsed() < TERM {
        client.call(Heartbeat { token }, |_| Ok(()));
        sleep(HEARTBEAT_EVERY);
    }
}

pub fn run_under_flock(client: &Client) {
    let command = client.assignment.with_role(Role::FlockCommand);
    // The command inherits the request to stop.
    command.command_under_flock(client.path(FLOCK_FILE)).stdin(Stdio::inherit()).status().unwrap();
}

/// Makes no call on the mount, so that only the guard can stop it.
pub fn flock_command(client: &Client) {
    let began = Time::now();

    while Time::now().since(began) < TERM && !client.stops_within(HEARTBEAT_EVERY) {
        client.call(FlockBeat { began }, |_| Ok(()));
    }
}
