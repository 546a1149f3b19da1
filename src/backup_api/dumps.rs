//! Decides whether a node's newest dump can be read without its name.

/// The task that produces a dump, or `None` for one that was written into `backup`.
pub type Producer = Option<String>;

/// Returns whether a node has several dumps, so that the newest is not clearly the one that a
/// reader means.
///
/// `stored` has the producers of its whole dumps, newest first. `tasks` are its current tasks that
/// have a command. The dumps of a task that is gone count only if the newest is such a one.
pub(crate) fn are_several(mut stored: impl Iterator<Item = Producer>, tasks: &[String]) -> bool {
    let Some(newest) = stored.next() else { return false };
    let is_current = |it: &Producer| it.as_ref().is_none_or(|task| tasks.contains(task));

    match (tasks, &newest) {
        // Most nodes are decided without a look at their other snapshots.
        ([], None) => false,
        ([first, rest @ ..], _) if rest.iter().any(|it| it != first) => true,
        _ => stored.any(|it| it != newest && (is_current(&it) || !is_current(&newest))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_dumps_make_the_newest_ambiguous() {
        // The stored dumps with `-` for a written one, the tasks, and the verdict.
        let cases = [
            ("", "app roles", false),
            ("- -", "", false),
            ("app app", "app", false),
            ("roles app", "app roles", true),
            ("roles", "app roles", true),
            ("new old", "new", false),
            ("old", "new", false),
            ("roles app", "app", true),
            ("roles app", "", true),
            ("- old", "", false),
            ("- app", "app", true),
            ("app -", "app", true),
        ];
        for (stored, tasks, expected) in cases {
            let producers = stored.split_whitespace().map(|it| (it != "-").then(|| it.to_owned()));
            let current = Vec::from_iter(tasks.split_whitespace().map(str::to_owned));
            assert_eq!(are_several(producers, &current), expected, "{stored} with {tasks}");
        }
    }
}
