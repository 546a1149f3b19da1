//! The help, which lists the commands by task, and the answers to an invalid command line.

mod guesses;
mod wrap;

use crate::report::problems::Verdict;
use clap::Command;
use clap::error::ErrorKind;
use std::io::{self, IsTerminal, Write};

/// The commands for one task.
struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: [Group; 6] = [
    Group {
        heading: "Set up and run",
        commands: &["init", "serve", "mount", "stop", "config", "zookeeper"],
    },
    Group {
        heading: "Work with files",
        commands: &["file", "role", "wait", "watch", "watchers", "history"],
    },
    Group {
        heading: "Take locks and run jobs",
        commands: &["lock", "once", "elect", "locks", "unlock"],
    },
    Group { heading: "Back up and restore", commands: &["backup", "tree", "undo", "recover"] },
    Group { heading: "Manage the cluster", commands: &["member", "token", "key", "limits"] },
    Group {
        heading: "Monitor and diagnose",
        commands: &["status", "console", "sessions", "doctor", "debug"],
    },
];

/// Prints the help, version or mistake that `error` stands for, and exits.
pub(super) fn exit(mut error: clap::Error) -> ! {
    use ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand};
    if !matches!(error.kind(), DisplayHelp | DisplayHelpOnMissingArgumentOrSubcommand) {
        let first = std::env::args_os().nth(1).unwrap_or_default();
        guesses::improve(&mut error, &first.to_string_lossy());

        // A monitor would take the usual code, 2, for a critical cluster.
        if first == "status" && std::env::args_os().any(|word| word == "--check") {
            super::print_line(format_args!("{}: invalid arguments", Verdict::Unknown.word()));
            let _ = error.print();
            std::process::exit(Verdict::Unknown as i32);
        }
        error.exit();
    }

    if error.use_stderr() {
        print(io::stderr(), &error)
    } else {
        print(io::stdout(), &error)
    }
    std::process::exit(error.exit_code())
}

fn print(mut to: impl Write + IsTerminal, help: &clap::Error) {
    let has_styles = to.is_terminal()
        && std::env::var_os("NO_COLOR").is_none()
        && std::env::var_os("TERM").is_some_and(|term| term != "dumb");

    let text = if has_styles { help.render().ansi().to_string() } else { help.to_string() };
    let _ = to.write_all(wrap::fit(&text).as_bytes());
}

/// Returns `root` with a help text that groups its subcommands. One that is also in a family, as
/// `cat` is in `file`, is listed only there.
pub(super) fn grouped(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width =
        GROUPS.iter().flat_map(|it| it.commands).map(|it| it.len()).max().unwrap_or_default();

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for Group { heading, commands } in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in commands {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("a listed command exists and has a description");
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");

    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn thirty_commands_lead_to_all_others() {
        let root = crate::cli::Cli::command();
        let listed = Vec::from_iter(GROUPS.iter().flat_map(|group| group.commands).copied());
        assert!(listed.len() <= 30);

        let file = root.find_subcommand("file").unwrap();
        let footer = root.get_after_help().unwrap().to_string();
        for name in root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name) {
            let is_in_family = file.find_subcommand(name).is_some();
            let is_in_footer = footer.contains(&format!("keepfs {name} "));
            assert!(listed.contains(&name) || is_in_family || is_in_footer, "{name}");
        }
    }

    #[test]
    fn every_help_fits_80_columns_and_common_flags_have_one_letter() {
        let mut root = grouped(crate::cli::Cli::command());
        root.build();

        let mut pending = vec![root];
        while let Some(mut command) = pending.pop() {
            for help in [command.render_help(), command.render_long_help()] {
                let text = wrap::fit(&help.to_string());
                assert_eq!(text.lines().find(|line| line.chars().count() > 80), None);
            }

            for (long, short) in [("dry-run", 'n'), ("recursive", 'r'), ("timeout", 'w')] {
                let flag = command.get_arguments().find(|flag| flag.get_long() == Some(long));
                assert!(flag.is_none_or(|it| it.get_short() == Some(short)), "{command} --{long}");
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }
}
