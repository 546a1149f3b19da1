//! The Raft snapshot format of the tree. It is streamed, without a full copy in memory.
//!
//! ```text
//! "keepfs tree\n"  version:u32le  level:u8
//! frame*           section:u8  length:u32le  crc32(section, length, payload):u32le  payload
//! ```
//!
//! A payload is a sequence of bincode records of one section. The sections are, in order: head,
//! sessions, inodes, entries, orphans, open orphans, locks, appends, znodes, scopes, late, end.
//! The end section holds a hash chain over all earlier frame headers, seeded with the level. It
//! detects missing and reordered frames. Equal trees produce identical bytes.
//!
//! The chain uses XXH3. Section 9 counts how many of a file's last changes were appends, 10 has the
//! znodes with their sessions and client addresses, 11 the scopes of tokens and of ZooKeeper
//! sessions, and 12 the watermarks, the orphans' paths and the holds of writers.
//!
//! Every version that supports the tree's feature level can read the snapshot. Older versions stop
//! at the level byte.

use super::history::Journal;
use super::inode::Inode;
use super::inode::directory::Entries;
use super::inode::parent_hint::ParentHint;
use super::locks::LockTable;
use super::meta::session::{Session, SessionState};
use super::meta::tokens::{TokenRecords, Tokens};
use super::ops::orphan::Orphan;
use super::ops::watermarks::{Marks, Watermarks};
use super::types::cookie_key::Cookie;
use super::writers::Writers;
use super::znodes::ZnodeTable;
use super::{
    Ino, Level, Member, NameKey, Newer, Program, ReplicaId, SessionId, Stamp, Tree, TreeLimits,
    Zxid,
};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8; 12] = b"keepfs tree\n";
/// The version of the framing. The content of the frames depends on the feature level.
const VERSION: u32 = 3;
/// The payload size at which a frame is written out.
const FRAME_BYTES: usize = 256 << 10;
/// The decoder's limit on the size of one record.
const RECORD_BYTES_MAX: usize = 1 << 30;

/// The section of a frame. The numbers are stored on disk and must never be reused.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Head = 1,
    Session = 2,
    Inode = 3,
    Entry = 4,
    Orphan = 5,
    Open = 6,
    Locks = 7,
    End = 8,
    /// From level 2 on.
    Appends = 9,
    /// From level 3 on.
    Znodes = 10,
    /// From level 4 on.
    Scopes = 11,
    /// From level 5 on.
    Late = 12,
}

/// A record of [`Section::Late`]. The order of variants and fields is part of the disk format.
#[derive(Encode, Decode)]
enum LateRecord {
    Orphan { ino: Ino, unlinked_at: Zxid, is_pending: bool, path: Option<Arc<[u8]>> },
    Watermarks(Marks),
    ProjectedFor { token: u64 },
    Writers { ino: Ino, writers: Arc<Writers> },
}

/// The tree-wide state, stored in the first frame.
#[derive(Encode, Decode)]
struct Head {
    zxid: Zxid,
    stamp: Stamp,
    digest: u64,
    next_ino: u64,
    cluster: ClusterState,
    tokens: TokenRecords,
}

/// The part of the head that projections have too.
#[derive(Clone, Encode, Decode)]
pub(super) struct ClusterState {
    members: Vec<Member>,
    programs: BTreeMap<ReplicaId, Program>,
    id: Option<u128>,
    limits: TreeLimits,
    pub name_key: NameKey,
}

impl ClusterState {
    pub fn of(tree: &Tree) -> ClusterState {
        ClusterState {
            members: tree.members.clone(),
            programs: tree.programs.clone(),
            id: tree.cluster,
            limits: tree.limits,
            name_key: tree.name_key,
        }
    }

    /// Returns whether `tree` still has this state. The id and the key never change.
    pub fn is_current(&self, tree: &Tree) -> bool {
        let ClusterState { members, programs, limits, id: _, name_key: _ } = self;
        *members == tree.members && *programs == tree.programs && *limits == tree.limits
    }

    pub fn store(self, tree: &mut Tree) {
        tree.members = self.members;
        tree.programs = self.programs;
        tree.cluster = self.id;
        tree.limits = self.limits;
        tree.name_key = self.name_key;
    }
}

/// One directory entry. Entries are separate records because a directory may have millions.
#[derive(Encode, Decode)]
pub(super) struct EntryRecord<Bytes> {
    pub directory: Ino,
    pub cookie: Cookie,
    pub name: Bytes,
    pub ino: Ino,
    pub owner: Option<SessionId>,
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<RECORD_BYTES_MAX>()
}

impl Tree {
    /// Writes the complete state, which [`Tree::read_snapshot`] restores.
    pub fn write_snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(MAGIC)?;
        to.write_all(&VERSION.to_le_bytes())?;
        to.write_all(&[self.level])?;
        let chain = u64::from(self.level);
        let mut frames = FrameWriter { to, section: Section::Head, payload: Vec::new(), chain };
        let head = Head {
            zxid: self.zxid,
            stamp: self.stamp,
            digest: self.digest,
            next_ino: self.next_ino,
            cluster: ClusterState::of(self),
            tokens: self.tokens.records().clone(),
        };
        frames.record(Section::Head, &head)?;
        for (session, record) in self.sessions.iter() {
            frames.record(Section::Session, &(session, &record.state, false))?;
        }
        for (session, record) in self.ended_sessions.iter() {
            frames.record(Section::Session, &(session, &record.state, true))?;
        }
        for (ino, inode) in self.inodes.iter() {
            frames.record(Section::Inode, &(ino, inode))?;
        }
        for (ino, inode) in self.inodes.iter() {
            write_entries(&mut frames, ino, inode)?;
        }
        for (ino, _) in self.orphans.iter() {
            frames.record(Section::Orphan, &(ino, self.dirs_to_empty.contains(ino)))?;
        }
        for (open, ()) in self.open_orphans.iter() {
            frames.record(Section::Open, &open)?;
        }
        frames.record(Section::Locks, &self.locks)?;
        for (ino, inode) in self.inodes.iter().filter(|(_, inode)| inode.appends() > 0) {
            frames.record(Section::Appends, &(ino, inode.appends()))?;
        }
        for record in self.znodes.records() {
            frames.record(Section::Znodes, &record)?;
        }
        for record in self.tokens.scope_records() {
            frames.record(Section::Scopes, &record)?;
        }
        for record in self.late_records() {
            frames.record(Section::Late, &record)?;
        }
        frames.flush()?;
        let chain = frames.chain;
        frames.record(Section::End, &chain)?;
        frames.flush()
    }

    /// Reads a snapshot written by [`Tree::write_snapshot`]. `can` is the highest feature level
    /// that the caller supports.
    ///
    /// # Errors
    /// `InvalidData` if the snapshot is damaged, `Unsupported` if it has another format version or
    /// a level above `can`.
    pub fn read_snapshot(from: &mut dyn Read, can: Level) -> io::Result<Tree> {
        let mut magic = [0; MAGIC.len()];
        let (mut version, mut level) = ([0; 4], [0]);
        from.read_exact(&mut magic).map_err(eof_as_damaged)?;
        from.read_exact(&mut version).map_err(eof_as_damaged)?;
        from.read_exact(&mut level).map_err(eof_as_damaged)?;
        if magic != *MAGIC {
            return Err(damaged("not a snapshot of a keepfs tree"));
        }
        let version = u32::from_le_bytes(version);
        if version != VERSION {
            return Err(unsupported(format!(
                "written in format {version}, but this version reads format {VERSION}: install \
                 the keepfs version that wrote it"
            )));
        }
        let [level] = level;
        Newer::check(level, can).map_err(unsupported)?;
        let mut tree = Tree { level, ..Tree::blank() };
        let (mut payload, mut chain) = (Vec::new(), u64::from(level));
        loop {
            let (section, header) = read_frame(from, &mut payload)?;
            if section == Section::End {
                let written: u64 = only_record(&payload)?;
                return if written == chain {
                    // Patches do not maintain the ledger.
                    if !tree.is_projection() {
                        tree.rebuild_ledger();
                    }
                    Ok(tree)
                } else {
                    Err(damaged("frames are missing or out of order"))
                };
            }
            tree.read_records(section, &payload)?;
            chain = xxh3_64_with_seed(&header, chain);
        }
    }

    fn read_records(&mut self, section: Section, payload: &[u8]) -> io::Result<()> {
        match section {
            Section::Head => only_record(payload).map(|head| self.read_head(head)),
            Section::Session => {
                records(payload, |(session, state, has_ended): (SessionId, SessionState, bool)| {
                    let restored = Arc::new(Session { state, ephemerals: CowMap::new() });
                    let sessions =
                        if has_ended { &mut self.ended_sessions } else { &mut self.sessions };
                    sessions.insert(session, restored);
                    Ok(())
                })
            }
            Section::Inode => records(payload, |(ino, mut inode): (Ino, Inode)| {
                if let Some(directory) = inode.directory_mut() {
                    directory.entries = Entries::new(self.name_key);
                }
                if inode.ext.as_ref().is_some_and(|rare| rare.fence.is_some()) {
                    self.fenced.insert(ino, ());
                }
                self.bytes += inode.stored();
                self.inodes.insert(ino, inode);
                Ok(())
            }),
            Section::Entry => records(payload, |entry| self.read_entry(entry)),
            Section::Orphan => records(payload, |(ino, is_being_emptied): (Ino, bool)| {
                self.orphans.insert(ino, Orphan::default());
                if is_being_emptied {
                    self.dirs_to_empty.insert(ino, ());
                }
                Ok(())
            }),
            Section::Open => records(payload, |open: (SessionId, Ino)| {
                let orphan = self.orphans.get_mut(open.1);
                orphan
                    .ok_or_else(|| {
                        damaged("an open record refers to an inode that is not an orphan")
                    })?
                    .open_count += 1;
                self.open_orphans.insert(open, ());
                Ok(())
            }),
            Section::Locks => {
                self.locks = only_record::<LockTable>(payload)?;
                self.rebuild_hidden_tickets();
                Ok(())
            }
            Section::Appends => records(payload, |(ino, appends): (Ino, u64)| {
                let inode = self
                    .inodes
                    .get_mut(ino)
                    .ok_or_else(|| damaged("an append count refers to a missing inode"))?;
                inode.update_ext(|rare| rare.appends.0 = appends);
                Ok(())
            }),
            Section::Znodes => records(payload, |record| {
                self.restore_znode_record(record);
                Ok(())
            }),
            Section::Scopes => records(payload, |record| {
                self.tokens.restore(record).ok_or_else(|| damaged("a scope has no token"))
            }),
            Section::Late => records(payload, |record| self.read_late_record(record)),
            Section::End => Ok(()),
        }
    }

    /// Returns the records of [`Section::Late`]. A tree below level 5 has none, unless it is a
    /// projection.
    fn late_records(&self) -> impl Iterator<Item = LateRecord> {
        let Watermarks { pending, marks } = &self.watermarks;

        let orphans = self.orphans.iter().filter(|(_, it)| it.unlinked_at > 0 || it.path.is_some());
        let orphans = orphans.map(|(ino, orphan)| LateRecord::Orphan {
            ino,
            unlinked_at: orphan.unlinked_at,
            is_pending: pending.contains((orphan.unlinked_at, ino)),
            path: orphan.path.clone(),
        });
        let marks = (*marks != Marks::default()).then(|| LateRecord::Watermarks(marks.clone()));
        let projection = self.projected_for.map(|token| LateRecord::ProjectedFor { token });
        let writers = self.writers.files.iter();
        let writers = writers.map(|(ino, it)| LateRecord::Writers { ino, writers: it.clone() });

        orphans.chain(marks).chain(projection).chain(writers)
    }

    fn read_late_record(&mut self, record: LateRecord) -> io::Result<()> {
        match record {
            LateRecord::Orphan { ino, unlinked_at, is_pending, path } => {
                let orphan = self.orphans.get_mut(ino);
                let orphan =
                    orphan.ok_or_else(|| damaged("a record refers to a missing orphan"))?;

                orphan.unlinked_at = unlinked_at;
                orphan.path = path;
                if is_pending {
                    self.watermarks.pending.insert((unlinked_at, ino), ());
                }
            }
            LateRecord::Writers { ino, writers } => self.put_writers(ino, Some(&writers)),
            LateRecord::Watermarks(marks) => self.watermarks.marks = marks,
            LateRecord::ProjectedFor { token } => self.projected_for = Some(token),
        }
        Ok(())
    }

    fn read_head(&mut self, head: Head) {
        self.zxid = head.zxid;
        self.stamp = head.stamp;
        self.digest = head.digest;
        self.next_ino = head.next_ino;
        head.cluster.store(self);
        self.tokens = Tokens::without_scopes(head.tokens);
        self.journal = Journal::starting_after(head.zxid);
        self.znodes = ZnodeTable::starting_after(head.zxid);
    }

    pub(super) fn read_entry(&mut self, entry: EntryRecord<Box<[u8]>>) -> io::Result<()> {
        let directory = self.directory_mut(entry.directory);
        let directory =
            directory.ok_or_else(|| damaged("an entry refers to a missing directory"))?;
        directory.entries.put(entry.cookie, &entry.name, entry.ino);
        if let Some(owner) = entry.owner {
            directory.owners.insert(entry.cookie, owner);
            if let Some(session) = self.owner_mut(owner) {
                session.ephemerals.insert((entry.directory, entry.cookie), ());
            }
        }
        self.bytes += entry.name.len() as u64;
        self.add_parent_hint(entry.ino, ParentHint::new(entry.directory, entry.cookie));
        Ok(())
    }
}

fn write_entries(frames: &mut FrameWriter<'_>, ino: Ino, inode: &Inode) -> io::Result<()> {
    let Some(directory) = inode.directory() else { return Ok(()) };
    for (cookie, entry) in directory.entries.after(0) {
        let record = EntryRecord {
            directory: ino,
            cookie,
            name: entry.name.as_bytes(),
            ino: entry.ino,
            owner: directory.owners.get(cookie).copied(),
        };
        frames.record(Section::Entry, &record)?;
    }
    Ok(())
}

/// A writer that packs records into frames.
struct FrameWriter<'t> {
    to: &'t mut dyn Write,
    section: Section,
    payload: Vec<u8>,
    /// The hash chain over the frame headers written so far.
    chain: u64,
}

impl FrameWriter<'_> {
    fn record(&mut self, section: Section, record: &impl Encode) -> io::Result<()> {
        if section != self.section || self.payload.len() >= FRAME_BYTES {
            self.flush()?;
            self.section = section;
        }
        bincode::encode_into_std_write(record, &mut self.payload, config())
            .map(|_| ())
            .map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.payload.is_empty() {
            return Ok(());
        }
        let length = u32::try_from(self.payload.len()).map_err(io::Error::other)?;
        let header = header(self.section as u8, length, &self.payload);
        self.to.write_all(&header)?;
        self.to.write_all(&self.payload)?;
        self.payload.clear();
        self.chain = xxh3_64_with_seed(&header, self.chain);
        Ok(())
    }
}

const HEADER_BYTES: usize = 9;

fn header(section: u8, length: u32, payload: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0] = section;
    header[1..5].copy_from_slice(&length.to_le_bytes());
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..5]);
    crc.update(payload);
    header[5..].copy_from_slice(&crc.finalize().to_le_bytes());
    header
}

/// Reads and verifies a frame, and returns its section and header. The buffer grows as bytes
/// arrive, so a damaged length cannot cause a huge allocation.
fn read_frame(
    from: &mut dyn Read,
    payload: &mut Vec<u8>,
) -> io::Result<(Section, [u8; HEADER_BYTES])> {
    let mut read = [0; HEADER_BYTES];
    from.read_exact(&mut read).map_err(eof_as_damaged)?;
    let length = u32::from_le_bytes([read[1], read[2], read[3], read[4]]);
    payload.clear();
    from.take(u64::from(length)).read_to_end(payload)?;
    if payload.len() as u64 != u64::from(length) || read != header(read[0], length, payload) {
        return Err(damaged("checksum mismatch in a frame"));
    }
    let section = match read[0] {
        1 => Section::Head,
        2 => Section::Session,
        3 => Section::Inode,
        4 => Section::Entry,
        5 => Section::Orphan,
        6 => Section::Open,
        7 => Section::Locks,
        8 => Section::End,
        9 => Section::Appends,
        10 => Section::Znodes,
        11 => Section::Scopes,
        12 => Section::Late,
        other => return Err(damaged(format!("unknown section type {other}"))),
    };
    Ok((section, read))
}

fn records<R: Decode<()>>(
    mut payload: &[u8],
    mut each: impl FnMut(R) -> io::Result<()>,
) -> io::Result<()> {
    while !payload.is_empty() {
        let (record, used) = bincode::decode_from_slice(payload, config())
            .map_err(|error| damaged(error.to_string()))?;
        each(record)?;
        payload = &payload[used..];
    }
    Ok(())
}

fn only_record<R: Decode<()>>(payload: &[u8]) -> io::Result<R> {
    let mut only = None;
    records(payload, |record| {
        only = Some(record);
        Ok(())
    })?;
    only.ok_or_else(|| damaged("a required section is empty"))
}

fn damaged(problem: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.into())
}

fn unsupported(problem: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, problem)
}

fn eof_as_damaged(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("the snapshot is truncated"),
        _ => error,
    }
}
