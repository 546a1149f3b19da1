//! The file of known addresses. Each line has a name and its addresses, with port 0:
//!
//! ```text
//! web1.example.com 10.0.0.1:0 [fd00::1]:0
//! ```
//!
//! It only saves lookups, so whatever cannot be read is left out.

use crate::util::input;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

pub(super) const NAME: &str = "addresses";
const BYTES_MAX: u64 = 1 << 20;

pub(super) fn can_hold(name: &str) -> bool {
    !name.is_empty() && !name.contains(char::is_whitespace)
}

pub(super) fn read(path: &Path) -> BTreeMap<String, Vec<SocketAddr>> {
    let text = input::read_text(path, BYTES_MAX).unwrap_or_default();
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let name = words.next()?.to_owned();
        Some((name, Vec::from_iter(words.filter_map(|word| word.parse().ok()))))
    };

    text.lines().filter_map(parse).collect()
}

pub(super) fn format<'a>(hosts: impl Iterator<Item = (&'a str, &'a [SocketAddr])>) -> String {
    let line = |(name, addresses): (&str, &[SocketAddr])| {
        let addresses = Vec::from_iter(addresses.iter().map(SocketAddr::to_string));
        format!("{name} {}\n", addresses.join(" "))
    };

    hosts.filter(|(_, addresses)| !addresses.is_empty()).map(line).collect()
}
