//! `keepfs up`: runs a single-replica cluster with defaults for every setting.

use super::key;
use crate::admin::find_mount;
use crate::admin::start_hint::HostService;
use crate::config::{self, Config, Flags};
use crate::daemon::reload::Settings;
use crate::daemon::{self, check_settings, default_address};
use crate::disk::{DataDirectory, permissions, seed};
use crate::error::Error;
use crate::mount::seal;
use crate::node::{KEY_FILE, note_new_key};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Run a single-replica cluster in the foreground, mounted at DIR.
///
/// Writes are stored durably in the data directory and survive restarts. More replicas can join
/// later with `keepfs serve --join`. Ctrl-C unmounts the tree and stops the replica.
///
/// It makes no new cluster at the mount point of this host's replica or observer.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs up /keep
  keepfs up /keep --data /srv/keepfs --listen 10.0.0.1:7411     let other hosts join")]
pub struct Args {
    /// Mount point; created if it is missing.
    dir: PathBuf,
    /// Data directory [default: /var/lib/keepfs/DIR for root, else $XDG_DATA_HOME/keepfs/DIR, with
    /// the slashes of the mount point DIR replaced by dashes].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on [default: a free port on 127.0.0.1, chosen at the first start].
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address at which other hosts reach this replica; needed with 0.0.0.0 or in a container
    /// [default: the --listen address].
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Name of this replica [default: the host name].
    #[arg(long)]
    name: Option<String>,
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
    /// Read settings from this TOML file [default: $KEEPFS_CONFIG].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let flags = Flags::default()
        .set("name", args.name.as_ref())
        .set("data", args.data.as_ref())
        .set("listen", args.listen.as_ref())
        .set("advertise", args.advertise.as_ref())
        .set("mount", Some(&args.dir))
        .set("mount_options", args.options.as_ref())
        .set("persistent_mount", args.persistent_mount.then_some(true))
        .set("lost_lock", args.lost_lock.as_ref())
        .set("http", args.http.as_ref())
        .set("zookeeper", args.zookeeper.as_ref());
    let mut config = check_settings::load_for_process(args.config.as_deref(), flags)?;
    if let Some(data) = &config.data {
        find_mount::check_not_nested(&args.dir, data)?;
    }
    let mount = find_mount::create_mount_point(&args.dir)?;
    config.mount = Some(mount.clone());
    let data = match config.data.clone() {
        Some(data) => data,
        None => config::default_data(&mount)?,
    };
    check_no_other_cluster(&config, &mount, &data)?;
    find_mount::check_not_nested(&mount, &data)?;
    permissions::create_directory(&data)?;

    // The running replica's next start would take a key or port that is written here.
    DataDirectory::check_unused(&data)?;

    let listen = match config.listen.take() {
        Some(listen) => listen,
        None => default_address::load_or_choose(&data.join("port"))?,
    };
    let initialized = data.join("identity").exists();
    if !initialized && config.join.is_empty() && config.bootstrap.is_empty() {
        let advertised = config.advertise.as_ref().unwrap_or(&listen);
        config.bootstrap = vec![format!("{}={advertised}", config.name())];
    }
    if config.key.is_none()
        && config.join.is_empty()
        && key::create_if_missing(&data.join(KEY_FILE))?
        && !initialized
    {
        note_new_key(&data)?;
    }
    config.data = Some(data.clone());
    config.listen = Some(listen.clone());
    config.validate()?;
    let key = config.key.clone().unwrap_or_else(|| data.join(KEY_FILE));
    let advertised = config.advertise.clone().unwrap_or(listen);
    let settings = Settings::fixed(config);
    daemon::run(settings, || announce(&mount, &data, &advertised, &key))?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if a separate cluster would appear where this host's scripts expect another one. It would
/// grant the locks that are held there.
fn check_no_other_cluster(config: &Config, mount: &Path, data: &Path) -> Result<(), Error> {
    let has_tree = data.join("identity").exists() || seed::exists(data);
    let has_peers = !config.join.is_empty() || !config.bootstrap.is_empty();
    if has_peers || has_tree && config.data.is_some() {
        return Ok(());
    }

    let problem = match HostService::mounting(mount) {
        Some(HostService { file, hint, .. }) if has_tree => format!(
            "{file} sets up another one there; {hint}, or confirm with --data {}",
            data.display()
        ),
        Some(HostService { file, hint, .. }) => format!("{file} sets up another one there; {hint}"),
        None if !has_tree && config.data.is_none() && shows_former_daemon(mount) => {
            "it is the mount point of another keepfs; if that is stopped, start it with its former \
             command, or name a new data directory with --data"
                .to_owned()
        }
        None => return Ok(()),
    };
    let mount = mount.display();
    Err(Error::Configuration(format!("cannot mount a separate cluster at {mount}: {problem}")))
}

/// Returns whether a daemon has left its mount, its seal or its certificate for this mount point.
fn shows_former_daemon(mount: &Path) -> bool {
    find_mount::is_mounted(mount)
        || seal::is_sealed(mount)
        || config::default_state(mount).is_ok_and(|state| state.exists())
}

/// Prints how to join the cluster, and then the line `ready` that scripts wait for.
fn announce(mount: &Path, data: &Path, listen: &str, key: &Path) {
    let (mount, data, key) = (mount.display(), data.display(), key.display());
    crate::cli::print_line(format_args!(
        "{mount} is mounted; its data is in {data}. Ctrl-C unmounts it."
    ));
    crate::cli::print_line(format_args!(
        "To add a replica, run: keepfs serve --name NAME --data DIR --listen HOST:PORT --join \
         {listen} --key FILE, with a copy of {key}"
    ));
    crate::cli::print_line("ready");
}
