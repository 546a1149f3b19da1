//! Parses the values of those settings that have no module of their own. Each error describes the
//! valid values.

use super::{Keep, KeyOwner, Kind, Timeouts, path_pattern};
use crate::limits::REPLICAS_MAX;
use crate::util::units::duration;
use ignore::gitignore::GitignoreBuilder;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

pub(super) fn invalid(key: &str, expected: &str, value: &str) -> String {
    format!("{key} is {expected}, not {}", value.escape_debug())
}

pub(super) fn switch(key: &str, value: &str) -> Result<bool, String> {
    match value.to_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(invalid(key, "yes or no", value)),
    }
}

pub(super) fn kind(value: &str) -> Result<Kind, String> {
    Kind::named(&value.to_lowercase())
        .ok_or_else(|| invalid("kind", "full, increment or auto", value))
}

pub(super) fn path(value: &str) -> Result<PathBuf, String> {
    path_pattern::check(value).map_err(|why| format!("path: {why}"))?;

    let path = Path::new(value);
    let is_plain = |part| matches!(part, Component::RootDir | Component::Normal(_));
    if !path.is_absolute() || !path.components().all(is_plain) {
        return Err(format!(
            "path must be absolute and without `..`, not {}",
            value.escape_debug()
        ));
    }
    Ok(path.components().collect())
}

pub(super) fn exclude(value: &str) -> Result<String, String> {
    path_pattern::check(value).map_err(|why| format!("exclude: {why}"))?;
    GitignoreBuilder::new("/").add_line(None, value).map_err(|why| format!("exclude: {why}"))?;
    Ok(value.to_owned())
}

pub(super) fn is_restic_syntax(value: &str) -> Result<bool, String> {
    match value.to_lowercase().as_str() {
        "keepfs" => Ok(false),
        "restic" => Ok(true),
        _ => Err(invalid("exclude_syntax", "keepfs or restic", value)),
    }
}

pub(super) fn lock(value: &str) -> Result<Option<String>, String> {
    match value {
        _ if value.eq_ignore_ascii_case("none") => Ok(None),
        _ if value.starts_with('/') => Ok(Some(value.to_owned())),
        _ => Err("lock is a path in the tree, such as /backup/lock, or none".into()),
    }
}

pub(super) fn copies(value: &str) -> Result<usize, String> {
    let copies = value.parse().ok().filter(|copies| (1..=REPLICAS_MAX).contains(copies));
    copies.ok_or_else(|| format!("copies is a number from 1 to {REPLICAS_MAX}"))
}

pub(super) fn keep(value: &str) -> Result<Option<Keep>, String> {
    if value.eq_ignore_ascii_case("all") { Ok(None) } else { value.parse().map(Some) }
}

pub(super) fn key_owner(value: &str) -> Result<KeyOwner, String> {
    match value.to_lowercase().as_str() {
        "cluster" => Ok(KeyOwner::Cluster),
        "host" => Ok(KeyOwner::Host),
        _ => Err(invalid("key", "cluster or host", value)),
    }
}

pub(super) fn check_archive_format(value: &str) -> Result<(), String> {
    if value.eq_ignore_ascii_case("tar") { Ok(()) } else { Err("expand supports only tar".into()) }
}

pub(super) fn compression(value: &str) -> Result<i32, String> {
    let level = value.parse().ok().filter(|level| (1..=19).contains(level));
    let level = level.or(value.eq_ignore_ascii_case("none").then_some(0));
    level.ok_or_else(|| "compression is none, or a number from 1 to 19".to_owned())
}

pub(super) fn alarm(value: &str) -> Result<Duration, String> {
    match value.eq_ignore_ascii_case("none") {
        true => Ok(super::NO_ALARM),
        false => duration(value).map_err(|why| format!("alarm: {why}; for no alarm, write `none`")),
    }
}

/// Parses a `timeout` value, which sets the limit for both the run and its hooks.
pub(super) fn timeouts(value: &str) -> Result<Timeouts, String> {
    if value.eq_ignore_ascii_case("none") {
        return Ok(Timeouts { run: None, hook: None });
    }
    match duration(value).map_err(|why| format!("timeout: {why}"))? {
        limit if limit.is_zero() => {
            Err("timeout must be more than 0; for no limit, write `none`".into())
        }
        limit => Ok(Timeouts { run: Some(limit), hook: Some(limit) }),
    }
}
