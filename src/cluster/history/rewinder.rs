//! [`Rewinder`]: moves a copy of the tree back through the records of a [`HistoryStore`].

use super::{HistoryStore, Reach, When, not_found};
use crate::tree::history::{
    Block, Bound, Focus, Keys, Need, Past, Position, Record, Search, Selection, Watched,
};
use crate::tree::{Ino, Stamp, Tree, Zxid};
use std::io::{self, ErrorKind};

/// A walk with a focus first looks at this many entries, and then at [`PERIOD_GROWTH`] times more
/// each time. One that stops early thus does not pay for all older changes of its path.
const FIRST_PERIOD: Zxid = 1024;
const PERIOD_GROWTH: Zxid = 16;

type Visitor<'a> = &'a mut dyn FnMut(&mut Past, &Record) -> io::Result<bool>;

/// A past tree with the means to move it further back.
pub(crate) struct Rewinder<'a> {
    pub(crate) store: &'a dyn HistoryStore,
    pub past: Past,
    /// Called with the zxid reached after each block. An error cancels the work.
    pub progress: &'a dyn Fn(Zxid) -> io::Result<()>,
    /// `None` if the whole tree is reverted.
    pub(crate) focused: Option<Focused>,
}

pub(crate) struct Focused {
    present: Tree,
    foci: Vec<Focus>,
}

/// Why a reading ended.
#[derive(Clone, Copy)]
enum End {
    /// The visitor has stopped it.
    Stopped,
    /// It has arrived at its bound, in this state.
    Arrived(Point),
    /// The history ends in this state, after the bound.
    Oldest(Position),
}

#[derive(Clone, Copy)]
struct Point {
    zxid: Zxid,
    stamp: Stamp,
}

/// What must be reverted for a period.
struct Plan {
    watched: Watched,
    /// Where the history ended, if within the period. It may since have grown older.
    oldest: Option<Position>,
}

impl<'a> Rewinder<'a> {
    pub fn new(store: &'a dyn HistoryStore, present: Tree) -> Rewinder<'a> {
        Rewinder { store, past: Past::new(present), progress: &|_| Ok(()), focused: None }
    }

    /// Adds `path` from the inode `base`, and `depth` levels below it, to what is wanted. The past
    /// is then right only there, and for the inodes that were there and the directories above them.
    /// Must precede the first walk.
    pub fn focus(mut self, base: Ino, path: &[u8], depth: usize) -> Rewinder<'a> {
        let unfocused = || Focused { present: self.past.tree.clone(), foci: Vec::new() };
        let focused = self.focused.get_or_insert_with(unfocused);
        focused.foci.push(Focus { base, path: path.to_vec(), depth });
        self
    }

    /// Calls `visit` for each record after `until`, newest first. It must revert the record, and
    /// returns whether to go on. Returns the oldest state if the history ended first.
    ///
    /// With a focus, records that do not concern it may be left out.
    pub fn walk(
        &mut self,
        until: When,
        mut visit: impl FnMut(&mut Past, &Record) -> io::Result<bool>,
    ) -> io::Result<Option<Position>> {
        let until = bound(until);
        let mut period = FIRST_PERIOD;
        loop {
            let floor = self.past.tree.zxid().saturating_sub(period);
            match self.walk_period(until, floor, &mut visit)? {
                End::Arrived(at) if !until.includes(at.zxid, at.stamp) => {}
                End::Arrived(_) | End::Stopped => return Ok(None),
                End::Oldest(oldest) => return Ok(Some(oldest)),
            }
            period = period.saturating_mul(PERIOD_GROWTH);
        }
    }

    /// Moves back to `when`. Fails with `NotFound` if the history does not reach that far.
    pub fn rewind(&mut self, when: When) -> io::Result<()> {
        let revert = &mut |past: &mut Past, record: &Record| {
            past.revert(record);
            Ok(true)
        };
        let End::Oldest(oldest) = self.walk_period(bound(when), 0, revert)? else { return Ok(()) };

        let reach = Reach::new(oldest.zxid, oldest.stamp);
        Err(not_found(format!("{when} is too long ago: this history reaches {reach}")))
    }

    /// Walks back to `until`. With a focus, it goes no further than the zxid `floor`.
    fn walk_period(&mut self, until: Bound, floor: Zxid, visit: Visitor<'_>) -> io::Result<End> {
        let reached = self.past.tree.zxid();
        let Some(focused) = self.focused.take() else {
            return self.revert(None, until, reached, visit);
        };

        // An inode that enters the focus must be reverted from the present, so each period does.
        let period = Bound { zxid: until.zxid.max(floor), ..until };
        let plan = self.plan(&focused, period)?;
        self.past = Past::new(focused.present.clone());
        let Some(Plan { watched, oldest }) = plan else {
            return self.revert(None, until, reached, visit);
        };

        let keys = watched.keys();
        self.past.restrict_to(watched);
        self.focused = Some(focused);
        let searched = Bound { zxid: oldest.map_or(period.zxid, |it| it.zxid), ..period };
        Ok(match (self.revert(Some(keys), searched, reached, visit)?, oldest) {
            (End::Arrived(_), Some(oldest)) => End::Oldest(oldest),
            (end, _) => end,
        })
    }

    /// Finds what to revert for the focus. Returns `None` for the whole tree.
    fn plan(&self, focused: &Focused, until: Bound) -> io::Result<Option<Plan>> {
        let mut search = Search::new(&focused.present, &focused.foci);
        let mut oldest: Option<Position> = None;
        loop {
            let keys = match search.advance() {
                Need::Records(keys) => Some(keys),
                Need::Part(watched) => return Ok(Some(Plan { watched, oldest })),
                Need::WholeTree => return Ok(None),
            };

            let from = focused.present.position();
            let note = &mut |record: &Record| Ok(search.note(record));
            match read(self.store, from, until, keys, self.progress, note) {
                Ok(End::Oldest(end)) if oldest.is_none_or(|it| it.zxid < end.zxid) => {
                    oldest = Some(end);
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Reverts the records after `visited`, which the visitor has seen, and visits the older ones.
    fn revert(
        &mut self,
        keys: Option<Keys>,
        until: Bound,
        visited: Zxid,
        visit: Visitor<'_>,
    ) -> io::Result<End> {
        let past = &mut self.past;
        let end =
            read(self.store, past.tree.position(), until, keys, self.progress, &mut |record| {
                past.skip_to(record.zxid);
                if record.zxid <= visited {
                    return visit(past, record);
                }
                past.revert(record);
                Ok(true)
            })?;

        match end {
            End::Stopped => {}
            End::Arrived(Point { zxid, .. }) | End::Oldest(Position { zxid, .. }) => {
                past.skip_to(zxid);
            }
        }
        Ok(end)
    }
}

fn bound(when: When) -> Bound {
    match when {
        When::Zxid(zxid) => Bound { zxid, stamp: None },
        When::Time(stamp) => Bound { zxid: 0, stamp: Some(stamp) },
    }
}

/// Calls `each` with the records between `from` and `until` that have the keys, and possibly with
/// others, until it returns `false`.
fn read(
    store: &dyn HistoryStore,
    from: Position,
    until: Bound,
    keys: Option<Keys>,
    progress: &dyn Fn(Zxid) -> io::Result<()>,
    each: &mut dyn FnMut(&Record) -> io::Result<bool>,
) -> io::Result<End> {
    let arrival = |zxid: Zxid, stamp| {
        let point = Point { zxid: zxid.max(until.zxid), stamp };
        until.includes(zxid, stamp).then_some(End::Arrived(point))
    };

    let mut oldest = from;
    let mut read_block = |bytes: &[u8]| -> io::Result<Option<End>> {
        let block = Block::from_bytes(bytes).filter(|block| block.to.zxid >= oldest.zxid);
        let block = block.ok_or_else(|| io::Error::other("the history is damaged"))?;
        for record in block.records.iter().rev().filter(|record| record.zxid <= oldest.zxid) {
            if let Some(end) = arrival(record.zxid, record.stamp) {
                return Ok(Some(end));
            }
            if !each(record)? {
                return Ok(Some(End::Stopped));
            }
        }
        oldest = block.from;
        progress(oldest.zxid).map(|()| arrival(oldest.zxid, oldest.stamp))
    };

    let mut end = Ok(None);
    let sink = &mut |bytes: &[u8]| {
        end = read_block(bytes);
        matches!(end, Ok(None))
    };
    match keys {
        Some(_) => store.select(&Selection { from: from.zxid, until, keys }, sink)?,
        None => store.read_back(from.zxid, sink)?,
    }
    Ok(end?.or_else(|| arrival(oldest.zxid, oldest.stamp)).unwrap_or(End::Oldest(oldest)))
}
