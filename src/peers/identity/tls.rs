//! Mutual TLS 1.3 that accepts only certificates of one cluster.
//!
//! Certificates are verified at a fixed point in time, so a host connects even if its clock is
//! years off.

use super::ca::{Authority, CertifiedKey, fingerprint};
use super::csr::KeyRequest;
use super::endorsement;
use super::{Keyring, Role, Subject};
use crate::error::Error;
use crate::util::tls_provider::tls_provider;
use bincode::{Decode, Encode};
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName,
    OtherError, PeerIncompatible, ServerConfig, SignatureScheme, version,
};
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

/// The certificates that begin a replica's chain: its own, and that of its authority. During a
/// rotation an endorsement follows. The authorities that it has retired come last.
pub(super) const OWN_CERTIFICATES: usize = 2;

/// Which end of a connection still has a key that the other end has retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MissedRotation {
    #[error("this host has missed a key rotation")]
    Here,
    #[error("the other side has missed a key rotation")]
    There,
}

/// A replica's certificate and trusted authorities, as TLS client and server configurations.
pub struct Credentials {
    keyring: Keyring,
    subject: Subject,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Credentials {
    /// Issues a new certificate for `subject` with the keyring's first secret.
    pub fn new(keyring: Keyring, subject: Subject) -> Result<Credentials, Error> {
        let issuer = Authority::derive_from(keyring.signs())?;
        let (certified, authority) = (issuer.certify(&subject)?, issuer.certificate().clone());
        let trusted =
            keyring.trusted().iter().map(Authority::derive_from).collect::<Result<Vec<_>, _>>()?;
        let retired = keyring.retired().map(Authority::derive_from);
        let retired = retired.map(|it| Ok(it?.certificate().clone()));
        let retired = retired.collect::<Result<Vec<_>, Error>>()?;
        let verifier = Verifier::new(trusted.iter().map(Authority::certificate), &retired)?;

        let CertifiedKey { certificate, key } = certified;
        let endorsed = trusted[1..].iter().map(|other| endorsement::issue(other, &certificate));
        let endorsements = endorsed.collect::<Result<Vec<_>, _>>()?;

        // The chain includes the CA, because a client with a token knows only the CA's fingerprint.
        let own: [_; OWN_CERTIFICATES] = [certificate.clone(), authority];
        let chain = [&own[..], &endorsements, &retired].concat();
        let server = server(verifier.clone(), chain, key.clone_key())?;
        let client = client_with(verifier, [vec![certificate], endorsements].concat(), key)?;
        Ok(Credentials { keyring, subject, server, client })
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    pub fn server(&self) -> Arc<ServerConfig> {
        self.server.clone()
    }

    pub fn client(&self) -> Arc<ClientConfig> {
        self.client.clone()
    }
}

/// The result of a mount's enrollment: its certificate and the authorities to trust.
#[derive(Clone, Debug, Encode, Decode)]
pub struct MountGrant {
    /// The mount's certificate, in DER.
    pub(super) certificate: Vec<u8>,
    /// The cluster's CA certificates, in DER.
    pub(super) authorities: Vec<Vec<u8>>,
}

impl MountGrant {
    /// Returns the [`key_number`] of the certificate.
    pub(crate) fn number(&self) -> u64 {
        key_number(&CertificateDer::from(&self.certificate[..]))
    }
}

impl Credentials {
    /// Issues a certificate for the key of a mount that enrolls with `token`.
    pub fn certify_mount(
        &self,
        token: u64,
        name: &str,
        key: &KeyRequest,
    ) -> Result<MountGrant, Error> {
        let (name, cluster) = (name.to_owned(), self.subject.cluster);
        let subject = Subject { role: Role::Mount, name, incarnation: token, cluster };
        let certificate =
            Authority::derive_from(self.keyring.signs())?.sign(&subject, key)?.to_vec();
        let der = |secret| Ok(Authority::derive_from(secret)?.certificate().to_vec());
        let authorities = self.keyring.trusted().iter().map(der).collect::<Result<_, Error>>()?;
        Ok(MountGrant { certificate, authorities })
    }
}

/// Returns a number derived from the certificate's fingerprint. It distinguishes mounts that
/// enrolled with the same token and name, since each has its own key.
pub fn key_number(certificate: &CertificateDer<'_>) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&fingerprint(certificate)[..8]);
    u64::from_le_bytes(bytes)
}

/// The application protocol of this release, and that of 0.1.9. A peer's choice tells its release.
pub(in crate::peers) const PROTOCOL: &[u8] = b"keepfs-0.2";
const PROTOCOL_OF_0_1_9: &[u8] = b"keepfs-pieces";
/// The protocols that TLS offers, in the order of preference.
const PROTOCOLS: [&[u8]; 2] = [PROTOCOL, PROTOCOL_OF_0_1_9];

/// Returns the TLS client configuration for enrollment. It presents no certificate and trusts only
/// the CA with the token's `fingerprint`.
pub fn token_client(fingerprint: [u8; 32]) -> Result<Arc<ClientConfig>, Error> {
    let verifier = Arc::new(Verifier::with_trust(Trust::Fingerprint(fingerprint)));
    Ok(finish_client_config(client(verifier)?.with_no_client_auth()))
}

pub(super) fn server(
    verifier: Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, Error> {
    let mut server = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&version::TLS13])
        .map_err(failed)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(failed)?;
    // Send no session tickets: a dialer that only writes would never read them.
    server.send_tls13_tickets = 0;
    server.alpn_protocols = PROTOCOLS.map(Vec::from).into();
    Ok(Arc::new(server))
}

fn client(verifier: Arc<Verifier>) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    Ok(ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&version::TLS13])
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(verifier))
}

/// Returns the configuration of a client that presents `chain`.
pub(super) fn client_with(
    verifier: Arc<Verifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ClientConfig>, Error> {
    Ok(finish_client_config(client(verifier)?.with_client_auth_cert(chain, key).map_err(failed)?))
}

/// Completes a client configuration: no session resumption, no SNI, and the ALPN names.
fn finish_client_config(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.resumption = rustls::client::Resumption::disabled();
    client.enable_sni = false;
    client.alpn_protocols = PROTOCOLS.map(Vec::from).into();
    Arc::new(client)
}

/// Returns the subject of the first certificate in a verified chain.
///
/// # Errors
/// There is no certificate, or it does not name a keepfs process.
pub fn subject_of(certificates: Option<&[CertificateDer<'_>]>) -> Result<Subject, String> {
    let certificate =
        certificates.and_then(<[_]>::first).ok_or("the peer presented no certificate")?;
    let certificate = EndEntityCert::try_from(certificate).map_err(|error| error.to_string())?;
    let mut names = certificate.valid_uri_names();
    match (names.next(), names.next()) {
        (Some(name), None) => name.parse(),
        _ => Err("the peer's certificate must have exactly one name".into()),
    }
}

/// Returns the crypto provider. AES-128 comes first, as it is fastest with hardware AES.
fn provider() -> CryptoProvider {
    let mut provider = tls_provider();
    provider.cipher_suites = vec![
        ring::cipher_suite::TLS13_AES_128_GCM_SHA256,
        ring::cipher_suite::TLS13_AES_256_GCM_SHA384,
        ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    provider
}

/// A verifier that accepts only certificates issued or endorsed by the cluster's authorities.
#[derive(Debug)]
pub(super) struct Verifier {
    trust: Trust,
    /// The fingerprints of the authorities that are trusted, and of those that were. They only
    /// explain a refusal.
    current: Vec<[u8; 32]>,
    retired: Vec<[u8; 32]>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Trust {
    Anchors(Vec<TrustAnchor<'static>>),
    /// The fingerprint of a CA, whose certificate the peer must include in its chain.
    Fingerprint([u8; 32]),
}

impl Verifier {
    pub fn new<'a>(
        authorities: impl Iterator<Item = &'a CertificateDer<'static>> + Clone,
        retired: &[CertificateDer<'static>],
    ) -> Result<Arc<Verifier>, Error> {
        let anchors = authorities.clone().map(|certificate| {
            Ok(anchor_from_trusted_cert(certificate).map_err(failed)?.to_owned())
        });

        Ok(Arc::new(Verifier {
            current: authorities.map(fingerprint).collect(),
            retired: retired.iter().map(fingerprint).collect(),
            ..Verifier::with_trust(Trust::Anchors(anchors.collect::<Result<_, Error>>()?))
        }))
    }

    fn with_trust(trust: Trust) -> Verifier {
        let algorithms = tls_provider().signature_verification_algorithms;
        Verifier { trust, current: Vec::new(), retired: Vec::new(), algorithms }
    }

    /// Explains why a replica with this rest of a chain has no trusted authority.
    fn missed_rotation(&self, intermediates: &[CertificateDer<'_>]) -> Option<MissedRotation> {
        let (authority, others) = intermediates.split_first()?;

        if self.retired.contains(&fingerprint(authority)) {
            return Some(MissedRotation::There);
        }
        let has_retired_own = others.iter().any(|it| self.current.contains(&fingerprint(it)));
        has_retired_own.then_some(MissedRotation::Here)
    }

    /// Returns a fixed time within every certificate's validity period.
    fn verification_time() -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(1 << 31))
    }

    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
    ) -> Result<(), rustls::Error> {
        let presented;
        let anchors = match &self.trust {
            Trust::Anchors(anchors) => anchors.as_slice(),
            Trust::Fingerprint(expected) => {
                let authority =
                    intermediates.iter().find(|candidate| fingerprint(candidate) == *expected);
                let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
                let anchor = anchor_from_trusted_cert(authority);
                presented = [anchor.map_err(|_| CertificateError::BadEncoding)?];
                presented.as_slice()
            }
        };
        let (all, now) = (self.algorithms.all, Verifier::verification_time());
        let verify = |certificate: &CertificateDer<'_>| -> Result<(), webpki::Error> {
            let certificate = EndEntityCert::try_from(certificate)?;
            certificate.verify_for_usage(all, anchors, &[], now, usage, None, None).map(drop)
        };
        let is_endorsed = || {
            endorsement::find(certificate, intermediates).into_iter().any(|it| verify(it).is_ok())
        };

        verify(certificate)
            .or_else(|error| match error {
                webpki::Error::UnknownIssuer if is_endorsed() => Ok(()),
                other => Err(other),
            })
            .map_err(|error| match error {
                webpki::Error::BadDer => CertificateError::BadEncoding.into(),
                webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer.into(),
                _ => CertificateError::ApplicationVerificationFailure.into(),
            })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let checked = self.check(certificate, intermediates, KeyUsage::server_auth());
        checked.map_err(|error| match self.missed_rotation(intermediates) {
            Some(missed) if error == CertificateError::UnknownIssuer.into() => {
                CertificateError::Other(OtherError(Arc::new(missed))).into()
            }
            _ => error,
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ClientCertVerifier for Verifier {
    /// A host that enrolls with a token has no certificate yet.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(certificate, intermediates, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

pub(super) fn failed(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("cannot set up TLS: {error}"))
}
