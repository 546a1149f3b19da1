//! `keepfs role`: shows and sets the role of a directory through its xattrs.

mod access;
mod atomic;

use crate::admin::find_mount;
use crate::cli::at::{self, AtArgs};
use crate::client::{BIND_XATTR, LEASE_XATTR, REREGISTER_XATTR, ROLE_XATTR, Role, SLOTS_XATTR};
use crate::error::Error;
use crate::limits::SLOTS_MAX;
use crate::node::CLAIMED;
use crate::util::units;
use access::{Access, AccessArgs};
use atomic::AtomicArgs;
use clap::ValueEnum;
use clap::builder::PossibleValue;
use rustix::fs::XattrFlags;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show or set a directory's role, and which hosts may change it.
///
/// The role determines how entries created in the directory behave. The role and its options are
/// stored in the xattrs user.keepfs.role, user.keepfs.slots, user.keepfs.bind, user.keepfs.lease
/// and user.keepfs-reregister. Subdirectories do not inherit them, but do inherit --atomic.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs role /keep/services/web                 print the role and its options
  keepfs role /keep/services/web ephemeral       delete entries when their host's session ends
  keepfs role /keep/services/web ephemeral --bind process     or when their process exits
  keepfs role /keep/services/web --reregister    and create them again after an outage
  keepfs role /keep/lock/gpu lock --slots 4      allow four holders at once
  keepfs role /keep/start barrier --slots 3      block until three participants have arrived
  keepfs role /keep/work queue                   requeue an entry if its consumer dies
  keepfs role /keep/config --atomic              let nobody read half a file
  keepfs role /keep/db --fence /keep/lock/db     refuse changes without that lock
  setfattr -n user.keepfs.role -v ephemeral /keep/services/web       set a role without keepfs")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Directory in a keepfs mount.
    directory: PathBuf,
    /// Role to set [default: print the current role].
    #[arg(value_parser = ROLES.map(|(role, help)| PossibleValue::new(role.name()).help(help)))]
    role: Option<String>,
    /// Number of concurrent holders of a lock, or of participants that a barrier waits for, at most
    /// 1000 [initially 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SLOTS_MAX.into()))]
    slots: Option<u32>,
    /// Owner whose exit deletes an entry of an ephemeral directory [initially host].
    #[arg(long, value_name = "OWNER")]
    bind: Option<Bind>,
    /// Delete an entry of an ephemeral directory that is not touched for SECS seconds, or for a
    /// duration such as 5m; 0 disables this [initially 0].
    #[arg(long, value_name = "SECS", value_parser = whole_seconds)]
    lease: Option<u32>,
    /// After a lost session, create an entry again if its process still runs and its name is free.
    /// The directory must be ephemeral, with --bind process.
    #[arg(long)]
    reregister: bool,
    /// Do not create entries again, as is the case initially.
    #[arg(long, conflicts_with = "reregister")]
    no_reregister: bool,
    #[command(flatten)]
    atomic: AtomicArgs,
    #[command(flatten)]
    access: AccessArgs,
    /// Print the role and all options as JSON, including the fence, trust and root squashing.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    at: AtArgs,
}

/// The roles that a user can set, with their help texts.
const ROLES: [(Role, &str); 7] = [
    (Role::Plain, "An ordinary directory"),
    (Role::Ephemeral, "Entries are deleted when the session of the host that created them ends"),
    (Role::Sequential, "Names get a ten-digit counter appended"),
    (Role::Lock, "Entries are tickets in a fair queue"),
    (Role::Locks, "Each new subdirectory is a lock directory"),
    (Role::Barrier, "Entries are tickets of participants that wait for each other"),
    (
        Role::Queue,
        "Moving an entry out claims it, and it returns if the consumer dies. If the queue has a \
         `.claimed` subdirectory, reading a file moves it there",
    ),
];

#[derive(Clone, Copy, ValueEnum)]
enum Bind {
    /// Delete an entry only when its host's session ends.
    Host,
    /// Also delete an entry when the process that created it exits.
    Process,
}

/// The xattr, flag and default value of each role option.
const OPTIONS: [(&[u8], &str, &str); 3] =
    [(SLOTS_XATTR, "--slots", "1"), (BIND_XATTR, "--bind", "host"), (LEASE_XATTR, "--lease", "0")];

/// Parses a lease, given in seconds or as a duration without a fraction of a second.
fn whole_seconds(text: &str) -> Result<u32, String> {
    text.parse().or_else(|_| {
        let length = units::duration(text)?;
        let seconds = u32::try_from(length.as_secs()).ok().filter(|_| length.subsec_nanos() == 0);
        seconds.ok_or_else(|| format!("a lease must be whole seconds, at most {}", u32::MAX))
    })
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let bind = args.bind.map(name_of);
    let values =
        [args.slots.map(|slots| slots.to_string()), bind, args.lease.map(|it| it.to_string())];
    let options =
        OPTIONS.iter().zip(values).filter_map(|((xattr, ..), value)| Some((*xattr, value?)));
    let role = args.role.clone().map(|role| (ROLE_XATTR, role));
    let xattrs: Vec<(&[u8], String)> = role.into_iter().chain(options).collect();
    // Any local filesystem would store the attributes, to no effect.
    let directory = find_mount::resolved(&args.at.resolve(&args.directory)?)?;
    if args.reregister && directory.exists() && !will_bind_processes(args, &directory) {
        return Err(Error::Configuration(
            "--reregister needs the role ephemeral with --bind process".into(),
        ));
    }

    let failed = |error| role_error(&args.directory, error);
    let mount = find_mount::containing(&directory);
    let mount = mount.ok_or_else(|| failed(rustix::io::Errno::OPNOTSUPP.into()))?;
    args.access.check(&mount, &directory)?;

    let changes_role = !xattrs.is_empty() || args.reregister || args.no_reregister;
    if changes_role {
        xattrs
            .iter()
            .try_for_each(|(xattr, value)| set(&directory, xattr, value))
            .map_err(failed)?;
        set_reregister(args, &directory).map_err(failed)?;
    }
    args.atomic.apply(&directory)?;
    args.access.apply(&mount, &directory)?;

    if args.json {
        super::print_line(to_json(&directory).map_err(failed)?);
    } else if !changes_role
        && args.access == AccessArgs::default()
        && args.atomic == AtomicArgs::default()
    {
        super::print_line(show(&directory).map_err(failed)?);

        // Scripts compare standard output with a role.
        let atomic = find_mount::is_atomic(&directory).then(|| "--atomic".to_owned());
        for option in atomic.into_iter().chain(Access::of(&directory).into_options()) {
            super::print_error(format_args!("it also has {option}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn binds_processes(directory: &Path) -> bool {
    find_mount::xattr(directory, BIND_XATTR).is_ok_and(|bind| bind == name_of(Bind::Process))
}

/// Returns whether the directory has `--bind process` once `args` are applied.
fn will_bind_processes(args: &Args, directory: &Path) -> bool {
    args.role.as_ref().is_none_or(|role| role == Role::Ephemeral.name())
        && args.bind.map_or_else(|| binds_processes(directory), |it| matches!(it, Bind::Process))
}

fn has_reregister(directory: &Path) -> bool {
    find_mount::xattr(directory, REREGISTER_XATTR).is_ok_and(|value| value == "1")
}

/// Sets or removes `--reregister`. Like the other options, it ends with the role that it needs.
fn set_reregister(args: &Args, directory: &Path) -> io::Result<()> {
    if args.reregister {
        return set(directory, REREGISTER_XATTR, "1");
    }
    if has_reregister(directory) && (args.no_reregister || !binds_processes(directory)) {
        rustix::fs::removexattr(directory, REREGISTER_XATTR)?;
    }
    Ok(())
}

/// Makes `directory` a lock directory with `slots` slots, creating it if it is missing.
pub fn make_lock(directory: &Path, slots: u32) -> Result<(), Error> {
    let created = match std::fs::create_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    };
    created
        .and_then(|()| set(directory, ROLE_XATTR, Role::Lock.name()))
        .and_then(|()| set(directory, SLOTS_XATTR, &slots.to_string()))
        .map_err(|error| role_error(directory, error))
}

/// Returns whether the entries of `directory` are tickets, as in a lock or a barrier.
pub fn has_tickets(directory: &Path) -> bool {
    find_mount::xattr(directory, SLOTS_XATTR).is_ok()
}

/// Returns whether opening a file in `directory` claims it.
pub fn has_claims(directory: &Path) -> bool {
    find_mount::xattr(directory, ROLE_XATTR).is_ok_and(|role| role == Role::Queue.name())
        && directory.join(CLAIMED).is_dir()
}

fn name_of(value: impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

/// Returns the role and its non-default options, in command-line syntax.
fn show(directory: &Path) -> io::Result<String> {
    let mut shown = find_mount::xattr(directory, ROLE_XATTR)?;
    for (xattr, option, default) in OPTIONS {
        if let Ok(value) = find_mount::xattr(directory, xattr)
            && value != default
        {
            shown += &format!(" {option} {value}");
        }
    }
    if binds_processes(directory) && has_reregister(directory) {
        shown += " --reregister";
    }
    Ok(shown)
}

/// An option that the role does not have is `null`.
fn to_json(directory: &Path) -> io::Result<serde_json::Value> {
    let number = |xattr: &[u8]| find_mount::xattr(directory, xattr).ok()?.parse::<u32>().ok();
    let Access { fence, trust, root_squash } = Access::of(directory);

    Ok(serde_json::json!({
        "role": find_mount::xattr(directory, ROLE_XATTR)?,
        "slots": number(SLOTS_XATTR),
        "bind": find_mount::xattr(directory, BIND_XATTR).ok(),
        "lease_seconds": number(LEASE_XATTR),
        "reregister": binds_processes(directory) && has_reregister(directory),
        "atomic": find_mount::is_atomic(directory),
        "fence": fence,
        "trust": trust,
        "root_squash": root_squash,
    }))
}

/// Sets an xattr unless it already has `value`. Skipping the write lets this succeed on another
/// user's directory.
fn set(directory: &Path, xattr: &[u8], value: &str) -> io::Result<()> {
    match find_mount::xattr(directory, xattr) {
        Ok(current) if current == value => Ok(()),
        _ => Ok(rustix::fs::setxattr(directory, xattr, value.as_bytes(), XattrFlags::empty())?),
    }
}

/// Converts the errno of a role operation into an error that explains it.
pub fn role_error(directory: &Path, error: io::Error) -> Error {
    let path = directory.display();
    Error::Other(match error.raw_os_error() {
        Some(libc::ENODATA | libc::EOPNOTSUPP) => {
            format!("{path} has no role: it is not a directory in a keepfs mount")
        }
        Some(libc::EROFS) => {
            format!("cannot set the role of {path}: the cluster has no quorum; see `keepfs status`")
        }
        Some(libc::EINVAL) => {
            format!("the role of {path} does not support that option; see `keepfs role --help`")
        }
        Some(libc::ENOTEMPTY) => {
            format!(
                "{path} is not empty: only an empty directory can gain or lose a role with \
                 tickets"
            )
        }
        _ => format!("cannot set or show the role of {path}: {error}"),
    })
}
