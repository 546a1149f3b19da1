//! Generates `docs/reference/settings.md` from `keepfs config` and `keepfs serve --help`.

use super::commands::Help;
use super::{assert_current, output_of, paragraph};

const INTRODUCTION: &str = "\
# Settings

A daemon takes each setting from the first of these that has it:

1. The flag of `keepfs serve` that is shown below. `keepfs up` and `keepfs mount` have some of them.
2. The environment variable `KEEPFS_` plus its name in capitals, such as `KEEPFS_OP_TIMEOUT`.
   Separate the items of a list with commas.
3. The TOML file that `--config` or `KEEPFS_CONFIG` names. For `keepfs serve`, the default file is
   `/etc/keepfs.toml`.
4. The default.

`keepfs config` prints a sample file with [all settings](#all-settings), and `keepfs serve --check`
validates yours. A change needs a restart, except for what a
[reload](../operations/restarts.md#under-systemd) applies.

## Durations, sizes and times

Settings, backup strategies and flags share one syntax. Case matters only where noted.

| Kind | Examples |
|---|---|
| Duration | `200ms`, `90s`, `1h30m`, `1.5h`, `1 day`, `1w`, `daily`, `PT1H` |
| Size | `512`, `64KiB`, `10MB`, `1.5 GiB`, `10M`; a rate may end in `/s` |
| Time, in the host's zone | `02:00`, `2am`, `11:30 pm`, `noon`, `sun`, `Sunday` |

- `m` means minutes, except in `keep`, where it means months. The duration `1M` is rejected.
- Only `period`, `drill` and `keep` accept months (`mo`) and years.
- Flags shown as `SECS` also accept a bare number.
- `MB` is 1000² bytes; `MiB` and `M` are 1024². `Mb` and `Mbit` are rejected.
- A weekday alone means 00:00.

## Points in time

`history --since`, `undo --to` and `NODE@SNAPSHOT` read a time in the same way. They print the instant
that they understood on standard error. A time has at most 100 bytes.

| Form | Examples |
|---|---|
| A time of day, today | `14:30`, `14:30:05`, `2:30pm` |
| A date, with or without a time | `2026-12-24`, `2026-12-24 14:30`, `2026-12`, `yesterday 23:00`, `today` |
| With a zone | `2026-12-24Z`, `2026-12-24T14:30:05+01:00`, `14:30 UTC` |
| The output of `date`, in English | `Thu Dec 24 14:30:05 CET 2026`; also of `date -R`, `date -Ins` and `date +@%s` |
| An age | `10m`, `2 days ago`, `yesterday` (24 hours ago), `now` |

- A time without a zone is in the zone of the command (`TZ`). In a file or a path of the mount, it is
  in the daemon's. One that is spelled like a snapshot's name, `2026-12-24T13-30`, is in UTC.
- A month, day or minute means its start in the history. For backups it means all of it.
- These are refused: a time of day that has not come yet, a local time that a change of the clocks
  skipped or repeated, another zone's abbreviation, an unknown `TZ`, and dates such as `01/02/2026`.

## All settings

";

/// One entry of the sample file.
struct Setting {
    name: String,
    description: String,
    /// The value in TOML.
    value: String,
    is_default: bool,
}

impl Setting {
    fn parse(entry: &str) -> Setting {
        let lines: Vec<&str> = entry.lines().map(|line| line[1..].trim()).collect();
        let [description @ .., label, assignment] = &lines[..] else { panic!("{entry}") };
        let (name, value) = assignment.split_once(" = ").expect("NAME = VALUE");
        Setting {
            name: name.into(),
            description: description.join(" "),
            value: value.into(),
            is_default: *label == "Default value:",
        }
    }

    /// Returns the flag of `keepfs serve` that has this setting's name or an alias of that name.
    fn flag(&self, serve: &Help) -> Option<String> {
        let flag = format!("--{}", self.name.replace('_', "-"));
        serve.option(&flag).is_some().then_some(flag)
    }

    fn section(&self, serve: &Help) -> String {
        let Setting { name, description, value, .. } = self;
        let label = if self.is_default { "Default" } else { "Example" };
        let flag = self.flag(serve).map(|flag| format!(" Flag: `{flag}`.")).unwrap_or_default();

        assert!(!description.is_empty(), "{name}");
        format!("### `{name}`\n\n{}{label}: `{value}`.{flag}\n\n", paragraph(description))
    }
}

#[test]
fn the_page_is_current() {
    let sample = output_of(&["keepfs", "config"]);
    let serve = Help::of(&["keepfs", "serve"]);

    let sections = sample.split("\n\n").skip(1).map(|entry| Setting::parse(entry).section(&serve));
    assert_current("settings.md", &(INTRODUCTION.to_owned() + &String::from_iter(sections)));
}
