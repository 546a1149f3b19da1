//! Registers: every read returns a written value that no finished write has replaced, and reads
//! after `fsync` are linearizable.
//!
//! Values are unique, so no search is needed (the zone test of Gibbons and Korach). A value has
//! been stored by the earliest end of an operation on it, and is still current at the latest start
//! of one. If that end precedes that start, the value owns the time between them. The history is
//! linearizable unless another value must also have been current within that time.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, Content, History, Read, Register, Time, Write};
use std::collections::BTreeMap;

#[derive(Clone, Copy)]
struct Zone {
    value: u64,
    earliest_end: Time,
    latest_start: Time,
}

pub fn check(history: &History, found: &mut Violations) {
    for register in Register::ALL {
        let writes = history.writes.iter().filter(|write| write.op.register == register);
        let writes: BTreeMap<u64, &Call<Write>> = writes.map(|it| (it.op.value, it)).collect();
        let reads = history.reads.iter().filter(|it| it.op.register == register && it.is_ok());
        let mut barrier_reads = Vec::new();
        for read in reads {
            if !was_written(read, &writes) {
                found.add(Anomaly::UnwrittenValue, format!("{read:?}"));
            } else if read.op.after_fsync {
                barrier_reads.push(read);
            } else if let Some(missed) = missed_write(read, &writes) {
                found.add(Anomaly::StaleRead, format!("{read:?} after {missed:?}"));
            }
        }
        check_zones(register, zones(&writes, &barrier_reads), found);
    }
}

fn was_written(read: &Call<Read>, writes: &BTreeMap<u64, &Call<Write>>) -> bool {
    let began_in_time = |write: &Call<Write>| write.span.start <= read.span.end;
    match read.op.content {
        Content::Number(0) => true,
        Content::Number(value) => writes.get(&value).is_some_and(|write| began_in_time(write)),
        // If the write after `O_TRUNC` fails, `close` empties the file (F3).
        Content::Empty if read.op.register == Register::Truncate => {
            let has_emptied = |write| !Call::is_ok(write) || is_slow_beside(write, read);
            writes.values().any(|write| has_emptied(*write) && began_in_time(write))
        }
        Content::Empty | Content::Garbage(_) => false,
    }
}

/// Returns whether a write has taken so long that its host may have shown the file empty (F4).
fn is_slow_beside(write: &Call<Write>, read: &Call<Read>) -> bool {
    const FIRST_WRITE_NANOS: u64 = 100_000_000;

    write.host == read.host
        && write.span.end >= read.span.start
        && write.span.end.0 - write.span.start.0 >= FIRST_WRITE_NANOS
}

/// Returns a write that lies wholly between the one that `read` has seen and the read itself.
fn missed_write<'a>(
    read: &Call<Read>,
    writes: &BTreeMap<u64, &'a Call<Write>>,
) -> Option<&'a Call<Write>> {
    let value = read.op.content.number()?;
    let stored = match writes.get(&value) {
        // A failed write may take effect at any later time.
        Some(write) => write.is_ok().then_some(write.span.end)?,
        None => Time(0),
    };

    // Values grow with time.
    let mut later = writes.range(value..).map(|(_, write)| *write);
    later.find(|write| {
        write.is_ok() && stored < write.span.start && write.span.end < read.span.start
    })
}

fn zones(writes: &BTreeMap<u64, &Call<Write>>, reads: &[&Call<Read>]) -> Vec<Zone> {
    let initial = Zone { value: 0, earliest_end: Time(0), latest_start: Time(0) };
    let mut zones = BTreeMap::from([(0, initial)]);
    for (&value, write) in writes {
        // A failed write may take effect at any later time, or never.
        let earliest_end = if write.is_ok() { write.span.end } else { Time::NEVER };
        zones.insert(value, Zone { value, earliest_end, latest_start: write.span.start });
    }
    for read in reads {
        if let Some(zone) = read.op.content.number().and_then(|value| zones.get_mut(&value)) {
            zone.earliest_end = zone.earliest_end.min(read.span.end);
            zone.latest_start = zone.latest_start.max(read.span.start);
        }
    }
    zones.into_values().collect()
}

fn check_zones(register: Register, zones: Vec<Zone>, found: &mut Violations) {
    let (mut owning, others): (Vec<Zone>, Vec<Zone>) =
        zones.into_iter().partition(|zone| zone.earliest_end < zone.latest_start);
    owning.sort_by_key(|zone| zone.earliest_end);
    let mut conflict = |owner: &Zone, other: &Zone| {
        let evidence = format!(
            "{register:?} held {} from {:?} to {:?}, but also {} between {:?} and {:?}",
            owner.value,
            owner.earliest_end,
            owner.latest_start,
            other.value,
            other.earliest_end.min(other.latest_start),
            other.earliest_end.max(other.latest_start),
        );
        found.add(Anomaly::NotLinearizable, evidence);
    };
    for pair in owning.windows(2).filter(|pair| pair[1].earliest_end < pair[0].latest_start) {
        conflict(&pair[0], &pair[1]);
    }
    for zone in &others {
        let earlier = &owning[..owning.partition_point(|it| it.earliest_end < zone.latest_start)];
        if let Some(owner) = earlier.last().filter(|it| zone.earliest_end < it.latest_start) {
            conflict(owner, zone);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, ok};
    use super::*;
    use crate::faults::history::{Host, Record};
    use Anomaly::*;

    const REGISTER: Register = Register::Truncate;

    fn write(start: u64, end: u64, value: u64) -> Call<Write> {
        ok(0, start, end, Write { register: REGISTER, value })
    }

    fn read(start: u64, after_fsync: bool, content: Content) -> Record {
        ok(1, start, start + 1, Read { register: REGISTER, after_fsync, content }).into()
    }

    fn synced(start: u64, value: u64) -> Record {
        read(start, true, Content::Number(value))
    }

    #[test]
    fn a_plain_read_may_miss_only_a_write_that_has_not_returned() {
        let reads_old_value_at = |start| {
            let writes = [write(1, 2, 7).into(), write(10, 20, 8).into()];
            anomalies(check, writes.into_iter().chain([read(start, false, Content::Number(7))]))
        };
        assert_eq!(reads_old_value_at(19), []);
        assert_eq!(reads_old_value_at(21), [StaleRead]);
    }

    #[test]
    fn a_stale_read_is_found_only_after_fsync() {
        let with = |read| anomalies(check, [write(1, 2, 1).into(), write(3, 4, 2).into(), read]);
        assert_eq!(with(synced(5, 2)), []);
        assert_eq!(with(synced(5, 1)), [NotLinearizable]);
        assert_eq!(with(synced(5, 0)), [NotLinearizable, NotLinearizable]);
    }

    #[test]
    fn concurrent_writes_have_one_order() {
        let with = |values: [u64; 3]| {
            let reads = [10, 20, 30].into_iter().zip(values).map(|(at, value)| synced(at, value));
            anomalies(check, reads.chain([write(1, 50, 1).into(), write(1, 50, 2).into()]))
        };
        assert_eq!(with([2, 1, 1]), []);
        assert_eq!(with([1, 2, 1]), [NotLinearizable]);
    }

    #[test]
    fn two_values_cannot_both_stay_current() {
        let writes = [write(1, 5, 1).into(), write(1, 5, 2).into()];
        let reads = [synced(10, 1), synced(20, 2)];
        assert_eq!(anomalies(check, writes.into_iter().chain(reads)), [NotLinearizable]);
    }

    #[test]
    fn a_failed_write_may_take_effect_late_but_only_once() {
        let with = |first, second| {
            let writes = [failed(write(1, 2, 1)).into(), write(5, 6, 2).into()];
            anomalies(check, writes.into_iter().chain([first, second]))
        };
        assert_eq!(with(synced(10, 2), synced(20, 2)), []);
        assert_eq!(with(synced(10, 2), synced(20, 1)), []);
        assert_eq!(with(synced(3, 1), synced(20, 1)), [NotLinearizable]);
    }

    #[test]
    fn unwritten_torn_and_empty_values_are_found() {
        let with =
            |write: Call<Write>, content| anomalies(check, [write.into(), read(5, false, content)]);
        assert_eq!(with(write(1, 2, 1), Content::Number(7)), [UnwrittenValue]);
        assert_eq!(with(write(8, 9, 1), Content::Number(1)), [UnwrittenValue]);
        assert_eq!(with(write(1, 2, 1), Content::decode(b"0001")), [UnwrittenValue]);
        assert_eq!(with(write(1, 2, 1), Content::Empty), [UnwrittenValue]);
        assert_eq!(with(failed(write(1, 2, 1)), Content::Empty), []);

        let on_its_host = |write| Call { host: Host(1), ..write };
        assert_eq!(with(on_its_host(write(1, 200, 1)), Content::Empty), []);
        assert_eq!(with(on_its_host(write(1, 50, 1)), Content::Empty), [UnwrittenValue]);
        assert_eq!(with(write(1, 200, 1), Content::Empty), [UnwrittenValue]);
    }
}
