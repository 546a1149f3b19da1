//! Answers a guessed command by its meaning. clap goes by spelling, which leads from `restore` to
//! `recover`.

use clap::Error;
use clap::error::{ContextKind, ContextValue};
use std::path::Path;

/// Words that are no commands or flags, and the advice for them.
struct Guess {
    words: &'static str,
    advice: &'static str,
}

impl Guess {
    fn has(&self, word: &str) -> bool {
        self.words.split(' ').any(|it| it == word)
    }
}

const ATOMIC: &str = "`keepfs role DIR --atomic` makes a directory atomic";

const GUESSES: [Guess; 16] = [
    Guess { words: "atomic", advice: ATOMIC },
    Guess {
        words: "restore revert rollback",
        advice: "`keepfs backup restore` restores a backup, `keepfs undo` reverts a change, and \
                 `keepfs recover --from` rebuilds a lost cluster",
    },
    Guess { words: "snapshot snapshots", advice: "`keepfs backup list` lists the snapshots" },
    Guess { words: "health check info leader", advice: "`keepfs status` shows the cluster" },
    Guess {
        words: "start run",
        advice: "`keepfs serve` runs this host's replica, and `keepfs up DIR` a cluster of its own",
    },
    Guess { words: "restart reload", advice: "use `systemctl restart keepfs`, or `reload`" },
    Guess { words: "umount unmount down", advice: "`keepfs stop DIR` ends a mount" },
    Guess { words: "join", advice: "`keepfs init --join TOKEN` joins a cluster" },
    Guess { words: "nodes peers replicas", advice: "`keepfs member list` lists the replicas" },
    Guess { words: "get set list delete remove", advice: "for files, see `keepfs file --help`" },
    Guess { words: "log logs", advice: "see `keepfs history PATH`, or `journalctl -u keepfs`" },
    Guess { words: "login ui web", advice: "`keepfs console login` opens the web console" },
    Guess { words: "import export cut-over", advice: "see `keepfs zookeeper --help`" },
    Guess { words: "inspect bench", advice: "see `keepfs debug --help`" },
    Guess { words: "quota", advice: "`keepfs limits DIR` shows and sets a quota" },
    Guess { words: "version", advice: "use `keepfs --version`" },
];

const RESTIC_FLAGS: [Guess; 2] = [
    Guess { words: "--target -t", advice: "write `keepfs backup restore NODE[:PATH] DEST`" },
    Guess {
        words: "--repo --host --path --snapshot --latest",
        advice: "select a backup as NODE[@SNAPSHOT][:PATH]; `keepfs backup list` lists them",
    },
];

/// The starts of the flags that can destroy something. Only the help, which warns, offers them.
const DESTRUCTIVE: [&str; 7] =
    ["--force", "--delete", "--erase", "--in-place", "--yes", "--replace", "--take-over"];

/// Corrects the tips of `error`. `first` is the first word of the command line.
pub fn improve(error: &mut Error, first: &str) {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let unknown = context(ContextKind::InvalidSubcommand);
    let flag = context(ContextKind::InvalidArg);
    let suggested = context(ContextKind::SuggestedArg);
    let wants_atomic = match first {
        "role" => context(ContextKind::InvalidValue) == "atomic",
        _ => flag == "--atomic",
    };

    let guess = GUESSES.iter().find(|guess| guess.has(first));
    if let Some(Guess { advice, .. }) = guess.filter(|_| unknown == first) {
        advise(error, advice);
    }
    if first == "backup" && Path::new(&unknown).exists() {
        advise(error, "`keepfs backup schedule PATH` backs up files");
    }

    if wants_atomic {
        advise(error, ATOMIC);
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
    }

    let of_restic = RESTIC_FLAGS.iter().find(|guess| first == "backup" && guess.has(&flag));
    if let Some(Guess { advice, .. }) = of_restic {
        advise(error, advice);
    }

    // A flag that starts with another letter is rarely a typo of the one that was meant.
    let is_far = !suggested.is_empty() && flag.get(..3) != suggested.get(..3);
    if is_far || of_restic.is_some() || DESTRUCTIVE.iter().any(|it| suggested.starts_with(it)) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
    }
}

fn advise(error: &mut Error, advice: &'static str) {
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
}
