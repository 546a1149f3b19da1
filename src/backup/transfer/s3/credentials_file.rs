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
    pub is_in_profile: bool,
}

/// Returns the entries above the first heading, and those of one profile: `wanted`, or else the
/// only one, or else `default`.
pub(super) fn parse(text: &str, wanted: Option<&str>) -> Result<Vec<Entry>, String> {
    let text = Vec::from_iter(input::lines(text).map(without_heading_comment)).join("\n");
    let items = Vec::from_iter(Parser::new(&text).filter(|item| *item != Item::SectionEnd));
    let profile = choose(&items.iter().filter_map(heading).collect(), wanted)?;

    let mut entries = Vec::new();
    let mut section = None;
    for (item, number) in items.iter().zip(1..) {
        match item {
            Item::Section { .. } => section = heading(item),
            Item::Blank { .. } | Item::Comment { .. } => {}
            Item::Property { .. } if section.is_some() && section != profile => {}
            Item::Property { key, val: None, .. } if key.starts_with("export ") => {}
            Item::Property { val: Some(value), .. } if has_second_setting(value) => {
                return Err(format!("line {number} has several settings: give each its own line"));
            }
            Item::Property { key, val: Some(value), .. } => {
                entries.push(entry(number, key, value, section.is_some()));
            }
            _ => return Err(unknown(number)),
        }
    }

    // Otherwise the profile logs in by a way that keepfs lacks, and the host's role would be used.
    let has = |name: &str| entries.iter().any(|it| it.name == name && !it.value.is_empty());
    match profile {
        Some(name) if !has("AWS_ACCESS_KEY_ID") || !has("AWS_SECRET_ACCESS_KEY") => {
            Err(format!("the profile {name:?} needs aws_access_key_id and aws_secret_access_key"))
        }
        _ => Ok(entries),
    }
}

/// Returns the reason for refusing a line. The line itself may be a secret.
pub(super) fn unknown(number: usize) -> String {
    format!("line {number} is not a known setting of the form AWS_ACCESS_KEY_ID=...")
}

fn without_heading_comment(line: &str) -> &str {
    line.find(']').filter(|_| line.starts_with('[')).map_or(line, |end| &line[..=end])
}

fn has_second_setting(value: &str) -> bool {
    let mut words = value.split([' ', '\t', ';']).skip(1).take_while(|it| !it.starts_with('#'));
    words.any(|word| word.starts_with("AWS_") && word.contains('='))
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
        None => Err("the file has several profiles and no [default]: set AWS_PROFILE".into()),
    }
}

fn entry(number: usize, key: &str, written: &str, is_in_profile: bool) -> Entry {
    let exported = key.strip_prefix("export").filter(|it| it.starts_with([' ', '\t']));
    let name = exported.unwrap_or(key).trim_start().to_ascii_uppercase();
    let value = unquote(written);

    // Only in a line for a shell is a `$` not part of the secret.
    let is_for_shell = written.starts_with('"') || exported.is_some() && !written.starts_with('\'');
    let needs_shell = is_for_shell && is_substitution(value) || value.contains("; export ");
    Entry { number, name, value: value.into(), needs_shell, is_in_profile }
}

fn is_substitution(value: &str) -> bool {
    let is_name = |it: &str| it.chars().all(|it| matches!(it, 'A'..='Z' | '0'..='9' | '_'));

    value.strip_prefix('$').is_some_and(|it| it.starts_with(['(', '{']) || is_name(it))
        || value.starts_with('`') && value.ends_with('`')
}

/// Removes the quotes around a value, and a comment after it. A secret can start with `#`.
fn unquote(value: &str) -> &str {
    if value.starts_with("# ") {
        return "";
    }

    let quoted =
        ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.split_once(*quote));
    let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
    quoted.map_or_else(|| value[..comment.unwrap_or(value.len())].trim_end(), |(inner, _)| inner)
}
