//! Generates `docs/reference/commands.md` from the commands' `--help`.

use super::{assert_current, output_of, paragraph, table};

const INTRODUCTION: &str = "\
# Commands

`keepfs --help` lists the commands by task. `keepfs COMMAND --help` and `man keepfs-COMMAND` have
each one's details and examples. `man mount.keepfs` describes `mount -t keepfs`.

";
const SHARED_INTRODUCTION: &str = "\
## Shared options

Many commands have these options. One that takes a path uses that path's mount by default.
A path from the tree's root, as `history` prints it, works unless its first name is also in this
host's `/`. With several mounts, or such a name, add `--at`.

";
/// Their descriptions are taken from `keepfs backup`, which has all of them.
const SHARED_OPTIONS: [&str; 5] = ["--at", "--cluster", "--state", "--name", "--json"];
/// These subcommands inherit the option, so their help lists it.
const CLUSTER_EXCEPTIONS: &str = "`backup` refuses it for `schedule`, `store`, `forget`, \
    `delete`, `pause`, `resume`, `rebuild-catalog` and `key`.";
const EXIT_CODES: &str = "\
## Exit codes

| Code | Meaning |
|---|---|
| 0 | Success |
| 1 | Failure, a refused value, or a check has failed |
| 2 | The command line cannot be parsed, or the settings are invalid |
| 3 | The cluster refuses this host permanently, or has lost changes that this observer has seen |
| 32 | `mount -t keepfs` failed |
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

/// A command or subcommand.
struct Command {
    /// The words after `keepfs`.
    name: String,
    has_cluster_option: bool,
    section: String,
}

/// Returns the commands of `group` below `parent`, each followed by its subcommands.
fn commands(parent: &[&str], group: &Group) -> Vec<Command> {
    let mut all = Vec::new();
    for Entry { term, description } in &group.commands {
        let words = [parent, &[term]].concat();
        let help = Help::of(&words);
        all.push(Command {
            name: words[1..].join(" "),
            has_cluster_option: help.option("--cluster").is_some(),
            section: section(&words.join(" "), description, &help),
        });
        all.extend(help.groups.iter().flat_map(|group| commands(&words, group)));
    }
    all
}

/// Describes a command, without the options that it shares.
fn section(name: &str, summary: &str, help: &Help) -> String {
    let is_shared = |word| {
        ["--at", "--cluster", "--json", "--help"].contains(&word)
            || SHARED_OPTIONS.contains(&word) && help.option("--cluster").is_some()
    };
    let mut own = Vec::from_iter(help.arguments.iter().chain(&help.options));
    own.retain(|entry| !entry.term.split(' ').any(is_shared));

    let summary = paragraph(&format!("{}.", summary.trim_end_matches('.')));
    let mut text = format!("## {name}\n\n{summary}```text\n{}\n```\n\n", help.usage);
    if !own.is_empty() {
        let rows = own.iter().map(|it| [format!("`{}`", it.term), it.description.trim().into()]);
        text += &table(["Argument", "Description"], rows);
    }
    text
}

fn shared_options(commands: &[Command]) -> String {
    let help = Help::of(&["keepfs", "backup"]);
    let options = SHARED_OPTIONS.iter().map(|flag| help.option(flag).expect(flag));
    let rows = options.map(|it| [format!("`{}`", it.term), it.description.trim().into()]);

    let mut remote = Vec::from_iter(commands.iter().filter(|it| it.has_cluster_option));
    remote.dedup_by(|command, parent| command.name.starts_with(&format!("{} ", parent.name)));
    let names = Vec::from_iter(remote.iter().map(|it| format!("`{}`", it.name))).join(", ");
    let note = format!("Only these commands accept `--cluster`: {names}. {CLUSTER_EXCEPTIONS}");

    [SHARED_INTRODUCTION, &table(["Option", "Description"], rows), &paragraph(&note)].concat()
}

#[test]
fn the_page_is_current() {
    let groups = Help::of(&["keepfs"]).groups;
    let all = Vec::from_iter(groups.iter().flat_map(|group| commands(&["keepfs"], group)));

    let sections = String::from_iter(all.iter().map(|command| &*command.section));
    let page = [INTRODUCTION, &shared_options(&all), EXIT_CODES, "\n", &sections].concat();
    assert_current("commands.md", &page);
}
