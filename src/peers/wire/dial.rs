//! Connects to a host by its name: at the addresses that are known, and then at those it has now.

use super::socket::prepare;
use super::tls_stream::AuthenticationError;
use crate::util::host_names::Lookup;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

/// Connect timeout. A live host answers within milliseconds, and callers retry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to any address of `HOST:PORT`.
pub fn dial(address: &str) -> io::Result<TcpStream> {
    dial_until(address, Ok)
}

/// Why one address of a name has failed.
struct Failure {
    address: SocketAddr,
    was_connected: bool,
    error: io::Error,
}

/// A failure at an address that the name may have left. Callers act on a refusal, some for good,
/// and this hides one that can be a stranger's.
#[derive(Debug, thiserror::Error)]
#[error("{error} at its last address {address}; {lookup}")]
struct Unconfirmed {
    error: io::Error,
    address: IpAddr,
    lookup: io::Error,
}

/// Connects to each address of `HOST:PORT` in turn, until `attempt` succeeds on a connection.
///
/// The known addresses come first, while the name is resolved. If none succeeds, the error of an
/// attempt is preferred to that of a failed connection.
pub fn dial_until<T>(
    address: &str,
    mut attempt: impl FnMut(TcpStream) -> io::Result<T>,
) -> io::Result<T> {
    let lookup = Lookup::start(address)?;
    let mut dial_new = |addresses: &[SocketAddr], failures: &mut Vec<Failure>| {
        for &address in addresses {
            if failures.iter().all(|failure| failure.address != address) {
                match dial_one(address, &mut attempt) {
                    Ok(done) => {
                        lookup.note_success(address);
                        return Some(done);
                    }
                    Err(failure) => failures.push(failure),
                }
            }
        }
        None
    };

    let mut failures = Vec::new();
    if let Some(done) = dial_new(lookup.known(), &mut failures) {
        return Ok(done);
    }

    let current = match lookup.answer() {
        Ok(current) => current,
        Err(error) => return Err(unresolved(error, failures.into_iter().next())),
    };
    failures.retain(|failure| current.contains(&failure.address));
    if let Some(done) = dial_new(&current, &mut failures) {
        return Ok(done);
    }

    let failure = failures.into_iter().max_by_key(|failure| failure.was_connected);
    let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    Err(failure.map_or_else(no_address, |failure| failure.error))
}

/// Returns the error for a name whose `lookup` has failed, after the `failure` of its last address.
fn unresolved(lookup: io::Error, failure: Option<Failure>) -> io::Error {
    let Some(Failure { address, error, .. }) = failure else { return lookup };
    io::Error::other(Unconfirmed { error, address: address.ip(), lookup })
}

/// Returns the missed rotation that `error` has met at a name's last address. It is good enough for
/// a report, but not for a decision.
pub(crate) fn unconfirmed_rotation(error: &io::Error) -> Option<&AuthenticationError> {
    let unconfirmed: &Unconfirmed = error.get_ref()?.downcast_ref()?;
    let refusal = AuthenticationError::of(&unconfirmed.error);

    refusal.filter(|it| matches!(it, AuthenticationError::Rotated(_)))
}

fn dial_one<T>(
    address: SocketAddr,
    attempt: impl FnOnce(TcpStream) -> io::Result<T>,
) -> Result<T, Failure> {
    let failed = |was_connected| move |error| Failure { address, was_connected, error };

    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map_err(failed(false))?;
    prepare(&stream).and_then(|()| attempt(stream)).map_err(failed(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::identity::MissedRotation;

    #[test]
    fn a_refusal_at_an_unconfirmed_address_is_never_final() {
        let rotated = AuthenticationError::Rotated(MissedRotation::Here);

        for (refusal, is_reported) in [(rotated, true), (AuthenticationError::NotTrusted, false)] {
            let address = ([127, 0, 0, 1], 7411).into();
            let failure = Failure { address, was_connected: true, error: refusal.into() };
            let error = unresolved(io::ErrorKind::TimedOut.into(), Some(failure));

            assert!(AuthenticationError::of(&error).is_none());
            assert_eq!(unconfirmed_rotation(&error).is_some(), is_reported);
        }
    }
}
