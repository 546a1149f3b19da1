//! Released settings are still read from the settings file and from `KEEPFS_*` variables.

use crate::api::lists;
use keepfs::config::{Config, Flags, unknown_variables};
use std::fs;
use std::path::Path;
use toml::{Table, Value};

/// Returns a value as it is written in an environment variable.
fn as_variable(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(as_variable).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

fn variables(given: &Table) -> Vec<(String, String)> {
    let name = |key: &str| format!("KEEPFS_{}", key.to_uppercase());
    given.iter().map(|(key, value)| (name(key), as_variable(value))).collect()
}

/// Loads the settings as a daemon does, and compares the result with what was given.
fn check(given: &Table, file: Option<&Path>, variables: Vec<(String, String)>) -> Option<String> {
    let loaded = match Config::load(file, variables.into_iter(), Flags::default()) {
        Ok(config) => Table::try_from(config).unwrap(),
        Err(error) => return Some(error.to_string()),
    };
    let (key, _) = given.iter().find(|(key, value)| loaded.get(*key) != Some(value))?;
    Some(format!("{key} is {:?}", loaded.get(key)))
}

#[test]
fn released_settings_take_effect() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut breaks = Vec::new();
    for line in lists::read("settings.txt") {
        let text = line.replace("; ", "\n");
        let given: Table = text.parse().unwrap();
        fs::write(file.path(), text).unwrap();
        let in_file = check(&given, Some(file.path()), Vec::new());
        breaks.extend(in_file.map(|problem| format!("`{line}` in the file: {problem}")));

        let names = variables(&given).into_iter().map(|(name, _)| (name.into(), "".into()));
        breaks.extend(unknown_variables(names).iter().map(|name| format!("{name} is unknown")));

        let in_environment = check(&given, None, variables(&given));
        breaks.extend(in_environment.map(|problem| format!("`{line}` as KEEPFS_*: {problem}")));
    }
    lists::assert_no_breaks(&breaks);
}
