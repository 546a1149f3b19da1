//! The cluster's certificate authority.
//!
//! It is derived deterministically from the cluster secret, so every host with the secret has the
//! identical CA. Certificates never expire; access is revoked through the log.

use super::Subject;
use super::secret::Secret;
use crate::error::Error;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
    SigningKey,
};
use ring::digest::{SHA256, digest};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

/// The first and last year of every certificate's validity: the widest range that is usable in
/// X.509.
const VALIDITY_YEARS: (i32, i32) = (1970, 9999);

/// The certificate authority derived from one secret.
pub struct Authority {
    key: AuthorityKey,
    certificate: CertificateDer<'static>,
}

/// A certificate and its private key.
pub struct CertifiedKey {
    pub certificate: CertificateDer<'static>,
    pub key: PrivateKeyDer<'static>,
}

struct AuthorityKey(Ed25519KeyPair);

impl PublicKeyData for &AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl SigningKey for &AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

impl Authority {
    pub fn derive_from(secret: &Secret) -> Result<Authority, Error> {
        let seed = secret.derive(b"certificate authority 1");
        let key = Ed25519KeyPair::from_seed_unchecked(&*seed).map_err(failed)?;
        let key = AuthorityKey(key);
        let certificate = ca_parameters(&key).self_signed(&&key).map_err(failed)?;
        Ok(Authority { certificate: certificate.der().clone(), key })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Generates a key pair and issues a certificate for it.
    pub fn certify(&self, subject: &Subject) -> Result<CertifiedKey, Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).map_err(failed)?;
        let certificate = self.sign(subject, &key)?;
        Ok(CertifiedKey { certificate, key: PrivatePkcs8KeyDer::from(key.serialize_der()).into() })
    }

    /// Issues a certificate for an existing public key.
    pub fn sign(
        &self,
        subject: &Subject,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, Error> {
        self.sign_uri(subject.to_string(), key)
    }

    /// Issues a certificate that only states `uri`. It has the authority's own public key, so no
    /// other host can connect with it.
    pub fn sign_statement(&self, uri: String) -> Result<CertificateDer<'static>, Error> {
        self.sign_uri(uri, &&self.key)
    }

    fn sign_uri(
        &self,
        uri: String,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, Error> {
        let mut parameters = parameters("keepfs process");
        let uri = uri.try_into().map_err(failed)?;
        parameters.subject_alt_names = vec![SanType::URI(uri)];
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer_parameters = ca_parameters(&self.key);
        let issuer = Issuer::from_params(&issuer_parameters, &self.key);
        Ok(parameters.signed_by(key, &issuer).map_err(failed)?.der().clone())
    }
}

/// Returns the SHA-256 of a certificate, by which a token identifies the CA.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, certificate).as_ref());
    bytes
}

/// Returns the parameters of the CA's own certificate. Its name is unique per key, because
/// verifiers look up the issuer by name.
fn ca_parameters(key: &AuthorityKey) -> CertificateParams {
    let public = digest(&SHA256, key.0.public_key().as_ref());
    let name = format!("keepfs cluster {}", hex::encode(&public.as_ref()[..8]));
    let mut parameters = parameters(&name);
    parameters.serial_number = Some(SerialNumber::from_slice(&[1]));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.not_before = rcgen::date_time_ymd(VALIDITY_YEARS.0, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(VALIDITY_YEARS.1, 12, 31);
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("cannot create a certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authority_is_determined_by_the_secret() {
        let secret = Secret::generate().unwrap();
        let [one, two] =
            [Authority::derive_from(&secret).unwrap(), Authority::derive_from(&secret).unwrap()];
        assert_eq!(one.certificate(), two.certificate());
        assert_eq!(fingerprint(one.certificate()), fingerprint(two.certificate()));
        let other = Authority::derive_from(&Secret::generate().unwrap()).unwrap();
        assert_ne!(one.certificate(), other.certificate());
    }
}
