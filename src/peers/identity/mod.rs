//! Authentication: the cluster secret, certificates and join tokens.
//!
//! The cluster's certificate authority is derived from one `Secret`. Replicas have the secret and
//! issue their own certificates. A mount never gets the secret: it presents a [`Token`] and
//! receives a certificate for its own key.
//!
//! A certificate's `Subject` identifies the process. A frame's claims about its sender are never
//! trusted on their own.

mod ca;
mod crypto;
mod csr;
mod endorsement;
mod mount_certificate;
mod secret;
mod subject;
mod tls;
#[cfg(feature = "testing")]
pub mod token;
#[cfg(not(feature = "testing"))]
pub(crate) mod token;

pub(crate) use csr::request_number;
pub(crate) use endorsement::{Renewal, SignerId};
pub(crate) use tls::MissedRotation;
pub(super) use tls::PROTOCOL;
pub use token::Token;

use crate::util::visibility::internal;

internal! { pub use crypto::SIGNATURE_BYTES; }
internal! { pub use csr::{JoinerKey, KeyRequest}; }
internal! { pub use mount_certificate::MountCertificate; }
internal! { pub use secret::{Keyring, Secret}; }
internal! { pub use tls::{Credentials, MountGrant, key_number, subject_of, token_client}; }
internal! { pub use subject::{Role, Subject, is_name}; }
