//! The records of watchers, with `--cluster`.

use super::{Place, RECORD_MODE, RecordFile, WatcherAccess};
use crate::admin::find_mount::destination;
use crate::cli::access::needs::Needs;
use crate::cli::access::watch::{EntrySource, EntryState};
use crate::cli::access::{RemoteTree, TargetArgs};
use crate::client::{Detail, failed};
use crate::cluster::watchers::{self, DIRECTORY, RECORD_XATTR, Watcher};
use crate::error::Error;
use crate::observer::ObserverKind;
use rustix::process::geteuid;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const ROOT: &str = "/";

pub(super) fn place_of(path: &Path) -> Place {
    let in_tree = destination(&Path::new(ROOT).join(path), |_| None);
    let in_tree = Path::new(ROOT).join(in_tree);
    Place { local: in_tree.clone(), in_tree, root: ROOT.into() }
}

fn directory() -> PathBuf {
    Path::new(ROOT).join(DIRECTORY)
}

/// Has a connection of its own, because the watch itself needs no session.
pub(super) struct RemoteRecord {
    site: TargetArgs,
    path: PathBuf,
    remote: Option<RemoteTree>,
}

impl RemoteRecord {
    pub fn new(site: TargetArgs, name: &str) -> RemoteRecord {
        RemoteRecord { site, path: directory().join(name), remote: None }
    }

    /// Does not read the umask: that changes it for a moment, and the command may start then.
    fn connect(&self, path: &Path) -> io::Result<RemoteTree> {
        let needs = Needs::of([path], Detail::Whole);
        RemoteTree::with_umask(&self.site, ObserverKind::Process, &needs, 0)
            .map_err(io::Error::other)
    }

    fn create(&self) -> io::Result<RemoteTree> {
        let mut remote = self.connect(&directory())?;
        let cluster = remote.files.cluster();
        let session = cluster.wait_for_session().map_err(failed)?;
        if !watchers::may_record(&cluster.tree(), session) {
            return Err(ErrorKind::PermissionDenied.into());
        }

        // Another host may set it up later.
        remote.files.set_up_watchers().map_err(io::Error::other)?;

        // With the whole directory, each watcher would get the writes of all others. Only a
        // squashed root needs it, for its mode.
        if !cluster.squashes(geteuid().as_raw()) {
            remote = self.connect(&self.path)?;
        }
        remote.files.target_with(&self.path, RECORD_MODE)?;
        Ok(remote)
    }
}

impl RecordFile for RemoteRecord {
    fn keep(&mut self, record: &[u8]) -> io::Result<()> {
        self.remote.take_if(|remote| remote.files.look(&self.path, false).is_err());
        let files = match &self.remote {
            Some(remote) => &remote.files,
            None => &self.remote.insert(self.create()?).files,
        };

        let ino = files.look(&self.path, false)?.ino;
        if files.cluster().tree().xattr(ino, RECORD_XATTR).is_ok_and(|stored| stored == record) {
            return Ok(());
        }
        files.set_xattr(ino, RECORD_XATTR, &String::from_utf8_lossy(record))
    }
}

/// Has the records, the path in question, and what has been [included](WatcherAccess::include).
pub(super) struct RemoteWatchers {
    site: TargetArgs,
    needs: Needs,
    remote: RemoteTree,
}

impl RemoteWatchers {
    pub fn connect(site: &TargetArgs, place: &Place) -> Result<RemoteWatchers, Error> {
        let needs = Needs::of([directory()], Detail::Whole).and([&place.in_tree], Detail::Listing);
        let remote = RemoteTree::connect(site, ObserverKind::Reader, &needs)?;

        Ok(RemoteWatchers { site: site.clone(), needs, remote })
    }
}

impl EntrySource for RemoteWatchers {
    fn stat(&self, at: &Path) -> io::Result<EntryState> {
        self.remote.stat(at)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        self.remote.list(directory)
    }
}

impl WatcherAccess for RemoteWatchers {
    fn root(&self) -> &Path {
        Path::new(ROOT)
    }

    fn catch_up(&self) -> Result<(), Error> {
        let outcome = self.remote.unless_refused(self.remote.files.catch_up())?;
        outcome.map_err(Error::file("get the latest changes of", ROOT))
    }

    fn watchers(&self) -> Result<Vec<Watcher>, Error> {
        self.remote.observer.check()?;
        self.remote.resolve(&directory())?;
        Ok(watchers::all(&self.remote.files.cluster().tree()))
    }

    fn read_link(&self, at: &Path) -> Option<PathBuf> {
        self.remote.read_link(at)
    }

    fn has_all_of(&self, path: &Path) -> bool {
        self.remote.files.cluster().tree().has_all_of(path.as_os_str().as_encoded_bytes())
    }

    fn include(&mut self, wanted: &[(&str, Detail)]) -> Result<(), Error> {
        let add = |needs: Needs, (path, detail): &(&str, Detail)| needs.and([path], *detail);
        let needs = wanted.iter().fold(self.needs.clone(), add);
        if needs == self.needs || self.needs.are_too_many() {
            return Ok(());
        }

        self.remote = RemoteTree::connect(&self.site, ObserverKind::Reader, &needs)?;
        self.needs = needs;

        // This may be another replica, which is behind.
        self.catch_up()
    }
}
