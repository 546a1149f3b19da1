//! Generates `docs/reference/commands.md` from the commands' `--help`.

use super::{assert_current, escape, output_of, paragraph};
use std::collections::HashMap;

const INTRODUCTION: &str = "\
# Commands

`keepfs --help` lists the commands by task. `keepfs COMMAND --help` and `man keepfs-COMMAND` have
each one's synopsis, details and examples. `man mount.keepfs` describes `mount -t keepfs`.
Arguments are listed in their order, and those in brackets are optional.

";
const SHARED_INTRODUCTION: &str = "\
## Shared options

Many commands have these options. One that takes a path uses that path's mount by default.
A path from the tree's root, as `history` prints it, works unless its first name is also in this
host's `/`. With several mounts, or such a name, add `--at`.

";
/// Their descriptions are taken from `keepfs backup`, which has all of them.
const SHARED_OPTIONS: [&str; 5] = ["--at", "--cluster", "--state", "--name", "--json"];
/// The commands that `keepfs --help` shows only among its examples.
const UNLISTED: [&str; 3] = ["playground", "up", "install"];
/// These subcommands inherit the option, so their help lists it.
const CLUSTER_EXCEPTIONS: &str = "`backup` refuses it for `schedule`, `store`, `forget`, \
    `delete`, `free`, `pause`, `resume`, `rebuild-catalog` and `key`.";
const EXIT_CODES: &str = "\
## Exit codes

| Code | Meaning |
|---|---|
| 0 | Success |
| 1 | Failure, a refused value, or a check has failed |
| 2 | The command line cannot be parsed, or the settings are invalid |
| 3 | The cluster refuses this host permanently, or has lost changes that this observer has seen |
| 32 | `mount -t keepfs` failed |
| 66 | No selected snapshot has the path (`backup restore`) |
| 70 | A daemon panicked |
| 75 | The lock is held (`lock`), or the timeout expired (`wait`) |
| 76 | A job lost its lock, or the host that ran it died (`once`) |
| 77 | A job, `wait` or `watch` has no mount, daemon, quorum or permission |
| 126, 127 | The command of a job or of `watch` cannot be run, or was not found |

Otherwise, `lock` and `once` exit with the code of their command. `status` and `doctor` fail only
for some problems. Use [`status --check`](../operations/monitoring.md#health-checks-in-scripts) to
test for all.
";
/// In a list, clap indents a term by less than this, and a description below it by at least this.
const DESCRIPTION_INDENT: usize = 10;

/// The lists of one `--help`.
pub struct Help {
    usage: String,
    groups: Vec<Group>,
    arguments: Vec<Entry>,
    options: Vec<Entry>,
}

/// The subcommands under one heading. The top level has a heading for each task.
struct Group {
    commands: Vec<Entry>,
}

/// A subcommand, argument or option.
#[derive(PartialEq, Eq, Hash)]
pub struct Entry {
    term: String,
    description: String,
}

impl Help {
    pub fn of(command: &[&str]) -> Help {
        let text = output_of(&[command, &["--help"]].concat());
        let (_, usage) = text.split_once("\nUsage: ").expect("a usage line");
        let (usage, mut rest) = usage.split_once("\n\n").expect("a list of options");

        let mut groups = Vec::new();
        while let Some(heading) = rest.split_inclusive('\n').next()
            && !["Arguments:\n", "Options:\n"].contains(&heading)
        {
            let mut commands = take_list(&mut rest, heading);
            commands.retain(|entry| entry.term != "help");
            groups.push(Group { commands });
        }

        let arguments = take_list(&mut rest, "Arguments:\n");
        Help { usage: usage.into(), arguments, groups, options: take_list(&mut rest, "Options:\n") }
    }

    /// Returns the option that has `flag` as its name or alias.
    pub fn option(&self, flag: &str) -> Option<&Entry> {
        self.options.iter().find(|entry| {
            entry.term.split(' ').any(|word| word == flag)
                || entry.description.contains(&format!("[alias: {flag}]"))
        })
    }
}

/// Removes the list under `heading` from the start of `text`, and returns its entries.
fn take_list(text: &mut &str, heading: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let Some(list) = text.strip_prefix(heading) else { return entries };
    *text = list;
    for line in list.split_inclusive('\n').take_while(|line| line.starts_with([' ', '\n'])) {
        *text = &text[line.len()..];
        let (indent, words) = (line.len() - line.trim_start().len(), line.trim());
        if words.is_empty() {
            continue;
        }
        if indent < DESCRIPTION_INDENT {
            let (term, description) = words.split_once("  ").unwrap_or((words, ""));
            entries.push(Entry { term: term.into(), description: description.trim().into() });
        } else {
            entries.last_mut().expect("a term").description += &format!(" {words}");
        }
    }
    entries
}

impl Entry {
    /// Formats it as an item of a list, with a nested one for the values that clap explains.
    fn item(&self) -> String {
        let description = escape(self.description.trim());
        let description = match description.split_once(" Possible values: - ") {
            None => description,
            Some((text, rest)) => {
                let at = rest.find(" [default: ").unwrap_or(rest.len());
                let (values, default) = rest.split_at(at);
                let values = Vec::from_iter(values.split_whitespace()).join(" ");
                format!("{text}{default}\n  - {}", values.replace(" - ", "\n  - "))
            }
        };

        format!("- `{}`: {description}\n", self.term)
    }
}

/// A command or subcommand.
struct Command {
    /// The words after `keepfs`.
    name: String,
    summary: String,
    help: Help,
}

/// Returns the commands of `group` below `parent`, each followed by its subcommands.
fn commands(parent: &[&str], group: &Group) -> Vec<Command> {
    let mut all = Vec::new();
    for Entry { term, description } in &group.commands {
        let words = [parent, &[term]].concat();
        let help = Help::of(&words);
        let below = Vec::from_iter(help.groups.iter().flat_map(|group| commands(&words, group)));

        all.push(Command { name: words[1..].join(" "), summary: description.clone(), help });
        all.extend(below);
    }
    all
}

impl Command {
    fn has_cluster_option(&self) -> bool {
        self.help.option("--cluster").is_some()
    }

    /// Returns its arguments, and the options that it does not share with many commands.
    fn own_entries(&self) -> Vec<&Entry> {
        let is_shared = |word| {
            ["--at", "--cluster", "--json", "--help"].contains(&word)
                || SHARED_OPTIONS.contains(&word) && self.has_cluster_option()
        };

        let all = self.help.arguments.iter().chain(&self.help.options);
        all.filter(|entry| !entry.term.split(' ').any(is_shared)).collect()
    }

    /// Returns the usage as a block, unless it says no more than the list of the arguments.
    fn synopsis(&self) -> String {
        let usage = self.help.usage.replace(" [OPTIONS]", "");
        let arguments = self.help.arguments.iter().map(|it| format!(" {}", it.term));
        let plain = format!("keepfs {}{}", self.name, String::from_iter(arguments));
        if usage == plain || usage == plain + " <COMMAND>" {
            return String::new();
        }

        let lines = usage.lines().map(|line| format!("    {}\n", line.trim()));
        String::from_iter(lines) + "\n"
    }
}

/// Describes each command, unless it only leads to subcommands. An option that an earlier command
/// has too is not described again.
fn sections(commands: &[Command]) -> String {
    let mut first_use: HashMap<&Entry, &Command> = HashMap::new();
    let mut text = String::new();

    for command in commands {
        let entries = command.own_entries();
        if entries.is_empty() && !command.help.groups.is_empty() {
            continue;
        }

        let summary = paragraph(&format!("{}.", command.summary.trim_end_matches('.')));
        text += &format!("## keepfs {}\n\n{summary}{}", command.name, command.synopsis());
        for entry in &entries {
            let first = first_use.entry(entry).or_insert(command);
            if first.name != command.name && entry.term.starts_with('-') {
                text += &format!("- `{}`: As for `{}`\n", entry.term, first.name);
            } else {
                text += &entry.item();
            }
        }
        if !entries.is_empty() {
            text.push('\n');
        }
    }
    text
}

fn shared_options(commands: &[Command]) -> String {
    let help = Help::of(&["keepfs", "backup"]);
    let items = SHARED_OPTIONS.iter().map(|flag| help.option(flag).expect(flag).item());

    let mut remote = Vec::from_iter(commands.iter().filter(|it| it.has_cluster_option()));
    remote.dedup_by(|command, parent| command.name.starts_with(&format!("{} ", parent.name)));
    let names = Vec::from_iter(remote.iter().map(|it| format!("`{}`", it.name))).join(", ");
    let note = format!("Only these commands accept `--cluster`: {names}. {CLUSTER_EXCEPTIONS}");

    [SHARED_INTRODUCTION, &String::from_iter(items), "\n", &paragraph(&note)].concat()
}

/// Returns the entry that the list of commands would have for `name`.
fn unlisted_entry(name: &str) -> Entry {
    let help = output_of(&["keepfs", name, "--help"]);
    let summary = help.split("\n\n").next().expect("a help has a first paragraph");

    Entry {
        term: name.into(),
        description: summary.replace('\n', " ").trim_end_matches('.').into(),
    }
}

#[test]
fn the_page_is_current() {
    let mut groups = Help::of(&["keepfs"]).groups;
    groups[0].commands.extend(UNLISTED.map(unlisted_entry));
    let all = Vec::from_iter(groups.iter().flat_map(|group| commands(&["keepfs"], group)));

    let page = [INTRODUCTION, &shared_options(&all), EXIT_CODES, "\n", &sections(&all)].concat();
    assert_current("commands.md", &page);
}
