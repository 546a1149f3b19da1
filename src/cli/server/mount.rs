//! `keepfs mount`: runs an observer, which mounts the tree on a host that is not a replica.

use super::mount_http::observer_host;
use crate::admin::starting::{StartNotice, StartingDaemon};
use crate::admin::{find_mount, served_mounts};
use crate::backup::remote::Remote;
use crate::backup::run::agent::{Agent, AgentConfig};
use crate::cli::access::base_observer_config;
use crate::cli::refused_mount;
use crate::cluster::Cluster;
use crate::config::{self, Config, DEFAULT_FILE, Flags};
use crate::daemon::health::{HealthMonitor, Registration};
use crate::daemon::http::{HttpPort, HttpService};
use crate::daemon::life_cycle::{LifeCycle, POLL_INTERVAL};
use crate::daemon::malloc_trim::HeapTrimmer;
use crate::daemon::reload::Settings;
use crate::daemon::{self, check_settings, signals};
use crate::error::Error;
use crate::mount::keeper::{Predecessor, Predecessors};
use crate::mount::options::Options;
use crate::mount::{JobRegistry, Mount, MountConfig, MountHandle, Persistence};
use crate::node::TOKEN_PREFIX;
use crate::observer::state::{State, no_certificate};
use crate::observer::{Observer, ObserverConfig, ObserverKind};
use crate::util::{daemon_directory, input, secret_file};
use crate::zookeeper::reaper::Reaper;
use crate::zookeeper::{DeferredServer, Server};
use crossbeam_channel::Receiver;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Mount a cluster's tree on a host that is not a replica.
///
/// The host becomes an observer: it has no vote and, without --cache, stores only a certificate and
/// the replicas' addresses. The mount behaves like a replica's. Reads are served from local memory,
/// writes go to the cluster, and locks are cluster-wide.
///
/// The host enrolls with a token from `keepfs token --role observer`. The same command still works
/// after a reboot, until the token is revoked.
///
/// Runs in the foreground until SIGTERM, Ctrl-C or `umount`. Without a terminal, SIGHUP reloads the
/// settings.
#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 stopped; 1 failed; 3 the cluster refuses this host permanently (revoked token,
recovered cluster, another cluster's cache, changes that the cluster has lost), so starting it again
will not help.

Examples:
  Issue a token on a replica's host:
    keepfs token --role observer --name web7
  Mount on web7 with that token:
    keepfs mount keepfs-token-... /keep
  Mount again later, with the stored certificate:
    keepfs mount 10.0.0.1:7411,10.0.0.2:7411 /keep
  Read the token from a file, and run this host's backup strategies:
    keepfs mount --backups --token-file /etc/keepfs.token /keep
  Allow slightly stale reads, so that other hosts' writes do not wait for this mount:
    keepfs mount -o relaxed keepfs-token-... /keep
  Keep the tree readable even if no replica is reachable at startup:
    keepfs mount --cache /var/cache/keepfs keepfs-token-... /keep")]
pub struct Args {
    /// Join token, or comma-separated addresses of replicas. Can be left out with --token-file.
    #[arg(value_name = "TOKEN|HOST:PORT,...")]
    cluster: String,
    /// Mount point; created if it is missing.
    #[arg(required_unless_present = "token_file")]
    dir: Option<PathBuf>,
    /// Read the join token from FILE, so that it does not appear in `ps`. Only its owner and its
    /// group may read FILE.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Run the strategies of the backup nodes whose `host` names this host. Root on any replica can
    /// then run commands and read files here.
    #[arg(long)]
    backups: bool,
    /// Name of this host in the cluster [default: the host name].
    #[arg(long)]
    name: Option<String>,
    /// Directory for the certificate [default: /var/lib/keepfs/DIR.mount for root, else
    /// $XDG_DATA_HOME/keepfs/DIR.mount, with the slashes of the mount point DIR replaced by
    /// dashes].
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Keep a copy of the tree in DIR, synced every second. A restart then fetches only new
    /// changes, and the tree is readable even if no replica is reachable at startup. Implies
    /// `offline=serve`.
    #[arg(long, value_name = "DIR")]
    cache: Option<PathBuf>,
    /// Listen on this address and relay large changes to up to eight other observers. When a
    /// replica has many observers, they find the relay automatically.
    #[arg(long, visible_alias = "relay", value_name = "HOST:PORT")]
    feed: Option<String>,
    /// Mount options as in /etc/fstab, such as `ro`, `uid=`, `gid=`, `umask=` and `subtree=/DIR`;
    /// applied after the `mount_options` setting. With `relaxed`, reads never wait and may be
    /// stale. After `op_timeout` without contact, reads of contents go on waiting. With
    /// `offline=serve` they give the last contents, and with `offline=fail` names fail too.
    #[arg(short = 'o', long, visible_alias = "mount-options", value_name = "OPTION,...")]
    options: Vec<String>,
    /// Source to show in the mount table.
    #[arg(long, hide = true)]
    source: Option<String>,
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

/// The size limit of a token file, in bytes.
const TOKEN_FILE_BYTES_MAX: u64 = 64 << 10;

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let read = || check_settings::load_for_process(args.config.as_deref(), args.flags());
    let mut settings = Settings::load(&read)?;
    let config = &settings.current;
    daemon::init_process(config);
    warn_of_unused(args, config);
    if config.http_listener().is_some() || config.zookeeper_listener().is_some() {
        daemon::raise_fd_limit(config);
    }
    let stop = signals::subscribe(settings.loader.is_some())?;
    let options = options(args, config)?;
    let relaxed = options.is_relaxed();
    // A single operand is the mount point.
    let dir = args.dir.as_deref().unwrap_or(Path::new(&args.cluster));
    let mount = find_mount::create_mount_point(dir)?;
    let state = match &args.state {
        Some(state) => state.clone(),
        None => config::default_state(&mount)?,
    };
    find_mount::check_not_nested(&mount, &state)?;
    if let Some(cache) = &args.cache {
        find_mount::check_not_nested(&mount, cache)?;
    }
    let state = State::open(&state)?;
    refused_mount::clear(state.path());
    let starting = StartingDaemon::observer(config.name(), state.path(), &mount);
    let notice = starting.publish(config.run.as_deref());
    // A port that is in use must be reported before the enrollment spends a token.
    let port = HttpPort::open(config)?;
    let point = find_mount::resolved_mount_point(&mount)?;
    let kept = Predecessors::find(state.path(), config.persistent_mount, Some(&point))?;
    let observer_config = observer_config(args, config, &state, relaxed)?;
    let certificate = observer_config.certificate.clone();
    let observer = Observer::start_resuming(observer_config, kept.session())?;
    daemon_directory::mark(state.path(), daemon_directory::Purpose::State);
    if let Some(cache) = &args.cache {
        daemon_directory::mark(cache, daemon_directory::Purpose::Cache);
    }
    let follower = observer.clone();
    if state.is_of_other_machine(&certificate) && args.backups {
        observer.yield_to_original();
    }
    let agent = args.backups.then(|| AgentConfig {
        cluster: Arc::new(observer.clone()),
        replicas: Box::new(move || follower.replicas()),
        mount: mount.clone(),
        state: state.path().to_owned(),
        certificate,
    });
    let mut mount_config = served_mounts::mount_config(&mount, options, config.inotify);
    let backups = Arc::new(remote_backups(&observer));
    mount_config.snapshots = Some(backups.clone());
    mount_config.roll = Some(JobRegistry::within(state.path()));
    mount_config.streams = Some(backups.clone());
    mount_config.spool = Some(state.path().join("spool"));
    let mut current_options = mount_config.options.clone();
    let apply_settings = |new: &Config| {
        served_mounts::update_flags(&mount, &mut current_options, self::options(args, new)?)
    };
    let http = port.attach(state.path(), || observer_host(&observer, backups, state.path()));
    let outcome = http.and_then(|http| {
        let services = Services { mount_config, predecessor: kept.primary, agent, http, notice };
        serve(services, &state, &observer, &stop, &mut settings, apply_settings)
    });
    if let Err(error) = &outcome {
        refused_mount::record(state.path(), error);
    }
    observer.stop();
    outcome.map(|()| ExitCode::SUCCESS)
}

impl Args {
    fn flags(&self) -> Flags {
        Flags::default()
            .set("name", self.name.as_ref())
            .set("persistent_mount", self.persistent_mount.then_some(true))
            .set("lost_lock", self.lost_lock.as_ref())
            .set("http", self.http.as_ref())
            .set("zookeeper", self.zookeeper.as_ref())
    }
}

/// Logs a warning for each configured setting that applies only to replicas, and for their file.
fn warn_of_unused(args: &Args, config: &Config) {
    let has_file = args.config.is_some() || std::env::var_os("KEEPFS_CONFIG").is_some();
    if !has_file && Path::new(DEFAULT_FILE).exists() {
        log::warn!(
            "`keepfs mount` ignores {DEFAULT_FILE}; to use that file, name it with --config"
        );
    }

    for name in Config::default().differences(config).iter().filter(|name| !is_used(name)) {
        log::warn!("{name} applies only to replicas; `keepfs mount` ignores it");
    }
}

/// Returns whether an observer uses this setting.
fn is_used(setting: &str) -> bool {
    const NAMES: [&str; 14] = [
        "allow_other",
        "inotify",
        "log",
        "log_format",
        "lost_lock",
        "mount_options",
        "name",
        "op_timeout",
        "persistent_mount",
        "run",
        "session_timeout",
        "visibility_timeout",
        // The other timeouts are validated against these two.
        "election_timeout",
        "heartbeat",
    ];

    NAMES.contains(&setting) || setting.starts_with("http") || setting.starts_with("zookeeper")
}

/// Returns the mount options. Their `others` list the observer-only options in mount(8) syntax.
fn options(args: &Args, config: &Config) -> Result<Options, Error> {
    let mut options = served_mounts::options_with(config, &args.options)?;
    options.source = options.source.or_else(|| args.source.clone());
    if args.cache.is_some() {
        options.serve_offline_by_default();
    }

    let observer_options = [
        args.name.as_ref().map(|name| format!("name={name}")),
        args.state.as_ref().map(|state| format!("state={}", state.display())),
        args.cache.as_ref().map(|cache| format!("cache={}", cache.display())),
        args.token_file.as_ref().map(|file| format!("token-file={}", file.display())),
        args.backups.then(|| "backups".to_owned()),
        args.feed.as_ref().map(|feed| format!("feed={feed}")),
        args.lost_lock.as_ref().map(|action| format!("lost-lock={action}")),
        args.http.as_ref().map(|address| format!("http={address}")),
        args.zookeeper.as_ref().map(|address| format!("zookeeper={address}")),
    ];
    options.others.extend(observer_options.into_iter().flatten());
    Ok(options)
}

/// Builds the observer's configuration. With a token, enrolls first if necessary.
fn observer_config(
    args: &Args,
    config: &Config,
    state: &State,
    relaxed: bool,
) -> Result<ObserverConfig, Error> {
    let cluster = args.dir.is_some().then(|| input::pasted(&args.cluster));
    let addresses = cluster.filter(|cluster| !cluster.contains(TOKEN_PREFIX));
    let token = match (&args.token_file, cluster.filter(|_| addresses.is_none())) {
        (Some(_), Some(_)) => {
            return Err(Error::Configuration("give either a token or --token-file".into()));
        }
        (Some(file), None) => Some(read_token(file)?.parse()?),
        (None, token) => token.map(str::parse).transpose()?,
    };
    let (certificate, of_token) = match token {
        Some(token) => (state.come_by(&token, &config.name())?, token.addresses),
        None => (state.certificate()?.ok_or_else(|| no_certificate(state.path()))?, Vec::new()),
    };
    let mut replicas = state.replicas();
    replicas.extend(addresses.into_iter().flat_map(|list| list.split(',')).map(str::to_owned));
    replicas.extend(of_token);
    let kind = if relaxed { ObserverKind::RelaxedMount } else { ObserverKind::Mount };
    let base = base_observer_config(config, Arc::new(certificate), replicas, kind, state.path());
    Ok(ObserverConfig { cache: args.cache.clone(), feeds: args.feed.clone(), ..base })
}

/// Returns the token in `file`. Fails if other users have access to the file.
fn read_token(file: &Path) -> Result<String, Error> {
    let invalid = |why| Error::Configuration(format!("token file {}: {why}", file.display()));
    let unreadable = |error: std::io::Error| invalid(error.to_string());
    let text = input::read_text(file, TOKEN_FILE_BYTES_MAX).map_err(unreadable)?;
    let token = input::pasted(&text);
    if !token.contains(TOKEN_PREFIX) {
        return Err(invalid("it has no token: run `keepfs token --role observer`".into()));
    }
    if secret_file::is_exposed(&file.metadata().map_err(unreadable)?) {
        return Err(invalid("other users have access to it: run `chmod 600` on it".into()));
    }
    Ok(token.to_owned())
}

/// Starts the ZooKeeper listener, if one is configured. It shares the mount's session.
fn listen(observer: &Observer, settings: &Settings<'_>) -> Result<Option<DeferredServer>, Error> {
    let Some(listener) = settings.current.zookeeper_listener() else { return Ok(None) };
    if observer.tree().squashes_root() {
        log::warn!("an observer cannot serve ZooKeeper clients while root_squash is set");
    }

    let cluster = Arc::new(observer.clone());
    let open = move |listener| Server::start(cluster.clone(), listener, None, None);
    DeferredServer::start(Arc::new(observer.clone()), listener, false, open).map(Some)
}

/// Tells the cluster to expect this observer at `mount`.
fn register(observer: &Observer, mount: &Path) -> Registration {
    let caller = observer.clone();
    let registration = Registration {
        cluster: Arc::new(observer.clone()),
        certificate: observer.certificate(),
        mount: mount.to_owned(),
        sent_signers: Arc::default(),
        machine: config::host_name(),
        dial: Arc::new(move |service| caller.call(service)),
    };

    registration.announce();
    registration
}

/// The services of an observer that wait for its tree.
struct Services {
    mount_config: MountConfig,
    predecessor: Option<Predecessor>,
    agent: Option<AgentConfig>,
    http: HttpService,
    notice: Option<StartNotice>,
}

/// Waits for the tree, mounts it, and serves until a stop signal, an unmount or a fatal error.
/// `apply_settings` applies reloaded settings to the mount.
fn serve(
    Services { mount_config, predecessor, agent, http, notice }: Services,
    state: &State,
    observer: &Observer,
    stop: &Receiver<i32>,
    settings: &mut Settings<'_>,
    mut apply_settings: impl FnMut(&Config) -> Result<(), Error>,
) -> Result<(), Error> {
    let memory = &mut HeapTrimmer::new();
    let mut is_reload_due = false;
    let patience = predecessor.as_ref().and_then(Predecessor::time_left).unwrap_or(Duration::MAX);
    while !observer.wait_until_ready_within(POLL_INTERVAL, patience)?
        || predecessor.is_none() && !observer.outwait_previous_boot(POLL_INTERVAL)
    {
        match stop.try_recv() {
            Ok(signal) if settings.is_reload_signal(signal) => is_reload_due = true,
            Ok(_) => return Ok(()),
            Err(_) => {}
        }
    }
    let registration = register(observer, &mount_config.mountpoint);
    let listener = listen(observer, settings)?;
    let mut reaper = listener.is_none().then(Reaper::default);
    let mut mounted = start_mount(observer, state, settings, mount_config, predecessor)?;
    drop(notice);
    observer.attach_mount(mounted.cache_control());
    let ports = listener.as_ref().map(DeferredServer::state);
    let health = HealthMonitor::of_observer(registration, mounted.mountpoint().to_owned(), ports)?;
    observer.set_health_source(health.source());
    // Hooks may use the mount, so the agent starts after it and stops before it.
    let agent = agent.map(|config| Agent::start(config, health.agent_refusal())).transpose()?;
    if is_reload_due {
        settings.reload(&mut apply_settings);
    }

    let point = mounted.mountpoint().to_owned();
    let ended = mounted.ended().clone();
    let mut saved_replicas = Vec::new();
    let mut last_zxid = 0;
    let tick = || {
        observer.check()?;
        mounted.tick();
        reaper.iter_mut().for_each(|reaper| reaper.tick_without_gateway(observer));
        save_replicas(observer, state, &mut saved_replicas);
        Ok(pause(observer, &mounted, &mut last_zxid))
    };

    let stalled_for = &|| observer.silent_for();
    let life = LifeCycle { cluster: observer, http: &http, memory, stop, ended, stalled_for };
    match life.run(settings, || announce(&point), apply_settings, tick) {
        Ok(Some(signal)) => {
            drop(agent);
            stop_mount(mounted, health, observer, settings, signal);
            Ok(())
        }
        Ok(None) => observer.check().map(|()| log::info!("unmounted from outside: stopping")),
        Err(error) => {
            // Scripts must get errors instead of using the underlying directory.
            MountHandle::leave_dead(mounted);
            Err(error)
        }
    }
}

/// Returns the time until the next periodic work. It is longer while the mount is idle, and the
/// tree is still at `last_zxid`.
fn pause(observer: &Observer, mounted: &MountHandle, last_zxid: &mut u64) -> Duration {
    let zxid = observer.tree().zxid();
    let is_unchanged = std::mem::replace(last_zxid, zxid) == zxid;

    mounted.idle_time().filter(|_| is_unchanged).unwrap_or_default().max(POLL_INTERVAL)
}

/// Tells the user and waiting scripts that the tree is mounted.
fn announce(mount: &Path) {
    let hint = if crate::daemon::logging::is_journal() { "" } else { " Ctrl-C unmounts it." };
    crate::cli::print_line(format_args!("{} is mounted.{hint}", mount.display()));
    crate::cli::print_line("ready");
}

/// Hands the mount over if `signal` announces a restart, and otherwise unmounts.
fn stop_mount(
    mounted: MountHandle,
    health: HealthMonitor,
    observer: &Observer,
    settings: &Settings<'_>,
    signal: i32,
) {
    let hands_over = signals::is_restart(signal) && settings.current.persistent_mount;
    if hands_over {
        observer.prepare_restart();
    }

    health.stop(signal);
    if hands_over { mounted.hand_over() } else { mounted.unmount() }
}

fn start_mount(
    observer: &Observer,
    state: &State,
    settings: &Settings<'_>,
    config: MountConfig,
    predecessor: Option<Predecessor>,
) -> Result<MountHandle, Error> {
    let client = Arc::new(observer.clone());
    let lost_lock = settings.current.lost_lock;
    if !settings.current.persistent_mount {
        return Mount::start_with(client, config, lost_lock);
    }

    let state = state.path().to_owned();
    let patience = settings.current.op_timeout.0;
    Persistence { client, state, patience, request: None }.mount(config, lost_lock, predecessor)
}

/// Stores the replicas' addresses for the next start, if they differ from `saved`.
fn save_replicas(observer: &Observer, state: &State, saved: &mut Vec<String>) {
    let replicas = observer.replicas();
    if replicas != *saved {
        if let Err(error) = state.keep_replicas(&replicas) {
            log::warn!("{error}");
        }
        *saved = replicas;
    }
}

fn remote_backups(observer: &Observer) -> Remote {
    let caller = observer.clone();
    let dial = Arc::new(move |service: &str| caller.call(service));

    let caller = observer.clone();
    let dial_replica =
        Arc::new(move |replica, service: &str| caller.call_replica(replica, service));

    Remote::new(Arc::new(observer.clone()), dial, dial_replica)
}
