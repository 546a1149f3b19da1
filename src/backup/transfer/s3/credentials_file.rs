//! The syntax of the credentials file: `NAME=value` lines, as in a shell's script for restic, or
//! under the headings of profiles, as the AWS CLI writes them.

use crate::util::input;
use ini_roundtrip::{Item, Parser};
use std::collections::BTreeSet;

/// One `NAME=value`.
pub(super) struct Entry {
    /// The number of its line. The first is 1.
    pub number: usize,
    /// In upper case.
    pub name: String,
    pub value: String,
    /// Whether the value is a command or a variable for a shell to replace.
    pub needs_shell: bool,
}

/// Returns the entries above the first heading, and those of one profile: `wanted`, or else the
/// only one, or else `default`.
pub(super) fn parse(text: &str, wanted: Option<&str>) -> Result<Vec<Entry>, String> {
    // The parser takes an indented comment or heading for a name.
    let text = Vec::from_iter(input::lines(text)).join("\n");
    let items = Vec::from_iter(Parser::new(&text).filter(|item| *item != Item::SectionEnd));
    let profile = choose(&items.iter().filter_map(heading).collect(), wanted)?;

    let mut entries = Vec::new();
    let mut applies = true;
    for (item, number) in items.iter().zip(1..) {
        match item {
            Item::Section { .. } => applies = heading(item) == profile,
            Item::Blank { .. } | Item::Comment { .. } => {}
            Item::Property { .. } if !applies => {}
            Item::Property { key, val: Some(value), raw } => {
                entries.push(entry(number, key, value, raw));
            }
            _ => return Err(unknown(number)),
        }
    }
    Ok(entries)
}

/// Returns the reason for refusing a line. The line itself may be a secret.
pub(super) fn unknown(number: usize) -> String {
    format!("line {number} is not a known setting of the form AWS_ACCESS_KEY_ID=...")
}

fn heading<'a>(item: &Item<'a>) -> Option<&'a str> {
    let Item::Section { name, .. } = *item else { return None };
    Some(name.strip_prefix("profile ").unwrap_or(name))
}

fn choose<'a>(
    profiles: &BTreeSet<&'a str>,
    wanted: Option<&'a str>,
) -> Result<Option<&'a str>, String> {
    match wanted {
        _ if profiles.is_empty() => Ok(None),
        Some(name) if profiles.contains(name) => Ok(wanted),
        Some(name) => Err(format!("the file lacks the profile {name:?}, which AWS_PROFILE names")),
        None if profiles.len() == 1 => Ok(profiles.first().copied()),
        None if profiles.contains("default") => Ok(Some("default")),
        None => {
            Err("the file has several profiles and no [default]: keep one, or set AWS_PROFILE \
                     in the environment"
                .into())
        }
    }
}

fn entry(number: usize, key: &str, written: &str, line: &str) -> Entry {
    let name = match key.split_once([' ', '\t']) {
        Some(("export", name)) => name.trim_start(),
        _ => key,
    };
    // A blank after the `=` makes a `#` the start of a comment.
    let value = unquote(line.split_once('=').map_or(written, |(_, value)| value));

    // Elsewhere a `$` can be part of a secret.
    let is_name = |it: &str| it.chars().all(|it| matches!(it, 'A'..='Z' | '0'..='9' | '_'));
    let is_replaced =
        value.strip_prefix('$').is_some_and(|it| it.starts_with(['(', '{']) || is_name(it))
            || value.starts_with('`') && value.ends_with('`');
    let needs_shell = is_replaced && !written.starts_with('\'');
    Entry { number, name: name.to_ascii_uppercase(), value: value.into(), needs_shell }
}

/// Removes the blanks and quotes around a value, and a comment after it.
fn unquote(value: &str) -> &str {
    let quoted = ['"', '\'']
        .iter()
        .find_map(|quote| value.trim_start().strip_prefix(*quote)?.split_once(*quote));
    let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
    quoted.map_or_else(|| value[..comment.unwrap_or(value.len())].trim(), |(inner, _)| inner)
}
