//! Enrollment: a host without a certificate exchanges a join token for credentials.
//!
//! A replica receives the cluster's keyring. A mount receives only a certificate for its own key.

use super::observer::Rejection;
use crate::error::Error;
use crate::peers::handshake::HELLO_TIMEOUT;
use crate::peers::identity::token::Sealed;
use crate::peers::identity::{
    JoinerKey, KeyRequest, Keyring, MountCertificate, MountGrant, Role, Token, is_name,
    token_client,
};
use crate::peers::wire::dial::dial_until;
use crate::peers::wire::framed::{Frames, invalid, kind};
use crate::peers::wire::tls_stream::TlsStream;
use crate::peers::{PeerHandler, Shared};
use bincode::{Decode, Encode};
use std::io;
use std::time::{Duration, Instant};

/// Time for an enrollment, which must commit a log entry.
const GRANT_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between two rounds over the token's addresses.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The first frame of a host that enrolls with a token.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Redeem {
    pub sealed: Sealed,
    pub name: String,
    pub joiner: Enrollee,
}

/// The role in which a host enrolls.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Enrollee {
    /// A replica, with a unique number that makes retries idempotent.
    Replica(u64),
    /// A mount, with its certificate signing request.
    Mount(KeyRequest),
}

/// The credentials that an enrollment yields.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Granted {
    /// The text of the key file. A replica issues its own certificates.
    Key(String),
    Certificate(MountGrant),
}

pub(crate) type Grant = Result<Granted, EnrollError>;

/// The reason why an enrollment failed.
#[derive(Clone, Debug, Encode, Decode)]
pub enum EnrollError {
    /// The cluster has rejected the token.
    Refused(String),
    /// This replica cannot decide now. Another replica or a retry may succeed.
    Later(String),
}

/// Enrolls a replica with `token`, and returns the cluster's keyring.
pub fn redeem(token: &Token, name: &str, joiner: u64) -> Result<Keyring, Error> {
    match enroll(token, name, Enrollee::Replica(joiner))? {
        (_, Granted::Key(key)) => Keyring::parse(&key).map_err(Error::Configuration),
        (address, Granted::Certificate(_)) => Err(unexpected_grant(address)),
    }
}

/// Enrolls a mount with `token`, and returns its certificate. The private key is generated locally
/// and is never sent.
pub fn redeem_mount(token: &Token, name: &str) -> Result<MountCertificate, Error> {
    let key = JoinerKey::generate()?;
    match enroll(token, name, Enrollee::Mount(key.request(&token.sealed, name)?))? {
        (_, Granted::Certificate(grant)) => MountCertificate::new(&key, grant),
        (address, Granted::Key(_)) => Err(unexpected_grant(address)),
    }
}

fn unexpected_grant(address: &str) -> Error {
    Error::network("enroll with the token at", address)(invalid(
        "the replica sent credentials for another role",
    ))
}

/// Presents the token at each of its addresses until one grants it. Returns that address and the
/// credentials. Retries for up to [`GRANT_TIMEOUT`] while a replica is reachable but cannot decide.
fn enroll<'a>(token: &'a Token, name: &str, joiner: Enrollee) -> Result<(&'a str, Granted), Error> {
    let config = token_client(token.fingerprint)?;
    let permanent = |error: Error| Error::Refused(error.to_string());
    let redeem = Redeem { sealed: token.sealed.clone(), name: name.to_owned(), joiner };
    let present_token = |address: &str| -> io::Result<Grant> {
        let handshake = |stream| TlsStream::dial(stream, config.clone(), HELLO_TIMEOUT);
        let wire = dial_until(address, handshake)?;
        if wire.subject()?.role != Role::Replica {
            return Err(invalid("the peer is not a replica"));
        }
        let mut frames = Frames::new(wire);
        frames.set_timeout(Some(GRANT_TIMEOUT))?;
        frames.send(kind::REDEEM, &redeem)?;
        frames.expect(kind::GRANT)
    };
    let deadline = Instant::now() + GRANT_TIMEOUT;
    let mut last_error = Error::Configuration("the token names no address".into());
    loop {
        let (mut undecided, mut all_foreign) = (false, true);
        for address in &token.addresses {
            let failed = Error::network("enroll with the token at", address);
            let result = present_token(address);
            all_foreign &= result.as_ref().is_err_and(|error| Rejection::of(error).is_some());
            last_error = match result {
                Ok(Ok(granted)) => return Ok((address, granted)),
                Ok(Err(EnrollError::Refused(reason))) => {
                    return Err(permanent(failed(io::Error::other(reason))));
                }
                Ok(Err(EnrollError::Later(reason))) => {
                    undecided = true;
                    failed(io::Error::other(reason))
                }
                Err(error) => failed(error),
            };
        }
        if !undecided || Instant::now() >= deadline {
            return Err(if all_foreign { permanent(last_error) } else { last_error });
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Returns whether this cluster issued the token. Checked before the connection gets a thread.
pub(in crate::peers) fn is_authentic(shared: &Shared, redeem: &Redeem) -> bool {
    redeem.sealed.is_of(shared.credentials().keyring())
}

/// Serves an enrollment request, and logs and sends the result.
pub(in crate::peers) fn serve(
    shared: &Shared,
    handler: &dyn PeerHandler,
    mut frames: Frames,
    redeem: &Redeem,
) -> io::Result<()> {
    let grant = grant(shared, handler, redeem);
    let (name, token) = (&redeem.name, redeem.sealed.claims.id);
    match &grant {
        Ok(_) => log::info!("{name} enrolled with token {token:016x}"),
        Err(EnrollError::Refused(reason) | EnrollError::Later(reason)) => {
            log::warn!("{name} cannot enroll with token {token:016x}: {reason}");
        }
    }
    frames.send(kind::GRANT, &grant)
}

/// Validates the request, records the token's use in the log, and issues the credentials.
fn grant(shared: &Shared, handler: &dyn PeerHandler, redeem: &Redeem) -> Grant {
    let Redeem { sealed, name, joiner } = redeem;
    let token = sealed.claims.id;
    let requested_role = match joiner {
        Enrollee::Replica(_) => Role::Replica,
        Enrollee::Mount(_) => Role::Mount,
    };
    let role = &sealed.claims.role;
    if *role != requested_role.to_string() {
        let flag = if requested_role == Role::Mount { "observer" } else { "replica" };
        return Err(EnrollError::Refused(format!(
            "a token for a {role} is not valid for a {requested_role}; create one with `keepfs \
             token --role {flag}` on a member"
        )));
    }
    if !is_name(name) {
        return Err(EnrollError::Refused(format!("{name:?} is not a valid host name")));
    }
    match joiner {
        Enrollee::Replica(number) => {
            handler.redeem(token, name, *number)?;
            Ok(Granted::Key(shared.credentials().keyring().to_text().to_string()))
        }
        Enrollee::Mount(key) => {
            if !key.is_for(sealed, name) {
                return Err(EnrollError::Refused(
                    "the signing request has an invalid signature".into(),
                ));
            }

            // Every replica signs the same certificate for a request, so a retry is no further use.
            let grant = shared.credentials().certify_mount(token, name, key);
            let grant = grant.map_err(|error| EnrollError::Later(error.to_string()))?;
            handler.redeem(token, name, grant.number())?;
            Ok(Granted::Certificate(grant))
        }
    }
}
