//! `keepfs key`: generates and rotates the cluster key, and moves observers to a new one.

use crate::admin::{CutOff, Daemon, Verb};
use crate::cli::access::TargetArgs;
use crate::cli::{print_error, print_line};
use crate::daemon::renewal;
use crate::disk::permissions;
use crate::error::Error;
use crate::observer::state::{State, no_certificate};
use crate::peers::identity::{Keyring, Secret, SignerId};
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::{escape, terminal};
use serde_json::json;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time in which the replicas load a changed key file, and tell each other.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long a step waits for the replicas to have equal keys.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// Generate the key for a new cluster.
///
/// Give the same key file to all initial replicas of a cluster. The key authenticates the replicas
/// and protects their traffic from being read or modified. Anyone who has the file can act as any
/// replica, so protect it like the root password. If the output is a file, its mode is set to 0600.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs key --output /etc/keepfs.key   generate the key; fails if the file exists
  scp -p /etc/keepfs.key web2:/etc/     copy it to each replica, and pass --key /etc/keepfs.key")]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<KeyCommand>,
    /// Write the key to FILE, which must not exist [default: standard output].
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum KeyCommand {
    Rotate(Rotate),
    Renew(Renew),
}

/// Replace the key of a running cluster, in three steps.
///
/// Each step modifies FILE. Copy the file to every replica before the next step. Observers must not
/// have it. Running replicas reload it within a second. Certificates of both keys are trusted until
/// the last step, which makes the replicas reconnect. Before it, run `keepfs key renew` on each
/// observer. `finish` names those that it would cut off, and at a terminal it asks to go on.
///
/// If a replica on this host uses FILE, a step is refused until the others have the one before it.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs key rotate begin /etc/keepfs.key       then copy the file to every replica
  keepfs key rotate switch /etc/keepfs.key      then copy it again
  keepfs key renew                              on each observer
  keepfs key rotate finish /etc/keepfs.key      and once more")]
struct Rotate {
    /// Step to perform.
    step: RotationStep,
    /// Key file to modify.
    file: PathBuf,
}

/// Move this observer to the new cluster key, during a rotation.
///
/// Run it on each observer between `keepfs key rotate begin` and `finish`, as the user who runs
/// the observer. The host stays the same to the cluster, and nothing restarts: it keeps its
/// locks, jobs, scope and backups.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs key renew                                     the observer that runs on this host
  keepfs key renew --state /var/lib/keepfs/keep.mount  one that is stopped
  keepfs key renew --cluster 10.0.0.1:7411             a host that uses --cluster")]
struct Renew {
    #[command(flatten)]
    site: TargetArgs,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum RotationStep {
    /// Add a new key, and trust both keys.
    Begin,
    /// Sign certificates with the new key.
    Switch,
    /// Remove the old key.
    Finish,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.verb {
        Some(KeyCommand::Rotate(Rotate { step, file })) => return rotate(*step, file),
        Some(KeyCommand::Renew(Renew { site })) => return renew(site),
        None => {}
    }
    match &args.output {
        Some(path) => write_new(path)?,
        None => {
            make_private(io::stdout().as_fd().try_clone_to_owned())
                .map_err(Error::file("restrict the permissions of", "standard output"))?;
            crate::cli::print(format!("{}\n", *Secret::generate()?.to_text()).as_bytes())?;
        }
    }

    print_error(
        "made a new key, for a new cluster; to save the key of an existing one, copy its key file",
    );
    Ok(ExitCode::SUCCESS)
}

fn rotate(step: RotationStep, path: &Path) -> Result<ExitCode, Error> {
    let keyring = Keyring::read(path)?;
    let next = match step {
        RotationStep::Begin => keyring.clone().begin(),
        RotationStep::Switch => keyring.clone().switch(),
        RotationStep::Finish => keyring.clone().finish(),
    };
    let next = next.map_err(|error| match error {
        Error::Configuration(reason) => {
            Error::Configuration(format!("the key {} {reason}", path.display()))
        }
        other => other,
    })?;

    if !matches!(step, RotationStep::Begin) {
        check_copied(path)?;
    }
    if matches!(step, RotationStep::Finish) && warn_of_cut_off(&keyring)? {
        confirm()?;
    }
    permissions::replace_file(path, next.to_text().as_bytes())
        .map_err(Error::file("write", path))?;

    let command = |step| format!("`keepfs key rotate {step} {}`", escape::argument(path));
    let copy = "Copy the file to every replica";
    print_line(match step {
        RotationStep::Begin => {
            format!("Added the new key. {copy}, then run {}.", command("switch"))
        }
        RotationStep::Switch => format!(
            "Switched to the new key. {copy}. Before {}, run `keepfs key renew` on each observer.",
            command("finish")
        ),
        RotationStep::Finish => {
            format!(
                "Removed the old key. {copy}. An observer that was not renewed needs a fresh token."
            )
        }
    });
    Ok(ExitCode::SUCCESS)
}

/// Names the hosts that lose their access with the second key of `keyring`. Returns whether there
/// may be any.
fn warn_of_cut_off(keyring: &Keyring) -> Result<bool, Error> {
    let keys = keyring.trusted().iter().map(SignerId::of_key).collect::<Result<Vec<_>, _>>()?;
    let ask = |daemon: &Daemon| -> Option<CutOff> {
        daemon.request(Verb::KeyCutOff, json!({ "keys": keys })).ok().flatten()
    };

    let Some(CutOff { observers, unknown }) = Daemon::all().iter().find_map(ask) else {
        print_error(
            "cannot tell which observers this step cuts off: no replica of this cluster answers \
             on this host",
        );
        return Ok(true);
    };

    if !observers.is_empty() {
        print_error(format_args!(
            "this step cuts off the observers that have not run `keepfs key renew`, and ends their \
             jobs: {}",
            escape::line(observers.join(", "))
        ));
    }
    if !unknown.is_empty() {
        print_error(format_args!(
            "this step cuts off the commands with --cluster, or the clones, of these hosts, \
             unless `keepfs key renew` has run for them: {}",
            escape::line(unknown.join(", "))
        ));
    }
    Ok(!observers.is_empty() || !unknown.is_empty())
}

/// Fails unless the user agrees. A script, or a user who cannot see the question, is not asked.
fn confirm() -> Result<(), Error> {
    let answer = terminal::confirm("remove the old key anyway?");

    match answer.map_err(Error::file("read", "standard input"))? {
        true => Ok(()),
        false => Err(Error::Other("the rotation is not finished; nothing was changed".into())),
    }
}

fn renew(site: &TargetArgs) -> Result<ExitCode, Error> {
    let daemon = match site.state_alone() {
        Some(state) if !state.exists() => return Err(no_certificate(state)),
        Some(state) => {
            let (certificate, replicas) = State::visit(state, None, "")?;
            Daemon::Remote(replicas, Arc::new(certificate))
        }
        None => site.tree_unless_at().daemon()?,
    };

    let Daemon::Remote(replicas, certificate) = daemon else {
        // Another user's mount is taken for a data directory.
        daemon.status()?;
        let problem = "a replica needs no renewal: run this on an observer, or name its mount with \
                       --at";
        return Err(Error::Other(problem.into()));
    };
    if replicas.is_empty() {
        return Err(Error::Other("no replica is known: name one with --cluster".into()));
    }

    renewal::renew(&replicas, &certificate)?;
    let name = &certificate.subject().name;
    print_line(format_args!("Renewed the certificate of {name}. It is valid under both keys."));
    Ok(ExitCode::SUCCESS)
}

/// Fails if a replica on this host uses the file, and knows of another one with other keys. A
/// further step would cut them off from each other.
fn check_copied(path: &Path) -> Result<(), Error> {
    let file = path.canonicalize().map_err(Error::file("find", path))?;
    let key_of = |daemon: &Daemon| daemon.status().ok()?.key?.canonicalize().ok();
    let Some(daemon) = Daemon::all().into_iter().find(|it| key_of(it).as_ref() == Some(&file))
    else {
        return Ok(());
    };

    let began = Instant::now();
    loop {
        sleep(REPORT_DELAY);
        let status = daemon.status()?;
        // The last report of a replica outlasts its stop.
        let running = status.members.iter().filter(|member| member.reachable);
        let differing = running.filter(|it| status.health.differing_keys.contains(&it.name));

        let others = Vec::from_iter(differing.map(|it| it.name.as_str())).join(", ");
        if others.is_empty() {
            return Ok(());
        }
        if began.elapsed() > COPY_TIMEOUT {
            let advice = "copy the newest key file to every replica first; nothing was changed";
            return Err(Error::Other(format!("the key file differs on {others}: {advice}")));
        }
    }
}

/// Generates a key at `path` unless one exists. Returns whether it did.
pub fn create_if_missing(path: &Path) -> Result<bool, Error> {
    match write_new(path) {
        Err(Error::File { source, .. }) if source.kind() == ErrorKind::AlreadyExists => {
            // A data directory of 0.1.4 or earlier can have an empty file, from a failed start.
            if path.metadata().is_ok_and(|file| file.len() == 0) {
                std::fs::remove_file(path).map_err(Error::file("remove", path))?;
                return write_new(path).map(|()| true);
            }
            Ok(false)
        }
        other => other.map(|()| true),
    }
}

/// Writes a new key to `path` and syncs it. Fails if the file exists.
fn write_new(path: &Path) -> Result<(), Error> {
    let text = Keyring::new(Secret::generate()?, None).to_text();
    atomic_file::create(path, PRIVATE, text.as_bytes()).map_err(Error::file("write", path))
}

/// Sets the mode of `output` to 0600 if it is a regular file. Shell redirection usually creates
/// world-readable files.
fn make_private(output: io::Result<impl Into<File>>) -> io::Result<()> {
    let output: File = output?.into();
    match output.metadata()?.is_file() {
        true => output.set_permissions(Permissions::from_mode(0o600)),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_made_once_and_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        create_if_missing(&path).unwrap();
        let first = Keyring::read(&path).expect("the key is valid and private");
        create_if_missing(&path).unwrap();
        assert_eq!(Keyring::read(&path).unwrap(), first);
        assert!(write_new(&path).is_err(), "a key is not overwritten");
    }

    #[test]
    fn redirected_output_becomes_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let file = File::create(&path).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        make_private(file.try_clone()).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
