//! Prepares a data directory for its first start, so that `keepfs init` can report errors itself.

use super::{address, identity};
use crate::disk::{DataDirectory, seed};
use crate::error::Error;
use crate::node::NodeConfig;
use crate::peers::identity::{Keyring, Token};
use crate::peers::{self, Listener};
use crate::tree::Incarnation;
use std::path::Path;

/// A replica that has never run. It holds the lock of its data directory, and its port.
///
/// Each step can be repeated after a failure, also under another name. The incarnation stays the
/// same, so a retry takes no further use of a token.
pub(crate) struct NewReplica<'a> {
    config: &'a NodeConfig,
    directory: DataDirectory,
    listener: Listener,
    incarnation: Incarnation,
}

impl<'a> NewReplica<'a> {
    /// Returns `None` if a replica has run in the data directory, or data was imported into it.
    pub fn open(config: &'a NodeConfig) -> Result<Option<NewReplica<'a>>, Error> {
        if holds_data(&config.data) {
            return Ok(None);
        }
        let listener = Listener::bind(&config.listen)?;
        let directory = DataDirectory::open(&config.data)?;
        let incarnation = match directory.identity()? {
            Some(identity) if identity.cluster.is_some() => return Ok(None),
            Some(identity) => identity.incarnation,
            None => DataDirectory::new_incarnation()?,
        };
        Ok(Some(NewReplica { config, directory, listener, incarnation }))
    }

    /// Makes this replica the only initial member of a cluster, which its first start creates.
    pub fn bootstrap(&self) -> Result<(), Error> {
        let name = &self.config.name;
        let members = [(name.clone(), address::advertised(self.config, self.listener.address()))];
        let identity = identity::bootstrap_identity(name, &members, self.incarnation)?;
        self.directory.write_identity(&identity)
    }

    /// Has the token's cluster add this replica as a learner, and returns the cluster's keyring.
    /// The first start repeats the request with that keyring, and stores the answer.
    pub fn join(&self, token: &Token) -> Result<Keyring, Error> {
        let (name, incarnation) = (&self.config.name, self.incarnation);
        self.directory.write_identity(&identity::unassigned_identity(name, incarnation))?;
        let keyring = peers::redeem(token, name, incarnation)?;
        identity::join(self.config, &token.addresses, &self.listener, incarnation, &keyring)?;
        Ok(keyring)
    }
}

fn holds_data(data: &Path) -> bool {
    let has_entries = |part| data.join(part).read_dir().is_ok_and(|mut all| all.next().is_some());
    seed::exists(data) || ["log", "snapshots"].into_iter().any(has_entries)
}
