//! The text form of the control files, meant for people but easy to parse.
//!
//! A list is a table with a heading, whose columns are separated by two or more spaces. Everything
//! else is `name: value` lines.

use crate::cluster::health::DiskSpace;
use crate::cluster::health::unsaved_files::OpenDraft;
use crate::cluster::{MemberStatus, Status};
use crate::limits;
use crate::report::problems::{self, Kind, Margin, Problem, Verdict};
use crate::tree::{
    Capacity, FIRST_LEVEL, LockMode, LockView, Name, SessionId, SessionView, Stamp, Usage,
};
use crate::util::escape;
use crate::util::units::age;
use bytesize::ByteSize;
use std::fmt::Write;
use std::sync::Arc;

/// A lock holder or waiter, with its path and host resolved.
pub struct Lock {
    pub view: LockView,
    /// The path of the locked file or `lock` directory; empty if it is unlinked.
    pub path: Arc<[u8]>,
    /// The host of its session.
    pub host: Name,
}

/// The lines of the status that `keepfs status` prints only with `--verbose`.
const RAFT_DETAILS: [&str; 8] =
    ["id", "term", "session", "applied", "commit", "log first", "snapshot", "digest"];

/// Renders `.keepfs/status`. Scripts search it, so no line repeats a field or a member's row.
pub(crate) fn status(status: &Status) -> String {
    let problems = problems::find(status);
    let mut fields = fields(status);
    fields.push(("verdict", Verdict::of(&problems).word().into()));

    let mut text = pairs(&fields) + &harmless_limits(status);
    for Problem { kind, severity, message, remedy, .. } in problems {
        let line = match kind {
            Kind::NoQuorum => "this host cannot write".into(),
            // A member's row has the name as its second word.
            Kind::Unreachable | Kind::Lagging => format!("the {message}"),
            Kind::MissedRotation | Kind::OtherKey => format!("the {message}"),
            Kind::OwnMountLost | Kind::MountLost | Kind::ObserverMissing | Kind::TreeFull => {
                format!("{message}; {remedy}")
            }
            Kind::SubtreeReplaced => format!("{message}; {remedy}"),
            Kind::Upgrade => format!("{message}: {remedy}"),
            _ => message,
        };
        let _ = writeln!(text, "{line} ({})", severity.word());
    }

    text + "\n" + &members(&status.members)
}

/// Renders the start of `keepfs status`: one line with the verdict, and then the problems.
pub(crate) fn verdict(status: &Status, problems: &[Problem]) -> String {
    let causes = problems::related_to(problems);
    let below = |cause| (0..problems.len()).filter(|it| causes[*it] == cause).collect::<Vec<_>>();
    let item = |index: usize, indent: &str| {
        let Problem { message, remedy, .. } = &problems[index];
        format!("{indent}* {message}\n{indent}  -> {remedy}\n")
    };

    let mut text = headline(status, problems) + "\n";
    for index in below(None) {
        text += &item(index, "  ");
        text.extend(below(Some(index)).into_iter().map(|related| item(related, "    ")));
    }
    text
}

/// Renders the verdict, the number of problems and the margin. The console prints this line too.
pub(crate) fn headline(status: &Status, problems: &[Problem]) -> String {
    let related = problems::related_to(problems).into_iter().flatten().count();
    let others = if related > 0 { format!(", and {related} related") } else { String::new() };

    let count = match problems.len() - related {
        0 => String::new(),
        1 => format!("1 problem{others}; "),
        count => format!("{count} problems{others}; "),
    };
    format!("{}: {count}{}", Verdict::of(problems).word(), margin(status))
}

/// Says how far the cluster is from losing its quorum.
fn margin(status: &Status) -> String {
    match Margin::of(status) {
        Some(Margin { voters, working, spare: 0 }) => {
            format!("{working} of {voters} replicas up, and the next failure stops writes")
        }
        Some(Margin { voters, working, spare }) => {
            format!("{working} of {voters} replicas up, and {spare} may fail")
        }
        None if !status.quorum => "this host cannot write".into(),
        None => "this observer reaches a quorum; only a replica's status covers the whole cluster"
            .into(),
    }
}

/// Renders the rest of `keepfs status`.
pub(crate) fn details(status: &Status, is_verbose: bool) -> String {
    let mut fields = fields(status);
    fields.retain(|(name, _)| is_verbose || !RAFT_DETAILS.contains(name));

    pairs(&fields) + &harmless_limits(status) + "\n" + &members(&status.members)
}

/// Renders the limits that were reached, and are no problem.
fn harmless_limits(status: &Status) -> String {
    status.reached.iter().filter(|it| it.harmless).map(|it| escape::line(it) + "\n").collect()
}

fn fields(status: &Status) -> Vec<(&'static str, String)> {
    let Status { history, host, tree, health, .. } = status;
    let leader = match &status.leader {
        Some(leader) => format!("{leader} (for {})", age(status.leader_since_secs)),
        None => format!("none (for {})", age(status.leader_since_secs)),
    };
    let quorum = match (&status.reason, status.quorum) {
        (_, true) => "yes".to_string(),
        (Some(reason), false) => format!("no: {reason}"),
        (None, false) => "no".to_string(),
    };
    let none = || "none".to_string();
    let mut lines = vec![
        ("name", status.name.clone()),
        ("id", status.id.to_string()),
        ("cluster", status.cluster.clone().unwrap_or_else(none)),
        ("level", level(status)),
        ("role", status.role.clone()),
        ("term", status.term.to_string()),
        ("leader", leader),
        ("quorum", quorum),
        ("session", status.session.clone().unwrap_or_else(none)),
        ("applied", status.applied.to_string()),
        ("commit", status.commit.to_string()),
        ("log first", status.log_first.to_string()),
        ("snapshot", status.snapshot.to_string()),
        ("digest", status.digest.clone()),
        ("mount", if status.mounted { "mounted" } else { "not mounted" }.to_string()),
        ("pid", status.pid.to_string()),
        ("data", escaped(status.data.as_os_str().as_encoded_bytes())),
    ];
    lines.extend(history.iter().map(|reach| ("history", escape::line(reach))));
    lines.extend(free_space(&health.disks).map(|space| ("disk free", space)));
    lines.extend(host.open_drafts.iter().map(|draft| ("open draft", open_draft(draft))));
    lines.extend(tree.following.iter().map(|following| ("following", following.to_string())));
    lines
}

fn open_draft(OpenDraft { path, pid, command, open_secs }: &OpenDraft) -> String {
    let holder = match command {
        Some(command) => format!("{command} (process {pid})"),
        None => format!("a child of process {pid}"),
    };
    escape::line(format!("{path}, by {holder} for {}", age(*open_secs)))
}

/// Returns the free space of each replica, or `None` if none is known.
fn free_space(disks: &[DiskSpace]) -> Option<String> {
    let each = disks.iter().map(|disk| format!("{} on {}", ByteSize(disk.free_bytes), disk.member));
    (!disks.is_empty()).then(|| escape::line(Vec::from_iter(each).join(", ")))
}

/// Returns the cluster's feature level, with the replicas that keep it from rising.
fn level(status: &Status) -> String {
    let supported = |member: &MemberStatus| member.level.unwrap_or(FIRST_LEVEL);
    let highest = status.members.iter().map(supported).max().unwrap_or(status.level);
    let behind = status.members.iter().filter(|member| supported(member) < highest);
    let behind: Vec<String> = behind.map(|member| escaped(member.name.as_bytes())).collect();
    match behind.is_empty() || highest <= status.level {
        true => status.level.to_string(),
        false => format!("{} ({highest} when {} can)", status.level, behind.join(", ")),
    }
}

/// Renders only the leader's name, for `$(cat .keepfs/leader)`. Empty if there is no leader.
pub fn leader(status: &Status) -> String {
    status.leader.as_ref().map(|leader| format!("{leader}\n")).unwrap_or_default()
}

/// Renders the replicas as a table.
pub fn members(members: &[MemberStatus]) -> String {
    // An observer is connected to one replica and does not probe the others.
    let is_observer = !members.iter().any(|it| it.is_self) && members.iter().any(|it| it.reachable);
    let row = |member: &MemberStatus| {
        let reachable = match member.is_self || member.reachable {
            true => "yes",
            false if is_observer => "-",
            false => "no",
        };
        let seen = match (member.is_self, member.heard_secs_ago) {
            (true, _) => "here".to_string(),
            (false, Some(secs)) => format!("{} ago", age(secs as u64)),
            (false, None) if is_observer => "-".to_string(),
            (false, None) => "never".to_string(),
        };
        vec![
            member.id.to_string(),
            escaped(member.name.as_bytes()),
            escaped(member.address.as_bytes()),
            if member.learner { "learner" } else { "voter" }.to_string(),
            reachable.to_string(),
            seen,
            member.behind.map_or("-".to_string(), |entries| entries.to_string()),
            member.version.as_ref().map_or("-".to_string(), |version| escaped(version.as_bytes())),
            member.level.map_or("-".to_string(), |level| level.to_string()),
        ]
    };
    let heading =
        ["ID", "NAME", "ADDRESS", "KIND", "REACHABLE", "HEARD", "BEHIND", "VERSION", "LEVEL"];
    table(&heading, members, row)
}

pub fn sessions(sessions: &[SessionView], own: Option<SessionId>, now: Stamp) -> String {
    let row = |view: &SessionView| {
        vec![
            view.session.to_string(),
            client(view),
            view.replica.to_string(),
            age_of(view.opened, now),
            format!("{}ms", view.timeout_ms),
            view.ephemerals.to_string(),
            view.locks.to_string(),
            if own == Some(view.session) { "yes" } else { "no" }.to_string(),
        ]
    };
    let heading = ["SESSION", "HOST", "REPLICA", "AGE", "TIMEOUT", "EPHEMERALS", "LOCKS", "OWN"];
    table(&heading, sessions, row)
}

/// Returns `HOST` for a host's own mount and `HOST:CLIENT` for its other clients.
fn client(view: &SessionView) -> String {
    match view.client.is_empty() {
        true => escaped(&view.host),
        false => format!("{}:{}", escaped(&view.host), escaped(&view.client)),
    }
}

/// Renders the locks as a table for user `reader`. Command lines may hold secrets, so only root and
/// the process's user see them.
pub fn locks(locks: &[Lock], now: Stamp, reader: u32) -> String {
    let row = |lock: &Lock| {
        let view = &lock.view;
        let mut path = lock.path.to_vec();
        if let Some((name, _)) = &view.ticket {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        let position = match (view.token, view.position) {
            (Some(_), _) => "holder".to_string(),
            (None, position) => position.to_string(),
        };
        let mode = match view.mode {
            LockMode::Shared => "shared",
            LockMode::Exclusive => "exclusive",
        };
        vec![
            if path.is_empty() { format!("(unlinked {})", view.ino) } else { escaped(&path) },
            position,
            mode.to_string(),
            byte_range(view.start, view.end),
            escaped(&lock.host),
            view.pid.to_string(),
            age_of(view.since, now),
            view.token.map_or("-".to_string(), |token| token.to_string()),
            if view.ticket.is_some() { view.sequence.to_string() } else { "-".to_string() },
            view.uid.to_string(),
            view.door().to_string(),
            match reader == 0 || reader == view.uid {
                true => escaped_but_spaces(&view.command),
                false => "-".to_string(),
            },
        ]
    };
    let heading = [
        "PATH", "POSITION", "MODE", "BYTES", "HOST", "PID", "AGE", "TOKEN", "SEQUENCE", "UID",
        "DOOR", "COMMAND",
    ];
    table(&heading, locks, row)
}

pub fn version() -> String {
    format!("{} {}\n", env!("CARGO_PKG_NAME"), env!("BUILD_VERSION"))
}

pub fn limits(usage: &Usage) -> String {
    let of = |used: u64, limit: u64| format!("{limit} (used {used})");
    let whole = Capacity::of(usage.limits);
    let users = whole.without_reserve();

    pairs(&[
        ("file bytes", usage.limits.file_bytes.to_string()),
        ("tree bytes", of(usage.bytes, usage.limits.tree_bytes)),
        ("inodes", of(usage.inodes, usage.limits.inodes)),
        ("reserved bytes", (whole.bytes - users.bytes).to_string()),
        ("reserved inodes", (whole.inodes - users.inodes).to_string()),
        ("name bytes", limits::NAME_BYTES_MAX.to_string()),
        ("symlink bytes", limits::SYMLINK_BYTES_MAX.to_string()),
        ("links of an inode", limits::LINKS_MAX.to_string()),
        ("xattr value bytes", limits::XATTR_VALUE_BYTES_MAX.to_string()),
        ("xattrs of an inode, bytes", limits::XATTRS_BYTES_MAX.to_string()),
        ("lock queue", limits::LOCK_QUEUE_MAX.to_string()),
        ("locks", whole.locks.to_string()),
        ("locks of a host", whole.host_locks.to_string()),
        ("replicas", limits::REPLICAS_MAX.to_string()),
    ])
}

/// Formats a locked range; `all` for `flock` and whole-file locks.
fn byte_range(start: u64, end: u64) -> String {
    match (start, end) {
        (0, end) if end >= i64::MAX as u64 => "all".to_string(),
        (start, end) if end >= i64::MAX as u64 => format!("{start}-"),
        (start, end) => format!("{start}-{end}"),
    }
}

fn age_of(since: Stamp, now: Stamp) -> String {
    age(now.saturating_sub(since) / 1_000_000_000)
}

/// Renders `name: value` lines with aligned values.
fn pairs(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len() + 1).max().unwrap_or(0);
    pairs.iter().fold(String::new(), |mut text, (name, value)| {
        let name = format!("{name}:");
        let _ = writeln!(text, "{name:width$} {value}");
        text
    })
}

/// The maximum column width in characters. A longer cell shifts only the rest of its own row.
const WIDTH_MAX: usize = 256;

/// Renders a table with left-aligned columns. Only the last column should contain spaces.
///
/// There may be very many rows, so they are not stored: `row` is called twice per item, to measure
/// and to write.
pub fn table<T>(heading: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) -> String {
    let mut widths: Vec<usize> = heading.iter().map(|name| name.len().min(WIDTH_MAX)).collect();
    for item in items {
        for (width, cell) in widths.iter_mut().zip(row(item)) {
            *width = (*width).max(escape::line(cell).chars().count().min(WIDTH_MAX));
        }
    }
    let mut text = String::new();
    let mut line = |cells: Vec<String>| {
        for (cell, width) in cells.iter().zip(&widths) {
            let _ = write!(text, "{:width$}  ", escape::line(cell));
        }
        text.truncate(text.trim_end_matches(' ').len());
        text.push('\n');
    };
    line(heading.iter().map(|name| name.to_string()).collect());
    items.iter().for_each(|item| line(row(item)));
    text
}

/// Escapes bytes into one printable word. Spaces, control characters, backslashes and invalid UTF-8
/// are written in octal, as in `/proc/mounts`.
pub fn escaped(bytes: &[u8]) -> String {
    escape(bytes, |c| c == ' ')
}

fn escaped_but_spaces(bytes: &[u8]) -> String {
    escape(bytes, |_| false)
}

fn escape(bytes: &[u8], also: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    let octal = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "\\{byte:03o}");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c == '\\' || c.is_control() || also(c) {
                octal(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(c);
            }
        }
        octal(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Ino;

    #[test]
    fn a_long_cell_is_not_cut_and_column_width_is_capped() {
        let cells = ["x".repeat(70_000), "y".into()];
        let text = table(&["A", "B"], &cells, |cell| vec![cell.clone(), "z".into()]);
        let lengths: Vec<_> = text.lines().map(str::len).collect();
        assert_eq!(lengths, [WIDTH_MAX + 3, 70_003, WIDTH_MAX + 3]);
    }

    fn waiting(name: &[u8], sequence: u64, token: Option<u64>) -> Lock {
        let view = LockView {
            ino: Ino(20),
            ticket: Some((name.into(), Ino(20 + sequence))),
            session: SessionId(3),
            owner: 0,
            start: 0,
            end: i64::MAX as u64,
            mode: LockMode::Exclusive,
            pid: 4711,
            uid: 1000,
            command: (*b"sh -c w").into(),
            since: 1_000_000_000,
            waiter: 40 + sequence,
            token,
            position: sequence as usize - 1,
            sequence,
        };
        Lock { view, path: b"/lock/x"[..].into(), host: (*b"web1").into() }
    }

    #[test]
    fn locks_are_a_table_in_queue_order() {
        let queue = [waiting(b"one", 1, Some(41)), waiting(b"t wo\n", 2, None)];
        let expected = "\
PATH                 POSITION  MODE       BYTES  HOST  PID   AGE    TOKEN  SEQUENCE  UID   DOOR    COMMAND
/lock/x/one          holder    exclusive  all    web1  4711  1m02s  41     1         1000  ticket  sh -c w
/lock/x/t\\040wo\\012  1         exclusive  all    web1  4711  1m02s  -      2         1000  ticket  sh -c w
";
        assert_eq!(locks(&queue, 63_000_000_000, 1000), expected);
    }

    #[test]
    fn a_command_line_is_shown_to_root_and_its_own_user() {
        let queue = [waiting(b"one", 1, Some(41))];
        let last = |reader| {
            let text = locks(&queue, 63_000_000_000, reader);
            text.lines().last().unwrap_or_default().to_string()
        };
        assert!(last(0).ends_with("sh -c w") && last(1000).ends_with("sh -c w"));
        assert!(last(65534).ends_with("41     1         1000  ticket  -"), "{}", last(65534));
    }

    #[test]
    fn values_are_aligned() {
        let text = pairs(&[("id", "1".into()), ("leader", "a".into())]);
        assert_eq!(text, "id:     1\nleader: a\n");
    }

    #[test]
    fn ages_and_ranges_are_short() {
        assert_eq!([0, 59, 61, 7265, 90_000].map(age), ["0s", "59s", "1m01s", "2h01m", "1d01h"]);
        assert_eq!(byte_range(0, i64::MAX as u64), "all");
        assert_eq!(byte_range(100, u64::MAX), "100-");
        assert_eq!(byte_range(0, 9), "0-9");
    }

    #[test]
    fn escaping_yields_one_printable_word() {
        assert_eq!(escaped(b"a b\\\n\xff\xc3\xa9"), "a\\040b\\134\\012\\377\u{e9}");
    }
}
