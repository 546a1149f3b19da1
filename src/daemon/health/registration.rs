//! Keeps an observer's record in the tree up to date.
//!
//! A replica writes the record, because the observer's root may be squashed. It takes the name, the
//! key, the token and the signers from the caller's certificate.

use super::findings::Findings;
use crate::backup::run::status::files::{BackupDir, new_file};
use crate::cluster::Cluster;
use crate::cluster::health::ClonedHost;
use crate::cluster::health::observers::{self, DIRECTORY, RECORD_BYTES_MAX, RECORDS_MAX, Record};
use crate::cluster::mount_host::is_clone;
use crate::error::Error;
use crate::peers::identity::{MountCertificate, SignerId, Subject};
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Dial, Endpoint, Json};
use crate::tree::{Command, Create, Ino, NewNode};
use crate::util::threads::ThreadGroup;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

const SERVICE: Endpoint<Json<Request>, Result<(), String>> =
    Endpoint::new("observer-record", Duration::from_secs(2));
/// A clone sends its host name for as long as it runs. The record stays that of the original.
const CLONE_SERVICE: Endpoint<String, ()> = Endpoint::new("observer-clone", Duration::from_secs(2));
const HOST_NAME_CHARS_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
struct Request {
    path: String,
    state: MountState,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum MountState {
    Mounted,
    Lost,
    Retired,
}

impl Request {
    fn record(&self, caller: &Subject, key: u64, signers: &[SignerId]) -> Record {
        Record {
            host: caller.name.clone(),
            path: self.path.clone(),
            key,
            token: caller.incarnation,
            mounted: self.state == MountState::Mounted,
            signers: signers.iter().map(|signer| signer.0.clone()).collect(),
        }
    }
}

/// The observer's side.
#[derive(Clone)]
pub(crate) struct Registration {
    pub cluster: Arc<dyn Cluster>,
    pub certificate: Arc<MountCertificate>,
    /// The mount point, as the user has named it.
    pub mount: PathBuf,
    pub dial: Dial,
    /// The signers at the last registration. They are not sent again while that is in vain: a
    /// running clone would overwrite them.
    pub sent_signers: Arc<Mutex<Vec<SignerId>>>,
    /// This machine's host name.
    pub machine: String,
}

impl Registration {
    /// Registers a new observer before it mounts, so that it is missed however soon it dies. After
    /// a failure, the monitor tries again.
    pub fn announce(&self) {
        if !is_clone(&*self.cluster) && self.is_due(MountState::Mounted) {
            let _ = self.send_briefly(MountState::Mounted);
        }
    }

    /// Has the record written if it is absent or outdated.
    pub(super) fn update(&self, findings: &Findings) -> io::Result<()> {
        if is_clone(&*self.cluster) {
            let original = self.certificate.subject().name.clone();
            let clone = ClonedHost { machine: self.machine.clone(), original, is_replica: false };
            if !findings.clones().contains(&clone) {
                log::warn!("{clone}: {}", clone.remedy());
            }

            findings.add_clone(clone);
            return CLONE_SERVICE.call(&*self.dial, &self.machine);
        }

        let state = findings.lost_mount().map_or(MountState::Mounted, |_| MountState::Lost);
        if self.is_due(state) { self.send(state) } else { Ok(()) }
    }

    /// Has the record removed.
    pub(super) fn withdraw(self) -> io::Result<()> {
        if is_clone(&*self.cluster) {
            return Ok(());
        }
        if !self.cluster.has_quorum() {
            return Err(io::Error::other("there is no quorum"));
        }

        self.send_briefly(MountState::Retired)
    }

    /// Returns whether the record should be written now. That of another live observer stays, or
    /// two hosts with one name would overwrite each other forever.
    fn is_due(&self, state: MountState) -> bool {
        let certificate = &self.certificate;
        let signers = certificate.signers();
        let own = self.request(state).record(certificate.subject(), certificate.number(), &signers);

        let stays = |mut record: Record| {
            let is_shared = || observers::session_count(&self.cluster.tree(), own.key) > 1;
            if record.signers != own.signers && *self.sent_signers.lock() == signers && is_shared()
            {
                record.signers.clone_from(&own.signers);
            }
            let is_same_file = record.host == own.host && record.path == own.path;
            let has_session = || observers::has_session(&self.cluster.tree(), record.key);
            record == own || is_same_file && record.key != own.key && has_session()
        };

        let stored = own.stored(&self.cluster.tree());
        self.cluster.has_quorum() && !stored.is_some_and(stays)
    }

    /// Like [`Registration::send`], with a limit on the whole call, which may dial every replica.
    fn send_briefly(&self, state: MountState) -> io::Result<()> {
        let threads = ThreadGroup::default();
        let (done, outcome) = crossbeam_channel::bounded(1);
        let this = self.clone();
        threads.spawn_blocking("health", move || drop(done.send(this.send(state))))?;

        outcome
            .recv_timeout(SERVICE.timeout)
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    fn request(&self, state: MountState) -> Request {
        Request { path: self.mount.display().to_string(), state }
    }

    fn send(&self, state: MountState) -> io::Result<()> {
        let signers = self.certificate.signers();
        SERVICE.call(&*self.dial, &Json(self.request(state)))?.map_err(io::Error::other)?;

        *self.sent_signers.lock() = signers;
        Ok(())
    }
}

/// Serves the requests of observers on a replica.
pub(super) fn accept(bulk: &Bulk, cluster: Arc<dyn Cluster>) {
    let files = BackupDir::new(cluster);
    let serve = move |mut call: Call| {
        let Json(request) = SERVICE.accept(&mut call)?;
        let signers = SignerId::of_chain(call.chain());
        let record = request.record(&call.subject()?, call.key()?, &signers);

        let outcome = match request.state {
            MountState::Mounted | MountState::Lost => write(&files, &record),
            MountState::Retired => remove(&files, &record),
        };
        call.send(&outcome.map_err(|error| error.to_string()))
    };
    bulk.offer_to_all(SERVICE.name, Arc::new(serve));
}

/// Adds the clones that call this replica to `findings`.
pub(super) fn accept_clones(bulk: &Bulk, findings: Weak<Findings>) {
    let serve = move |mut call: Call| {
        let machine = CLONE_SERVICE.accept(&mut call)?.chars().take(HOST_NAME_CHARS_MAX).collect();
        let original = call.subject()?.name;

        if let Some(findings) = findings.upgrade() {
            findings.add_clone(ClonedHost { machine, original, is_replica: false });
        }
        call.send(&())
    };
    bulk.offer_to_all(CLONE_SERVICE.name, Arc::new(serve));
}

fn write(files: &BackupDir, record: &Record) -> Result<(), Error> {
    let directory = create_directory(files)?;
    let name = record.file_name();
    let text = serde_json::to_string(record).expect("a record is plain data") + "\n";

    let others = files.0.tree().names(directory).filter(|it| *it != name.as_bytes()).count();
    if others >= RECORDS_MAX || text.len() > RECORD_BYTES_MAX {
        return Err(Error::Other(format!("/backup/{DIRECTORY} has no room for this record")));
    }

    files.put(directory, &name, text.as_bytes())
}

fn remove(files: &BackupDir, record: &Record) -> Result<(), Error> {
    let Some(parent) = observers::directory(&files.0.tree()) else { return Ok(()) };

    match files.submit(Command::Unlink { parent, name: record.file_name().into_bytes().into() }) {
        Err(error) if error.errno() != libc::ENOENT => Err(error),
        _ => Ok(()),
    }
}

/// Returns the directory of the records. Creates it for the daemon's user, as another call may do
/// at the same time.
fn create_directory(files: &BackupDir) -> Result<Ino, Error> {
    let find = || observers::directory(&files.0.tree());
    if let Some(directory) = find() {
        return Ok(directory);
    }

    let uid = rustix::process::geteuid().as_raw();
    let create =
        Create { node: NewNode::Directory, uid, ..new_file(Ino::BACKUP, DIRECTORY, 0o755) };
    let failure = files.submit(Command::Create(create)).err();
    let removed = || Error::Other(format!("/backup/{DIRECTORY} was removed"));
    find().ok_or_else(|| failure.unwrap_or_else(removed))
}
