//! The `keepfs` command line.
//!
//! Each subcommand is a module with a clap `Args` type, whose doc comments are its `--help`, and a
//! `run` function. A subcommand reaches the cluster in one of three ways: through a mount, through
//! a daemon's admin socket, or, with `--cluster`, as a short-lived observer. `--at` selects among
//! the daemons on this host. Under the name `mount.keepfs` the binary acts as the helper for
//! mount(8).
//!
//! # Exit codes
//!
//! * 0: success.
//! * 1: failure, with a one-line message on standard error.
//! * 2: invalid command line, or invalid settings for `serve`.
//! * 3: the cluster refuses this replica or client permanently, and an operator must act.
//! * 66: `backup restore` has found that no snapshot has the path.
//! * 70: a daemon panicked.
//!
//! Subcommands that run a command pass on its exit code. They also use 75 (lock busy), 76 (lock
//! lost), 77 (unavailable), 126 (cannot execute) and 127 (not found).

mod access;
mod at;
mod backup;
mod bench;
mod cluster;
mod console;
mod cut_over;
mod doctor;
mod export;
mod files;
mod help;
mod history;
mod import;
mod jobs;
mod refused_mount;
mod role;
mod server;
mod time_limit;
mod tree;

use crate::daemon::signals;
use crate::error::Error;
use crate::node::TOKEN_PREFIX;
use crate::procfs::own_arguments;
use crate::util::terminal::{print_error, print_line};
use access::agent;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cluster::inspect;
use cluster::limits;
use cluster::locks;
use cluster::member;
use cluster::recover;
use cluster::sessions;
use cluster::status;
use cluster::token;
use cluster::unlock;
use files::wait;
use files::watch;
use files::watchers;
use jobs::elect;
use jobs::lock;
use jobs::once;
use server::config;
use server::init;
use server::install;
use server::key;
use server::kill_leftovers;
use server::mount;
use server::mount_helper;
use server::playground;
use server::replay;
use server::serve;
use server::stop;
use server::up;
use server::{lock_guard, mount_keeper};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// A replicated filesystem for cluster coordination. Every host mounts the same tree, and `ls`,
/// `echo`, `mv` and `flock` are its client library.
#[derive(Parser)]
#[command(version = env!("BUILD_VERSION"), arg_required_else_help = true)]
#[command(after_help = "\
Start here:
  keepfs playground /tmp/k   try three local replicas, mounted at /tmp/k/{a,b,c}
  keepfs up /keep            run one replica in this terminal; others can join
  keepfs install             install the program and its units without a package
  keepfs init                create a cluster, with this host as first replica

Exit codes, unless a command's help lists others: 0 success; 1 failure; 2 invalid arguments or
settings; 3 the cluster refuses this host permanently; 70 a daemon panicked.")]
struct Cli {
    #[command(subcommand)]
    verb: CliCommand,
}

/// Exit code for a permanent refusal. It is distinct so that systemd does not restart the daemon
/// (`RestartPreventExitStatus=3`).
const EXIT_REFUSED: u8 = 3;

#[derive(Subcommand)]
enum CliCommand {
    Playground(playground::Args),
    Init(init::Args),
    Up(up::Args),
    Serve(serve::Args),
    Mount(mount::Args),
    Stop(stop::Args),
    Key(key::Args),
    Token(token::Args),
    Status(status::Args),
    Console(console::Args),
    Member(member::Args),
    Sessions(sessions::Args),
    Locks(locks::Args),
    Limits(limits::Args),
    Recover(recover::Args),
    Config(config::Args),
    Install(install::Args),
    Role(role::Args),
    Backup(backup::Args),
    Tree(tree::Args),
    History(history::HistoryArgs),
    Undo(history::UndoArgs),
    Lock(lock::Args),
    Unlock(unlock::Args),
    Once(once::Args),
    Elect(elect::Args),
    Wait(wait::Args),
    Watch(watch::Args),
    Watchers(watchers::Args),
    Doctor(doctor::Args),
    /// List, read, write, move and remove files, also without a mount.
    ///
    /// The word `file` can be left out, as in `keepfs cat PATH`.
    #[command(subcommand)]
    File(files::FileCommand),
    #[command(flatten)]
    FileAlias(files::FileCommand),
    /// Move from a ZooKeeper ensemble to keepfs, or back.
    #[command(subcommand)]
    Zookeeper(ZookeeperCommand),
    /// Inspect a data directory, or measure a filesystem.
    #[command(subcommand)]
    Debug(DebugCommand),
    #[command(hide = true)]
    Replay(replay::Args),
    #[command(hide = true)]
    MountKeeper(mount_keeper::Args),
    #[command(hide = true)]
    LockGuard(lock_guard::Args),
    #[command(hide = true)]
    Agent(agent::Args),
    #[command(hide = true)]
    KillLeftovers(kill_leftovers::Args),
}

#[derive(Subcommand)]
enum DebugCommand {
    Inspect(inspect::Args),
    Bench(bench::Args),
}

#[derive(Subcommand)]
enum ZookeeperCommand {
    Import(import::Args),
    CutOver(cut_over::Args),
    Export(export::Args),
}

/// What a build of the `dev` profile tells those who may judge keepfs by its speed.
const QUICK_BUILD_NOTE: Option<&str> = if cfg!(debug_assertions) {
    Some("This is a quick build. To measure speed, use `cargo build --release` or the package.")
} else {
    None
};

/// Runs [`main`] as a build that supports other feature levels. Used to test upgrades.
#[cfg(feature = "testing")]
pub fn main_as(program: crate::node::Program) -> ExitCode {
    crate::daemon::PROGRAM.get_or_init(|| program);
    main()
}

/// Parses the command line, runs the subcommand, prints any error, and returns the exit code.
pub fn main() -> ExitCode {
    signals::keep_exit_codes();
    let invoked_as = std::env::args_os().next().map(PathBuf::from).unwrap_or_default();
    if mount_helper::NAMES.iter().any(|name| invoked_as.ends_with(name)) {
        return mount_helper::main();
    }

    let outcome = match parse().verb {
        CliCommand::Playground(args) => playground::run(&args),
        CliCommand::Init(args) => init::run(&args),
        CliCommand::Up(args) => up::run(&args),
        CliCommand::Serve(args) => serve::run(&args),
        CliCommand::Mount(args) => mount::run(&args),
        CliCommand::Stop(args) => stop::run(&args),
        CliCommand::Key(args) => key::run(&args),
        CliCommand::Token(args) => token::run(&args),
        CliCommand::Status(args) => status::run(&args),
        CliCommand::Console(args) => console::run(&args),
        CliCommand::Member(args) => member::run(&args),
        CliCommand::Sessions(args) => sessions::run(&args),
        CliCommand::Locks(args) => locks::run(&args),
        CliCommand::Limits(args) => limits::run(&args),
        CliCommand::Recover(args) => recover::run(&args),
        CliCommand::Config(args) => config::run(&args),
        CliCommand::Install(args) => install::run(&args),
        CliCommand::Backup(args) => backup::run(&args),
        CliCommand::Role(args) => role::run(&args),
        CliCommand::Tree(args) => tree::run(&args),
        CliCommand::History(args) => history::history(&args),
        CliCommand::Undo(args) => history::undo(&args),
        CliCommand::Lock(args) => lock::run(args),
        CliCommand::Unlock(args) => unlock::run(&args),
        CliCommand::Once(args) => once::run(&args),
        CliCommand::Elect(args) => elect::run(&args),
        CliCommand::Wait(args) => wait::run(args),
        CliCommand::Watch(args) => watch::run(args),
        CliCommand::Watchers(args) => watchers::run(&args),
        CliCommand::Doctor(args) => doctor::run(&args),
        CliCommand::File(command) | CliCommand::FileAlias(command) => files::run(command),
        CliCommand::Zookeeper(command) => match command {
            ZookeeperCommand::Import(args) => import::run(&args),
            ZookeeperCommand::CutOver(args) => cut_over::run(args),
            ZookeeperCommand::Export(args) => export::run(&args),
        },
        CliCommand::Debug(command) => match command {
            DebugCommand::Inspect(args) => inspect::run(&args),
            DebugCommand::Bench(args) => bench::run(&args),
        },
        CliCommand::Replay(args) => replay::run(&args),
        CliCommand::MountKeeper(args) => mount_keeper::run(&args),
        CliCommand::LockGuard(args) => lock_guard::run(&args),
        CliCommand::Agent(args) => agent::run(&args),
        CliCommand::KillLeftovers(args) => kill_leftovers::run(&args),
    };

    log::logger().flush();
    outcome.unwrap_or_else(|error| ExitCode::from(report(&error, 1)))
}

/// Parses the command line. Exits if it is invalid, or asks for the help or the version.
fn parse() -> Cli {
    let matches = help::grouped(Cli::command()).try_get_matches();
    let mut matches = matches.unwrap_or_else(|error| help::exit(error));
    hide_tokens();

    let parsed = Cli::from_arg_matches_mut(&mut matches);
    parsed.unwrap_or_else(|error| error.format(&mut Cli::command()).exit())
}

/// Removes join tokens from what `ps` shows of this process, once its arguments are parsed.
fn hide_tokens() {
    if let Err(error) = own_arguments::hide_after(TOKEN_PREFIX) {
        print_error(format_args!("other users may see the token in `ps`: {error}"));
    }
}

/// Prints `error` and returns the exit code for it: `code`, unless it is a permanent refusal.
fn report(error: &Error, code: u8) -> u8 {
    print_error(error);
    if matches!(error, Error::Refused(_)) { EXIT_REFUSED } else { code }
}

/// Writes `text` to standard output and flushes it. A closed pipe (`| head`) is not an error.
fn print(text: &[u8]) -> Result<(), Error> {
    match io::stdout().write_all(text).and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Error::file("write", "standard output")(error))
        }
        _ => Ok(()),
    }
}
