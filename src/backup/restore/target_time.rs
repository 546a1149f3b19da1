//! The time in a target: the user's zone, and the fallback to the snapshots before it.

use super::selector::{Period, Selector, WrittenSelector, now_in_utc};
use super::target::Target;
use crate::backup::catalog::Catalog;
use crate::error::Error;
use crate::util::escape;
use crate::util::moment::{Moment, TimeError, Written};
use jiff::Zoned;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The times in a request as the command has read them, by their text. A daemon may lack the
/// command's zone, or have other rules for it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CallerTimes(BTreeMap<String, Result<CallerTime, String>>);

/// A [`Moment`] in RFC 9557.
#[derive(Serialize, Deserialize)]
struct CallerTime {
    start: String,
    last: String,
}

impl CallerTimes {
    /// Adds what may be a time in a target, or in its part after the node.
    pub fn add(&mut self, text: &str, now: &Zoned) {
        for (text, moment) in Target::times_in(&format!("@{text}"), now) {
            let time = moment.map(|Moment { start, last }| CallerTime {
                start: start.with_time_zone(TimeZone::fixed(start.offset())).to_string(),
                last: last.to_string(),
            });
            self.0.insert(text, time.map_err(|error| error.to_string()));
        }
    }

    pub fn get(&self, target: &Target) -> Option<Result<Moment, String>> {
        Some(match self.0.get(target.snapshot.as_ref()?)? {
            Ok(time) => {
                Ok(Moment { start: time.start.parse().ok()?, last: time.last.parse().ok()? })
            }
            Err(why) => Err(why.clone()),
        })
    }
}

impl Target {
    /// Reads the target's time as a user does whose clock shows `now`, and replaces it by one that
    /// needs no zone.
    pub(crate) fn in_zone(self, now: &Zoned, catalog: &dyn Catalog) -> Result<Target, Error> {
        let Some(written) = self.written_time() else { return Ok(self) };
        self.at(written.resolve(now).map_err(|error| error.to_string()), catalog)
    }

    /// Like [`Target::in_zone`], with the result of reading the time.
    pub(crate) fn at(
        self,
        moment: Result<Moment, String>,
        catalog: &dyn Catalog,
    ) -> Result<Target, Error> {
        let Some(written) = self.written_time() else { return Ok(self) };
        let text = escape::line(self.snapshot.as_deref().unwrap_or_default());
        let refuse = |why: String| Error::Backup(format!("{text}: {why}"));

        let moment = moment.map_err(refuse)?;
        let period = Period::of(&moment);

        // Snapshot names are in UTC, and users copy dates from them.
        let names = catalog.snapshots(&self.node).unwrap_or_default();
        if written.is_local_date()
            && !names.iter().any(|name| period.has(name))
            && let Ok(in_utc) = written.resolve(&now_in_utc())
            && let Some(name) = names.iter().rfind(|name| Period::of(&in_utc).has(name))
        {
            let offset = moment.start.strftime("%:z");
            return Err(refuse(format!(
                "this is ambiguous, because only in UTC it is the time of {name}: end it with Z \
                 for UTC, or with {offset} for local time"
            )));
        }

        Ok(Target { snapshot: Some(period.to_string()), ..self })
    }

    /// Returns the time in a target, and what it means to a user whose clock shows `now`. It needs
    /// no catalog, so it tries each `@` as the end of the node's name.
    pub(crate) fn time_in(text: &str, now: &Zoned) -> Option<(String, Moment)> {
        Target::times_in(text, now).find_map(|(text, moment)| Some((text, moment.ok()?)))
    }

    fn times_in(
        text: &str,
        now: &Zoned,
    ) -> impl Iterator<Item = (String, Result<Moment, TimeError>)> {
        let before_path = text.find(":/").unwrap_or(text.len());
        text[..before_path].match_indices('@').filter_map(|(at, _)| {
            let target = Target::in_node("node", &text[at..]).ok()?;
            let moment = target.written_time()?.resolve(now);
            Some((target.snapshot?, moment))
        })
    }

    pub(crate) fn written_time(&self) -> Option<Written> {
        match WrittenSelector::parse(self.snapshot.as_deref()?)? {
            WrittenSelector::Time(written) => Some(written),
            WrittenSelector::Other(_) => None,
        }
    }

    /// Explains that nothing is selected, for an action that must not fall back to an earlier
    /// snapshot.
    pub(crate) fn no_exact_match(&self, catalog: &dyn Catalog) -> Error {
        match self.choose(catalog) {
            Ok((earlier, _)) => Error::Backup(format!(
                "{} has no snapshot of that time; the newest before it is {earlier}",
                self.node
            )),
            Err(error) => error,
        }
    }

    /// Returns the selector for reading. A time also selects the snapshots before it, unless it
    /// singles out snapshots that are not whole: that is a way to name them.
    pub(super) fn selector_as_of(&self, catalog: &dyn Catalog) -> Result<Selector, Error> {
        let selector = self.selector_in(catalog)?;
        let Selector::Period(period) = selector else { return Ok(selector) };

        let selected = self.selected(catalog);
        if selected.is_empty() && period.starts_after(jiff::Timestamp::now()) {
            return Err(Error::Backup(format!("{period} is in the future")));
        }

        let has_whole = selected.iter().any(|(_, manifest)| manifest.is_whole());
        Ok(match selected.is_empty() || has_whole {
            true => Selector::Period(period.and_earlier()),
            false => selector,
        })
    }
}
