//! `keepfs recover --from`: makes a data directory from the backups of a lost cluster.

use crate::admin::find_mount;
use crate::backup::recovery::{NodeReport, Progress, Recovery, Report, Source, TreeChoice};
use crate::cli::{print, print_error};
use crate::config::{Config, Flags};
use crate::disk::permissions;
use crate::disk::seed::RecoveredSeed;
use crate::error::Error;
use crate::node::KEY_FILE;
use crate::peers::identity::Keyring;
use crate::report::text::table;
use crate::util::escape;
use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The time between two lines of progress if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
#[group(id = "total_loss")]
pub struct Args {
    /// Recover from a bucket's URL, or from a replica's data directory or its `backup`. Repeat it
    /// to combine several.
    #[arg(long, value_name = "URL|DIR", conflicts_with_all = ["force", "moved"])]
    pub from: Vec<PathBuf>,
    /// The lost cluster's key file [default: the setting `key`, else DATA/key].
    #[arg(long, value_name = "FILE", requires = "from")]
    key: Option<PathBuf>,
    /// File with the login of the bucket [default: the setting `bucket_credentials`].
    #[arg(long, value_name = "FILE", requires = "from")]
    bucket_credentials: Option<PathBuf>,
    /// Make a cluster that never writes to the bucket, and starts no backup, prune or hook by
    /// itself.
    #[arg(long, visible_alias = "rehearsal", requires = "from")]
    rehearse: bool,
    /// Snapshot of the tree to start from, or `none` for the backups alone [default: the newest].
    #[arg(long, value_name = "SNAPSHOT", requires = "from")]
    tree: Option<String>,
    /// Print the report as JSON.
    #[arg(long, requires = "from")]
    json: bool,
}

pub fn run(args: &Args, data: &Path) -> Result<ExitCode, Error> {
    let data = &find_mount::resolved(data)?;
    RecoveredSeed::check(data)?;
    let settings = Config::examine_daemon(None, Flags::default())?.config;
    let keyring = read_key(args.key.clone().or(settings.key), data)?;
    let credentials = args.bucket_credentials.clone().or(settings.bucket_credentials);
    let sources = args.from.iter().map(|place| Source::open(place, credentials.as_deref()));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let choice = match args.tree.as_deref() {
        None => TreeChoice::Newest,
        Some("none") => TreeChoice::None,
        Some(name) => TreeChoice::Snapshot(name.to_owned()),
    };
    let recovery = Recovery::open(&sources, &keyring)?;

    let seed = RecoveredSeed::begin(data)?;
    let key_file = data.join(KEY_FILE);
    permissions::replace_file(&key_file, keyring.to_text().as_bytes())
        .map_err(Error::file("write", key_file))?;

    let progress = ProgressDisplay::new(recovery.bytes());
    let recovered = recovery.run(&data.join("backup"), &choice, args.rehearse, &progress);
    progress.bar.finish_and_clear();
    let (tree, report) = recovered.map_err(|error| {
        Error::Other(format!("{error}; what was copied stays: run the command again to go on"))
    })?;
    seed.commit(&tree)?;

    let text = match args.json {
        true => format!("{:#}\n", serde_json::json!(report)),
        false => render(&report, data),
    };
    print(text.as_bytes())?;
    Ok(if report.missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reads the key from `file`, or else from the data directory, which must have no other.
fn read_key(file: Option<PathBuf>, data: &Path) -> Result<Keyring, Error> {
    let stored_file = data.join(KEY_FILE);
    let stored = stored_file.exists().then(|| Keyring::read(&stored_file)).transpose()?;
    let given = file.map(|file| Keyring::read(&file)).transpose()?;

    match (given, stored) {
        (Some(given), Some(stored)) if !given.known().any(|key| key == stored.signs()) => {
            Err(Error::Other(format!("{} is another key: move it aside", stored_file.display())))
        }
        (Some(keyring), _) | (None, Some(keyring)) => Ok(keyring),
        (None, None) => Err(Error::Other("name the lost cluster's key file with --key".into())),
    }
}

fn render(report: &Report, data: &Path) -> String {
    let mut text = match &report.tree {
        Some(tree) => {
            let squashed = if tree.root_squash { ", root squashed" } else { "" };
            let origin = format!("as of {} ({})", tree.saved, tree.snapshot);
            format!("Tree: {} inodes{squashed}, {origin}\n", tree.inodes)
        }
        None => "Tree: none\n".to_owned(),
    };
    text += &format!("Zxids and fencing tokens continue after {}.\n\n", report.zxid);

    let nodes = Vec::from_iter(&report.nodes);
    text += &table(&["NODE", "HOST", "SNAPSHOTS", "HELD", "NEWEST"], &nodes, |it| row(it));
    text.push('\n');
    for (label, lines) in [("Note", &report.notes), ("MISSING", &report.missing)] {
        text.extend(lines.iter().map(|line| format!("{label}: {}\n", escape::message(line))));
    }
    text += match report.missing.is_empty() {
        true => "Everything in the source is back.\n",
        false => "Not everything is back. Before the first start, you can run this again.\n",
    };

    text += match report.rehearsal {
        true => "It is a rehearsal: it writes nothing to the bucket, and runs no strategy.\n",
        false => {
            "The new cluster takes over the bucket. Each node's tasks are held until you restore\n\
             its files or resume it. Let other replicas join, and give observers fresh tokens.\n"
        }
    };

    let data = escape::argument(data);
    text + &format!(
        "Start one replica, without `bootstrap` and `join`. To set `bucket` first, add --no-start.\n\n  \
         keepfs init --data {data}\n"
    )
}

fn row(node: &NodeReport) -> Vec<String> {
    let shown = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    let NodeReport { node, host, snapshots, held, newest } = node;
    vec![node.clone(), shown(host), snapshots.to_string(), held.to_string(), shown(newest)]
}

/// Shows the progress on standard error: as a bar on a terminal, and otherwise as lines.
struct ProgressDisplay {
    bar: ProgressBar,
    last_line: Mutex<Instant>,
}

impl ProgressDisplay {
    fn new(bytes: u64) -> ProgressDisplay {
        let template = "{bar:30} {bytes} of {total_bytes}, {eta} left: {msg}";
        let style = ProgressStyle::with_template(template).expect("the template is well-formed");
        let bar = ProgressBar::new(bytes).with_style(style);
        ProgressDisplay { bar, last_line: Mutex::new(Instant::now()) }
    }

    fn print_line(&self) {
        if self.bar.is_hidden() {
            let done = ByteSize(self.bar.position());
            let all = ByteSize(self.bar.length().unwrap_or_default());
            print_error(format_args!("{}: {done} of {all}", self.bar.message()));
        }
    }
}

impl Progress for ProgressDisplay {
    fn begin(&self, step: &str) {
        self.bar.set_message(step.to_owned());
        self.print_line();
    }

    fn copied(&self, bytes: u64) {
        self.bar.inc(bytes);
        let mut last_line = self.last_line.lock();
        if last_line.elapsed() >= LINE_INTERVAL {
            *last_line = Instant::now();
            self.print_line();
        }
    }
}
