//! Selects the deliveries that belong with a later one: its *night*. A restore and a hold both use
//! this selection. It is frozen, because no new snapshot is a delivery.
//!
//! A delivery of the twelve hours before belongs to the night as a whole, or not at all. It is left
//! out if a later one replaces any of its files. Otherwise a file that was deleted between two
//! copies would come back beside the newer files.

use super::delivery::Delivery;
use crate::backup_api::delivered_files::{DeliveredFiles, NameHash, SeenNames};
use std::collections::BTreeSet;

/// The names of all files of a delivery.
pub(crate) type Listing = BTreeSet<NameHash>;

/// Reads the listing of a delivery from its snapshot. With `None`, only the names in its manifest
/// are compared, so the night may get too many parts.
pub(crate) type ReadListing<'a> = &'a mut dyn FnMut(&Delivery) -> Option<Listing>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It belongs to the night.
    Part,
    /// A later delivery takes its place.
    Replaced,
    /// It is not whole, and its files have not all come again.
    Failed,
}

/// What an earlier delivery is to a night.
pub(crate) struct Neighbor<'a> {
    pub delivery: &'a Delivery,
    pub role: Role,
    /// Whether it has the beginning of a file that a later delivery has appended to.
    pub is_continued: bool,
}

/// Judges those of the `earlier` deliveries that are near `newest`. Both lists are ordered newest
/// first.
pub(crate) fn select<'a>(
    newest: &Delivery,
    earlier: &'a [Delivery],
    read: ReadListing<'_>,
) -> Vec<Neighbor<'a>> {
    let series = newest.manifest.series();
    let mut later = LaterFiles::of(newest);
    let mut neighbors = Vec::new();

    for delivery in earlier.iter().take_while(|it| it.is_near(newest.finished)) {
        if delivery.manifest.series() != series || delivery.manifest.is_forgotten() {
            continue;
        }

        let is_repeated = delivery.files().is_some_and(|it| later.repeat(it));
        if !delivery.manifest.is_whole() {
            let failed = Neighbor { delivery, role: Role::Failed, is_continued: false };
            neighbors.extend((!is_repeated).then_some(failed));
            continue;
        }

        let is_continued =
            !is_repeated && delivery.files().is_some_and(|it| later.have_appended_to(it));
        let role = later.judge_and_add(delivery, read);
        neighbors.push(Neighbor { delivery, role, is_continued });
    }
    neighbors
}

/// Returns the deliveries among `neighbors` that belong to the night.
pub(crate) fn parts<'a>(neighbors: &[Neighbor<'a>]) -> Vec<&'a Delivery> {
    neighbors.iter().filter(|it| it.role == Role::Part).map(|it| it.delivery).collect()
}

/// Returns the neighbors that must stay for the night to restore as it does now: its parts, and the
/// replaced deliveries that may keep an earlier one out. It needs no listing.
pub(crate) fn needed<'a>(newest: &Delivery, neighbors: &[Neighbor<'a>]) -> Vec<&'a Delivery> {
    let mut restored = SeenNames::default();
    let all_parts = parts(neighbors).into_iter().chain([newest]);
    all_parts.filter_map(Delivery::files).for_each(|files| restored.add(files));

    let mut needed = Vec::new();
    let mut has_earlier_part = false;
    let mut could_one_return = false;

    for &Neighbor { delivery, role, .. } in neighbors.iter().rev() {
        let is_large = !delivery.files().is_some_and(DeliveredFiles::lists_all);
        match role {
            Role::Part => {
                needed.push(delivery);
                has_earlier_part = true;
            }
            Role::Replaced => {
                needed
                    .extend((could_one_return || is_large && has_earlier_part).then_some(delivery));
                could_one_return |= !is_replaced(delivery, &restored);
            }
            Role::Failed => {}
        }
    }
    needed
}

/// Returns all names of a delivery, or as many as are known.
pub(crate) fn listing(delivery: &Delivery, read: ReadListing<'_>) -> Listing {
    let mut names = unlisted(delivery, read);
    names.extend(listed(delivery));
    names
}

fn listed(delivery: &Delivery) -> impl Iterator<Item = NameHash> {
    delivery.files().into_iter().flat_map(DeliveredFiles::listed_names)
}

/// Returns the names of a delivery that its manifest lacks.
fn unlisted(delivery: &Delivery, read: ReadListing<'_>) -> Listing {
    if delivery.files().is_some_and(DeliveredFiles::lists_all) {
        return Listing::new();
    }

    let mut names = read(delivery).unwrap_or_default();
    for name in listed(delivery) {
        names.remove(&name);
    }
    names
}

/// The files of the whole deliveries after the one that is judged.
struct LaterFiles<'a> {
    seen: SeenNames,
    /// Those whose listings have not been needed yet.
    unread: Vec<&'a Delivery>,
}

impl<'a> LaterFiles<'a> {
    fn of(newest: &'a Delivery) -> LaterFiles<'a> {
        let mut seen = SeenNames::default();
        newest.files().iter().for_each(|files| seen.add(files));
        LaterFiles { seen, unread: vec![newest] }
    }

    fn repeat(&self, files: &DeliveredFiles) -> bool {
        files.count > 0 && self.seen.cover(files)
    }

    fn have_appended_to(&self, files: &DeliveredFiles) -> bool {
        files.listed.iter().any(|file| self.seen.continues(file))
    }

    /// Reads listings only if the manifests do not show that the delivery is replaced.
    fn judge_and_add(&mut self, delivery: &'a Delivery, read: ReadListing<'_>) -> Role {
        let mut role = Role::Replaced;

        if is_replaced(delivery, &self.seen) {
            self.unread.push(delivery);
        } else {
            for later in std::mem::take(&mut self.unread) {
                self.add_unlisted(later, unlisted(later, read));
            }

            let names = unlisted(delivery, read);
            let has_replaced_name = names.iter().any(|it| self.seen.replace_name(*it));
            if !has_replaced_name && !is_replaced(delivery, &self.seen) {
                role = Role::Part;
            }
            self.add_unlisted(delivery, names);
        }

        delivery.files().iter().for_each(|files| self.seen.add(files));
        role
    }

    fn add_unlisted(&mut self, delivery: &Delivery, mut names: Listing) {
        names.retain(|name| !delivery.files().is_some_and(|it| it.may_append_to(*name)));
        self.seen.add_unlisted(names);
    }
}

fn is_replaced(delivery: &Delivery, later: &SeenNames) -> bool {
    delivery.files().is_some_and(|it| later.replace(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::delivery::examples::{self, Example};

    /// Returns the role of each delivery before the last, oldest first: `+` for a part, `-` if it
    /// is replaced, `!` if it has failed, and `.` for none.
    fn roles(history: &str, can_read: bool) -> String {
        let all = Vec::from_iter(history.rsplit("; ").map(Example::parse));
        let deliveries = Vec::from_iter(all.iter().map(Example::delivery));
        let read = &mut |it: &Delivery| examples::listing(&all, it).filter(|_| can_read);
        let neighbors = select(&deliveries[0], &deliveries[1..], read);

        let sign = |delivery: &Delivery| {
            let neighbor = neighbors.iter().find(|it| std::ptr::eq(it.delivery, delivery));
            match neighbor.map(|it| it.role) {
                Some(Role::Part) => '+',
                Some(Role::Replaced) => '-',
                Some(Role::Failed) => '!',
                None => '.',
            }
        };
        deliveries[1..].iter().rev().map(sign).collect()
    }

    #[test]
    fn a_delivery_belongs_to_a_night_whole_or_not_at_all() {
        for (situation, history, expected) in [
            ("two dumps of one script", "2 crm; 3 shop", "+"),
            ("the night before", "2 crm; 15 shop", "."),
            ("a file was deleted between two copies", "2 db wal; 3 db", "-"),
            ("another job between two copies", "2 db wal; 3 www; 4 db", "-+"),
            ("files that rotate", "2 a b; 3 b c; 4 c d", "--"),
            ("a log that is continued", "2 db >>log; 3 >>log", "+"),
            ("a log that is begun anew", "2 db >>log; 3 log", "-"),
            ("a failed copy replaces nothing", "2 db wal; 3 suspect db; 4 www", "+!"),
            ("a failed copy that was repeated", "2 suspect db; 3 db", "."),
            ("one command with two settings", "2 run:x a; 3 run:x b", "+"),
            ("a release without lists", "2 old db wal; 3 old db; 4 old www", "-+"),
        ] {
            assert_eq!(roles(history, true), expected, "{situation}");
        }
    }

    #[test]
    fn names_beyond_the_manifest_are_read_from_the_snapshot() {
        for (situation, history, expected, by_manifests) in [
            ("a large copy has shrunk", "2 f*9000 db; 3 db", "-", "+"),
            ("a small copy has grown", "2 db wal; 3 f*9000 db", "-", "+"),
            ("one that is replaced itself", "2 db wal; 3 f*9000 db; 4 f*9000", "--", "+-"),
            ("two large jobs", "2 f*9000; 3 g*9000", "+", "+"),
            ("two large copies", "2 f*9000 wal; 3 f*9000", "-", "-"),
            ("a large step continues a log", "2 db >>log; 3 f*9000 >>log", "+", "+"),
            ("release 0.1.8 has not recorded that", "2 db >>log; 3 f*9000 log", "+", "+"),
            ("it also replaces a file", "2 db >>log; 3 f*9000 db >>log", "-", "+"),
            ("two large steps share a file", "2 f*9000 db; 3 g*9000 db", "-", "+"),
            ("two large steps share a log", "2 f*9000 >>log; 3 g*9000 >>log", "+", "+"),
            ("two steps share many logs", "2 crm >>log*9000; 3 shop >>log*9000", "+", "+"),
        ] {
            assert_eq!(roles(history, true), expected, "{situation}");
            assert_eq!(roles(history, false), by_manifests, "{situation}");
        }
    }

    #[test]
    fn a_night_needs_a_replaced_delivery_only_if_that_keeps_another_out() {
        for (history, expected) in [
            ("2 db wal; 3 db wal; 4 db", ""),
            ("2 www; 3 db wal; 4 db", "2"),
            ("1 www; 2 a b; 3 b c; 4 c d", "1 3"),
            ("2 db wal; 3 f*9000 db; 4 f*9000", "2 3"),
        ] {
            let all = Vec::from_iter(history.rsplit("; ").map(|it| Example::parse(it).delivery()));
            let neighbors = select(&all[0], &all[1..], &mut |_| None);

            let hour = |it: &Delivery| (it.finished.as_second() / 3600).to_string();
            let hours = Vec::from_iter(needed(&all[0], &neighbors).into_iter().map(hour));
            assert_eq!(hours.join(" "), expected, "{history}");
        }
    }
}
