//! What a manifest says about the host that wrote its snapshot.
//!
//! Any host can write a stream to any node. A stream from a host that the node does not belong to
//! is an *outsider's*. It has a series of its own, and is read only when it is named.

use super::manifest::Manifest;

/// Starts the series of an outsider, whose name follows. No task's series has this form: those
/// contain a space.
const OUTSIDER_PREFIX: &str = "stream@";

/// Returns whether `series` is that of an outsider.
pub(crate) fn is_outsider_series(series: &str) -> bool {
    series.starts_with(OUTSIDER_PREFIX) && !series.contains(' ')
}

impl Manifest {
    /// Returns whether the snapshot was written to `backup`, rather than made by a task.
    pub(crate) fn is_written_stream(&self) -> bool {
        self.is_stream() && self.strategy.as_deref().is_none_or(is_outsider_series)
    }

    pub(crate) fn is_outsider(&self) -> bool {
        self.strategy.as_deref().is_some_and(is_outsider_series)
    }

    /// Moves a written stream into the series of its writer.
    pub(crate) fn mark_outsider(&mut self) {
        assert!(self.is_written_stream() && !self.writer.contains(' '));
        self.strategy = Some(format!("{OUTSIDER_PREFIX}{}", self.writer));
    }

    /// Returns the writer, if it keeps its streams apart from others of their series. Replicas do
    /// not: they share one key, and a job that runs on any of them must prune what it wrote before.
    pub(crate) fn separate_writer(&self) -> Option<&str> {
        let is_separate = self.is_written_stream() && self.writer != self.receiver();
        (is_separate && !self.is_outsider()).then_some(&self.writer)
    }

    /// Returns the replica that received and stored the snapshot.
    pub(crate) fn receiver(&self) -> &str {
        self.holders.first().map_or(&self.writer, |holder| &holder.replica)
    }
}

/// Returns the stream that a node's `backup` file should read as: the newest whole one that is not
/// an outsider's. If there are only outsiders' streams, the first outsider takes the host's place.
pub(crate) fn shown_stream<M: std::borrow::Borrow<Manifest>>(
    newest_first: impl Iterator<Item = M>,
) -> Option<M> {
    let mut outsiders = Vec::new();
    let mut has_own = false;
    for stream in newest_first.filter(|it| it.borrow().is_stream()) {
        if stream.borrow().is_outsider() {
            outsiders.push(stream);
        } else if stream.borrow().is_whole() {
            return Some(stream);
        } else {
            has_own = true;
        }
    }

    let first = outsiders.last().filter(|_| !has_own)?.borrow().series();
    outsiders.into_iter().find(|it| it.borrow().is_whole() && it.borrow().series() == first)
}
