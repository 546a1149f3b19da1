//! `keepfs serve`: runs a replica from flags, environment variables and a configuration file.

use crate::config::{Config, Examined, Flags};
use crate::daemon::reload::Settings;
use crate::daemon::{self, check_settings};
use crate::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

/// Run a replica of a cluster in the foreground.
///
/// Settings can also come from environment variables (KEEPFS_DATA for --data) or from the
/// configuration file. `keepfs config` prints a sample file with all settings, including those that
/// have no flag.
///
/// SIGTERM and Ctrl-C stop the replica and unmount the tree (but see --persistent-mount). Without a
/// terminal, SIGHUP reloads the settings.
#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 stopped; 1 failed; 2 invalid settings; 3 the cluster refuses this replica permanently,
so starting it again will not help; 70 the daemon panicked.

Examples:
  Bootstrap a cluster of three. Run `keepfs key --output /etc/keepfs.key` once and copy the file to each
  host. Then run this on each host, with its own name and address:
    keepfs serve --name web1 --data /var/lib/keepfs --listen 10.0.0.1:7411 --mount /keep \\
      --key /etc/keepfs.key --bootstrap web1=10.0.0.1:7411,web2=10.0.0.2:7411,web3=10.0.0.3:7411

  Restart a replica (the data directory stores the membership):
    keepfs serve --name web1 --data /var/lib/keepfs --listen 10.0.0.1:7411 --mount /keep \\
      --key /etc/keepfs.key

  Add a fourth replica:
    keepfs serve --name web4 --data /var/lib/keepfs --listen 10.0.0.4:7411 --mount /keep \\
      --key /etc/keepfs.key --join 10.0.0.1:7411,10.0.0.2:7411

  Check the settings in /etc/keepfs.toml, then start with them:
    keepfs serve --check && keepfs serve")]
pub struct Args {
    /// Name of this replica [default: the host name].
    #[arg(long)]
    name: Option<String>,
    /// Data directory for the Raft log, Raft snapshots and backups. Required here or in the
    /// settings.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on. Required here or in the settings.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address at which other hosts reach this replica; needed with 0.0.0.0 or in a container
    /// [default: the --listen address].
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// File with the cluster key (see `keepfs key`) [default: DATA/key].
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Create a new cluster with these comma-separated replicas. On later starts, the addresses are
    /// used to find members that have moved.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',', conflicts_with = "join")]
    bootstrap: Option<Vec<String>>,
    /// Join a running cluster through any of these comma-separated addresses, or with a token (see
    /// `keepfs token`).
    #[arg(long, value_name = "HOST:PORT|TOKEN", value_delimiter = ',')]
    join: Option<Vec<String>>,
    /// Mount the tree at DIR [default: no mount].
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Mount options as in /etc/fstab, such as `ro`, `uid=`, `gid=`, `umask=` and `subtree=/DIR`.
    #[arg(short = 'o', long, visible_alias = "mount-options", value_name = "OPTION,...")]
    options: Option<String>,
    /// Keep the tree mounted after SIGTERM or a crash, so that programs only pause during a
    /// restart. `keepfs stop` and Ctrl-C unmount it.
    #[arg(long)]
    persistent_mount: bool,
    /// With `stop`, the holders of locks are stopped before their locks can pass on, and killed
    /// if they have [default: stop].
    #[arg(long, value_name = "ACTION", value_parser = ["ignore", "stop"])]
    lost_lock: Option<String>,
    /// Serve health checks, metrics and the web console on this address. A bare port means
    /// 127.0.0.1.
    #[arg(long, value_name = "[HOST:]PORT")]
    http: Option<String>,
    /// Serve ZooKeeper clients on this address. Their znodes appear in /zk.
    #[arg(long, value_name = "HOST:PORT")]
    zookeeper: Option<String>,
    /// Read settings from this TOML file [default: $KEEPFS_CONFIG, else /etc/keepfs.toml if it
    /// exists].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Report all errors in the settings and exit, with code 2 if there are any. Changes nothing.
    #[arg(long)]
    check: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let examine = || Config::examine_daemon(args.config.as_deref(), args.flags());
    let Examined { config, mut problems } = match examine() {
        Ok(examined) => examined,
        Err(error) => {
            crate::cli::print_error(error);
            return Ok(ExitCode::from(check_settings::EXIT_INVALID_SETTINGS));
        }
    };
    if args.check {
        return Ok(check_settings::run(&config, problems));
    }
    daemon::logging::set_format(config.log_format);
    check_settings::check_settings(&config, &mut problems);
    if let Some(code) = check_settings::report(&problems) {
        return Ok(code);
    }
    let read = || examine()?.into_valid();
    let settings = Settings::with_loaded(config, &read);
    let name = settings.current.name();
    daemon::run(settings, || log::info!("replica {name} is up"))?;
    Ok(ExitCode::SUCCESS)
}

impl Args {
    fn flags(&self) -> Flags {
        Flags::default()
            .set("name", self.name.as_ref())
            .set("data", self.data.as_ref())
            .set("listen", self.listen.as_ref())
            .set("advertise", self.advertise.as_ref())
            .set("key", self.key.as_ref())
            .set("bootstrap", self.bootstrap.as_ref())
            .set("join", self.join.as_ref())
            .set("mount", self.mount.as_ref())
            .set("mount_options", self.options.as_ref())
            .set("persistent_mount", self.persistent_mount.then_some(true))
            .set("lost_lock", self.lost_lock.as_ref())
            .set("http", self.http.as_ref())
            .set("zookeeper", self.zookeeper.as_ref())
    }
}
