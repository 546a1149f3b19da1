//! An observer's certificate, and the file that keeps it.
//!
//! The certificate and its key never change. The trusted authorities and the endorsements change
//! with a rotation of the cluster key. Each connection takes them from the file, so a renewal
//! reaches every process that uses it, without a restart.

use super::csr::JoinerKey;
use super::endorsement::{Renewal, SignerId};
use super::tls::{self, MountGrant, OWN_CERTIFICATES, Verifier, failed, key_number, subject_of};
use super::{Role, Subject};
use crate::error::Error;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::threads;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, ServerConfig};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Size limit of a mount's stored certificate and key.
const STORED_BYTES_MAX: usize = 64 << 10;
/// How long a new connection waits for the file to be rewritten. Its session's lease is running.
const WRITE_WAIT: Duration = Duration::from_millis(500);

/// A mount's certificate, private key and trusted authorities.
pub struct MountCertificate {
    /// As it was read.
    first: Arc<Version>,
    latest: Arc<Mutex<Arc<Version>>>,
    file: Option<PathBuf>,
}

/// The parts of the file, in DER.
struct Stored {
    key: Zeroizing<Vec<u8>>,
    grant: MountGrant,
    endorsements: Vec<Vec<u8>>,
}

/// One content of the file, ready for use.
struct Version {
    encoded: Zeroizing<Vec<u8>>,
    subject: Subject,
    number: u64,
    authorities: Vec<CertificateDer<'static>>,
    signers: Vec<SignerId>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl MountCertificate {
    /// Combines a mount's key with the certificate that the cluster issued for it.
    ///
    /// # Errors
    /// The certificate is not for this key, or not for a mount.
    pub fn new(key: &JoinerKey, grant: MountGrant) -> Result<MountCertificate, Error> {
        let key = Zeroizing::new(key.to_der().secret_der().to_vec());
        MountCertificate::read(&Stored { key, grant, endorsements: Vec::new() }.encode())
    }

    /// Parses the output of [`MountCertificate::to_bytes`].
    ///
    /// # Errors
    /// The bytes are not a mount's certificate and key.
    pub fn read(encoded: &[u8]) -> Result<MountCertificate, Error> {
        let first = Arc::new(Version::read(encoded)?);
        Ok(MountCertificate { latest: Arc::new(Mutex::new(first.clone())), first, file: None })
    }

    /// Makes it follow the renewals in `file`, which holds it.
    pub(crate) fn stored_in(self, file: PathBuf) -> MountCertificate {
        MountCertificate { file: Some(file), ..self }
    }

    /// Returns a second handle, for another thread.
    pub(crate) fn share(&self) -> MountCertificate {
        let MountCertificate { first, latest, file } = self;
        MountCertificate { first: first.clone(), latest: latest.clone(), file: file.clone() }
    }

    /// Returns the encoded certificate and private key, as they were read. Store them in a file
    /// that only its owner can read.
    pub fn to_bytes(&self) -> &[u8] {
        &self.first.encoded
    }

    /// Returns the TLS server configuration, used when this mount is a relay for other observers.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.latest().server.clone()
    }

    /// Returns the [`key_number`] of this certificate.
    pub fn number(&self) -> u64 {
        self.first.number
    }

    pub fn subject(&self) -> &Subject {
        &self.first.subject
    }

    pub fn client(&self) -> Arc<ClientConfig> {
        self.latest().client.clone()
    }

    /// Returns the authorities that have signed or endorsed it.
    pub(crate) fn signers(&self) -> Vec<SignerId> {
        self.latest().signers.clone()
    }

    /// Durably stores the authorities and the endorsements of `renewal`.
    pub(crate) fn renew(&self, renewal: Renewal) -> Result<(), Error> {
        self.change(|stored| {
            stored.grant.authorities = renewal.authorities;
            stored.endorsements = renewal.endorsements;
        })
    }

    /// Stops trusting the authorities that a replica has retired. `chain` is what that replica has
    /// presented in a completed handshake, whose signature covers all of it.
    pub(crate) fn forget_retired(&self, chain: &[CertificateDer<'_>]) {
        let listed = chain.get(OWN_CERTIFICATES..).unwrap_or_default();
        let mut retired = self.latest.lock().authorities.clone();
        retired.retain(|authority| listed.iter().any(|it| it[..] == authority[..]));
        if retired.is_empty() || self.file.is_none() {
            return;
        }

        let (done, ended) = crossbeam_channel::bounded::<()>(0);
        let this = self.share();
        let write = move || {
            let stays = |authority: &Vec<u8>| retired.iter().all(|it| it[..] != authority[..]);
            match this.change(|stored| stored.grant.authorities.retain(stays)) {
                Ok(()) => {
                    log::info!("the cluster has retired a key; this host no longer trusts it")
                }
                Err(error) => log::warn!("this host still trusts a retired key: {error}"),
            }
            drop(done);
        };

        // After a failure, the next connection tries again.
        let _ = threads::detach("certificate", write);
        let _ = ended.recv_timeout(WRITE_WAIT);
    }

    /// Returns what the file holds, or else the last valid version of this certificate.
    fn latest(&self) -> Arc<Version> {
        let in_file = self.file.as_ref().and_then(|file| fs::read(file).ok()).map(Zeroizing::new);
        let mut latest = self.latest.lock();

        if let Some(encoded) = in_file.filter(|encoded| *encoded != latest.encoded)
            && let Ok(version) = Version::read(&encoded)
            && version.number == self.number()
        {
            *latest = Arc::new(version);
        }
        latest.clone()
    }

    /// Rewrites the file, under a lock on its directory. It keeps its owner.
    fn change(&self, edit: impl FnOnce(&mut Stored)) -> Result<(), Error> {
        let file = self.file.as_ref().ok_or_else(|| failed("the certificate has no file"))?;
        let directory = file.parent().expect("the file is in a state directory");
        let lock = File::open(directory).map_err(Error::file("open", directory))?;
        flock(&lock, FlockOperation::LockExclusive)
            .map_err(|errno| Error::file("lock", directory)(errno.into()))?;

        let old = Zeroizing::new(fs::read(file).map_err(Error::file("read", file))?);
        let mut stored = Stored::decode(&old)?;
        edit(&mut stored);

        let new = Version::read(&stored.encode())?;
        if new.number != self.number() {
            return Err(Error::Other(format!("{} has another certificate now", file.display())));
        }
        if new.encoded == old {
            return Ok(());
        }
        replace(file, &new.encoded).map_err(Error::file("write", file))
    }
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let old = fs::metadata(path)?;
    let fill = |file: &mut File| {
        if file.metadata()?.uid() != old.uid() {
            fchown(&*file, Some(old.uid()), Some(old.gid()))?;
        }
        file.write_all(bytes)
    };

    // An enrollment has another lock, and so another temporary name.
    let temporary = path.with_extension(format!("renewed.{}", atomic_file::EXTENSION));
    atomic_file::stage(temporary, PRIVATE, fill)?.commit(path)
}

impl Stored {
    /// The endorsements come last, because a file of a release before 0.1.8 ends without them.
    fn encode(&self) -> Zeroizing<Vec<u8>> {
        let parts = (&*self.key, &self.grant, &self.endorsements);
        let encoded = bincode::encode_to_vec(parts, bincode::config::standard());
        Zeroizing::new(encoded.expect("encoding to memory cannot fail"))
    }

    fn decode(encoded: &[u8]) -> Result<Stored, Error> {
        let config = bincode::config::standard().with_limit::<STORED_BYTES_MAX>();
        let ((key, grant), used): ((Vec<u8>, MountGrant), usize) =
            bincode::decode_from_slice(encoded, config).map_err(failed)?;

        let rest = bincode::decode_from_slice::<Vec<Vec<u8>>, _>(&encoded[used..], config);
        let endorsements = rest.map_or(Vec::new(), |(endorsements, _)| endorsements);
        Ok(Stored { key: Zeroizing::new(key), grant, endorsements })
    }
}

impl Version {
    fn read(encoded: &[u8]) -> Result<Version, Error> {
        let Stored { key, grant, endorsements } = Stored::decode(encoded)?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.to_vec()));
        let authorities = Vec::from_iter(grant.authorities.into_iter().map(CertificateDer::from));
        let chain = std::iter::once(grant.certificate).chain(endorsements);
        let chain = Vec::from_iter(chain.map(CertificateDer::from));

        let subject = subject_of(Some(&chain)).map_err(failed)?;
        if subject.role != Role::Mount {
            return Err(failed("the certificate is not for a mount"));
        }

        let verifier = Verifier::new(authorities.iter(), &[])?;
        Ok(Version {
            encoded: Zeroizing::new(encoded.to_vec()),
            subject,
            number: key_number(&chain[0]),
            authorities,
            signers: SignerId::of_chain(&chain),
            server: tls::server(verifier.clone(), chain.clone(), key.clone_key())?,
            client: tls::client_with(verifier, chain, key)?,
        })
    }
}
