//! Generates the reference pages of commands, settings, metrics and routes, and checks that the
//! pages in `docs/reference` are current.

mod commands;
mod metrics;
mod routes;
mod settings;

use crate::support::KEEPFS;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The command that rewrites the pages.
const UPDATE: &str = "KEEPFS_UPDATE_DOCS=1 cargo test --test clusters cli::reference";
const LINE_COLUMNS: usize = 100;

/// Fails unless the page `name` consists of `body`. With `KEEPFS_UPDATE_DOCS`, writes it instead.
fn assert_current(name: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(name);
    let generated = format!("<!-- Generated. To update: {UPDATE} -->\n\n{}\n", body.trim_end());
    if std::env::var_os("KEEPFS_UPDATE_DOCS").is_some() {
        return fs::write(&path, generated).unwrap();
    }
    let stored = fs::read_to_string(&path).unwrap_or_default();
    let difference = stored.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(
        stored == generated,
        "docs/reference/{name} is stale; to regenerate it, run\n    {UPDATE}\n\
         first difference (stored, generated): {difference:#?}"
    );
}

/// Runs the program under the name `words[0]`, in an empty environment, and returns its output.
fn output_of(words: &[&str]) -> String {
    let output = Command::new(KEEPFS).arg0(words[0]).args(&words[1..]).env_clear().output();
    let output = output.unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Escapes the characters that Markdown would interpret, except in code spans.
fn escape(text: &str) -> String {
    let escape_prose =
        |prose: &str| prose.replace('<', r"\<").replace('*', r"\*").replace('$', r"\$");
    let parts = text.split('`').enumerate();
    let parts = parts.map(|(at, part)| if at % 2 == 0 { escape_prose(part) } else { part.into() });
    parts.collect::<Vec<_>>().join("`")
}

/// Formats plain text as a wrapped paragraph, followed by an empty line.
fn paragraph(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in escape(text).split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= LINE_COLUMNS => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n\n"
}

/// Formats a table of plain-text cells, followed by an empty line.
fn table<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n{}|\n", heading.join(" | "), "|---".repeat(N));
    for row in rows {
        let cells = row.map(|cell| escape(&cell).replace('|', r"\|"));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text + "\n"
}
