//! `keepfs zookeeper import`: creates a data directory from ZooKeeper's data.

use super::server::key;
use crate::admin::find_mount;
use crate::config;
use crate::disk::seed::{self, StagedSeed};
use crate::error::Error;
use crate::node::KEY_FILE;
use crate::util::terminal::print_error;
use crate::zookeeper::follow::seed::{Fetched, fetch};
use crate::zookeeper::import::config::{IpStack, Overrides, ZooConfig, split_jvm_options};
use crate::zookeeper::import::convert::{self, Inventory};
use crate::zookeeper::import::files::Directories;
use crate::zookeeper::import::recovery::{self, Leniency, Recovered};
use crate::zookeeper::import::{Progress, quorum};
use indicatif::{ProgressBar, ProgressStyle};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Import the znodes and sessions of a stopped ZooKeeper, or follow a running one.
///
/// Reads the snapshot and transaction logs that ZOO_CFG points to, and never writes to them. Of an
/// ensemble, stop all members and import the one with the highest zxid. The import asks the
/// members in ZOO_CFG, and refuses while they have a quorum.
///
/// The equivalent keepfs.toml goes to standard output. Progress, and each setting that is ignored
/// or refused, go to standard error.
///
/// `keepfs up` or `keepfs serve` starts a single-replica cluster from the new directory. Further
/// replicas join it with empty directories.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs zookeeper import /etc/zookeeper/conf/zoo.cfg --data /var/lib/keepfs > /etc/keepfs.toml
  keepfs serve

  Follow a running ensemble, with /zk as a read-only copy:
    keepfs zookeeper import zoo.cfg --follow --data /var/lib/keepfs > /etc/keepfs.toml
    keepfs serve

  Try it while ZooKeeper runs:
    keepfs zookeeper import zoo.cfg --rehearse --data /tmp/trial > trial.toml
    keepfs serve --config trial.toml")]
pub struct Args {
    /// ZooKeeper's configuration file.
    zoo_cfg: PathBuf,
    /// Data directory to create. If it exists, it must be empty.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Read this directory in place of `dataDir`, such as a copy or a container's volume.
    #[arg(long, value_name = "DIR")]
    snapshots: Option<PathBuf>,
    /// Read this directory in place of `dataLogDir`.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// All options of ZooKeeper's JVM, in place of those in the scripts beside ZOO_CFG.
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    jvm_options: Option<String>,
    /// Make a trial while ZooKeeper runs. The directory is marked as a rehearsal, and the settings
    /// use other ports, on loopback.
    #[arg(long)]
    rehearse: bool,
    /// Go on although the znodes do not match ZooKeeper's digest, so changes may be missing.
    #[arg(long)]
    ignore_digest: bool,
    /// Copy a running ensemble, and keep following it until `keepfs zookeeper cut-over`.
    #[arg(long, conflicts_with_all = ["rehearse", "ignore_digest", "logs"])]
    follow: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let progress = Terminal::new();
    let data = find_mount::resolved(&args.data)?;
    seed::check_vacant(&data)?;
    let overrides = Overrides {
        snapshots: args.snapshots.clone(),
        logs: args.logs.clone(),
        may_be_absent: args.follow,
        // Any user can start a process with any arguments, so a running JVM's are not read.
        jvm_arguments: args.jvm_options.as_deref().map(split_jvm_options).transpose()?,
    };
    let mut settings = ZooConfig::read(&args.zoo_cfg, &overrides, &progress)?;
    check_outside(&data, &settings.directories)?;
    settings.adapt_to_host(IpStack::of_this_host(), &progress);

    let (recovered, followed) = if args.follow {
        let Fetched { recovered, members } =
            fetch(&settings, &args.zoo_cfg, &config::host_name(), &progress)?;
        settings.leave_quorum_ports();
        (recovered, Some(members))
    } else {
        (read_files(args, &settings, &progress)?, None)
    };
    let last_zxid = recovered.last_zxid;
    let inventory = Inventory::of(&recovered);
    let summary = format!(
        "imported {} znodes and {} sessions, up to zxid {:#x}{}",
        inventory.znodes,
        inventory.sessions,
        recovered.last_zxid,
        if recovered.is_verified { "; the znodes match ZooKeeper's digest" } else { "" }
    );
    settings.adapt_to(&inventory, &progress);
    let limits = inventory.limits(settings.listener.max_request_bytes as u64);
    let mut tree = convert::to_tree(recovered, limits, &progress)?;
    if let Some(members) = followed {
        tree.start_following(members, last_zxid);
    }
    drop(progress);
    print_error(convert::describe(&limits));

    let text = if args.rehearse {
        convert::mark_as_rehearsal(&mut tree);
        print_error("this is a rehearsal; for production, import again into a new directory");
        settings.to_rehearsal_toml(&data, &config::host_name())
    } else {
        settings.to_toml(&data, &config::host_name())
    };

    print_error(format_args!("writing {}", data.display()));
    let staged = StagedSeed::write(&data, &tree)?;
    super::print(text.as_bytes())?;
    let key = data.join(KEY_FILE);
    key::create_if_missing(&key)?;
    staged.commit()?;
    print_error(summary);
    print_error(format_args!(
        "save the settings and run `keepfs serve --config FILE`; the cluster key is {}",
        key.display()
    ));
    if args.follow {
        print_error("let the other hosts join, and then run `keepfs zookeeper cut-over --wait`");
    }
    Ok(ExitCode::SUCCESS)
}

fn read_files(args: &Args, settings: &ZooConfig, progress: &Terminal) -> Result<Recovered, Error> {
    if !args.rehearse {
        // This gives a server that was just stopped the time to exit.
        settings.directories.check_stopped()?;
        quorum::check_lost(&settings.members(), progress)?;
    }

    let leniency = Leniency { running_server: args.rehearse, other_digest: args.ignore_digest };
    recovery::recover(&settings.directories, leniency, progress)
}

/// Checks that creating `data` does not write among ZooKeeper's files.
fn check_outside(data: &Path, source: &Directories) -> Result<(), Error> {
    for directory in [&source.snapshots, &source.logs] {
        if data.starts_with(find_mount::resolved(directory)?) {
            let problem = format!("is inside ZooKeeper's {}; choose another", directory.display());
            return Err(Error::DataDirectory { path: data.to_owned(), problem });
        }
    }
    Ok(())
}

/// Prints a line for each step to standard error, and a bar if that is a terminal.
struct Terminal(ProgressBar);

impl Terminal {
    fn new() -> Terminal {
        let style = ProgressStyle::with_template("{bar:30} {percent} %, {eta} left");
        Terminal(ProgressBar::new(1).with_style(style.expect("the template is well-formed")))
    }
}

impl Progress for Terminal {
    fn begin(&self, step: &str, total: u64) {
        self.0.reset();
        self.0.set_length(total);
        self.0.suspend(|| print_error(step));
    }

    fn advance(&self, units: u64) {
        self.0.inc(units);
    }

    fn warn(&self, warning: &str) {
        self.0.suspend(|| print_error(format_args!("warning: {warning}")));
    }
}
