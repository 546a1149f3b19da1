//! The settings of a strategy: their names, descriptions and value parsers.

use super::path_pattern;
use super::task::Task;
use super::{KeyOwner, Kind, Strategy, Timeouts, WalkSettings};
use crate::limits::REPLICAS_MAX;
use crate::util::units::duration;
use ignore::gitignore::GitignoreBuilder;
use std::path::{Component, Path, PathBuf};

/// The documentation of one setting.
pub struct Key {
    pub name: &'static str,
    /// A valid example value.
    pub example: &'static str,
    pub meaning: &'static str,
    /// Whether the setting may be given more than once.
    pub repeats: bool,
}

/// All settings.
pub const KEYS: &[Key] = &[
    Key {
        name: "kind",
        example: "auto",
        meaning: "full reads every file, increment only changed files; auto chooses between them",
        repeats: false,
    },
    Key {
        name: "path",
        example: "/srv/app",
        meaning: "a file or directory to back up, recursively; may have wildcards",
        repeats: true,
    },
    Key {
        name: "command",
        example: "pg_dump app",
        meaning: "a command whose output is backed up if it succeeds; instead of paths",
        repeats: false,
    },
    Key {
        name: "name",
        example: "roles",
        meaning: "replaces the strategy's name for this task, and names its dump in restores",
        repeats: false,
    },
    Key {
        name: "exclude",
        example: "*.tmp",
        meaning: "a name, pattern, or absolute or relative path to leave out",
        repeats: true,
    },
    Key {
        name: "exclude_file",
        example: "/etc/backup.exclude",
        meaning: "a file on the node's host with one exclude pattern per line",
        repeats: true,
    },
    Key {
        name: "exclude_syntax",
        example: "restic",
        meaning: "restic: read each exclude_file as restic does [default: keepfs]",
        repeats: false,
    },
    Key {
        name: "exclude_caches",
        example: "yes",
        meaning: "yes: leave out the contents of directories with a CACHEDIR.TAG [default: no]",
        repeats: false,
    },
    Key {
        name: "exclude_if_present",
        example: ".nobackup",
        meaning: "leave out the contents of directories that have a file of this name",
        repeats: true,
    },
    Key {
        name: "one_file_system",
        example: "yes",
        meaning: "yes: leave out the contents of filesystems mounted below a path [default: no]",
        repeats: false,
    },
    Key {
        name: "period",
        example: "1d at 02:00",
        meaning: "how often to run: 30m, 1d at 02:00, 1w at sun 02:00, or cron: 0 2 * * 1-5",
        repeats: false,
    },
    Key {
        name: "jitter",
        example: "30m",
        meaning: "the maximum delay added to each run; it differs between nodes",
        repeats: false,
    },
    Key {
        name: "lock",
        example: super::DEFAULT_LOCK,
        meaning: "the lock directory where runs wait for each other, or none",
        repeats: false,
    },
    Key {
        name: "copies",
        example: "2",
        meaning: "how many replicas hold the node's backups [default: 3, or a majority if more]",
        repeats: false,
    },
    Key {
        name: "bandwidth",
        example: "10MiB/s, 22:00-06:00 unlimited",
        meaning: "the rate limit for sending backups to other replicas, optionally by time of day",
        repeats: false,
    },
    Key {
        name: "keep",
        example: "daily 7, weekly 4, within 2d",
        meaning: "which snapshots to keep: last, hourly, daily, weekly, monthly, yearly, within \
                 [default: all]",
        repeats: false,
    },
    Key {
        name: "alarm",
        example: "26h",
        meaning: "raise an alarm if the last good backup is older [default: based on the period]",
        repeats: false,
    },
    Key {
        name: "notify",
        example: "mail -s \"$KEEPFS_ALARM\" root < /dev/null",
        meaning: "a command that is run once when an alarm is raised",
        repeats: false,
    },
    Key {
        name: "drill",
        example: "1w at sun 05:00",
        meaning: "how often to read back a sample of the newest snapshot; all of it once a month",
        repeats: false,
    },
    Key {
        name: "check",
        example: "pg_restore -l > /dev/null",
        meaning: "a command that validates a drill's stream (on stdin) or MOUNT/$KEEPFS_FILES",
        repeats: false,
    },
    Key {
        name: "key",
        example: "host",
        meaning: "cluster: every replica can read the backups; host: only the one that runs them",
        repeats: false,
    },
    Key {
        name: "expand",
        example: "tar",
        meaning: "also store the members of a stream in this format as files",
        repeats: false,
    },
    Key {
        name: "compression",
        example: "9",
        meaning: "none, or a zstd level from 1 to 19; higher is smaller and slower [default: 1]",
        repeats: false,
    },
    Key {
        name: "before",
        example: "zfs snapshot tank/srv@keepfs",
        meaning: "a command before each run, under its lock; if it fails, so does the run",
        repeats: false,
    },
    Key {
        name: "after",
        example: "zfs destroy tank/srv@keepfs",
        meaning: "a command after each run, even a failed one; if it fails, so does the run",
        repeats: false,
    },
    Key {
        name: "failed",
        example: "logger -p err \"$KEEPFS_ERROR\"",
        meaning: "a command after each run that failed",
        repeats: false,
    },
    Key {
        name: "timeout",
        example: "6h",
        meaning: "the time limit of a run or hook, or none [default: 24h, 1h for a hook]",
        repeats: false,
    },
    Key {
        name: "verify",
        example: "yes",
        meaning: "yes: read the whole snapshot back before the run reports ok [default: no]",
        repeats: false,
    },
];

impl Task {
    /// Applies one setting. The error describes the valid values.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            _ if value.is_empty() => return Err(format!("{key} has no value")),
            "name" => self.name = super::name::check(value).map(|()| value.to_owned())?,
            "timeout" => self.timeouts = timeout(value)?,
            _ if WalkSettings::KEYS.contains(&key) => self.walk.set(key, value)?,
            _ => self.strategy.set(key, value)?,
        }
        Ok(())
    }
}

impl Strategy {
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let word = value.to_lowercase();
        let word = word.as_str();
        match key {
            "kind" => {
                self.kind = Kind::named(word).ok_or_else(|| {
                    format!("kind is full, increment or auto, not {}", value.escape_debug())
                })?;
            }
            "path" => self.paths.push(parse_path(value)?),
            "command" => self.command = Some(value.to_owned()),
            "exclude" => {
                path_pattern::check(value).map_err(|why| format!("exclude: {why}"))?;
                let mut patterns = GitignoreBuilder::new("/");
                patterns.add_line(None, value).map_err(|error| format!("exclude: {error}"))?;
                self.exclude.push(value.to_owned());
            }
            "period" => self.period = Some(value.parse()?),
            "jitter" => self.jitter = duration(value).map_err(|why| format!("jitter: {why}"))?,
            "alarm" => {
                self.alarm = Some(duration(value).map_err(|why| format!("alarm: {why}"))?);
            }
            "notify" => self.notify = Some(value.to_owned()),
            "drill" => self.drill = Some(value.parse().map_err(|why| format!("drill: {why}"))?),
            "check" => self.check = Some(value.to_owned()),
            "expand" if word == "tar" => self.form.expands = true,
            "expand" => return Err("expand supports only tar".into()),
            "compression" => self.form.compression = Some(parse_compression(word)?),
            "before" => self.before = Some(value.to_owned()),
            "after" => self.after = Some(value.to_owned()),
            "failed" => self.failed = Some(value.to_owned()),
            "verify" if ["yes", "true", "on"].contains(&word) => self.verifies = true,
            "verify" if ["no", "false", "off"].contains(&word) => self.verifies = false,
            "verify" => {
                return Err("verify is yes or no; use `drill` to verify on a schedule".into());
            }
            "lock" if word == "none" => self.lock = None,
            "lock" if value.starts_with('/') => self.lock = Some(value.to_owned()),
            "lock" => {
                return Err("lock is a path in the tree, such as /backup/lock, or none".into());
            }
            "copies" => {
                let copies =
                    value.parse().ok().filter(|copies| (1..=REPLICAS_MAX).contains(copies));
                let why = || format!("copies is a number from 1 to {REPLICAS_MAX}");
                self.copies = Some(copies.ok_or_else(why)?);
            }
            "bandwidth" => self.bandwidth = Some(value.parse()?),
            "keep" if word == "all" => self.keep = None,
            "keep" => self.keep = Some(value.parse()?),
            "key" if word == "cluster" => self.key = KeyOwner::Cluster,
            "key" if word == "host" => self.key = KeyOwner::Host,
            "key" => return Err(format!("key is cluster or host, not {}", value.escape_debug())),
            _ => {
                let known: Vec<_> = KEYS.iter().map(|key| key.name).collect();
                let (key, known) = (key.escape_debug(), known.join(", "));
                return Err(format!(
                    "there is no key \"{key}\" among the known keys; these are: {known}"
                ));
            }
        }
        Ok(())
    }
}

/// Parses a `timeout` value, which sets the limit for both the run and its hooks.
fn timeout(value: &str) -> Result<Timeouts, String> {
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

fn parse_path(value: &str) -> Result<PathBuf, String> {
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

fn parse_compression(value: &str) -> Result<i32, String> {
    let level = value.parse().ok().filter(|level| (1..=19).contains(level));
    let level = level.or((value == "none").then_some(0));
    level.ok_or_else(|| "compression is none, or a number from 1 to 19".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_accepts_its_example_and_rejects_invalid_values() {
        for key in KEYS {
            Task::defaults("x").set(key.name, key.example).unwrap();
            Task::defaults("x").set(key.name, "").unwrap_err();
        }
        for (key, value) in [
            ("kind", "ful"),
            ("path", "srv"),
            ("path", "/srv/../etc"),
            ("exclude", "[b-a]"),
            ("period", "often"),
            ("jitter", "-5m"),
            ("jitter", "1mo"),
            ("alarm", "old"),
            ("timeout", "0s"),
            ("drill", "5s"),
            ("lock", "backup"),
            ("copies", "0"),
            ("copies", "8"),
            ("bandwidth", "slow"),
            ("keep", "7 days"),
            ("key", "mine"),
            ("expand", "zip"),
            ("compression", "20"),
            ("verify", "1d"),
            ("kin", "full"),
            ("one_file_system", "maybe"),
            ("exclude_file", "~/excludes"),
            ("exclude_if_present", "a/b"),
        ] {
            assert!(Task::defaults("x").set(key, value).is_err(), "{key} = {value}");
        }
    }
}
