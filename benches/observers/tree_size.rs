//! Measures whether the size of the tree matters to those who read only a part of it.
//!
//! Two clusters of one replica each take turns. They differ only in the files outside `/config`.

use crate::support::KEEPFS;
use crate::support::cluster::Cluster;
use crate::{Observer, cpu, create_config, fleet, issue_token, memory_mib};
use clap::Parser;
use keepfs::cluster::Cluster as _;
use keepfs::observer::ObserverKind;
use keepfs::tree::{Command, Create, Ino, NewNode, Reply};
use std::process::{self, ExitCode};
use std::thread::sleep;
use std::time::{Duration, Instant};

const FILES_PER_DIRECTORY: usize = 1000;
/// The time for a replica to finish its snapshot.
const SETTLING: Duration = Duration::from_secs(5);

#[derive(Parser)]
#[command(name = "tree-size")]
struct Options {
    /// The files in the small tree.
    #[arg(long, default_value_t = 10_000)]
    small: usize,
    /// The files in the large tree.
    #[arg(long, default_value_t = 1_000_000)]
    large: usize,
    /// The turns of each cluster.
    #[arg(long, default_value_t = 31)]
    turns: usize,
}

struct Subject {
    cluster: Cluster,
    /// A token that may read the whole tree.
    token: String,
    samples: Vec<Sample>,
}

struct Sample {
    start_ms: f64,
    memory_mib: f64,
    cat_ms: f64,
}

/// Runs the benchmark. Fails if a ratio misses its target.
pub fn run(args: &[String]) -> ExitCode {
    let Options { small, large, turns } = Options::parse_from(args);
    let mut subjects = [small, large].map(Subject::start);
    sleep(SETTLING);
    for _ in 0..turns {
        subjects.iter_mut().for_each(Subject::take_turn);
    }

    println!("| Medians; load {} | {small} files | {large} files | Ratio |", cpu::load());
    println!("|---|---|---|---|");
    let row = |label: &str, value: fn(&Sample) -> f64| {
        let [small, large] = subjects.each_ref().map(|subject| subject.median(value));
        println!("| {label} | {small:.1} | {large:.1} | {:.2} |", large / small);
        large / small
    };
    let start = row("A scoped host enrolls and mounts, ms", |it| it.start_ms);
    let memory = row("Its memory, MiB", |it| it.memory_mib);
    let cat = row("`keepfs cat --cluster`, ms", |it| it.cat_ms);

    if start.max(memory) <= 1.2 && cat <= 1.5 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Subject {
    fn start(files: usize) -> Subject {
        let cluster = Cluster::start_with(1, &[]);
        create_config(&cluster);
        fill(&cluster, files);

        Subject { token: issue_token(&cluster, ""), cluster, samples: Vec::new() }
    }

    fn take_turn(&mut self) {
        let name = format!("host-{}", self.samples.len());
        let token = issue_token(&self.cluster, "--read /config");
        let host = Observer::enroll(&self.cluster, &name, &token, &[]);
        let start_ms = host.attached.as_secs_f64() * 1000.0;
        sleep(Duration::from_millis(200));
        let memory_mib = memory_mib(host.process.id());

        let mut cat = process::Command::new(KEEPFS);
        cat.args(["cat", "/config/all", "--name", "cat", "--cluster", &self.token, "--state"]);
        cat.arg(self.cluster.dir.path().join("cat.state"));
        let began = Instant::now();
        assert_eq!(cat.output().unwrap().stdout, b"read by all");
        let cat_ms = began.elapsed().as_secs_f64() * 1000.0;

        self.samples.push(Sample { start_ms, memory_mib, cat_ms });
    }

    fn median(&self, value: fn(&Sample) -> f64) -> f64 {
        let mut values = Vec::from_iter(self.samples.iter().map(value));
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    }
}

/// Creates empty files. It proposes a directory's files together, which a mount cannot.
fn fill(cluster: &Cluster, files: usize) {
    let writer = fleet::enroll("filler", &issue_token(cluster, ""), ObserverKind::Process);
    let session = writer.wait_for_session().expect("a session opens");

    for number in 0..files.div_ceil(FILES_PER_DIRECTORY) {
        let made = writer.submit_and_wait(session, create(Ino::ROOT, number, NewNode::Directory));
        let Ok(Reply::Created { ino, .. }) = made else { panic!("no directory: {made:?}") };

        let (sender, answers) = crossbeam_channel::unbounded();
        for (file, sender) in std::iter::repeat_n(sender, FILES_PER_DIRECTORY).enumerate() {
            let done = Box::new(move |answer| sender.send(answer).unwrap());
            writer.submit(session, create(ino, file, NewNode::File), done);
        }
        assert_eq!(answers.iter().flatten().count(), FILES_PER_DIRECTORY);
    }
}

fn create(parent: Ino, number: usize, node: NewNode) -> Command {
    let name = number.to_string().into_bytes().into();
    let mode = 0o755;
    Command::Create(Create { parent, name, node, mode, uid: 0, gid: 0, ticket: None, wait: false })
}
