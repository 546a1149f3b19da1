//! Pins what keepfs knows about programs by their names.
//!
//! Each name is a guess at what a process means, and a new guess has often broken a script that
//! worked. Answer a new case with a refusal that names `keepfs file put`, `keepfs backup store` or
//! `commit`.

use super::{code, report, sources};
use std::collections::BTreeSet;

const TABLE: &str = include_str!("../../src/procfs/programs.rs");

/// Each trait, followed by the programs that have it.
const PINNED: &str = "
    Archiver: bsdtar gtar tar
    Copier: bsdtar cp gtar install mv rsync tar unzip
    Editor: editor emacs emacs-gtk emacs-lucid emacs-nox ex gvim joe mcedit micro nano nvim pico
        vi view vim vim.basic vim.gtk3 vim.nox vim.tiny vimdiff
    FileUtility: awk cp dd find gawk install ln mawk mkdir mkfifo mknod mktemp mv rsync sed
        sponge tee timeout touch truncate xargs
    Keepfs: keepfs
    OneJob: ansible ansible-playboo ansible-pull awk bsdtar bunzip2 bzip2 cat chgrp chmod chown
        cp cpio curl dd ed editor emacs ex fd fdfind find gawk git gtar gunzip gzip install joe
        ln mawk mcedit micro mkdir mv nano nvim parallel patch rename rm rmdir rsync scp sed
        setfattr shred sort sponge sudoedit tar tee touch truncate unzip vi view vim vim.basic
        vim.tiny wget xargs xz zip zstd
    Patcher: patch
    Pruner: find rmdir
    Regrouper: ansible ansible-playboo ansible-pull sudo timeout
    Replacer: bsdtar cp gtar install ln mv tar unzip
    Seeker: cp install mv scp sftp sftp-server sshd sshd-session
    Server: rsync
    Shell: ash bash busybox csh dash fish ksh ksh93 mksh sh tcsh zsh
    Spreader: ansible ansible-playboo ansible-pull bsdtar fd fdfind find git gtar parallel rsync
        tar xargs
    Wrapper: doas flock runuser su sudo time timeout
";

/// One program's trait.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Guess<'a> {
    kind: &'a str,
    name: &'a str,
}

fn pinned() -> BTreeSet<Guess<'static>> {
    let mut guesses = BTreeSet::new();
    let mut kind = "";
    for word in PINNED.split_whitespace() {
        match word.strip_suffix(':') {
            Some(next) => kind = next,
            None => _ = guesses.insert(Guess { kind, name: word }),
        }
    }
    guesses
}

/// Parses the rows of the table in the text of its module.
fn listed(module: &str) -> BTreeSet<Guess<'_>> {
    let table = between(module, "const TABLE", "\n];");

    let mut guesses = BTreeSet::new();
    for row in table.split("Row {").skip(1) {
        let names = between(row, "\"", "\"").split_whitespace().filter(|it| *it != "\\");
        for kind in between(row, "&[", "]").split(',').map(str::trim).filter(|it| !it.is_empty()) {
            guesses.extend(names.clone().map(|name| Guess { kind, name }));
        }
    }
    guesses
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect("the table has its usual form");
    rest.split_once(end).expect("the table has its usual form").0
}

fn differences(module: &str) -> Vec<String> {
    let listed = listed(module);
    let pinned = pinned();

    let added = listed.difference(&pinned).map(|it| format!("{} is a new {}", it.name, it.kind));
    let lost = pinned.difference(&listed).map(|it| format!("{} is no {}", it.name, it.kind));
    added.chain(lost).collect()
}

#[test]
fn the_table_of_programs_is_frozen() {
    report(differences(TABLE));
}

#[test]
fn a_change_of_the_table_is_detected() {
    let changed = TABLE.replace("\"find rmdir\"", "\"find trash\"");

    assert_eq!(differences(&changed), ["trash is a new Pruner", "rmdir is no Pruner"]);
}

/// Returns whether a line tests the name of a process against a literal.
fn compares_name(line: &str) -> bool {
    let code = code(line);
    let has_name = [".name", "::name(", "program "].iter().any(|it| code.contains(it));
    let has_test =
        ["==", "!=", "_with(", "contains(", "matches!("].iter().any(|it| code.contains(it));
    has_name && has_test && code.contains('"')
}

#[test]
fn only_the_table_tells_programs_apart() {
    let mut problems = Vec::new();
    for source in ["src/procfs", "src/mount"].into_iter().flat_map(sources) {
        let lines = super::threads::product_code(&source).lines().enumerate();
        for (index, _) in lines.filter(|(_, line)| compares_name(line)) {
            problems.push(format!("{}:{}: tests a program's name", source.name(), index + 1));
        }
    }
    report(problems);
}

#[test]
fn a_test_of_a_name_is_detected() {
    assert!(compares_name("procfs::name(pid).is_some_and(|it| it == \"patch\")"));
    assert!(compares_name("self.name == \"rsync\" && self.parent == 1"));
    assert!(compares_name("matches!(&*process.name, \"cp\" | \"mv\")"));
    assert!(!compares_name("procfs::name(thread).is_some_and(|it| it == known.name)"));
}
