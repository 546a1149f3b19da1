//! Identifies the writer of a stream, and decides whether it is an outsider in the node.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::model::manifest::Manifest;
use crate::error::Error;
use crate::tree::{ObserverId, Tree};

/// The host or login from which a stream comes.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The manifest's `writer`.
    pub name: String,
    pub standing: Standing,
    /// The number of an observer's certificate.
    pub certificate: Option<u64>,
    /// The numbers of the other certificates that have a session under the same name.
    pub namesakes: Vec<u64>,
}

/// A writer's relation to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node's host or login, a replica, or a trusted host.
    Entitled,
    /// Any other host. A node is often registered on one host for the streams of another, so it can
    /// become the node's writer by being the first, unless the node has tasks.
    Other { node_has_tasks: bool },
}

impl Writer {
    pub fn entitled(name: &str) -> Writer {
        Writer {
            name: name.to_owned(),
            standing: Standing::Entitled,
            certificate: None,
            namesakes: Vec::new(),
        }
    }

    pub fn of_observer(tree: &Tree, observer: ObserverId<'_>, standing: Standing) -> Writer {
        let sessions = tree.sessions();
        let running = sessions.iter().filter_map(|it| tree.observer_of(it.session));
        let namesakes = running.filter(|it| it.name == observer.name && it.key != observer.key);

        Writer {
            name: Writer::name_of(tree, observer),
            standing,
            certificate: Some(observer.key),
            namesakes: namesakes.map(|it| it.key).collect(),
        }
    }

    /// Returns the name under which an observer's streams are recorded. It includes the number of
    /// the certificate if the plain name belongs to another host.
    pub fn name_of(tree: &Tree, observer: ObserverId<'_>) -> String {
        match tree.has_own_name(observer) {
            true => observer.name.to_owned(),
            false => format!("{}#{:016x}", observer.name, observer.key),
        }
    }

    /// Returns whether a stream that this writer commits to `node` now is an outsider's.
    pub fn is_outsider(&self, catalog: &dyn Catalog, node: &str) -> Result<bool, Error> {
        let Standing::Other { node_has_tasks } = self.standing else { return Ok(false) };

        let mut is_in_use = node_has_tasks;
        for (_, manifest) in newest_first(catalog, node)?.filter(|(_, it)| !it.is_outsider()) {
            if manifest.is_written_stream() {
                return Ok(!self.may_follow(&manifest));
            }
            is_in_use = true;
        }
        Ok(is_in_use)
    }

    /// Returns whether another host writes the streams of `node` under this writer's name.
    ///
    /// A new certificate alone does not show that, because a reinstalled host gets one. The earlier
    /// certificate must still be in use. Once that was so, the two stay apart.
    pub fn shares_name(&self, catalog: &dyn Catalog, node: &str) -> Result<bool, Error> {
        if self.certificate.is_none() {
            return Ok(false);
        }

        let mut other = None;
        for (_, earlier) in newest_first(catalog, node)? {
            if !earlier.is_written_stream() || earlier.writer != self.name {
                continue;
            }

            if earlier.certificate == self.certificate && (earlier.shares_name || other.is_none()) {
                return Ok(earlier.shares_name);
            }
            if !earlier.shares_name {
                other.get_or_insert(earlier);
            }
        }

        let certificate = other.and_then(|it| it.certificate);
        Ok(certificate.is_some_and(|number| self.namesakes.contains(&number)))
    }

    /// Returns whether this writer may have written `last`, the node's newest own stream.
    fn may_follow(&self, last: &Manifest) -> bool {
        // An earlier release did not record who sent the stream. Its rebuild drops that, too.
        let is_unknown = !last.attributed && !last.rebuilt && last.writer == last.receiver();
        is_unknown || last.writer == self.name
    }
}
