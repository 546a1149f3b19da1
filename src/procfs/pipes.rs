//! Traces pipes between processes, using only `fdinfo`.
//!
//! A search may scan many processes, so do not run one on a thread that serves requests.

use super::fd_scan;
use super::processes::{field, session, with_ancestors};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};

/// Maximum number of descriptors examined per process. Shells pass pipes as low descriptors, and a
/// process with many open files is unlikely to be part of a pipeline.
const DESCRIPTORS_MAX: usize = 256;

/// An anonymous pipe, identified by its inode number on the kernel's pipefs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pipe(u64);

/// Returns the pipe that is a process's standard input, or `None` if that is not a pipe.
pub fn stdin_pipe(process: u32) -> Option<Pipe> {
    let info = fd_scan::descriptor(process, 0)?;
    is_pipe(&info).then(|| field(&info, "ino:")?.parse().ok().map(Pipe))?
}

/// Returns the command whose output a shell has made the input of `reader`, with `|` or `< <(...)`.
/// Unlike [`upstream_writers`], it costs only a few reads.
pub(crate) fn previous_command(reader: u32) -> Option<u32> {
    let pipe_at = |process, number| {
        let info = super::descriptor(process, number).ok().filter(|info| is_pipe(info))?;
        field(&info, "ino:")?.parse().ok().map(Pipe)
    };

    // Its parent is the highest process with this input, or the parent of that.
    let pipe = Some(pipe_at(reader, 0)?);
    let highest = with_ancestors(reader).take_while(|it| pipe_at(*it, 0) == pipe).last()?;
    let mut commands = Vec::from_iter(with_ancestors(highest).take(2).flat_map(super::children));
    commands.retain(|it| *it != highest && *it != reader);
    commands.sort_by_key(|it| it.abs_diff(highest));

    let is_connected = |it: &u32| pipe_at(*it, 1) == pipe;
    if let Some(found) = commands.iter().copied().find(is_connected) {
        return Some(found);
    }

    // The one that was forked with it may not have moved the pipe to its standard output yet.
    let nearest = *commands.first()?;
    (!writers(pipe?, vec![nearest]).is_empty() || is_connected(&nearest)).then_some(nearest)
}

/// Returns whether a process reads a pipe whose other end cannot be found, as before Linux 5.14.
pub(crate) fn has_untraceable_input(process: u32) -> bool {
    let info = fd_scan::descriptor(process, 0);
    info.is_some_and(|info| is_pipe(&info) && field(&info, "ino:").is_none())
}

/// Returns the processes other than `reader` that can write to `pipe`.
///
/// Pipes are inherited, so the search covers the ancestors of `reader` within its session, nearest
/// first, and their descendants. An ancestor counts only if the pipe is its standard output
/// (`pg_dump > >(gzip)`); otherwise it merely started the reader with some input.
pub fn upstream_writers(pipe: Pipe, reader: u32) -> Vec<u32> {
    let leader = session(reader);
    let mut seen = BTreeSet::from([reader]);
    for ancestor in with_ancestors(reader).take_while(|&process| session(process) == leader) {
        let mut family = vec![ancestor];
        let mut next = 0;
        while let Some(&process) = family.get(next) {
            family.extend(super::children(process));
            next += 1;
        }
        family.retain(|&process| seen.insert(process));
        let found = writers(pipe, family);
        if !found.is_empty() {
            let is_producer = |writer: &u32| {
                pipe.is_output_of(*writer) || !with_ancestors(reader).any(|above| above == *writer)
            };
            return found.into_iter().filter(is_producer).collect();
        }
    }
    Vec::new()
}

/// Returns those of `processes` that have the pipe open for writing.
pub fn writers(pipe: Pipe, processes: Vec<u32>) -> Vec<u32> {
    let found = Arc::<Mutex<BTreeSet<u32>>>::default();
    let results = Arc::clone(&found);
    let candidates = Box::new(processes.into_iter());
    fd_scan::any_descriptor(
        candidates,
        DESCRIPTORS_MAX,
        Box::new(move |(process, info)| {
            if info.is_some_and(|info| pipe.is_written_by(&info)) {
                results.lock().insert(process);
            }
            // Keep searching, to find all writers.
            false
        }),
    );
    std::mem::take(&mut *found.lock()).into_iter().collect()
}

impl Pipe {
    /// Returns whether this pipe is the standard output of `process`.
    pub fn is_output_of(self, process: u32) -> bool {
        fd_scan::descriptor(process, 1).is_some_and(|info| self.is_written_by(&info))
    }

    fn is_written_by(self, fdinfo: &str) -> bool {
        field(fdinfo, "ino:").is_some_and(|text| text.parse() == Ok(self.0))
            && fd_scan::is_for_writing(fdinfo)
            && is_pipe(fdinfo)
    }
}

/// Returns whether `fdinfo` describes an anonymous pipe, by comparing its mount id with that of
/// pipefs.
pub(crate) fn is_pipe(fdinfo: &str) -> bool {
    static MOUNT: OnceLock<Option<String>> = OnceLock::new();
    let mount = MOUNT.get_or_init(|| {
        let (end, _other) = std::io::pipe().ok()?;
        super::mount_id(end.as_fd()).map(|id| id.to_string())
    });
    mount.is_some() && field(fdinfo, "mnt_id:") == mount.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    fn kill(mut child: Child) {
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn the_other_end_of_a_pipe_is_found_and_no_third_process() {
        let sleep = || {
            let mut command = Command::new("sleep");
            command.arg("60").stdin(Stdio::null());
            command
        };
        let mut first = sleep().stdout(Stdio::piped()).spawn().unwrap();
        let reads = first.stdout.take().unwrap();
        let last = sleep().stdin(reads).spawn().unwrap();
        let other = sleep().stdout(Stdio::piped()).spawn().unwrap();
        let pipe = stdin_pipe(last.id()).expect("its stdin is a pipe");

        // The child of another test shares the pipe until its exec.
        let mut found = upstream_writers(pipe, last.id());
        found.retain(|id| [first.id(), last.id(), other.id(), std::process::id()].contains(id));
        assert_eq!(found, [first.id()]);
        assert!(writers(pipe, vec![last.id(), other.id()]).is_empty());
        assert_eq!(stdin_pipe(first.id()), None);
        [first, last, other].into_iter().for_each(kill);
    }
}
