//! `keepfs playground`: runs a whole cluster of real `keepfs serve` processes on one host.

mod child;
mod http;
mod layout;
mod zookeeper;

use crate::admin::find_mount;
use crate::daemon::signals;
use crate::error::Error;
use crate::mount::kernel::features;
use child::Child;
use crossbeam_channel::Receiver;
use layout::{Layout, Replica};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long the whole cluster may take to be mounted and writable.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the replicas may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Run a whole cluster on this host: N replicas, each mounted as a directory in DIR.
///
/// Prints `ready` once every mount is writable. Ctrl-C or SIGTERM unmounts and stops all replicas;
/// their data is kept for the next start. A replica that dies is reported but not restarted, and
/// the others keep running.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs playground /mnt/k        three replicas, mounted at /mnt/k/{a,b,c}; then, in another shell:
  echo v1 > /mnt/k/a/config && cat /mnt/k/b/config
  flock /mnt/k/a/job flock -n /mnt/k/b/job true || echo busy   b cannot lock while a holds it
  kill -9 $(cat /mnt/k/.replicas/c/pid); keepfs status /mnt/k/a")]
pub struct Args {
    /// Directory for the mounts: DIR/a, DIR/b, ...
    dir: PathBuf,
    /// Number of replicas, 1 to 7 [default: 3, or as many as DIR had before].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// Directory for the replicas' data, log and pid files [default: DIR/.replicas].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Serve health checks, metrics and the web console on 127.0.0.1, at PORT, PORT+1 and so on
    /// [default: free ports].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_529))]
    http: Option<u16>,
    /// Serve ZooKeeper clients on 127.0.0.1, at PORT, PORT+1 and so on. Enables all four-letter
    /// words and TTL nodes, and lifts the limit on connections per address.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_529))]
    zookeeper: Option<u16>,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let stop = signals::stop_requests()?;
    let layout = Layout::open(args)?;
    let mut children = Vec::new();
    let outcome = start(&layout, &mut children, &stop);
    let outcome = outcome.and_then(|ready| match ready {
        true => watch(&layout, &mut children, &stop),
        false => Ok(()),
    });
    crate::cli::print_line("stopping");
    child::stop_all(&mut children, STOP_TIMEOUT, &stop);
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Starts every replica and waits until all are writable. Returns `false` if a stop signal arrives
/// first.
fn start(layout: &Layout, children: &mut Vec<Child>, stop: &Receiver<i32>) -> Result<bool, Error> {
    for replica in &layout.replicas {
        replica.clear_stale_mount()?;
        children.push(Child::start(replica, &layout.bootstrap_list(), &layout.key())?);
    }
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut waiting: Vec<&Replica> = layout.replicas.iter().collect();
    while let Some(replica) = waiting.last() {
        if stop.recv_timeout(POLL_INTERVAL).is_ok() {
            return Ok(false);
        }
        if let Some(dead) = children.iter_mut().find_map(Child::take_exit_report) {
            return Err(Error::Other(dead));
        }
        match replica.check_writable().and_then(|()| zookeeper::check_serving(replica)) {
            Ok(()) if awaits_level(layout, replica) && Instant::now() <= deadline => {}
            Ok(()) => drop(waiting.pop()),
            Err(problem) if Instant::now() > deadline => {
                return Err(Error::Other(format!(
                    "replica {} is not ready after {READY_TIMEOUT:?} ({problem}); its log is {}",
                    replica.name,
                    replica.log().display()
                )));
            }
            Err(_) => {}
        }
    }
    print_welcome(layout)?;
    Ok(true)
}

/// Returns whether the feature level is about to rise. A member that has joined may hold it back.
fn awaits_level(layout: &Layout, replica: &Replica) -> bool {
    find_mount::status(&replica.mount).is_ok_and(|status| {
        let is_reached = status.members.iter().all(|it| it.level == Some(status.level));
        !is_reached && status.members.len() == layout.replicas.len()
    })
}

fn print_welcome(layout: &Layout) -> Result<(), Error> {
    let leader = find_mount::status(&layout.replicas[0].mount)?.leader;
    let mut out = std::io::stdout().lock();
    let mut text = format!("{} of one tree, each with its own mount:\n\n", layout.count());
    for replica in &layout.replicas {
        let leads = if leader.as_deref() == Some(replica.name) { "  leads" } else { "" };
        text += &format!("  {}  at {}{leads}\n", replica.mount.display(), replica.address);
    }
    let servers = layout.replicas.iter().filter_map(|replica| replica.zookeeper);
    let servers: Vec<String> = servers.map(|address| address.to_string()).collect();
    if !servers.is_empty() {
        text += &format!("\nZooKeeper clients connect to {}\n", servers.join(","));
    }
    text += &http::welcome(layout)?;
    text += &stream_warning(&layout.replicas[0]);
    text.extend(crate::cli::QUICK_BUILD_NOTE.map(|note| format!("\n{note}\n")));
    let (first, last) = (&layout.replicas[0], &layout.replicas[layout.replicas.len() - 1]);
    text += &format!(
        "\nTry, in another shell:\n\n  \
         echo v1 > {a}/config && cat {z}/config\n  \
         flock {a}/job.lck flock -n {z}/job.lck true || echo busy\n  \
         cat {a}/.keepfs/status\n\n\
         Data, logs and pids are in {data}/*. Ctrl-C unmounts and stops all; the data stays.\n\
         ready\n",
        a = first.mount.display(),
        z = last.mount.display(),
        data = layout.data.display(),
    );
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(Error::file("write", "standard output"))
}

/// Returns a paragraph if this host refuses backup streams, or else an empty string. A shell would
/// say only "Operation not supported".
fn stream_warning(replica: &Replica) -> String {
    let options = find_mount::options(&replica.mount).unwrap_or_default();
    let trusts_producers = options.split(',').any(|option| option == "trust_producers");
    let Err(missing) = features::check_streams(trusts_producers) else { return String::new() };

    let mut text = format!("\nWarning: {missing}.\n");
    if features::check_streams(true).is_ok() {
        text += "To try them, start the playground with KEEPFS_MOUNT_OPTIONS=trust_producers.\n";
    }
    text
}

/// Reports each replica that dies. Returns on a stop signal, and fails once no replica is left.
fn watch(layout: &Layout, children: &mut [Child], stop: &Receiver<i32>) -> Result<(), Error> {
    loop {
        if stop.recv_timeout(POLL_INTERVAL).is_ok() {
            return Ok(());
        }
        for child in children.iter_mut() {
            if let Some(report) = child.take_exit_report() {
                let command = child.restart_command();
                crate::cli::print_line(format_args!("{report}\nTo restart it, run:\n  {command}"));
            }
        }
        if children.iter().all(Child::is_reported) {
            let data = layout.data.display();
            return Err(Error::Other(format!(
                "every replica has exited; see the logs in {data}/*/keepfs.log"
            )));
        }
    }
}
