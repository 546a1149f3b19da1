//! The key pair and certificate signing request of a mount that enrolls with a token. The private
//! key never leaves the mount's host.

use super::token::Sealed;
use crate::error::Error;
use bincode::{Decode, Encode};
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use webpki::EndEntityCert;

/// Domain separation prefix, so that no other signature by the key is a valid request.
const CONTEXT: &[u8] = b"keepfs mount's key 1";

/// A key pair generated for enrollment.
pub struct JoinerKey(KeyPair);

/// A certificate signing request: a public key, and its owner's signature over the key, the token
/// and the host name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyRequest {
    public: [u8; 32],
    signature: [u8; 64],
}

impl JoinerKey {
    pub fn generate() -> Result<JoinerKey, Error> {
        KeyPair::generate_for(&rcgen::PKCS_ED25519).map(JoinerKey).map_err(failed)
    }

    /// Creates a signing request for this key, bound to the token and to `name`.
    pub fn request(&self, sealed: &Sealed, name: &str) -> Result<KeyRequest, Error> {
        let public = self.0.public_key_raw().try_into().map_err(failed)?;
        let signature = self.0.sign(&signed_message(&public, sealed, name)).map_err(failed)?;
        Ok(KeyRequest { public, signature: signature.as_slice().try_into().map_err(failed)? })
    }

    pub fn to_der(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.0.serialize_der()).into()
    }
}

impl KeyRequest {
    /// Returns whether the key's owner signed this request for this token and name.
    pub fn is_for(&self, sealed: &Sealed, name: &str) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, &self.public);
        key.verify(&signed_message(&self.public, sealed, name), &self.signature).is_ok()
    }

    /// Returns a hash of the public key.
    pub fn number(&self) -> u64 {
        public_key_number(&self.public)
    }
}

/// Returns the [`KeyRequest::number`] of the request from which `certificate` was made.
pub(crate) fn request_number(certificate: &CertificateDer<'_>) -> Option<u64> {
    let key_info = EndEntityCert::try_from(certificate).ok()?.subject_public_key_info();
    key_info.last_chunk().map(public_key_number)
}

fn public_key_number(public: &[u8; 32]) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest(&SHA256, public).as_ref()[..8]);
    u64::from_le_bytes(bytes)
}

impl PublicKeyData for KeyRequest {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

/// Returns the bytes that a request's signature covers.
fn signed_message(public: &[u8; 32], sealed: &Sealed, name: &str) -> Vec<u8> {
    let config = bincode::config::standard();
    bincode::encode_to_vec((CONTEXT, public, sealed, name), config)
        .expect("encoding to memory cannot fail")
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Other(format!("cannot create a key: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::identity::{
        Credentials, Keyring, MountCertificate, Role, Secret, Subject, Token,
    };

    #[test]
    fn a_request_is_bound_to_its_key_token_and_name() {
        let keyring = Keyring::new(Secret::generate().unwrap(), None);
        let token = || Token::new(&keyring, Vec::new(), Role::Mount).unwrap().sealed;
        let (one, other) = (token(), token());
        let request = JoinerKey::generate().unwrap().request(&one, "web1").unwrap();
        assert!(request.is_for(&one, "web1"));
        assert!(!request.is_for(&other, "web1") && !request.is_for(&one, "web2"));
        let thief = JoinerKey::generate().unwrap().request(&one, "web1").unwrap();
        let stolen = KeyRequest { public: request.public, ..thief.clone() };
        assert!(!stolen.is_for(&one, "web1"));
        assert_ne!(request.number(), thief.number());
    }

    /// The log counts a token's uses by certificate, so a retry must yield the same one.
    #[test]
    fn every_replica_signs_the_same_certificate_for_a_request() {
        let keyring = Keyring::new(Secret::generate().unwrap(), None);
        let token = Token::new(&keyring, Vec::new(), Role::Mount).unwrap().sealed;
        let key = JoinerKey::generate().unwrap();
        let request = key.request(&token, "web1").unwrap();

        let [first, second] = ["a", "b"].map(|name| {
            let name = name.to_owned();
            let subject = Subject { role: Role::Replica, name, incarnation: 1, cluster: Some(7) };
            let replica = Credentials::new(keyring.clone(), subject).unwrap();
            replica.certify_mount(token.claims.id, "web1", &request).unwrap()
        });
        assert_eq!(request_number(&first.certificate[..].into()), Some(request.number()));
        assert_eq!(first.number(), MountCertificate::new(&key, second).unwrap().number());
    }
}
