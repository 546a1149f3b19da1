//! Default listen address for a replica that was started without one.
//!
//! A loopback port is chosen at the first start and saved, because a replica's address is part of
//! the cluster's membership and must not change.

use crate::disk::permissions;
use crate::error::Error;
use rustix::net::{Shutdown, shutdown};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{TcpListener, ToSocketAddrs};
use std::path::Path;

/// Candidate ports. They are below Linux's ephemeral range (from 32768), so no outgoing connection
/// can occupy the port at the next start.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Returns the loopback address whose port is saved in `file`. If the file is missing, chooses a
/// free port and saves it.
pub fn load_or_choose(file: &Path) -> Result<String, Error> {
    match fs::read_to_string(file) {
        Ok(text) => Ok(format!("127.0.0.1:{}", text.trim())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let port = free_port()?;
            permissions::replace_file(file, format!("{port}\n").as_bytes())
                .map_err(Error::file("write", file))?;
            Ok(format!("127.0.0.1:{port}"))
        }
        Err(error) => Err(Error::file("read", file)(error)),
    }
}

/// Chooses several addresses. It keeps them bound until it is dropped, so that they all differ.
#[derive(Default)]
pub struct Reservations(Vec<TcpListener>);

impl Reservations {
    /// Like [`load_or_choose`].
    pub fn permanent(&mut self, file: &Path) -> Result<String, Error> {
        load_or_choose(file).inspect(|address| self.0.extend(TcpListener::bind(address)))
    }

    /// Like [`load_or_choose`], but replaces a saved port that is in use.
    pub fn replaceable(&mut self, file: &Path) -> Result<String, Error> {
        if !is_free(load_or_choose(file)?) {
            fs::remove_file(file).map_err(Error::file("remove", file))?;
        }
        self.permanent(file)
    }
}

fn is_free(address: impl ToSocketAddrs) -> bool {
    let Ok(probe) = TcpListener::bind(address) else { return false };

    // A close alone leaves the port taken while a forked child shares the descriptor.
    let _ = shutdown(probe, Shutdown::Both);
    true
}

/// Returns a free port in [`PORTS`]. The search starts at a random port, so that two playgrounds
/// that start together rarely choose the same one.
fn free_port() -> Result<u16, Error> {
    let count = PORTS.end - PORTS.start;
    let first = (RandomState::new().hash_one(std::process::id()) % u64::from(count)) as u16;
    (0..count)
        .map(|step| PORTS.start + (first + step) % count)
        .find(|port| is_free(("127.0.0.1", *port)))
        .ok_or_else(|| Error::Other("no free port on 127.0.0.1 between 20000 and 32000".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_chosen_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("port");
        let first = load_or_choose(&file).unwrap();
        let _taken = TcpListener::bind(&first).expect("a free port");
        assert_eq!(load_or_choose(&file).unwrap(), first);
        assert_ne!(load_or_choose(&dir.path().join("other")).unwrap(), first);
    }
}
