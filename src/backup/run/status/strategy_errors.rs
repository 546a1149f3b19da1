//! Records in `/backup/strategy/.errors` why the last write to each strategy was rejected, one line
//! per file.
//!
//! A script may build a strategy with one `>>` per line. If one append is rejected, the file lacks
//! that line but is still valid. Such a rejection therefore outlasts later appends, and counts as
//! an error of the nodes that use the file until the whole file is rewritten.
//!
//! `.errors` is for operators. Decisions use the same records in `.errors.json`.

use super::files::{BackupDir, Node};
use crate::backup::model::stored_text::Rejection;
use crate::backup::strategy::{Fault, referenced_files};
use crate::error::Error;
use crate::tree::Ino;
use crate::util::escape;
use serde::{Deserialize, Serialize};

const ERRORS: &str = ".errors";
/// The file beside [`ERRORS`] that holds the [`Rejections`].
const REJECTIONS: &str = ".errors.json";

/// How a strategy file was written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteMode {
    Whole,
    Appended,
}

impl WriteMode {
    /// Returns the record of a write of this mode to `path` that `fault` has stopped.
    pub(crate) fn rejection(self, path: &str, Fault { line, why }: Fault) -> Rejection {
        Rejection { path: escape::line(path), line, why, is_append: self == WriteMode::Appended }
    }
}

#[derive(Serialize, Deserialize)]
struct Rejections {
    /// The text of `.errors` that was written with them. Releases before feature level 4 have
    /// changed only that file.
    text: String,
    all: Vec<Rejection>,
}

impl BackupDir {
    /// Returns the recorded rejections, except those whose file has since been removed or replaced.
    pub(crate) fn rejections(&self) -> Vec<Rejection> {
        let mut rejections = self.recorded_rejections();
        if !rejections.is_empty() {
            let strategies = self.list(Ino::BACKUP_STRATEGY).into_iter().map(|(_, name)| name);
            let files = strategies.map(|name| StrategyFile::strategy(&name));
            let files =
                files.chain(self.nodes().iter().map(StrategyFile::of_node)).collect::<Vec<_>>();
            let current: Vec<_> =
                files.iter().filter(|file| self.predates_rejections(file)).collect();
            rejections.retain(|it| current.iter().any(|file| is_about(it, &file.path)));
        }
        rejections
    }

    /// Returns the rejections for a node's `strategy`, and for the strategies that it names.
    pub(super) fn rejections_for(&self, node: &Node) -> Vec<Rejection> {
        let text = self.read(node.directory, "strategy").unwrap_or_default();
        let named = referenced_files(&text, &|name| self.read(Ino::BACKUP_STRATEGY, name));
        let shared = named.into_keys().map(|name| StrategyFile::strategy(&name));
        let files = Vec::from_iter(shared.chain([StrategyFile::of_node(node)]));

        let mut rejections = self.rejections();
        rejections.retain(|it| files.iter().any(|file| is_about(it, &file.path)));
        rejections
    }

    /// Returns whether a valid write of this mode clears a rejection recorded for `path`.
    pub fn clears_rejection(&self, path: &str, mode: WriteMode) -> bool {
        let is_cleared = |it: &Rejection| mode == WriteMode::Whole || !it.is_append;
        self.recorded_rejections().iter().any(|it| is_about(it, path) && is_cleared(it))
    }

    /// Replaces the rejection recorded for `path` with `new`, or clears it if `new` is `None`.
    pub(crate) fn record_rejection(&self, path: &str, new: Option<Rejection>) -> Result<(), Error> {
        let mut all = self.rejections();
        all.retain(|rejection| !is_about(rejection, path));
        all.extend(new);

        let text: String = all.iter().map(|rejection| rejection.encode() + "\n").collect();
        let json = serde_json::to_vec(&Rejections { text: text.clone(), all });
        self.put(Ino::BACKUP_STRATEGY, REJECTIONS, &json.expect("rejections are plain data"))?;

        // Write even if the text is unchanged: the zxid of this write shows which files are newer
        // than the rejections.
        let errors = self.0.tree().lookup(Ino::BACKUP_STRATEGY, ERRORS.as_bytes());
        match errors {
            Ok(ino) => self.overwrite(ino, text.as_bytes()),
            Err(_) => self.put(Ino::BACKUP_STRATEGY, ERRORS, text.as_bytes()),
        }
    }

    /// Returns the rejected appends to a node's `strategy` and to the strategies that it names.
    pub(super) fn missing_lines(&self, node: &Node) -> Vec<Fault> {
        let mut appends = self.recorded_rejections();
        appends.retain(|rejection| rejection.is_append);
        if appends.is_empty() {
            return Vec::new();
        }

        let rejection_for = |file: &StrategyFile| {
            appends.iter().find(|it| is_about(it, &file.path) && self.predates_rejections(file))
        };
        let own = rejection_for(&StrategyFile::of_node(node)).map(Rejection::fault);
        let text = self.read(node.directory, "strategy").unwrap_or_default();
        let named = referenced_files(&text, &|name| self.read(Ino::BACKUP_STRATEGY, name));
        let shared = named.into_iter().filter_map(|(name, line)| {
            Some(Fault { line, why: rejection_for(&StrategyFile::strategy(&name))?.encode() })
        });
        own.into_iter().chain(shared).collect()
    }

    fn recorded_rejections(&self) -> Vec<Rejection> {
        let errors = self.read(Ino::BACKUP_STRATEGY, ERRORS).unwrap_or_default();
        let json = self.read(Ino::BACKUP_STRATEGY, REJECTIONS).unwrap_or_default();
        match serde_json::from_slice::<Rejections>(&json) {
            Ok(rejections) if rejections.text.as_bytes() == errors => rejections.all,
            _ => Rejection::decode_all(&String::from_utf8_lossy(&errors)),
        }
    }

    /// Returns whether the file already existed when the rejections were last written.
    fn predates_rejections(&self, file: &StrategyFile) -> bool {
        let tree = self.0.tree();
        let find =
            |directory, name: &str| tree.attributes(tree.lookup(directory, name.as_bytes()).ok()?);
        let both = find(file.directory, &file.name).zip(find(Ino::BACKUP_STRATEGY, ERRORS));
        both.is_some_and(|(file, errors)| file.czxid <= errors.mzxid)
    }
}

/// A strategy file, or a node's `strategy`.
struct StrategyFile {
    directory: Ino,
    name: String,
    path: String,
}

impl StrategyFile {
    fn strategy(name: &str) -> StrategyFile {
        let path = format!("/backup/strategy/{name}");
        StrategyFile { directory: Ino::BACKUP_STRATEGY, name: name.to_owned(), path }
    }

    fn of_node(node: &Node) -> StrategyFile {
        let path = format!("/backup/node/{}/strategy", node.name);
        StrategyFile { directory: node.directory, name: "strategy".to_owned(), path }
    }
}

fn is_about(rejection: &Rejection, path: &str) -> bool {
    rejection.path == escape::line(path)
}
