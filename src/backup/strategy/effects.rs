//! Finds the settings that have no effect where they stand.
//!
//! The parser accepts them, so a stored strategy keeps working. `keepfs backup check` refuses them.

use super::parse::{Origin, origins, parse_tasks};
use super::settings::Row;
use super::task::Task;
use super::{KeyOwner, Kind, RESTIC, STREAM};

/// One setting of a task.
pub(crate) struct Effect {
    pub origin: Origin,
    /// Why it changes nothing for this task, if it does not.
    pub lacking: Option<&'static str>,
}

/// Judges each setting of the valid tasks in a node's `strategy`, also those from strategy files.
pub(crate) fn effects(text: &[u8], find: &dyn Fn(&str) -> Option<Vec<u8>>) -> Vec<Effect> {
    let entries = parse_tasks(text, find).into_iter().zip(origins(text, find));
    let (tasks, origins): (Vec<_>, Vec<_>) =
        entries.filter_map(|(task, origins)| Some((task.ok()?, origins))).unzip();

    // keepfs itself has written `kind` into the files `full` and `increment`.
    let is_built_in =
        |it: &Origin| it.key == "kind" && it.file.as_deref().and_then(Kind::named).is_some();

    let mut effects = Vec::new();
    for (position, origins) in origins.into_iter().enumerate() {
        for origin in origins.into_iter().filter(|it| !is_built_in(it)) {
            let lacking = for_its_source(&origin, &tasks[position])
                .or_else(|| beside_others(&origin.key, &tasks, position));
            effects.push(Effect { origin, lacking });
        }
    }
    effects
}

fn for_its_source(origin: &Origin, task: &Task) -> Option<&'static str> {
    let strategy = &task.strategy;
    let key = &*origin.key;
    let has_paths = !strategy.paths.is_empty();
    let is_of_restic = task.is_of_streams() && task.name == RESTIC;
    let is_of_walk = Row::named(key).is_some_and(|row| row.is_of_walk);

    match key {
        _ if !has_paths && (is_of_walk || ["kind", "exclude"].contains(&key)) => {
            Some("it applies only to a `path`")
        }
        "exclude_syntax"
            if strategy.exclude.is_empty() && strategy.walk.exclude_file.is_empty() =>
        {
            Some("the task has no `exclude` and no `exclude_file`")
        }
        "jitter" if strategy.period.is_none() && strategy.drill.is_none() => {
            Some("the task has no `period` and no `drill`")
        }
        "expand" | "size_check" if has_paths => Some("it applies only to streams and commands"),
        "expand" | "size_check" | "compression" if is_of_restic => {
            Some("it does not apply to the snapshots of restic clients")
        }
        "before" | "after" | "verify" if task.is_of_streams() => {
            Some("it applies only to a `path` or a `command`, which keepfs runs")
        }
        "name" if task.is_of_streams() && task.name == STREAM => {
            Some("a `stream` line has no other name")
        }
        _ => None,
    }
}

/// Judges the settings of which a node has only one value, whatever its lines say.
fn beside_others(key: &str, tasks: &[Task], position: usize) -> Option<&'static str> {
    let task = &tasks[position];
    let own = &task.strategy;
    let mut all = tasks.iter().map(|it| &it.strategy);
    let mut earlier = tasks[..position].iter().filter(|it| it.is_of_streams());

    match key {
        "copies" if all.any(|it| it.copies > own.copies) => {
            Some("the highest `copies` of a node applies to all of it")
        }
        "key" if own.key == KeyOwner::Cluster && all.any(|it| it.key == KeyOwner::Host) => {
            Some("`key = host` in another line applies to the whole node")
        }
        _ if !task.is_of_streams() => None,
        "lock" if position > 0 => Some("streams take no lock, and prunes take the first line's"),
        "keep" if earlier.any(|it| it.name == task.name) => {
            Some("an earlier line of this name decides which snapshots stay")
        }
        "compression" if earlier.any(|it| it.strategy.form.compression.is_some()) => {
            Some("an earlier line sets it for streams")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_an_effect_only_where_something_reads_it() {
        let find = |name: &str| match name {
            "full" => Some(b"kind = full".to_vec()),
            "restic" => Some(b"keep = all".to_vec()),
            "shared" => Some(b"exclude = *.tmp\njitter = 1h".to_vec()),
            _ => None,
        };

        for (text, expected) in [
            ("full command=date size_check=no expand=tar verify=yes before=a after=b", ""),
            ("full path=/a kind=auto exclude=b exclude_syntax=restic period=1d jitter=1h", ""),
            ("stream lock=none failed=a notify=b check=c timeout=1h drill=1w jitter=1h", ""),
            ("stream keep=all alarm=none copies=1 key=host expand=tar compression=3", ""),
            ("stream before=a after=b verify=yes jitter=1h", "before after verify jitter"),
            ("stream kind=full exclude=a name=b", "kind exclude name"),
            ("full\ncommand = date\nexclude_caches = yes\nkind = full", "exclude_caches kind"),
            ("full path=/a expand=tar size_check=no", "expand size_check"),
            ("full path=/a exclude_syntax=restic", "exclude_syntax"),
            ("restic compression=3 failed=a", "compression"),
            ("full path=/a copies=3 key=host\nstream copies=2 key=cluster", "copies key"),
            ("full path=/a\nstream lock=none", "lock"),
            ("stream compression=1\nstream keep=all compression=2", "keep compression"),
            ("stream keep=all\nauto keep=all", ""),
            ("shared command=date", "exclude jitter"),
            ("shared path=/a period=1d", ""),
            ("shared path=/a jitter=2h", "jitter"),
        ] {
            assert!(parse_tasks(text.as_bytes(), &find).iter().all(Result::is_ok), "{text}");
            let idle =
                effects(text.as_bytes(), &find).into_iter().filter(|it| it.lacking.is_some());
            assert_eq!(Vec::from_iter(idle.map(|it| it.origin.key)).join(" "), expected, "{text}");
        }
    }
}
