//! Cryptographically secure random bytes.

use crate::error::Error;

/// Fills `bytes` from the kernel's generator. Early in boot, blocks until that is seeded.
pub fn fill(bytes: &mut [u8]) -> Result<(), Error> {
    getrandom::fill(bytes)
        .map_err(|error| Error::Other(format!("cannot get random bytes from the kernel: {error}")))
}

/// Returns `N` random bytes.
pub fn bytes<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    fill(&mut bytes)?;
    Ok(bytes)
}

/// Returns 16 hex digits for a temporary name. A pid would not do: hosts and containers that share
/// a directory have the same ones.
pub(crate) fn suffix() -> Result<String, Error> {
    bytes::<8>().map(hex::encode)
}
