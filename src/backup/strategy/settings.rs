//! The settings of a strategy. Each has one row, from which the parser, the syntax and the
//! documentation take all that they know of it.

use super::task::Task;
use super::values;
use crate::util::units::duration;

/// The name of one setting. `docs/reference/backup-strategies.md` says what each means.
pub struct Key {
    pub name: &'static str,
    /// A valid example value.
    #[cfg_attr(not(feature = "testing"), expect(dead_code, reason = "the tests parse it"))]
    pub example: &'static str,
    /// Whether the setting may be given more than once.
    pub repeats: bool,
}

/// The declaration of one setting.
pub(super) struct Row {
    pub key: Key,
    pub value: Value,
    /// Whether it only limits a walk, so that in a `command` its name is an argument.
    pub is_of_walk: bool,
}

/// The kind of a setting's value, with the way in which it gets into a task.
pub(super) enum Value {
    Switch(fn(&mut Task) -> &mut bool),
    /// A shell command.
    Command(fn(&mut Task) -> &mut Option<String>),
    /// A file name or a pattern, in which blanks and `#` may occur.
    Path(Setter),
    /// Words that may contain `=`.
    Rules(Setter),
    Text(Setter),
}

/// Parses and stores a value. The error describes the valid values.
type Setter = fn(&mut Task, &str) -> Result<(), String>;

const ROWS: &[Row] = &[
    row(
        "kind",
        "auto",
        Value::Text(|task, value| {
            task.strategy.kind = values::kind(value)?;
            Ok(())
        }),
    ),
    row(
        "path",
        "/srv/app",
        Value::Path(|task, value| {
            task.strategy.paths.push(values::path(value)?);
            Ok(())
        }),
    )
    .repeatable(),
    row("command", "pg_dump app", Value::Command(|task| &mut task.strategy.command)),
    row(
        "name",
        "roles",
        Value::Text(|task, value| {
            super::name::check(value)?;
            task.name = value.to_owned();
            Ok(())
        }),
    ),
    row(
        "exclude",
        "*.tmp",
        Value::Path(|task, value| {
            task.strategy.exclude.push(values::exclude(value)?);
            Ok(())
        }),
    )
    .repeatable(),
    row(
        "exclude_file",
        "/etc/backup.exclude",
        Value::Path(|task, value| task.strategy.walk.add_exclude_file(value)),
    )
    .repeatable()
    .of_walk(),
    row(
        "exclude_syntax",
        "restic",
        Value::Text(|task, value| {
            task.strategy.walk.has_restic_syntax = values::is_restic_syntax(value)?;
            Ok(())
        }),
    )
    .of_walk(),
    row("exclude_caches", "yes", Value::Switch(|task| &mut task.strategy.walk.exclude_caches))
        .of_walk(),
    row(
        "exclude_if_present",
        ".nobackup",
        Value::Path(|task, value| task.strategy.walk.add_tag(value)),
    )
    .repeatable()
    .of_walk(),
    row("one_file_system", "yes", Value::Switch(|task| &mut task.strategy.walk.one_file_system))
        .of_walk(),
    row(
        "period",
        "1d at 02:00",
        Value::Text(|task, value| {
            task.strategy.period = Some(value.parse()?);
            Ok(())
        }),
    ),
    row(
        "jitter",
        "30m",
        Value::Text(|task, value| {
            task.strategy.jitter = duration(value).map_err(|why| format!("jitter: {why}"))?;
            Ok(())
        }),
    ),
    row(
        "lock",
        super::DEFAULT_LOCK,
        Value::Path(|task, value| {
            task.strategy.lock = values::lock(value)?;
            Ok(())
        }),
    ),
    row(
        "copies",
        "2",
        Value::Text(|task, value| {
            task.strategy.copies = Some(values::copies(value)?);
            Ok(())
        }),
    ),
    row(
        "bandwidth",
        "10MiB/s, 22:00-06:00 unlimited",
        Value::Text(|task, value| {
            task.strategy.bandwidth = Some(value.parse()?);
            Ok(())
        }),
    ),
    row(
        "keep",
        "daily 7, weekly 4, within 2d",
        Value::Rules(|task, value| {
            task.strategy.keep = values::keep(value)?;
            Ok(())
        }),
    ),
    row(
        "alarm",
        "26h",
        Value::Text(|task, value| {
            task.strategy.alarm = Some(values::alarm(value)?);
            Ok(())
        }),
    ),
    row(
        "notify",
        "mail -s \"$KEEPFS_ALARM\" root < /dev/null",
        Value::Command(|task| &mut task.strategy.notify),
    ),
    row(
        "drill",
        "1w at sun 05:00",
        Value::Text(|task, value| {
            task.strategy.drill = Some(value.parse().map_err(|why| format!("drill: {why}"))?);
            Ok(())
        }),
    ),
    row("check", "pg_restore -l > /dev/null", Value::Command(|task| &mut task.strategy.check)),
    row(
        "key",
        "host",
        Value::Text(|task, value| {
            task.strategy.key = values::key_owner(value)?;
            Ok(())
        }),
    ),
    row(
        "expand",
        "tar",
        Value::Text(|task, value| {
            values::check_archive_format(value)?;
            task.strategy.form.expands = true;
            Ok(())
        }),
    ),
    row(
        "compression",
        "9",
        Value::Text(|task, value| {
            task.strategy.form.compression = Some(values::compression(value)?);
            Ok(())
        }),
    ),
    row("before", "zfs snapshot tank/srv@keepfs", Value::Command(|task| &mut task.strategy.before)),
    row("after", "zfs destroy tank/srv@keepfs", Value::Command(|task| &mut task.strategy.after)),
    row(
        "failed",
        "logger -p err \"$KEEPFS_ERROR\"",
        Value::Command(|task| &mut task.strategy.failed),
    ),
    row(
        "timeout",
        "6h",
        Value::Text(|task, value| {
            task.strategy.timeouts = values::timeouts(value)?;
            Ok(())
        }),
    ),
    row(
        "size_check",
        "no",
        Value::Text(|task, value| {
            task.strategy.form.skips_size_check = !values::switch("size_check", value)?;
            Ok(())
        }),
    ),
    row("verify", "yes", Value::Switch(|task| &mut task.strategy.verifies)),
];

/// All settings.
pub const KEYS: &[Key] = &{
    let mut keys = [const { Key { name: "", example: "", repeats: false } }; ROWS.len()];
    let mut index = 0;
    while index < ROWS.len() {
        keys[index] = Key { ..ROWS[index].key };
        index += 1;
    }
    keys
};

const fn row(name: &'static str, example: &'static str, value: Value) -> Row {
    Row { key: Key { name, example, repeats: false }, value, is_of_walk: false }
}

impl Row {
    pub fn named(name: &str) -> Option<&'static Row> {
        ROWS.iter().find(|row| row.key.name == name)
    }

    const fn repeatable(mut self) -> Row {
        self.key.repeats = true;
        self
    }

    const fn of_walk(mut self) -> Row {
        self.is_of_walk = true;
        self
    }
}

impl Task {
    /// Applies one setting. The error describes the valid values.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        if value.is_empty() {
            return Err(format!("{key} has no value"));
        }

        match Row::named(key).ok_or_else(|| unknown(key))?.value {
            Value::Switch(field) => *field(self) = values::switch(key, value)?,
            Value::Command(field) => *field(self) = Some(value.to_owned()),
            Value::Path(set) | Value::Rules(set) | Value::Text(set) => set(self, value)?,
        }
        Ok(())
    }
}

fn unknown(key: &str) -> String {
    let known = Vec::from_iter(KEYS.iter().map(|key| key.name)).join(", ");
    format!("there is no key \"{}\" among the known keys; these are: {known}", key.escape_debug())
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
