//! `keepfs put`: replaces a file's contents atomically.

use super::check;
use crate::cli::access::TargetArgs;
use crate::cli::{at, print_error};
use crate::client::Detail;
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use crate::procfs::producers::Producers;
use crate::util::input;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

/// Replace a file atomically with standard input, or with the output of a command.
///
/// The contents change in one step on every host. A missing file is created. An existing one keeps
/// its owner, group, mode, extended attributes, fence, hard links and locks. If it cannot be
/// written in place, a new file with its mode replaces it, and can become yours. If that would lose
/// a fence or a lock, the command fails. The input is limited to 16 MiB. Without --cluster, the
/// path must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs file put --cluster keepfs-token-... /config/app.conf < app.conf
  keepfs file put --if-changed --check 'test -s \"$1\" && jq empty' /keep/hosts.json -- ./list-hosts
  hostname | keepfs file put --new /keep/leader || echo another host was first")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File to write.
    path: PathBuf,
    /// Fail if the file exists, so that exactly one of several competing hosts succeeds.
    #[arg(long)]
    new: bool,
    /// Write only if this shell command succeeds. It gets the new contents as its standard input,
    /// and as the file $1 or $KEEPFS_PATH. Pass that on to a script, as in `./validate "$1"`.
    #[arg(long, value_name = "COMMAND")]
    check: Option<OsString>,
    /// Leave the file untouched if it has these contents already.
    #[arg(long, conflicts_with = "new")]
    if_changed: bool,
    #[command(flatten)]
    site: TargetArgs,
    /// Command whose output is written if it succeeds, after `--` [default: read standard input].
    #[arg(value_name = "COMMAND")]
    argv: Vec<OsString>,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let path = &args.site.resolve(&args.path)?;
    // Check the mount before consuming the input, and again afterwards, because the daemon may stop
    // in between.
    args.site.check_inside(path)?;

    let content = match &args.argv[..] {
        [] => standard_input()?,
        [program, arguments @ ..] => output_of(program, arguments)?,
    };
    if let Some(script) = &args.check {
        check::run_on_copy(script, path.file_name().unwrap_or("file".as_ref()), &content)?;
    }

    let compares = args.if_changed || content.is_empty();
    let files =
        args.site.to_change(&[path], if compares { Detail::Whole } else { Detail::Entry })?;
    let old = compares.then(|| files.contents(path)).flatten();
    if args.if_changed && old.as_ref() == Some(&content) {
        return Ok(ExitCode::SUCCESS);
    }

    files.put(path, &content, args.new)?;
    if content.is_empty() && old.is_some_and(|old| !old.is_empty()) {
        print_error(format_args!(
            "warning: the input was empty, and has replaced the contents of {}",
            args.path.display()
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads standard input, unless a command that writes it is seen to be killed.
fn standard_input() -> Result<Vec<u8>, Error> {
    let mut pipeline = Producers::default();
    pipeline.trace_commands(std::process::id(), false);

    let content = input::read(io::stdin().lock(), FILE_BYTES_MAX);
    if pipeline.killed_command().is_some() {
        return Err(Error::Other(
            "a command of the pipeline was killed; nothing was changed".into(),
        ));
    }
    content.map_err(Error::file("read", "standard input"))
}

/// Runs a command, and returns its output if it succeeds.
fn output_of(program: &OsString, arguments: &[OsString]) -> Result<Vec<u8>, Error> {
    // clap cannot require the dashes, because `put -- FILE` is valid too.
    if std::env::args_os().all(|argument| argument != "--") {
        let advice = "pass the contents as standard input, or a command after `--`";
        return Err(Error::Configuration(format!("unexpected argument {program:?}: {advice}")));
    }

    let child = Command::new(program).args(arguments).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(Error::file("start", program))?;
    let output = input::read(child.stdout.take().expect("it is piped"), FILE_BYTES_MAX);
    if output.is_err() {
        let _ = child.kill();
    }

    let status = child.wait().map_err(Error::file("wait for", program))?;
    let output = output.map_err(Error::file("read the output of", program))?;
    if !status.success() {
        return Err(Error::Other(format!("the command failed ({status}); nothing was changed")));
    }
    Ok(output)
}
