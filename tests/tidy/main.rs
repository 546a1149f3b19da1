//! Checks the sources against the architecture rules: layering, import cycles, purity, size limits,
//! no unfinished code, a test for every promise in docs/reference/semantics.md, and docs whose
//! paths and links resolve.

mod docs;
mod graph;
mod imports;
mod programs;
mod promises;
mod threads;

use graph::Graph;
use std::fs;
use std::path::{Path, PathBuf};

/// Modules that any module may import.
const LEAVES: &[&str] = &["error", "limits", "util"];

/// Each top-level module, with the modules it may import besides [`LEAVES`]. `lib` and `main` are
/// unrestricted.
const LAYERS: &[(&str, &[&str])] = &[
    ("build", &[]),
    ("error", &[]),
    ("limits", &[]),
    ("util", &[]),
    ("http", &[]),
    ("procfs", &[]),
    ("tree", &[]),
    ("session", &["tree"]),
    ("replica", &["session", "tree"]),
    ("cluster", &["session", "tree"]),
    ("edits", &["cluster", "tree"]),
    ("backup_api", &["tree"]),
    ("report", &["cluster", "tree"]),
    ("disk", &["replica", "tree"]),
    ("peers", &["replica", "tree"]),
    ("node", &["cluster", "disk", "peers", "replica", "session", "tree"]),
    ("observer", &["cluster", "disk", "peers", "session", "tree"]),
    ("client", &["cluster", "edits", "tree"]),
    ("mount", &["backup_api", "cluster", "edits", "procfs", "report", "tree"]),
    ("backup", &["backup_api", "client", "cluster", "edits", "http", "peers", "tree"]),
    ("zookeeper", &["backup_api", "client", "cluster", "edits", "http", "tree"]),
    ("console", &["backup_api", "client", "cluster", "edits", "http", "peers", "report", "tree"]),
    ("migration", &["backup", "disk", "node", "peers", "replica", "tree"]),
    ("sim", &["cluster", "observer", "peers", "replica", "session", "tree", "zookeeper"]),
    ("config", &["cluster", "console", "node", "tree", "zookeeper"]),
    (
        "admin",
        &[
            "backup",
            "backup_api",
            "client",
            "cluster",
            "config",
            "disk",
            "edits",
            "mount",
            "node",
            "observer",
            "peers",
            "procfs",
            "report",
            "zookeeper",
        ],
    ),
    (
        "daemon",
        &[
            "admin",
            "backup",
            "backup_api",
            "cluster",
            "config",
            "console",
            "disk",
            "migration",
            "mount",
            "node",
            "peers",
            "procfs",
            "report",
            "tree",
            "zookeeper",
        ],
    ),
    (
        "cli",
        &[
            "admin",
            "backup",
            "backup_api",
            "client",
            "cluster",
            "config",
            "console",
            "daemon",
            "disk",
            "edits",
            "migration",
            "mount",
            "node",
            "observer",
            "peers",
            "procfs",
            "report",
            "zookeeper",
        ],
    ),
];

/// Files and directories whose code must be deterministic and free of I/O.
const PURE: &[&str] = &[
    "src/util/cow_map.rs",
    "src/util/splitmix.rs",
    "src/tree/",
    "src/session/",
    "src/replica/",
    "src/peers/wire/frame.rs",
];

/// Sources of I/O and nondeterminism. Pure code avoids them so that a seed replays exactly.
const IMPURE: &[&str] = &[
    "std::fs",
    "std::net",
    "std::thread",
    "std::env",
    "std::process",
    "Instant::now",
    "SystemTime::now",
    "thread_rng",
    "rand::",
    "HashMap",
    "HashSet",
    "RandomState",
];

/// The only file that implements a FUSE filesystem.
const FILESYSTEM: &str = "src/mount/adapter.rs";

/// The only file that may read per-process files in `/proc`. Some of those reads block on a process
/// that may itself be waiting for keepfs, and this file knows which.
const PROC: &str = "src/procfs/mod.rs";
/// Paths in `/proc` that concern no process, or only this one.
const PROC_ALLOWED: &[&str] =
    &["/proc/sys/", "/proc/self/exe\"", "/proc/self/statm\"", "/proc/self/fd\""];

const FUNCTION_LINES: usize = 70;
const COLUMNS: usize = 100;

struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    /// Returns the path relative to the package root.
    fn name(&self) -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        self.path.strip_prefix(root).unwrap_or(&self.path).display().to_string()
    }

    /// Returns the name of the top-level module that contains this file.
    fn module(&self) -> String {
        let name = self.name();
        let inside = name.strip_prefix("src/").unwrap_or(&name);
        inside.split('/').next().unwrap_or_default().trim_end_matches(".rs").to_owned()
    }
}

/// Returns all Rust sources under `directory`, which is relative to the package root.
fn sources(directory: &str) -> Vec<Source> {
    let read = |path: PathBuf| Source { text: fs::read_to_string(&path).unwrap(), path };
    files_with_extension(directory, "rs").into_iter().map(read).collect()
}

fn files_with_extension(directory: &str, wanted: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(next).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == wanted) {
                found.push(path);
            }
        }
    }
    found
}

fn all_sources() -> Vec<Source> {
    ["src", "tests", "examples", "benches"].into_iter().flat_map(sources).collect()
}

fn report(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// Returns a line without its trailing comment.
fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

#[test]
fn imports_respect_the_layers() {
    let mut problems = Vec::new();
    let sources = sources("src");
    for source in &sources {
        let module = source.module();
        let is_listed = LAYERS.iter().any(|(known, _)| *known == module);
        if !is_listed && !["lib", "main"].contains(&module.as_str()) {
            problems.push(format!("{}: module {module} is not listed in LAYERS", source.name()));
        }
    }
    for edge in graph(&sources, "src/").edges() {
        let (Some(module), imported) = (edge.from.first(), edge.via) else { continue };
        if !LAYERS.iter().any(|(known, _)| *known == imported) {
            continue;
        }
        let mut layers = LAYERS.iter().filter(|(known, _)| known == module);
        let allowed = layers.any(|(_, allowed)| allowed.contains(&imported.as_str()));
        if imported != *module && !allowed && !LEAVES.contains(&imported.as_str()) {
            problems.push(format!("{}: {module} must not import {imported}", edge.location));
        }
    }
    report(problems);
}

/// The children of a module do not import each other in a cycle. Imports between a parent and its
/// descendants, and imports in tests, are exempt.
#[test]
fn there_are_no_import_cycles() {
    let mut problems = graph(&sources("src"), "src/").cycles();
    for directory in ["benches/peers/", "benches/speed/", "tests/tidy/"] {
        problems.extend(graph(&sources(directory), directory).cycles());
    }
    report(problems);
}

fn graph(sources: &[Source], directory: &str) -> Graph {
    let files = sources.iter().filter(|source| source.name() != "src/main.rs");
    Graph::new(files.map(|source| (source.name(), source.text.as_str())), directory)
}

#[test]
fn pure_modules_have_no_io_or_randomness() {
    let mut problems = Vec::new();
    let pure = |source: &Source| PURE.iter().any(|path| source.name().starts_with(path));
    let is_shipped = |source: &Source| !source.name().contains("/tests/");
    for source in sources("src").into_iter().filter(pure).filter(is_shipped) {
        // Unit tests are exempt.
        let shipped = source.text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in shipped.lines().enumerate() {
            for word in IMPURE.iter().filter(|word| code(line).contains(**word)) {
                problems.push(format!("{}:{}: {word}", source.name(), number + 1));
            }
        }
    }
    report(problems);
}

#[test]
fn only_the_adapter_is_a_filesystem() {
    let implements = |s: &Source| s.text.lines().any(|line| code(line).contains("Filesystem for "));
    let sources = sources("src");
    let found = sources.iter().filter(|source| implements(source)).map(Source::name);
    report(found.filter(|name| name != FILESYSTEM).collect());
}

#[test]
fn only_one_file_reads_processes_in_proc() {
    let mut problems = Vec::new();
    for source in sources("src").iter().filter(|source| source.name() != PROC) {
        let shipped = source.text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in shipped.lines().enumerate() {
            if reads_proc(line) {
                problems.push(format!("{}:{}: reads /proc itself", source.name(), number + 1));
            }
        }
    }
    report(problems);
}

fn reads_proc(line: &str) -> bool {
    let code = match line.trim_start().starts_with("//") {
        true => "",
        false => line,
    };
    let mut found = code.match_indices("\"/proc").map(|(at, _)| &code[at + 1..]);
    found.any(|path| !PROC_ALLOWED.iter().any(|free| path.starts_with(free)))
}

#[test]
fn reads_of_proc_are_detected() {
    assert!(reads_proc("let x = fs::read(format!(\"/proc/{id}/stat\"));"));
    assert!(reads_proc("fs::read_dir(\"/proc\")"));
    assert!(!reads_proc("fs::read_to_string(\"/proc/sys/kernel/hostname\")"));
    assert!(!reads_proc("    // as in \"/proc/mounts\""));
}

#[test]
fn functions_are_short_and_comments_fit_the_width() {
    let mut problems = Vec::new();
    for source in all_sources() {
        let name = source.name();
        let lines: Vec<&str> = source.text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            // rustfmt already limits the width of code.
            let comment = line.trim_start().starts_with("//");
            if comment && line.chars().count() > COLUMNS {
                problems.push(format!("{name}:{}: over {COLUMNS} columns", number + 1));
            }
            let length = function_length(&lines[number..]);
            if length > FUNCTION_LINES {
                let location = format!("{name}:{}", number + 1);
                problems.push(format!("{location}: {length} lines, at most {FUNCTION_LINES}"));
            }
        }
    }
    report(problems);
}

/// Returns the length in lines of the function that starts at `lines[0]`, or 0 if none does.
fn function_length(lines: &[&str]) -> usize {
    let first = lines[0];
    let indent = &first[..first.len() - first.trim_start().len()];
    let mut words = first.trim_start().split(' ');
    let starts = words.by_ref().take(5).any(|word| word == "fn");
    if !starts || first.contains("//") || first.trim_end().ends_with([';', '}']) {
        return 0;
    }
    let end = format!("{indent}}}");
    let ends = |line: &&str| **line == end || line.trim_end().ends_with(';') && !line.contains('{');
    let declared = lines.iter().take_while(|line| !line.trim_end().ends_with('{')).count();
    match lines[..declared.min(lines.len())].iter().any(ends) {
        true => 0,
        false => lines.iter().position(|line| *line == end).map_or(0, |last| last + 1),
    }
}

#[test]
fn function_lengths_are_measured() {
    let text = ["    pub fn f(", "        a: u8,", "    ) {", "        g();", "    }", "}"];
    assert_eq!(function_length(&text), 5);
    assert_eq!(function_length(&["fn declared(&self);", "}"]), 0);
    assert_eq!(function_length(&["fn one() {}"]), 0);
}

#[test]
fn nothing_is_left_unfinished() {
    let unfinished = ["todo!", "unimplemented!", "dbg!", "TODO", "FIXME", "XXX"];
    let mut problems = Vec::new();
    for source in all_sources().iter().filter(|source| source.name() != "tests/tidy/main.rs") {
        for (number, line) in source.text.lines().enumerate() {
            for word in unfinished.iter().filter(|word| line.contains(**word)) {
                problems.push(format!("{}:{}: {word}", source.name(), number + 1));
            }
        }
    }
    report(problems);
}

/// A suite that started its own cluster would test replicas in observer mode too.
#[test]
fn suites_for_both_kinds_of_host_start_clusters_through_their_parameter() {
    let suites = sources("tests/fs/promises");
    assert!(!suites.is_empty());
    let direct = ["Cluster::start", "Cluster::at", "Mounted::start", "HostKind::"];
    let bypasses = |source: &&Source| direct.iter().any(|call| source.text.contains(call));
    report(suites.iter().filter(bypasses).map(Source::name).collect());
}

#[test]
fn every_module_has_a_header_comment() {
    let lacks_header = |source: &Source| !source.text.starts_with("//!");
    let sources = all_sources();
    report(sources.iter().filter(|source| lacks_header(source)).map(Source::name).collect());
}
