//! Exports a node's catalog records for the sidecar next to its packs, and imports them back into
//! the tree.

use super::errors::{failed, failed_at};
use super::{Catalog, SNAPSHOTS, TreeCatalog, find_manifest, node_directory};
use crate::backup::catalog::sidecar::{CatalogRecords, Sidecar, parse};
use crate::backup::catalog::vault::VaultKey;
use crate::backup::file_id::FileId;
use crate::backup::model::credentials::Credentials;
use crate::backup::model::manifest::Manifest;
use crate::cluster::Failure;
use crate::error::Error;
use crate::tree::{Command, Create, Ino, NewNode, Refusal, TREE_NODE};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The authenticated contents of a repository's sidecars.
pub struct RecoveredCatalog {
    pub credentials: Credentials,
    /// The newest version of each manifest, by snapshot name.
    pub manifests: BTreeMap<String, Manifest>,
    /// Names of the manifest files that are invalid or not signed with a known key.
    pub forged: Vec<String>,
}

impl TreeCatalog {
    /// Reads the records to export, of all snapshots or `only` some. Omits the manifests for which
    /// `is_known(name, mzxid)` returns true.
    pub(super) fn read_originals(
        &self,
        host: &str,
        only: Option<&[String]>,
        is_known: &dyn Fn(&str, u64) -> bool,
    ) -> Result<CatalogRecords, Error> {
        let tree = self.cluster.tree();
        let ino = node_directory(&tree, host)?;
        let sealed = [Ino::BACKUP, ino].into_iter().filter_map(|ino| tree.sealed(ino));
        let sealed = sealed.map(<[u8]>::to_vec).collect();
        let mut originals = CatalogRecords { sealed, ..CatalogRecords::default() };
        let Ok(snapshots) = tree.lookup(ino, SNAPSHOTS.as_bytes()) else { return Ok(originals) };
        let names = only.map_or_else(|| self.names.of(&tree, snapshots), Arc::from);
        for name in names.iter() {
            let manifest_ino = tree.lookup(snapshots, name.as_bytes()).ok();
            let Some(attributes) = manifest_ino.and_then(|ino| tree.attributes(ino)) else {
                continue;
            };
            if !is_known(name, attributes.mzxid) {
                let (_, json) = find_manifest(&tree, host, name)?;
                originals.manifests.push((name.clone(), json));
            }
            originals.versions.insert(name.clone(), attributes.mzxid);
        }
        Ok(originals)
    }

    /// Decrypts and authenticates the sidecars of one repository.
    ///
    /// Accepts records of this cluster, and of any cluster whose secret is in the keyring.
    pub fn recognise(&self, sidecars: &[Sidecar]) -> Result<RecoveredCatalog, Error> {
        let mut keys: Vec<VaultKey> = self.vault.cluster_key()?.into_iter().collect();
        let sealed = || sidecars.iter().flat_map(|kept| &kept.sealed);
        keys.extend(sealed().filter_map(|sealed| self.vault.open_key(sealed)));
        let credentials =
            sealed().flat_map(|sealed| keys.iter().filter_map(|key| key.open_credentials(sealed)));
        let matches_repository = |credentials: &Credentials| {
            sidecars.iter().all(|kept| kept.repository == credentials.repository)
        };
        let credentials = credentials.filter_map(|json| Credentials::from_json(&json).ok());
        let versions = Vec::from_iter(credentials.filter(matches_repository));
        // A bucket keeps earlier versions, in which a revoked password is still valid.
        let credentials = (versions.iter())
            .find(|one| !versions.iter().any(|other| other.supersedes(one)))
            .cloned()
            .ok_or_else(|| Error::Backup(UNKNOWN_SECRET.into()))?;
        let mut newest = BTreeMap::<String, (u64, Manifest)>::new();
        let mut forged = Vec::new();
        for (file, json) in sidecars.iter().flat_map(|kept| &kept.manifests) {
            let is_authentic = keys.iter().any(|key| key.has_signed(json.as_bytes()));
            let manifest = Manifest::from_json(json.as_bytes()).ok().filter(|_| is_authentic);
            match (parse(file), manifest) {
                (Some((name, changed)), Some(manifest))
                    if manifest.name() == name && manifest.repository == credentials.repository =>
                {
                    if newest.get(name).is_none_or(|(other, _)| *other < changed) {
                        newest.insert(name.to_owned(), (changed, manifest));
                    }
                }
                _ => forged.push(file.clone()),
            }
        }
        let manifests = newest.into_iter().map(|(name, (_, manifest))| (name, manifest)).collect();
        Ok(RecoveredCatalog { credentials, manifests, forged })
    }

    /// Returns the registered host that owns `repository`, if any.
    pub fn host_of(&self, repository: FileId) -> Result<Option<String>, Error> {
        for host in self.hosts()? {
            let credentials = self.credentials(&host)?;
            let credentials = credentials.map(|json| Credentials::from_json(&json)).transpose()?;
            if credentials.is_some_and(|credentials| credentials.repository == repository) {
                return Ok(Some(host));
            }
        }
        Ok(None)
    }

    /// Returns whether `host` is registered and already has a repository.
    pub fn is_taken(&self, host: &str) -> bool {
        let tree = self.cluster.tree();
        node_directory(&tree, host).is_ok_and(|ino| tree.sealed(ino).is_some())
    }

    /// Registers `host` with an existing repository. An already registered host without a
    /// repository adopts it.
    ///
    /// Fails if the host has a different repository.
    pub fn register(&self, host: &str, credentials: &Credentials) -> Result<(), Error> {
        let create = Create {
            parent: Ino::BACKUP_NODE,
            name: host.as_bytes().into(),
            node: NewNode::Directory,
            mode: if host.starts_with(TREE_NODE) { 0o700 } else { 0o755 },
            uid: 0,
            gid: 0,
            ticket: None,
            wait: false,
        };
        let attempt = "register a host in";
        let session =
            self.cluster.wait_for_session().map_err(|failure| failed(attempt, failure))?;
        match self.cluster.submit_and_wait(session, Command::Create(create)) {
            Ok(_) | Err(Failure::Refused(Refusal::AlreadyExists)) => {}
            Err(failure) => return Err(failed_at(host, attempt, failure)),
        }
        let committed = self.found(host, &credentials.to_json())?;
        match Credentials::from_json(&committed)?.repository == credentials.repository {
            true => Ok(()),
            false => Err(Error::Backup(format!("{host} already has a different repository"))),
        }
    }
}

const UNKNOWN_SECRET: &str = "the repository's credentials were encrypted by a cluster whose secret is \
                       unknown: add a line to this cluster's key file with `retired` followed by \
                       the line from that cluster's key file";
