//! The history of a run: one JSON record a line, appended to one local file by all processes.

use crate::faults::injection::Kind;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom, Write as _};
use std::path::Path;
use std::time::Duration;

pub const FILE_NAME: &str = "history.jsonl";

/// A replica or an observer, by its index. Replicas come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Host(pub usize);

impl Host {
    pub const COUNT: usize = 5;
    pub const REPLICAS: usize = 3;

    pub fn all() -> impl Iterator<Item = Host> {
        (0..Host::COUNT).map(Host)
    }

    pub fn replicas() -> impl Iterator<Item = Host> {
        (0..Host::REPLICAS).map(Host)
    }

    pub fn is_replica(self) -> bool {
        self.0 < Host::REPLICAS
    }

    /// The last replica has an ordinary mount, so that the run covers both kinds.
    pub fn has_persistent_mount(self) -> bool {
        self.0 != Host::REPLICAS - 1
    }

    /// Whether it has `lost_lock = "stop"`: a replica with a persistent mount, one without, and an
    /// observer.
    pub fn stops_holders(self) -> bool {
        [1, 2, 4].contains(&self.0)
    }

    /// Returns its name in the cluster: `a` to `e`.
    pub fn name(self) -> char {
        char::from(b'a' + self.0 as u8)
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name())
    }
}

/// Nanoseconds of the monotonic clock, which all processes of a run share.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time(pub u64);

impl Time {
    pub const NEVER: Time = Time(u64::MAX);

    pub fn now() -> Time {
        let now = clock_gettime(ClockId::Monotonic);
        Time(now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64)
    }

    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    pub fn minus(self, duration: Duration) -> Time {
        Time(self.0.saturating_sub(duration.as_nanos() as u64))
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.4}", self.0 as f64 / 1e9)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Span {
    pub start: Time,
    pub end: Time,
}

impl Span {
    pub fn until_now(start: Time) -> Span {
        Span { start, end: Time::now() }
    }

    pub fn length(self) -> Duration {
        self.end.since(self.start)
    }

    pub fn overlaps(self, other: Span) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    /// Returns this span with its start moved back by `duration`.
    pub fn with_lead(self, duration: Duration) -> Span {
        Span { start: self.start.minus(duration), end: self.end }
    }
}

/// One operation of a client. A failed one has an unknown outcome: it may take effect, even after
/// it has returned (E1).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call<T> {
    pub host: Host,
    pub span: Span,
    pub errno: Option<i32>,
    pub op: T,
}

impl<T> Call<T> {
    pub fn is_ok(&self) -> bool {
        self.errno.is_none()
    }
}

/// The content of a file, or of one record in it. Clients write numbers of a fixed width.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    #[default]
    Empty,
    Number(u64),
    Garbage(String),
}

impl Content {
    pub const BYTES: usize = 16;

    pub fn encode(number: u64) -> Vec<u8> {
        format!("{number:015}\n").into_bytes()
    }

    pub fn decode(bytes: &[u8]) -> Content {
        let text = String::from_utf8_lossy(bytes);
        match text.trim_end().parse() {
            Ok(number) if Content::encode(number) == bytes => Content::Number(number),
            _ if bytes.is_empty() => Content::Empty,
            _ => Content::Garbage(text.into_owned()),
        }
    }

    pub fn number(&self) -> Option<u64> {
        if let Content::Number(number) = self { Some(*number) } else { None }
    }
}

/// A file that all hosts overwrite, named after how they do it. It starts with the value 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Register {
    InPlace,
    Truncate,
    Rename,
    /// Two writes after `O_TRUNC`, in an atomic directory.
    Draft,
}

impl Register {
    pub const ALL: [Register; 4] =
        [Register::InPlace, Register::Truncate, Register::Rename, Register::Draft];
}

/// Sets a register to a value that no other write has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub register: Register,
    pub value: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    pub register: Register,
    pub after_fsync: bool,
    pub content: Content,
}

/// The call's host catches up by `fsync`, `writer` writes, and the host reads without a barrier.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Probe {
    pub writer: Host,
    pub saw_write: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    pub file: u64,
    pub value: u64,
}

/// A lock, and the counter that it guards. The counter starts at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lock {
    /// `flock` or `fcntl` on the counter itself.
    File,
    /// A ticket in a lock directory. The counter is behind a fence.
    Ticket,
}

impl Lock {
    pub const ALL: [Lock; 2] = [Lock::File, Lock::Ticket];
}

/// Takes a lock, reads its counter and writes the next number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Increment {
    pub lock: Lock,
    pub token: u64,
    pub read: Content,
    /// From the grant to the start of the write; `None` if no write was tried.
    pub held: Option<Span>,
}

/// Writes to a file on which the host holds a lock for as long as it can.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldWrite {
    /// The start of the last call that showed the lock to be held.
    pub confirmed: Time,
}

impl HeldWrite {
    /// Whether this result means that the lock is lost, and not only that the write timed out.
    pub fn ends_lock(errno: Option<i32>) -> bool {
        !matches!(errno, None | Some(libc::ETIMEDOUT | libc::EROFS))
    }
}

/// Writes behind the fence without holding its lock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trespass;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Enqueue {
    pub job: u64,
}

/// Moves a job out of the queue. `claim` is unique.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub job: u64,
    pub claim: u64,
}

/// Removes a claimed job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finish {
    pub job: u64,
    pub claim: u64,
}

/// The command of `keepfs once` runs, for the period with this number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OnceRun {
    pub period: i64,
}

/// The command of `keepfs elect` is alive at the start of the call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub token: u64,
}

/// A command under plain `flock` runs at the start of the call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FlockBeat {
    pub began: Time,
}

/// Writes the backup stream that is generated from this id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Backup {
    pub stream: u64,
}

/// Overwrites a large file, so that the log is compacted and slow links fill up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bulk;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessKind {
    /// Sets a value that no other write has.
    Write,
    Read,
    SyncedRead,
}

/// A successful request for the znode that all ZooKeeper clients overwrite.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ZnodeAccess {
    pub kind: AccessKind,
    /// Counts the sessions of the call's host.
    pub session: u64,
    /// Rises in the order in which the host sent its requests.
    pub serial: u64,
    pub value: u64,
    pub version: u32,
}

/// Reads a znode and then writes it, while holding kazoo's lock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ZnodeIncrement {
    pub read_version: u32,
    pub written_version: u32,
}

/// A client learns at the call's end that its session has expired. It sent a request after the
/// call's start that was answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionExpiry {
    pub timeout_ms: u64,
}

/// The state of one mount after all clients have ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FinalState {
    pub host: Host,
    pub file_counter: Content,
    pub ticket_counter: Content,
    pub appended: Vec<AppendedFile>,
    pub queued: Vec<u64>,
    pub claimed: Vec<u64>,
    /// The host whose backups this mount has read back.
    pub node: Host,
    pub snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppendedFile {
    pub file: u64,
    pub records: Vec<Content>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub name: String,
    /// The manifest's state is `complete`.
    pub is_complete: bool,
    /// The stream that it equals byte for byte; `None` if there is none, or it cannot be read.
    pub stream: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InjectedFault {
    pub kind: Kind,
    pub victim: Host,
    /// From the injection until every host has written again.
    pub span: Span,
    pub healed: Time,
    /// The wall-clock time of the injection, for finding it in the logs.
    pub at: String,
}

/// The machine did not run a thread of the test that only sleeps.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stall(pub Span);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemorySample {
    pub host: Host,
    pub pid: u32,
    pub at: Time,
    /// `RssAnon` of the daemon.
    pub kib: u64,
}

/// A failure that the coordinator sees directly.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Incident {
    DaemonExited { host: Host, at: Time, status: String },
    NoRecovery { hosts: Vec<Host>, since: Time },
    ClientHung { client: String },
    ClientFailed { client: String, status: String },
}

/// Declares [`Record`], and [`History`] with one list for each of its variants.
macro_rules! records {
    ($($list:ident: $variant:ident($type:ty),)+) => {
        #[derive(Serialize, Deserialize)]
        pub enum Record { $($variant($type),)+ }

        $(impl From<$type> for Record {
            fn from(record: $type) -> Record { Record::$variant(record) }
        })+

        #[derive(Default)]
        pub struct History { $(pub $list: Vec<$type>,)+ }

        impl History {
            pub fn add(&mut self, record: impl Into<Record>) {
                match record.into() { $(Record::$variant(it) => self.$list.push(it),)+ }
            }
        }
    };
}

records! {
    writes: Write(Call<Write>),
    reads: Read(Call<Read>),
    probes: Probe(Call<Probe>),
    appends: Append(Call<Append>),
    increments: Increment(Call<Increment>),
    held_writes: HeldWrite(Call<HeldWrite>),
    trespasses: Trespass(Call<Trespass>),
    enqueues: Enqueue(Call<Enqueue>),
    claims: Claim(Call<Claim>),
    finishes: Finish(Call<Finish>),
    once_runs: OnceRun(Call<OnceRun>),
    heartbeats: Heartbeat(Call<Heartbeat>),
    flock_beats: FlockBeat(Call<FlockBeat>),
    backups: Backup(Call<Backup>),
    bulk_writes: Bulk(Call<Bulk>),
    znode_accesses: ZnodeAccess(Call<ZnodeAccess>),
    znode_increments: ZnodeIncrement(Call<ZnodeIncrement>),
    session_expiries: SessionExpiry(Call<SessionExpiry>),
    final_states: FinalState(FinalState),
    faults: Fault(InjectedFault),
    stalls: Stall(Stall),
    memory: Memory(MemorySample),
    incidents: Incident(Incident),
}

impl History {
    pub fn load(directory: &Path) -> History {
        History::load_from(directory, 0)
    }

    /// Loads the records from a position that [`Recorder::position`] returned.
    pub fn load_from(directory: &Path, position: u64) -> History {
        let path = directory.join(FILE_NAME);
        let file = File::open(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let mut reader = BufReader::new(file);
        reader.seek(SeekFrom::Start(position)).unwrap();
        let (mut history, mut line) = (History::default(), String::new());
        // A last line without its newline is still being written.
        while reader.read_line(&mut line).unwrap() > 0 && line.ends_with('\n') {
            // A job that is killed while it writes can leave the start of a record behind, and the
            // next record follows on the same line.
            let (_, json) = line.rsplit_once(RECORD_START).expect("a record");
            history.add(serde_json::from_str::<Record>(json).expect(json));
            line.clear();
        }
        history
    }

    pub fn has_stall_in(&self, span: Span) -> bool {
        self.stalls.iter().any(|stall| stall.0.overlaps(span))
    }
}

/// Precedes each record. JSON escapes tabs in strings, and ignores them between values.
const RECORD_START: char = '\t';

/// Appends records to the history, each with one `write`.
pub struct Recorder(File);

impl Recorder {
    pub fn open(directory: &Path) -> Recorder {
        Recorder(File::options().create(true).append(true).open(directory.join(FILE_NAME)).unwrap())
    }

    pub fn record(&self, record: impl Into<Record>) {
        let json = serde_json::to_string(&record.into()).unwrap();
        (&self.0).write_all(format!("{RECORD_START}{json}\n").as_bytes()).unwrap();
    }

    /// Returns the position behind the last record that this recorder wrote.
    pub fn position(&self) -> u64 {
        (&self.0).stream_position().unwrap()
    }
}

#[test]
fn a_record_that_was_cut_short_hides_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let recorder = Recorder::open(directory.path());
    recorder.record(Stall(Span { start: Time(1), end: Time(2) }));
    let position = recorder.position();
    (&recorder.0).write_all(b"\t{\"Heartb").unwrap();
    recorder.record(Stall(Span { start: Time(3), end: Time(4) }));
    (&recorder.0).write_all(b"\t{\"Stall").unwrap();
    assert_eq!(History::load(directory.path()).stalls.len(), 2);
    assert_eq!(History::load_from(directory.path(), position).stalls.len(), 1);
}
