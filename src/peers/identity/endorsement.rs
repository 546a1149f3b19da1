//! Endorsements, by which a certificate outlasts the cluster key that has signed it.
//!
//! An observer is known by the hash of its certificate: its sessions, its scope and its backup
//! nodes belong to that. So it keeps the certificate over a rotation, and sends an endorsement
//! behind it. That is a further certificate, in which another authority names the first one's hash.
//! During a rotation, a replica sends one too, so that hosts accept it under either key.

use super::Secret;
use super::ca::{Authority, fingerprint};
use crate::error::Error;
use bincode::{Decode, Encode};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use webpki::EndEntityCert;

/// The most endorsements that count in a chain: one for each key of a rotation.
const ENDORSEMENTS_MAX: usize = 2;

/// Names the authority of one cluster key, and reveals nothing of that key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SignerId(pub String);

/// What a replica gives an observer that renews its certificate. All parts are in DER.
#[derive(Encode, Decode)]
pub(crate) struct Renewal {
    /// The certificates of the authorities that the replica trusts.
    pub(super) authorities: Vec<Vec<u8>>,
    /// One by each of them.
    pub(super) endorsements: Vec<Vec<u8>>,
}

impl SignerId {
    pub fn of_key(secret: &Secret) -> Result<SignerId, Error> {
        let authority = Authority::derive_from(secret)?;
        Ok(SignerId::of_issuer(authority.certificate()).expect("the authority made a certificate"))
    }

    /// Returns the authorities that have signed or endorsed the first certificate, unverified.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Vec<SignerId> {
        let Some((own, others)) = chain.split_first() else { return Vec::new() };
        let signed = std::iter::once(own).chain(find(own, others));
        signed.filter_map(SignerId::of_issuer).collect()
    }

    fn of_issuer(certificate: &CertificateDer<'_>) -> Option<SignerId> {
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        Some(SignerId(hex::encode(&digest(&SHA256, parsed.issuer()).as_ref()[..8])))
    }
}

impl Renewal {
    /// Endorses `certificate` with each of the `trusted` keys.
    pub fn issue(trusted: &[Secret], certificate: &CertificateDer<'_>) -> Result<Renewal, Error> {
        let mut renewal = Renewal { authorities: Vec::new(), endorsements: Vec::new() };

        for secret in trusted {
            let authority = Authority::derive_from(secret)?;
            renewal.authorities.push(authority.certificate().to_vec());
            renewal.endorsements.push(issue(&authority, certificate)?.to_vec());
        }
        Ok(renewal)
    }
}

pub(super) fn issue(
    authority: &Authority,
    certificate: &CertificateDer<'_>,
) -> Result<CertificateDer<'static>, Error> {
    authority.sign_statement(uri(certificate))
}

/// Returns those of `others` that claim to endorse `certificate`, unverified.
pub(super) fn find<'a, 'der>(
    certificate: &CertificateDer<'_>,
    others: &'a [CertificateDer<'der>],
) -> Vec<&'a CertificateDer<'der>> {
    let expected = uri(certificate);
    let endorses = |other: &&CertificateDer<'_>| {
        EndEntityCert::try_from(*other).is_ok_and(|it| it.valid_uri_names().eq([expected.as_str()]))
    };
    others.iter().filter(endorses).take(ENDORSEMENTS_MAX).collect()
}

/// No [`super::Subject`] has this scheme, so no host can obtain an endorsement by enrolling.
fn uri(certificate: &CertificateDer<'_>) -> String {
    format!("keepfs-endorses:{}", hex::encode(fingerprint(certificate)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::identity::tls::Verifier;
    use crate::peers::identity::{Role, Subject, subject_of};
    use rustls::pki_types::UnixTime;
    use rustls::server::danger::ClientCertVerifier;

    #[test]
    fn only_a_trusted_endorsement_of_the_same_certificate_counts() {
        let [old, new] =
            [(); 2].map(|()| Authority::derive_from(&Secret::generate().unwrap()).unwrap());
        let subject =
            Subject { role: Role::Mount, name: "a".into(), incarnation: 1, cluster: None };
        let [own, other] = [(); 2].map(|()| old.certify(&subject).unwrap().certificate);

        let verifier = Verifier::new([new.certificate()].into_iter(), &[]).unwrap();
        let admits = |rest: &[CertificateDer<'_>]| {
            verifier.verify_client_cert(&own, rest, UnixTime::now()).is_ok()
        };

        let valid = issue(&new, &own).unwrap();
        assert!(admits(&[issue(&old, &own).unwrap(), valid.clone()]));
        assert!(subject_of(Some(&[valid])).is_err(), "an endorsement names no host");

        assert!(!admits(&[]));
        assert!(!admits(&[issue(&old, &own).unwrap(), old.certificate().clone()]));
        assert!(!admits(&[issue(&new, &other).unwrap()]));
        assert!(!admits(&[new.certify(&subject).unwrap().certificate, new.certificate().clone()]));
    }
}
