//! The write side of a backup stream: enforces sequential writes, and finishes or aborts the
//! snapshot.

use super::open_writers::Candidates;
use crate::backup_api::streams::{StoredStream, StreamDone, StreamSink, StreamStore};
use crate::error::errno_of;
use crate::procfs::copies::{Found, OpenFile};
use crate::procfs::last_close::{Closer, KILLED, Verdict};
use crate::procfs::processes::{self, Ending};
use crate::procfs::producers::Producers;
use crate::procfs::programs::Trait;
use crate::tree::Ino;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// Size of the writes with which a hole is filled with zeros.
const ZERO_CHUNK_BYTES: u64 = 1 << 20;
/// Maximum hole per call. The caller cannot be killed while the zeros are stored.
const HOLE_BYTES_MAX: u64 = 1 << 30;

/// The advice for programs that need a seekable file, such as `sqlite3 .backup`.
pub(crate) const USE_A_FILE: &str =
    "make `backup` a directory, or write a file beside it and rename that to `backup`";

/// What `lseek` and `pwrite` do. The kernel answers them itself, so that is settled at the open.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Seeking {
    /// As in a pipe, so that `pg_dump -Fc` and `zip` do not rewrite their header at the end.
    Refused,
    /// Only to the end. A gap would be a transfer that resumes an older file.
    InOrder,
    /// Also over the holes of a sparse file.
    Forward,
}

impl Seeking {
    pub fn of(opener: u32) -> Seeking {
        let program = processes::name(opener).unwrap_or_default();
        match Trait::Seeker.applies_to(&program) {
            true if Trait::Copier.applies_to(&program) => Seeking::Forward,
            true => Seeking::InOrder,
            false => Seeking::Refused,
        }
    }
}

/// A callback for the result of a write. It may run before the call returns.
pub type WriteCallback<T> = Box<dyn FnOnce(io::Result<T>) + Send>;

/// A callback for the stream's outcome: an errno if it produced no good snapshot.
pub type CloseCallback = Box<dyn FnOnce(Result<(), i32>) + Send>;

/// A stream open for writing. Clones share the same state.
#[derive(Clone)]
pub struct Writer(Arc<Mutex<State>>);

struct State {
    /// The backup node's name.
    name: String,
    /// The `backup` that was opened.
    file: Option<Ino>,
    phase: Phase,
    seeking: Seeking,
    /// Number of bytes passed to the store. The next write must start at or after this offset.
    length: u64,
    /// The processes that wrote, and their ancestors.
    involved: BTreeSet<u32>,
    candidates: Candidates,
    /// Locked separately, because checking the producers can take long.
    producers: Arc<Mutex<Producers>>,
    /// The name of the resulting snapshot.
    snapshot: Option<String>,
    /// Callbacks waiting for the outcome.
    close_callbacks: Vec<CloseCallback>,
}

enum Phase {
    Open(Box<dyn StreamSink>),
    /// The store is finishing the snapshot.
    Finishing,
    /// The final outcome: success or an errno.
    Ended(Result<(), i32>),
}

impl Writer {
    pub fn new(
        name: String,
        sink: Box<dyn StreamSink>,
        candidates: Candidates,
        producers: Producers,
    ) -> Writer {
        Writer(Arc::new(Mutex::new(State {
            name,
            file: None,
            phase: Phase::Open(sink),
            seeking: Seeking::Refused,
            length: 0,
            involved: BTreeSet::new(),
            candidates,
            producers: Arc::new(Mutex::new(producers)),
            snapshot: None,
            close_callbacks: Vec::new(),
        })))
    }

    pub(crate) fn file(&self) -> Option<Ino> {
        self.0.lock().file
    }

    pub(crate) fn set_file(&self, ino: Ino) {
        self.0.lock().file = Some(ino);
    }

    pub(crate) fn seeking(&self) -> Seeking {
        self.0.lock().seeking
    }

    pub(crate) fn set_seeking(&self, seeking: Seeking) {
        self.0.lock().seeking = seeking;
    }

    /// Writes at `offset`, filling any hole before it with zeros.
    ///
    /// Fails with ESPIPE for an offset that is already written. After the stream has ended, fails
    /// with its error, or with EIO.
    pub fn write(&self, offset: u64, data: Vec<u8>, on_done: WriteCallback<u32>) {
        if self.seeking() == Seeking::InOrder && offset > self.0.lock().length {
            self.abort("a write beyond its end", libc::ESPIPE);
        }

        let writer = self.clone();
        self.grow(
            offset,
            Box::new(move |grown| match grown {
                Ok(()) => writer.append(offset, data, on_done),
                Err(error) => on_done(Err(error)),
            }),
        );
    }

    /// Appends zeros up to `length`, for `ftruncate` or a write past the end.
    ///
    /// A `length` below the bytes written fails with ESPIPE and aborts the stream, because the
    /// stored data would not be what the writer intended.
    pub fn grow(&self, length: u64, on_done: WriteCallback<()>) {
        let current = self.0.lock().length;
        if length < current {
            self.abort("a write before its end", libc::ESPIPE);
            return on_done(Err(io::Error::from_raw_os_error(libc::ESPIPE)));
        }
        if length == current {
            return on_done(Ok(()));
        }
        if length - current > HOLE_BYTES_MAX {
            self.abort("a hole of more than a GiB", libc::EFBIG);
            return on_done(Err(io::Error::from_raw_os_error(libc::EFBIG)));
        }
        let writer = self.clone();
        let zeros = vec![0; (length - current).min(ZERO_CHUNK_BYTES) as usize];
        self.append(
            current,
            zeros,
            Box::new(move |written| match written {
                Ok(_) => writer.grow(length, on_done),
                Err(error) => on_done(Err(error)),
            }),
        );
    }

    fn append(&self, offset: u64, data: Vec<u8>, on_done: WriteCallback<u32>) {
        let mut state = self.0.lock();
        let sink = match &mut state.phase {
            Phase::Open(sink) => sink,
            Phase::Ended(Err(errno)) => {
                let error = io::Error::from_raw_os_error(*errno);
                drop(state);
                return on_done(Err(error));
            }
            Phase::Finishing | Phase::Ended(Ok(())) => {
                drop(state);
                return on_done(Err(io::Error::from_raw_os_error(libc::EIO)));
            }
        };
        let writer = self.clone();
        let length = data.len() as u64;
        let done: StreamDone<u32> = Box::new(move |written| {
            if let Err(error) = &written {
                writer.abort(&format!("a write failed: {error}"), errno_of(error));
            }
            on_done(written);
        });
        sink.write(offset, data, done);
        state.length = offset + length;
    }

    /// Records a writing process and its ancestors. Call it before replying to the write, and not
    /// on a thread that serves requests.
    pub fn add_writer(&self, process: u32, stream: Ino) {
        let producers = Arc::clone(&self.0.lock().producers);
        producers.lock().written_by(process, stream.0);
        let with_ancestors: Vec<u32> = processes::with_ancestors(process).collect();
        let mut state = self.0.lock();
        state.candidates.add(process);
        state.involved.extend(with_ancestors);
    }

    /// Judges a close by `thread` (0 if unknown), and aborts the stream if its writer has failed.
    /// Call it before replying to the FLUSH. May block.
    pub(crate) fn judge_close(&self, stream: &OpenFile, thread: u32) -> Verdict {
        let process = processes::process_of(thread);
        let ending = Ending::of(thread);

        let mut state = self.0.lock();
        process.into_iter().for_each(|process| state.candidates.add(process));
        let candidates = state.candidates.clone();
        let producers = Arc::clone(&state.producers);
        let mut others = state.involved.clone();
        let has_say = process.is_some_and(|it| others.remove(&it))
            || state.length == 0 && !ending.may_be_killed();
        drop(state);

        let is_dying = |writer: &u32| Ending::of_process(*writer).may_be_killed();
        let verdict = Closer { ending, has_say, counts_exit_code: true }.judge(|| {
            (stream.search_closer(thread, ending, |_| true))
                .or(|| candidates.search(stream))
                .or(|| if others.iter().any(is_dying) { Found::Unknown } else { Found::Nothing })
        });

        match verdict {
            Verdict::Killed => self.abort(KILLED, libc::EIO),
            Verdict::Failed(code) if self.outcome().is_none() => {
                let reason = format!("its writer exited with status {code} without closing it");
                self.abort(&reason, libc::EIO);
                advise_on_seeking(&self.node());
            }
            // An SFTP server exits with 0 when its connection breaks.
            Verdict::Finished if ending != Ending::Lives && self.seeking() == Seeking::InOrder => {
                self.abort("its transfer has ended without closing it", libc::EIO);
            }
            Verdict::AwaitsStatus => producers.lock().await_status(process.unwrap_or(thread)),
            Verdict::Open | Verdict::Finished | Verdict::Failed(_) => {}
        }
        verdict
    }

    /// Returns the backup node's name.
    pub(crate) fn node(&self) -> String {
        self.0.lock().name.clone()
    }

    /// Returns whether this process itself was passed to [`Writer::add_writer`].
    pub fn is_known_writer(&self, process: u32) -> bool {
        let state = self.0.lock();
        state.involved.contains(&process) && state.candidates.contains(process)
    }

    /// Returns the outcome, or `None` if the stream has not ended.
    pub fn outcome(&self) -> Option<Result<(), i32>> {
        match self.0.lock().phase {
            Phase::Ended(outcome) => Some(outcome),
            _ => None,
        }
    }

    /// Marks the snapshot suspect if a producer has failed. Call it before finishing, while
    /// `closer` is blocked. May take a second.
    pub fn check_producers(&self, closer: Option<u32>) {
        let producers = Arc::clone(&self.0.lock().producers);
        if producers.lock().has_killed_closer() {
            return self.abort(KILLED, libc::EIO);
        }

        let flaw = producers.lock().at_close(closer);
        if let (Some(flaw), Phase::Open(sink)) = (flaw, &mut self.0.lock().phase) {
            sink.doubt(&flaw);
        }
    }

    /// Marks the stored snapshot suspect if a producer fails shortly after a successful finish. May
    /// take several seconds.
    pub fn watch_producers(&self, store: &dyn StreamStore) {
        let state = self.0.lock();
        let (name, producers) = (state.name.clone(), Arc::clone(&state.producers));
        let kept = state.snapshot.clone();
        drop(state);
        let flaw = producers.lock().after_close();
        if let (Some(snapshot), Some(flaw)) = (kept, flaw) {
            store.doubt(&name, &snapshot, &flaw);
            advise_on_seeking(&name);
        }
    }

    /// Finishes the stream, unless it has already ended, and passes the outcome to `on_done`. An
    /// empty stream succeeds without creating a snapshot.
    pub fn finish(&self, on_done: CloseCallback) {
        let mut state = self.0.lock();
        if let Phase::Ended(outcome) = &state.phase {
            let outcome = *outcome;
            drop(state);
            return on_done(outcome);
        }
        state.close_callbacks.push(on_done);
        if let Phase::Open(sink) = std::mem::replace(&mut state.phase, Phase::Finishing) {
            let (writer, name) = (self.clone(), state.name.clone());
            let empty = state.length == 0;
            drop(state);
            if empty {
                sink.abort("nothing was written");
                advise_on_seeking(&name);
                return writer.complete(Ok(()));
            }
            sink.finish(Box::new(move |result| {
                writer.complete(match result {
                    // The store has already logged the flaw.
                    Ok(StoredStream { flaw: Some(_), .. }) => Err(libc::EIO),
                    Ok(StoredStream { snapshot, .. }) => {
                        writer.0.lock().snapshot = Some(snapshot);
                        Ok(())
                    }
                    Err(error) => {
                        log::error!("backup of {name}: no snapshot: {error}");
                        Err(errno_of(&error))
                    }
                });
            }));
        }
    }

    /// Ends the stream without a snapshot, unless it has already ended or is finishing.
    pub fn abort(&self, reason: &str, errno: i32) {
        let mut state = self.0.lock();
        if !matches!(state.phase, Phase::Open(_)) {
            return;
        }
        let phase = std::mem::replace(&mut state.phase, Phase::Ended(Err(errno)));
        log::warn!("backup of {}: no snapshot: {reason}", state.name);
        if errno == libc::ESPIPE {
            advise_on_seeking(&state.name);
        }
        drop(state);
        if let Phase::Open(sink) = phase {
            sink.abort(reason);
        }
    }

    fn complete(&self, outcome: Result<(), i32>) {
        let mut state = self.0.lock();
        state.phase = Phase::Ended(outcome);
        let callbacks = std::mem::take(&mut state.close_callbacks);
        drop(state);
        callbacks.into_iter().for_each(|callback| callback(outcome));
    }
}

/// The daemon does not see a refused `lseek`, only that the writer then gives up.
fn advise_on_seeking(node: &str) {
    log::warn!("backup of {node}: if its writer must seek, {USE_A_FILE}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::{Receiver, Sender, unbounded};

    /// A sink that reports each call on a channel. With `broken`, writes fail.
    struct Recorder {
        calls: Sender<String>,
        broken: bool,
    }

    impl StreamSink for Recorder {
        fn write(&mut self, offset: u64, data: Vec<u8>, done: StreamDone<u32>) {
            let _ = self.calls.send(format!("{offset}+{}", data.len()));
            let result = match self.broken {
                true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
                false => Ok(data.len() as u32),
            };
            std::thread::spawn(move || done(result));
        }
        fn doubt(&mut self, why: &str) {
            let _ = self.calls.send(format!("doubt: {why}"));
        }
        fn finish(self: Box<Self>, done: StreamDone<StoredStream>) {
            let _ = self.calls.send("finish".into());
            let kept = StoredStream { snapshot: "some".into(), flaw: None };
            std::thread::spawn(move || done(Ok(kept)));
        }
        fn abort(self: Box<Self>, why: &str) {
            let _ = self.calls.send(format!("abort: {why}"));
        }
    }

    fn writer(broken: bool) -> (Writer, Receiver<String>) {
        let (calls, recorded) = unbounded();
        let sink = Box::new(Recorder { calls, broken });
        (
            Writer::new("web1".into(), sink, Candidates::of_opener(None), Producers::default()),
            recorded,
        )
    }

    fn write(writer: &Writer, offset: u64, data: &[u8]) -> Result<u32, i32> {
        let (sender, receiver) = unbounded();
        let on_done = Box::new(move |result: io::Result<u32>| sender.send(result).unwrap());
        writer.write(offset, data.to_vec(), on_done);
        receiver.recv().unwrap().map_err(|error| errno_of(&error))
    }

    fn finish(writer: &Writer) -> Result<(), i32> {
        let (sender, receiver) = unbounded();
        writer.finish(Box::new(move |outcome| sender.send(outcome).unwrap()));
        receiver.recv().unwrap()
    }

    #[test]
    fn writes_are_ordered_holes_are_zeroed_and_all_closers_get_the_outcome() {
        let (writer, recorded) = writer(false);
        assert_eq!(write(&writer, 0, b"abc"), Ok(3));
        assert_eq!(write(&writer, 5, b"d"), Ok(1));
        assert_eq!((finish(&writer), finish(&writer)), (Ok(()), Ok(())));
        assert_eq!(write(&writer, 6, b"late"), Err(libc::EIO));
        writer.abort("too late", libc::EIO);
        drop(writer);
        assert_eq!(recorded.iter().collect::<Vec<_>>(), ["0+3", "3+2", "5+1", "finish"]);
    }

    #[test]
    fn an_empty_stream_and_one_that_failed_leave_no_snapshot() {
        let (empty, recorded) = writer(false);
        assert_eq!(finish(&empty), Ok(()));
        assert_eq!(recorded.recv().unwrap(), "abort: nothing was written");
        let (back, recorded) = writer(false);
        assert_eq!(write(&back, 0, b"abc"), Ok(3));
        assert_eq!(write(&back, 1, b"x"), Err(libc::ESPIPE));
        assert_eq!(write(&back, 3, b"d"), Err(libc::ESPIPE));
        assert_eq!(finish(&back), Err(libc::ESPIPE));
        assert_eq!(recorded.recv().unwrap(), "0+3");
        assert_eq!(recorded.recv().unwrap(), "abort: a write before its end");
        let (full, recorded) = writer(true);
        assert_eq!(write(&full, 0, b"abc"), Err(libc::ENOSPC));
        assert_eq!(write(&full, 3, b"def"), Err(libc::ENOSPC));
        assert_eq!(finish(&full), Err(libc::ENOSPC));
        assert_eq!(recorded.recv().unwrap(), "0+3");
        assert!(recorded.recv().unwrap().starts_with("abort: a write failed"));
    }
}
