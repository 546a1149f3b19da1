//! `keepfs mount`: the tree on a host that is no replica.

use super::site::observing;
use super::{daemon, logging, mounted, mounts, signals};
use crate::backup::remote::Remote;
use crate::config::{self, Config, Flags};
use crate::error::Error;
use crate::mount::options::Options;
use crate::mount::{Mount, MountConfig, MountHandle, Roll};
use crate::node::TOKEN_PREFIX;
use crate::observer::state::{State, no_certificate};
use crate::observer::{Guest, Observer, ObserverConfig};
use crate::panics;
use crossbeam_channel::{Receiver, select};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Mount the tree of a cluster on a host that is no replica, in the foreground.
///
/// Everything works as on a replica's mount: reads come from this host's memory, changes go to the
/// cluster, and locks are the same ones. The host has no vote and stores nothing but a certificate.
/// A token of `keepfs token --role mount` lets it in, and is good for as long as it is not revoked:
/// the same command mounts again after a reboot. SIGTERM, Ctrl-C and `umount` end it.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  On a host of the cluster:
    keepfs token --role mount --name web7
  On web7, with the line that this prints:
    keepfs mount keepfs-token-... /keep
  Later, with the certificate that it has by then:
    keepfs mount 10.0.0.1:7411,10.0.0.2:7411 /keep
  A mount that no other host's changes wait for; what it reads may be a moment old:
    keepfs mount -o relaxed keepfs-token-... /keep
  One that can be read although no replica answers when this host starts:
    keepfs mount --cache /var/cache/keepfs keepfs-token-... /keep")]
pub struct Args {
    /// A token, or where replicas listen.
    #[arg(value_name = "TOKEN|HOST:PORT,...")]
    cluster: String,
    /// Where to mount; made if it is missing.
    dir: PathBuf,
    /// This host's name in the cluster [default: this host's].
    #[arg(long)]
    name: Option<String>,
    /// Where the certificate is kept [default: /var/lib/keepfs/DIR.mount for root, else
    /// $XDG_DATA_HOME/keepfs/DIR.mount; slashes of DIR become dashes].
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Keep the tree here: then a restart needs only what is new, and a host that is cut off when
    /// it starts can be read all the same.
    #[arg(long, value_name = "DIR")]
    cache: Option<PathBuf>,
    /// Listen at this address of this host, and pass large changes on to up to eight other hosts:
    /// where many follow a replica, they find it by themselves.
    #[arg(long, value_name = "HOST:PORT")]
    feed: Option<String>,
    /// `relaxed`: no other host's change waits until it shows here; and `ro`, `uid=`, `gid=`,
    /// `umask=`, `subtree=/DIR` and others, as in /etc/fstab.
    #[arg(short = 'o', value_name = "OPTION,...")]
    options: Vec<String>,
    /// What the table of mounts shows.
    #[arg(long, hide = true)]
    source: Option<String>,
    /// Read settings from this TOML file [default: $KEEPFS_CONFIG].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// How often it is asked whether the tree is here, and whether all is well.
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let flags = Flags::default().set("name", args.name.as_ref());
    let config = Config::of_process(args.config.as_deref(), flags)?;
    logging::start(&config.log);
    panics::end_the_process();
    daemon::leave_no_core();
    let stop = signals::stop_requests()?;
    let (options, relaxed) = options(args, &config)?;
    let mount = mounts::make(&args.dir)?;
    let state = match &args.state {
        Some(state) => state.clone(),
        None => config::default_state(&mount)?,
    };
    mounts::keep_apart(&mount, &state)?;
    if let Some(cache) = &args.cache {
        mounts::keep_apart(&mount, cache)?;
    }
    let state = State::open(&state)?;
    let roll = Roll::within(state.path());
    roll.wait_for_all();
    let observer = Observer::start(follow(args, &config, &state, relaxed)?)?;
    let mut how = mounted::how_to_mount(&mount, options, config.inotify);
    let caller = observer.clone();
    let dial = Arc::new(move |service: &str| caller.call(service));
    let backups = Arc::new(Remote::new(Arc::new(observer.clone()), dial));
    how.streams = Some(backups.clone());
    how.snapshots = Some(backups);
    how.roll = Some(roll);
    how.spool = Some(state.path().join("spool"));
    let outcome = serve(how, &state, &observer, &stop);
    observer.stop();
    outcome.map(|()| ExitCode::SUCCESS)
}

/// How to mount, and whether no other host waits for it.
fn options(args: &Args, config: &Config) -> Result<(Options, bool), Error> {
    let mut options: Options = args.options.join(",").parse().map_err(Error::Configuration)?;
    let relaxed = options.others.extract_if(.., |option| option == "relaxed").count() > 0;
    options.refuse_others().map_err(Error::Configuration)?;
    options.allow_other = options.allow_other.or(config.allow_other);
    options.source = options.source.or_else(|| args.source.clone());
    Ok((options, relaxed))
}

/// Who this host is to the cluster, and where that is.
fn follow(
    args: &Args,
    config: &Config,
    state: &State,
    relaxed: bool,
) -> Result<ObserverConfig, Error> {
    let (certificate, given) = if args.cluster.starts_with(TOKEN_PREFIX) {
        let token = args.cluster.parse()?;
        (state.come_by(&token, &config.name())?, token.addresses)
    } else {
        let known = state.certificate()?.ok_or_else(|| no_certificate(state.path()))?;
        (known, args.cluster.split(',').map(str::to_owned).collect())
    };
    let mut replicas = state.replicas();
    replicas.extend(given);
    let guest = if relaxed { Guest::RelaxedMount } else { Guest::Mount };
    let known = observing(config, Arc::new(certificate), replicas, guest, state.path());
    Ok(ObserverConfig { cache: args.cache.clone(), feeds: args.feed.clone(), ..known })
}

/// Until a signal, or the end of the mount.
fn serve(
    how: MountConfig,
    state: &State,
    observer: &Observer,
    stop: &Receiver<i32>,
) -> Result<(), Error> {
    while !observer.wait_until_ready(LOOK_EVERY)? {
        if stop.try_recv().is_ok() {
            return Ok(());
        }
    }
    let mounted = Mount::start(Arc::new(observer.clone()), how)?;
    super::say(format_args!("{} is mounted. Ctrl-C unmounts it.", mounted.mountpoint().display()));
    super::say("ready");
    let mut kept = Vec::new();
    loop {
        select! {
            recv(stop) -> signal => {
                log::info!("signal {}: stopping", signal.unwrap_or_default());
                mounted.unmount();
                return Ok(());
            }
            recv(mounted.ended()) -> _ => {
                log::info!("unmounted from outside: stopping");
                return Ok(());
            }
            default(LOOK_EVERY) => {}
        }
        if let Err(error) = observer.check() {
            // A script must not go on in the bare directory below as if nothing had happened.
            MountHandle::leave_dead(mounted);
            return Err(error);
        }
        let replicas = observer.replicas();
        if replicas != kept {
            if let Err(error) = state.keep_replicas(&replicas) {
                log::warn!("{error}");
            }
            kept = replicas;
        }
    }
}
