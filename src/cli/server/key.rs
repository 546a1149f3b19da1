//! `keepfs key`: generates and rotates the cluster key.

use crate::admin::Daemon;
use crate::disk::permissions;
use crate::error::Error;
use crate::peers::identity::{Keyring, Secret};
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::escape;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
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
  scp -p /etc/keepfs.key web2:/etc/     copy it to each host, and pass --key /etc/keepfs.key")]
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
}

/// Replace the key of a running cluster, in three steps.
///
/// Each step modifies FILE. Copy the file to every host before the next step. Running replicas
/// reload it within a second. Certificates of both keys are trusted until the last step, which
/// makes the replicas reconnect. Observers then need fresh tokens.
///
/// If a replica on this host uses FILE, a step is refused until the others have the one before it.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs key rotate begin /etc/keepfs.key       then copy the file to every host
  keepfs key rotate switch /etc/keepfs.key      then copy it again
  keepfs key rotate finish /etc/keepfs.key      and once more")]
struct Rotate {
    /// Step to perform.
    step: RotationStep,
    /// Key file to modify.
    file: PathBuf,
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
    if let Some(KeyCommand::Rotate(Rotate { step, file })) = &args.verb {
        return rotate(*step, file);
    }
    match &args.output {
        Some(path) => write_new(path)?,
        None => {
            make_private(io::stdout().as_fd().try_clone_to_owned())
                .map_err(Error::file("restrict the permissions of", "standard output"))?;
            crate::cli::print(format!("{}\n", &*Secret::generate()?.to_text()).as_bytes())?;
        }
    }

    crate::cli::print_error(
        "made a new key, for a new cluster; to save the key of an existing one, copy its key file",
    );
    Ok(ExitCode::SUCCESS)
}

fn rotate(step: RotationStep, path: &Path) -> Result<ExitCode, Error> {
    let keyring = Keyring::read(path)?;
    let next = match step {
        RotationStep::Begin => keyring.begin(),
        RotationStep::Switch => keyring.switch(),
        RotationStep::Finish => keyring.finish(),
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
    permissions::replace_file(path, next.to_text().as_bytes())
        .map_err(Error::file("write", path))?;

    let then = |step| format!("then run `keepfs key rotate {step} {}`", escape::argument(path));
    let copy = "Copy the file to every replica";
    crate::cli::print_line(match step {
        RotationStep::Begin => format!("Added the new key. {copy}, {}.", then("switch")),
        RotationStep::Switch => format!("Switched to the new key. {copy}, {}.", then("finish")),
        RotationStep::Finish => {
            format!("Removed the old key. {copy}, and give each observer a fresh token.")
        }
    });
    Ok(ExitCode::SUCCESS)
}

/// Fails if a replica on this host uses the file, and knows of another one with other keys. A
/// further step would cut them off from each other.
fn check_copied(path: &Path) -> Result<(), Error> {
    let file = path.canonicalize().map_err(Error::file("find", path))?;
    let key_of = |daemon: &Daemon| daemon.status().ok()?.status.key?.canonicalize().ok();
    let Some(daemon) = Daemon::all().into_iter().find(|it| key_of(it).as_ref() == Some(&file))
    else {
        return Ok(());
    };

    let began = Instant::now();
    loop {
        sleep(REPORT_DELAY);
        let others = daemon.status()?.health.differing_keys.join(", ");
        if others.is_empty() {
            return Ok(());
        }
        if began.elapsed() > COPY_TIMEOUT {
            let advice = "copy the newest key file to every replica first; nothing was changed";
            return Err(Error::Other(format!("the key file differs on {others}: {advice}")));
        }
    }
}

/// Generates a key at `path` unless one exists. Used by `up` and the playground at their first
/// start.
pub fn create_if_missing(path: &Path) -> Result<(), Error> {
    match write_new(path) {
        Err(Error::File { source, .. }) if source.kind() == ErrorKind::AlreadyExists => {
            // Releases up to 0.1.4 left the file empty after a kill or on a full disk.
            if path.metadata().is_ok_and(|file| file.len() == 0) {
                std::fs::remove_file(path).map_err(Error::file("remove", path))?;
                return write_new(path);
            }
            Ok(())
        }
        other => other,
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
