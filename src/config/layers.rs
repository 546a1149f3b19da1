//! Reads settings from the file and the environment. An invalid value is reported and skipped, so
//! that the remaining ones are still checked.

use super::{Config, Problems};
use crate::error::Error;
use crate::limits::SETTINGS_BYTES_MAX;
use crate::util::input;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use toml::de::{DeTable, ValueDeserializer};
use toml::{Table, Value};

/// The most errors listed for one file. A file with more is probably not a settings file.
const ERRORS_MAX: usize = 30;

/// Returns the valid settings of a file. Errors name the line but do not quote it: it may hold a
/// secret.
pub(super) fn from_file(path: &Path, problems: &mut Problems) -> Result<Table, Error> {
    let text = input::read_text(path, SETTINGS_BYTES_MAX).map_err(Error::file("read", path))?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let starts: Vec<usize> = text.match_indices('\n').map(|(at, _)| at + 1).collect();
    let line_at = |offset: usize| 1 + starts.partition_point(|start| *start <= offset);
    let (entries, errors) = DeTable::parse_recoverable(&text);
    let mut line_errors = BTreeMap::new();
    for error in errors {
        let line = line_at(error.span().map_or(0, |span| span.start));
        line_errors.entry(line).or_insert_with(|| error.message().to_owned());
    }
    let mut layer = Table::new();
    for (key, value) in entries.into_inner() {
        let first = line_at(key.span().start);
        let last = line_at(value.span().end).max(first);
        let name = key.into_inner().into_owned();
        if line_errors.range(first..=last).next().is_some() {
            continue;
        }
        let value = Value::deserialize(ValueDeserializer::from(value));
        match value
            .map_err(|error| error.message().to_owned())
            .and_then(|it| check_value(&name, it))
        {
            Ok(value) => drop(layer.insert(name, value)),
            Err(why) if Config::has(&name) => {
                drop(line_errors.insert(first, format!("{name}: {why}")))
            }
            Err(why) => drop(line_errors.insert(first, why)),
        }
    }
    // A syntax error may hide the settings after it. Mark them, so that they are not reported as
    // missing.
    let names = text.lines().filter_map(|line| line.split(['=', ':']).next()).map(str::trim);
    for name in names.filter(|name| !line_errors.is_empty() && Config::has(name)) {
        if !layer.contains_key(name) {
            problems.mark(name);
        }
    }
    for (line, why) in line_errors.iter().take(ERRORS_MAX) {
        problems.add("", format!("{}, line {line}: {why}", path.display()));
    }
    if line_errors.len() > ERRORS_MAX {
        problems
            .add("", format!("{}: {} more errors", path.display(), line_errors.len() - ERRORS_MAX));
    }
    Ok(layer)
}

/// Reads `KEEPFS_OP_TIMEOUT=5s` as `op_timeout = "5s"`. Variables that name no setting are skipped.
pub(super) fn from_environment(
    variables: impl Iterator<Item = (String, String)>,
    problems: &mut Problems,
) -> Table {
    let mut layer = Table::new();
    for (variable, text) in variables {
        let name = variable.strip_prefix("KEEPFS_").map(str::to_ascii_lowercase);
        let Some(name) = name.filter(|name| Config::has(name)) else { continue };
        match parse_value(&name, &text).map(|value| check_value(&name, value)) {
            Ok(Ok(value)) => drop(layer.insert(name, value)),
            Ok(Err(why)) => problems.add(&name, format!("{variable}={text}: {why}")),
            Err(expected) => problems.add(&name, format!("{variable}={text} is not {expected}")),
        }
    }
    layer
}

/// Returns the defaults that the systemd units change. Unlike a setting's own variable, they do not
/// override the file.
pub(super) fn unit_defaults(variables: &[(String, String)]) -> Table {
    let is_set = variables.contains(&("KEEPFS_PERSISTENT_MOUNT_DEFAULT".into(), "true".into()));
    Table::from_iter(is_set.then(|| ("persistent_mount".to_owned(), true.into())))
}

/// Converts text to a setting's TOML type. The error describes the expected type. List items are
/// separated by commas.
fn parse_value(name: &str, text: &str) -> Result<Value, &'static str> {
    match (name, Config::default().table().get(name)) {
        ("allow_other", _) | (_, Some(Value::Boolean(_))) => match &*text.trim().to_lowercase() {
            "true" | "yes" | "on" | "1" => Ok(true.into()),
            "false" | "no" | "off" | "0" => Ok(false.into()),
            _ => Err("true or false"),
        },
        (_, Some(Value::Integer(_))) => {
            text.trim().parse().map(Value::Integer).or(Err("a whole number"))
        }
        (_, Some(Value::Array(_))) => Ok(Value::Array(text.split(',').map(Value::from).collect())),
        _ => Ok(text.into()),
    }
}

/// Returns the value if the setting exists and accepts it. Strings are converted as they are in the
/// environment.
fn check_value(name: &str, value: Value) -> Result<Value, String> {
    if !Config::has(name) {
        // Anything but a plain word may be a pasted secret.
        let is_plain = name.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c));
        let name = if is_plain { name } else { "of this name" };
        return Err(format!("there is no setting {name}; `keepfs config` lists them"));
    }
    let value = match value {
        Value::String(text) => {
            parse_value(name, &text).map_err(|expected| format!("write {expected}"))?
        }
        Value::Integer(port) if name == "http" => port.to_string().into(),
        other => other,
    };
    let alone = Table::from_iter([(name.to_owned(), value.clone())]);
    alone.try_into::<Config>().map(|_| value).map_err(|error| error.message().to_owned())
}
