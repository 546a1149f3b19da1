//! Login tokens.
//!
//! A token is a [`Login`] with an HMAC. Nothing is stored when it is issued, so that an operator
//! can log in while the cluster has no quorum. Replicas sign with the cluster key and accept each
//! other's tokens. An observer does not know that key, and has one of its own.
//!
//! A revocation is a revoked record with the login's id in the tree's table of join tokens.

use crate::error::Error;
use crate::peers::identity::Keyring;
use crate::tree::TOKEN_LIFE_MAX;
use crate::util::random;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bincode::{Decode, Encode};
use serde::Serialize;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) const PREFIX: &str = "keepfs-console-";
/// The longest lifetime of a login. The record of a revocation lasts as long.
pub(crate) const TTL_MAX: Duration = Duration::from_nanos(TOKEN_LIFE_MAX);
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(12 * 3600);
/// The longest name of a login's user, in bytes.
pub(crate) const USER_BYTES_MAX: usize = 64;
const TICKET_TTL: Duration = Duration::from_secs(60);
const SIGNATURE_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Changes nothing, and sees only what every user may read.
    Viewer,
    /// Reads and changes everything, like root.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Viewer => "viewer",
            Role::Admin => "admin",
        })
    }
}

/// The claims of a token.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Login {
    pub id: u64,
    pub role: Role,
    /// The name under which changes are logged.
    pub user: String,
    /// The expiry, in seconds since the epoch.
    pub expires: u64,
}

/// The requests for which a token is valid.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    Api,
    /// The download with this path and query.
    Download(&'a str),
}

impl Scope<'_> {
    /// Returns the label from which the signing key is derived.
    fn purpose(self) -> Vec<u8> {
        match self {
            Scope::Api => b"console login".into(),
            Scope::Download(target) => format!("console download {target}").into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("a login is required")]
    Missing,
    #[error("this is not a complete console token")]
    Malformed,
    #[error("this token was not issued for this host, or its key has been replaced")]
    WrongKey,
    #[error("this login has expired")]
    Expired,
    #[error("this login was revoked")]
    Revoked,
}

impl Login {
    pub fn new(role: Role, user: String, ttl: Duration) -> Result<Login, Error> {
        let id = u64::from_le_bytes(random::bytes()?);
        Ok(Login { id, role, user, expires: now() + ttl.as_secs() })
    }

    pub fn token(&self, keyring: &Keyring) -> String {
        self.sign(keyring, Scope::Api)
    }

    /// Returns the link that logs in to the console at `url`. The token is in the fragment, which a
    /// browser does not send, so it reaches no proxy's log.
    pub fn link(&self, keyring: &Keyring, url: &str) -> String {
        format!("{url}/#token={}", self.token(keyring))
    }

    /// Returns a short-lived token for one download. A browser cannot add a header to a download.
    pub(super) fn ticket(&self, keyring: &Keyring, target: &str) -> String {
        let expires = self.expires.min(now() + TICKET_TTL.as_secs());
        Login { expires, ..self.clone() }.sign(keyring, Scope::Download(target))
    }

    fn sign(&self, keyring: &Keyring, scope: Scope) -> String {
        let claims = bincode::encode_to_vec(self, bincode::config::standard());
        let mut bytes = claims.expect("encoding into memory cannot fail");
        bytes.extend(keyring.signs().sign(&scope.purpose(), &bytes));
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the claims of a token that is signed for `scope` and has not expired.
    pub(super) fn verify(
        token: &str,
        keyring: &Keyring,
        scope: Scope,
    ) -> Result<Login, LoginError> {
        let Unverified { login, claims, signature } = Unverified::parse(token)?;
        let purpose = scope.purpose();
        if !keyring.trusted().iter().any(|key| key.has_signed(&purpose, &claims, &signature)) {
            return Err(LoginError::WrongKey);
        }
        if login.expires <= now() { Err(LoginError::Expired) } else { Ok(login) }
    }
}

/// Returns the id of the login in `token`, without verifying it.
pub(crate) fn id_of(token: &str) -> Result<u64, LoginError> {
    Unverified::parse(token).map(|parsed| parsed.login.id)
}

struct Unverified {
    login: Login,
    /// The encoded login.
    claims: Vec<u8>,
    signature: [u8; SIGNATURE_BYTES],
}

impl Unverified {
    fn parse(token: &str) -> Result<Unverified, LoginError> {
        let parse = || {
            let bytes = URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?).ok()?;
            let (claims, signature) = bytes.split_last_chunk()?;
            let config = bincode::config::standard().with_limit::<{ 4 * USER_BYTES_MAX }>();
            let (login, _) = bincode::decode_from_slice(claims, config).ok()?;
            Some(Unverified { login, claims: claims.into(), signature: *signature })
        };
        parse().ok_or(LoginError::Malformed)
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::identity::Secret;

    fn keyring() -> Keyring {
        Keyring::new(Secret::generate().unwrap(), None)
    }

    fn viewer(ttl: Duration) -> Login {
        Login::new(Role::Viewer, "u".repeat(USER_BYTES_MAX), ttl).unwrap()
    }

    #[test]
    fn a_changed_truncated_or_expired_token_is_rejected() {
        let (keys, login) = (keyring(), viewer(DEFAULT_TTL));
        let verify = |token: &str| Login::verify(token, &keys, Scope::Api);
        let token = login.token(&keys);
        assert_eq!(verify(&token), Ok(login));
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "A" { "B" } else { "A" });
            assert!(verify(&changed).is_err(), "{at}");
            assert_eq!(verify(&token[..at]), Err(LoginError::Malformed));
        }
        assert_eq!(verify(&viewer(Duration::ZERO).token(&keys)), Err(LoginError::Expired));
    }

    #[test]
    fn a_token_lasts_until_a_key_rotation_is_finished() {
        let keys = keyring();
        let token = viewer(DEFAULT_TTL).token(&keys);
        let keys = keys.begin().unwrap().switch().unwrap();
        assert!(Login::verify(&token, &keys, Scope::Api).is_ok());
        let keys = keys.finish().unwrap();
        assert_eq!(Login::verify(&token, &keys, Scope::Api), Err(LoginError::WrongKey));
    }

    #[test]
    fn a_ticket_is_valid_for_one_download_and_one_minute() {
        let keys = keyring();
        let ticket = viewer(DEFAULT_TTL).ticket(&keys, "/a");
        assert!(
            Login::verify(&ticket, &keys, Scope::Download("/a")).unwrap().expires <= now() + 60
        );
        for scope in [Scope::Api, Scope::Download("/b")] {
            assert_eq!(Login::verify(&ticket, &keys, scope), Err(LoginError::WrongKey));
        }
    }
}
