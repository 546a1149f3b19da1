//! The failures of `keepfs init`, each with its remedy.

use crate::config::DEFAULT_FILE;
use crate::error::Error;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(super) enum InitError {
    #[error("`keepfs init` writes to /etc and needs root; `keepfs up DIR` works for any user")]
    NotRoot,
    #[error("this host has no default route to take its address from: give --listen HOST")]
    NoAddress,
    #[error("this host has no route to the cluster at {0}")]
    NoRoute(String),
    #[error("{0} is not empty, and a mount would hide its files: choose another --mount")]
    MountPointInUse(PathBuf),
    #[error(
        "{0} holds a replica's data, but {DEFAULT_FILE} is missing: restore that file, or choose \
         another --data"
    )]
    DataInUse(PathBuf),
    #[error(
        "{DEFAULT_FILE} exists, but {0} holds no replica: mount its disk. If the data is lost, run \
         `keepfs member replace` on another replica, move {DEFAULT_FILE} aside, and join again"
    )]
    DataMissing(PathBuf),
    #[error("cannot listen for HTTP on {address}: {source}; choose another --http")]
    Http { address: String, source: std::io::Error },
    #[error(
        "{DEFAULT_FILE} exists and has another `{name}`: leave out --{name}. To change it, \
         {steps}, and run this command again"
    )]
    OtherSetting { name: &'static str, steps: &'static str },
    #[error(
        "{data} belongs to the replica {stored}, which cannot be renamed: keep name = \"{stored}\" \
         in {DEFAULT_FILE}, and leave out --name. To join under another name, run `keepfs member \
         remove {stored}` on another replica, stop keepfs here, move {DEFAULT_FILE} and {data} \
         aside, and join with a new token"
    )]
    OtherName { stored: String, data: PathBuf },
    #[error(
        "the token is from another cluster than this host's key. To give up this host's cluster, \
         stop keepfs, move {key}, {DEFAULT_FILE} and {data} aside, and run this command again"
    )]
    OtherCluster { key: PathBuf, data: PathBuf },
    #[error(
        "{0}. No settings were written, so you can run this command again: --name sets another \
         name, and `keepfs init` on a replica prints a new token"
    )]
    Join(Error),
    #[error(
        "keepfs.service did not start: correct the cause (`journalctl -u keepfs`), and run this \
         command again"
    )]
    Start,
    #[error(
        "the replica is not usable yet: {reason}. Check that all replicas run, and that they can \
         connect to {address}. The daemon keeps trying; `keepfs status` shows its state"
    )]
    NotReady { reason: String, address: String },
}

impl From<InitError> for Error {
    fn from(error: InitError) -> Error {
        Error::Other(error.to_string())
    }
}
