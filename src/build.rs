//! The build script. It sets `BUILD_VERSION` to the version and, if it is known, the commit:
//! `0.1.4+1a2b3c4`, or `0.1.4+1a2b3c4.dirty` with uncommitted changes.
//!
//! Cargo recompiles the library whenever this script runs again. A debug build therefore ignores
//! git, so that a commit costs nothing.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The file in which `cargo package` records the commit.
const PACKAGE_RECORD: &str = ".cargo_vcs_info.json";
const SOURCES: [&str; 3] = ["src", "Cargo.toml", "Cargo.lock"];
const HASH_DIGITS: usize = 7;

struct Commit {
    hash: String,
    is_dirty: bool,
}

fn main() {
    // Without any watch, a change of any file would run the script again.
    watch("src/build.rs");
    // Cargo does not see the flag that `.cargo/rustc-wrapper` adds.
    println!("cargo::rerun-if-env-changed=PGO_FLAG");

    let commit = match fs::read_to_string(PACKAGE_RECORD) {
        Ok(record) => packaged_commit(&record),
        Err(_) if env::var("PROFILE").is_ok_and(|it| it == "release") => checked_out_commit(),
        Err(_) => None,
    };

    let suffix = match commit {
        Some(Commit { hash, is_dirty: true }) => format!("+{hash}.dirty"),
        Some(Commit { hash, is_dirty: false }) => format!("+{hash}"),
        None => String::new(),
    };
    println!("cargo::rustc-env=BUILD_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
}

fn watch(path: &str) {
    // Cargo treats a missing file as changed, in every build.
    if Path::new(path).exists() {
        println!("cargo::rerun-if-changed={path}");
    }
}

/// Returns `None` if the crate was packaged from a subdirectory of another project.
fn packaged_commit(record: &str) -> Option<Commit> {
    watch(PACKAGE_RECORD);

    let record: String = record.split_whitespace().collect();
    let (_, hash) = record.split_once(r#""sha1":""#)?;
    let commit = Commit { hash: abbreviate(hash)?, is_dirty: record.contains(r#""dirty":true"#) };
    record.contains(r#""path_in_vcs":"""#).then_some(commit)
}

/// Returns `None` unless the crate is the root of a git checkout.
fn checked_out_commit() -> Option<Commit> {
    let hash = abbreviate(&git(&["rev-parse", "HEAD"])?)?;
    let changes = git(&[&["status", "--porcelain", "--"][..], &SOURCES].concat())?;

    SOURCES.into_iter().for_each(watch);
    let git_path = |name: &str| git(&["rev-parse", "--git-path", name]);
    watch(&git_path("HEAD")?);
    watch(&git_path("reftable")?);
    if let Some(branch) = git(&["symbolic-ref", "HEAD"]) {
        // A packed branch has no file until its next commit.
        let file = git_path(&branch)?;
        watch(Path::new(&file).ancestors().find(|path| path.exists())?.to_str()?);
    }

    Some(Commit { hash, is_dirty: !changes.is_empty() })
}

fn abbreviate(hash: &str) -> Option<String> {
    let digits = hash.get(..HASH_DIGITS)?;
    digits.bytes().all(|digit| digit.is_ascii_hexdigit()).then(|| digits.to_owned())
}

/// Returns git's output, or `None` if it fails. `--git-dir` keeps it out of enclosing repositories.
fn git(arguments: &[&str]) -> Option<String> {
    let options = ["--git-dir=.git", "--work-tree=.", "--no-optional-locks"];
    let output = Command::new("git").args(options).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
