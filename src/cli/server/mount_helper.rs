//! `mount.keepfs`: the helper that mount(8) runs for `mount -t keepfs`, `/etc/fstab` and systemd
//! mount units.
//!
//! It is the `keepfs` binary under another name. It asks a local daemon to mount the tree or, if
//! the source is a cluster, starts `keepfs mount` in the background.

use super::mount_background;
use super::mount_namespace::Namespace;
use crate::admin::{Daemon, Verb, find_mount, served_mounts};
use crate::error::Error;
use crate::mount::options::{Options, split_source};
use crate::{config, procfs};
use clap::Parser;
use rustix::fs::{Mode, OFlags};
use serde_json::{Value, json};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The exit code of mount(8) for a failed mount.
const EXIT_MOUNT_FAILED: u8 = 32;

/// Program names under which the binary acts as the mount helper.
pub const NAMES: [&str; 2] = ["mount.keepfs", "mount.fuse.keepfs"];

/// Mount a keepfs tree; run by mount(8).
#[derive(Parser)]
#[command(name = "mount.keepfs", version = env!("BUILD_VERSION"), args_override_self = true)]
#[command(after_help = "\
Examples:
  mount -t keepfs web1 /srv/keep                       mount through the local daemon web1
  mount -t keepfs web1:/app /srv/app -o ro             mount only /app, read-only
  mount -t keepfs - /srv/keep                          mount through the only local daemon
  mount -t keepfs keepfs-token-... /srv/keep           mount on a host that is not a replica
  mount -t keepfs 10.0.0.1:7411,10.0.0.2:7411 /srv/keep    the same, with a stored certificate

In /etc/fstab:
  web1:/app  /srv/app  keepfs  ro,nofail,_netdev,x-systemd.after=keepfs.service  0  0
  10.0.0.1:7411,10.0.0.2:7411:/app  /srv/app  keepfs  nofail,_netdev  0  0

Exit codes: 0 success; 2 invalid arguments; 32 the mount failed.")]
struct Args {
    /// Name, data directory or socket of a local daemon, or `-` for the only one; or a token or
    /// replica addresses, as for `keepfs mount`. Append `:/DIR` to mount a subtree.
    source: String,
    /// Mount point; created if it is missing.
    directory: PathBuf,
    /// Mount options as in /etc/fstab: ro, noexec, uid=, gid=, umask=, subtree=, allow_other,
    /// noinotify, direct_io, nosymfollow, context=, offline=, trust_producers. A host that is not a
    /// replica also accepts relaxed, backups, token-file=, name=, state=, cache=, feed=, http=,
    /// lost-lock= and zookeeper=, as for `keepfs mount`.
    #[arg(short, value_name = "OPTION,...")]
    options: Vec<String>,
    /// Ignore unknown options.
    #[arg(short)]
    sloppy: bool,
    /// Check the arguments, but do not mount.
    #[arg(short)]
    fake: bool,
    /// Mount read-only, overriding -o.
    #[arg(short, overrides_with = "writable")]
    read_only: bool,
    /// Mount read-write, overriding -o.
    #[arg(short)]
    writable: bool,
    /// Mount in another mount namespace, given by its file or by the id of a process in it. Implies
    /// noinotify.
    #[arg(short = 'N')]
    namespace: Option<PathBuf>,
    /// Print a message on success.
    #[arg(short)]
    verbose: bool,
    /// Accepted for compatibility; the helper never writes /etc/mtab.
    #[arg(short, hide = true)]
    no_mtab: bool,
    #[arg(short = 't', hide = true)]
    kind: Option<String>,
}

/// Returns the helper's clap command, from which its man page is generated.
pub fn command() -> clap::Command {
    <Args as clap::CommandFactory>::command()
        .override_usage("mount.keepfs SOURCE DIRECTORY [-sfrwv] [-o OPTION,...] [-N NAMESPACE]")
}

/// Runs the mount helper and returns its exit code.
pub fn main() -> ExitCode {
    let args = Args::parse();
    crate::cli::hide_tokens();

    match mount(&args) {
        Ok(()) => {
            if args.verbose {
                let outcome = if args.fake { "can be mounted" } else { "is mounted" };
                crate::cli::print_line(format_args!(
                    "keepfs {outcome} on {}",
                    args.directory.display()
                ));
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            crate::cli::print_error(error);
            ExitCode::from(EXIT_MOUNT_FAILED)
        }
    }
}

fn mount(args: &Args) -> Result<(), Error> {
    let mode = [(args.read_only, "ro"), (args.writable, "rw")];
    let mode = mode.into_iter().filter_map(|(is_given, option)| is_given.then_some(option));
    let text = Vec::from_iter(args.options.iter().map(String::as_str).chain(mode)).join(",");
    match args.namespace.as_deref().map(Namespace::open).transpose()?.flatten() {
        Some(namespace) => mount_in(&namespace, args, &text),
        None => mount_here(args, &text),
    }
}

/// Mounts or remounts in another mount namespace. `text` holds the comma-separated options.
fn mount_in(namespace: &Namespace, args: &Args, text: &str) -> Result<(), Error> {
    let point =
        std::path::absolute(&args.directory).map_err(Error::file("find", &args.directory))?;
    let options: Options = text.parse().map_err(Error::Configuration)?;
    if options.remount {
        namespace.enter()?;
        return request_mount(args, &find_mount::absolute(&point)?, text);
    }
    if args.fake {
        return request_mount(args, &point, text);
    }
    // Inotify events are synthesized through a mount in the daemon's namespace, and none remains
    // there.
    let mut text = format!("{text},noinotify");
    let (source, _) = split_source(&args.source).map_err(Error::Configuration)?;
    if mount_background::is_cluster(source)
        && !options.others.iter().any(|it| it.starts_with("state="))
    {
        // The default must follow the real mount point, not the temporary one.
        text += &format!(",state={}", config::default_state(&point)?.display());
    }
    namespace.mount(&point, |staging| request_mount(args, staging, &text))
}

/// Mounts or remounts in this process's mount namespace.
fn mount_here(args: &Args, text: &str) -> Result<(), Error> {
    let point = find_mount::absolute(&args.directory)?;
    if args.fake || !procfs::mountinfo::is_automount_trigger(&point) {
        return request_mount(args, &point, text);
    }
    // An automounter blocks all other processes at the mount point until this one exits. The daemon
    // therefore reaches the directory through this process's descriptor.
    let directory_fd = rustix::fs::open(&point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let directory_fd = directory_fd.map_err(|errno| Error::file("open", &point)(errno.into()))?;
    let trigger = procfs::lent_descriptor_path(directory_fd.as_raw_fd());
    let text = format!("{text},x-keepfs.trigger={}", trigger.display());
    request_mount(args, &point, &text)?;
    remount(&point, &text.parse().map_err(Error::Configuration)?)
}

/// Mounts at `point` with the options in `text`, through a local daemon or `keepfs mount`. Also
/// handles the `remount` option.
fn request_mount(args: &Args, point: &Path, text: &str) -> Result<(), Error> {
    let mut options: Options = text.parse().map_err(Error::Configuration)?;
    let (source, subtree) = split_source(&args.source).map_err(Error::Configuration)?;
    let observer_arguments = mount_background::is_cluster(source)
        .then(|| mount_background::arguments(text, &mut options));
    if !args.sloppy {
        options.refuse_others().map_err(Error::Configuration)?;
    }
    if options.remount {
        let subtree = subtree.map(|path| format!(",subtree={path}")).unwrap_or_default();
        let ignored = Vec::from_iter(options.unknown().cloned());
        check_remount_options(point, &format!("{text}{subtree}"), &ignored)?;
        return if args.fake { Ok(()) } else { remount(point, &options) };
    }
    if let Some(mut arguments) = observer_arguments {
        arguments.extend(subtree.map(|path| format!("-osubtree={path}")));
        return match args.fake {
            true => Ok(()),
            false => mount_background::mount(source, &args.source, point, &arguments),
        };
    }
    let named = Some(Path::new(source)).filter(|source| *source != Path::new("-"));
    let daemon = Daemon::find(named).map_err(|error| {
        let denial = named.is_none().then(Daemon::denial).flatten();
        denial.unwrap_or_else(|| unknown_daemon_error(source, &error))
    })?;
    if args.fake {
        return Ok(());
    }
    let request =
        json!({ "point": point, "options": text, "subtree": subtree, "source": args.source });
    daemon.request::<Value>(Verb::Mount, request).map(drop)
}

fn unknown_daemon_error(source: &str, error: &Error) -> Error {
    Error::Other(format!(
        "cannot find the daemon {source} on this host: {error}; start it with `keepfs serve` or \
         keepfs.service, or give HOST:PORT or a token if this host is not a replica"
    ))
}

/// Fails if a remount would change an option that is fixed for the life of the mount.
///
/// mount(8) passes all options from fstab and the mount table, so unchanged options are allowed. So
/// are those in `ignored`.
fn check_remount_options(point: &Path, text: &str, ignored: &[String]) -> Result<(), Error> {
    if !find_mount::is_mounted(point) {
        return Ok(());
    }
    let fixed_options = |text: &str| text.parse().map(|options: Options| options.lasting());
    let changed = |now: &str| -> Result<Vec<String>, String> {
        let (now, wanted) = (fixed_options(now)?, fixed_options(&format!("{now},{text}"))?);
        Ok(wanted.difference(&now).filter(|it| !ignored.contains(it)).cloned().collect())
    };
    let changed = match find_mount::options(point) {
        Ok(now) => changed(&now).map_err(Error::Configuration)?,
        // Flags change without the daemon. `allow_other` comes from the table of mounts.
        Err(_) if changed("allow_other").is_ok_and(|it| it.is_empty()) => return Ok(()),
        Err(error) => return Err(error),
    };
    if changed.is_empty() {
        return Ok(());
    }
    Err(Error::Configuration(format!(
        "{}: {}",
        changed.join(","),
        served_mounts::fixed_option_message(point)
    )))
}

/// Applies `mount -o remount`. Only the kernel's mount flags can change.
fn remount(point: &Path, options: &Options) -> Result<(), Error> {
    if !find_mount::is_mounted(point) {
        return Err(Error::Other(format!("no keepfs is mounted at {}", point.display())));
    }
    crate::mount::change_flags(point, options).map_err(Error::file("remount", point))
}
