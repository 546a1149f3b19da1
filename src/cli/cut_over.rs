//! `keepfs zookeeper cut-over`: takes over from the ZooKeeper ensemble that the cluster follows.

use crate::admin::{Daemon, Verb};
use crate::cli::at::AtArgs;
use crate::error::Error;
use crate::procfs;
use crate::util::terminal::{self, print_error, print_line};
use crate::zookeeper::follow::cut_over::readiness::Readiness;
use crate::zookeeper::follow::cut_over::replica::{Ending, Finished, View};
use crate::zookeeper::follow::cut_over::{self, Jvm, Options, Replica};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// Take over from the ZooKeeper ensemble that the cluster follows.
///
/// Succeeds once no member of the ensemble runs, keepfs has every write that ZooKeeper
/// acknowledged, and this replica serves ZooKeeper's clients. They keep their sessions. It cannot
/// be undone, and ZooKeeper must not be started again. If it refuses, keepfs goes on following.
///
/// To know ZooKeeper's last write, it must watch the members stop (--wait), or read the logs of
/// most of them (--logs). Best run it on the host of ZooKeeper's leader, whose logs then make up
/// for members that stop too quickly.
///
/// It compares keepfs's settings with those of the ZooKeeper server on this host. If it finds none
/// running, it warns, and at a terminal it asks whether to go on.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs zookeeper cut-over --wait

  After ZooKeeper has stopped, with a copy of a second member's dataDir:
    keepfs zookeeper cut-over --logs /tmp/zk2 --force")]
pub struct Args {
    /// Say which members to stop, and cut over as soon as all have stopped.
    #[arg(long)]
    wait: bool,
    /// Read the logs of the member with this zoo.cfg or dataDir, besides those that the imported
    /// zoo.cfg has on this host. Can be repeated. Make a copy only after its member has stopped.
    /// It needs --force, because nothing shows its age.
    #[arg(long, value_name = "PATH")]
    logs: Vec<PathBuf>,
    /// Count these servers as stopped when their hosts cannot be reached.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    dead: Vec<u64>,
    /// Accept a cluster with fewer voting replicas than a majority of the ensemble, or with
    /// replicas that are down or have no listener.
    #[arg(long)]
    fewer_replicas: bool,
    /// Accept replicas that lack a login or a setting that ZooKeeper has or its znodes need.
    #[arg(long)]
    accept_differences: bool,
    /// Cut over even if acknowledged writes may be missing or the digests differ. All members must
    /// still be stopped.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: AtArgs,
}

pub fn run(args: Args) -> Result<ExitCode, Error> {
    let Args { wait, logs, dead, fewer_replicas, accept_differences, force, at } = args;
    let jvms = running_jvms();
    let confirm = Some(terminal::confirm as _);
    let options =
        Options { wait, logs, dead, fewer_replicas, accept_differences, jvms, force, confirm };

    print_line(cut_over::run(&at.daemon()?, &options, &|line| print_error(line))?);
    Ok(ExitCode::SUCCESS)
}

fn running_jvms() -> Vec<Jvm> {
    let describe = |id: u32| {
        let line = procfs::command_line_may_wait(id);
        let line = String::from_utf8_lossy(&line);
        Jvm {
            arguments: line.split_terminator('\0').map(String::from).collect(),
            working_directory: procfs::working_directory_path(id),
        }
    };

    let ids = procfs::all_processes().map(|process| process.id);
    ids.filter(|id| procfs::name(*id).as_deref() == Some("java")).map(describe).collect()
}

impl Replica for Daemon {
    fn readiness(&self) -> Result<Readiness, Error> {
        Ok(self.request_stream(Verb::FollowReadiness, Value::Null)?.0)
    }

    fn view(&self) -> Result<View, Error> {
        self.request(Verb::FollowView, Value::Null)
    }

    fn finish(&self, ending: &Ending, transactions: &[Vec<u8>]) -> Result<u64, Error> {
        let answer = self.upload(Verb::FollowCutOver, json!(ending), |to| {
            to.write_all(&cut_over::replica::encode(transactions))
        })?;
        match serde_json::from_reader(answer) {
            Ok(Finished::Serving { zxid }) => Ok(zxid),
            Ok(Finished::Failed(why)) => Err(Error::Other(why)),
            Err(error) => Err(Error::Other(format!(
                "the daemon did not answer: {error}; `keepfs status` shows whether it still follows"
            ))),
        }
    }
}
