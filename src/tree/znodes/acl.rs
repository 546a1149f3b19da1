//! ZooKeeper's access control lists, and their relation to file modes.
//!
//! Gateways and the tree check ACLs; the kernel checks modes. The two meet in one place: a mode's
//! bits for others are the `world:anyone` entry.

use crate::tree::level::{LEVEL, Level, PADDED_ADDRESS_LEVEL};
use bincode::{Decode, Encode};
use core::net::IpAddr;
use std::ops::BitOr;
use std::sync::Arc;

/// A set of permissions, with ZooKeeper's bit values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Permissions(pub u32);

impl Permissions {
    pub const NONE: Permissions = Permissions(0);
    pub const READ: Permissions = Permissions(1);
    pub const WRITE: Permissions = Permissions(2);
    pub const CREATE: Permissions = Permissions(4);
    pub const DELETE: Permissions = Permissions(8);
    pub const ADMIN: Permissions = Permissions(16);
    pub const ALL: Permissions = Permissions(31);
    /// The permissions that a mode's write bit stands for.
    const MODIFY: Permissions = Permissions(Self::WRITE.0 | Self::CREATE.0 | Self::DELETE.0);

    fn contains(self, other: Permissions) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOr for Permissions {
    type Output = Permissions;

    fn bitor(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }
}

/// An authentication scheme that can appear in a stored ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Scheme {
    World,
    Digest,
    Ip,
    X509,
    Sasl,
}

impl Scheme {
    /// Returns the scheme's name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Scheme::World => "world",
            Scheme::Digest => "digest",
            Scheme::Ip => "ip",
            Scheme::X509 => "x509",
            Scheme::Sasl => "sasl",
        }
    }

    /// Parses a name. `auth` is not a stored scheme: a gateway expands it.
    pub fn named(name: &str) -> Option<Scheme> {
        let all = [Scheme::World, Scheme::Digest, Scheme::Ip, Scheme::X509, Scheme::Sasl];
        all.into_iter().find(|scheme| scheme.name() == name)
    }
}

/// An authenticated identity or, in an ACL, a pattern of identities.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Identity {
    pub scheme: Scheme,
    pub id: String,
}

impl Identity {
    /// Returns whether the id is an address or a range of addresses.
    pub fn is_network(&self) -> bool {
        Network::parse(&self.id, LEVEL).is_some()
    }

    fn matches(&self, caller: &Identity, level: Level) -> bool {
        match self.scheme {
            scheme if scheme != caller.scheme => false,
            Scheme::Ip => Network::parse(&self.id, level)
                .zip(caller.id.parse().ok())
                .is_some_and(|(network, address)| network.contains(address)),
            _ => self.id == caller.id,
        }
    }
}

/// An address range in CIDR notation.
struct Network {
    address: IpAddr,
    /// The number of low bits that may differ.
    host_bits: u32,
}

impl Network {
    fn parse(text: &str, level: Level) -> Option<Network> {
        let mut parts = text.splitn(2, '/');
        let address = parts.next()?;
        let address = match address.parse::<IpAddr>() {
            Err(_) if level >= PADDED_ADDRESS_LEVEL => parse_padded(address)?,
            standard => standard.ok()?,
        };

        let width: u32 = if address.is_ipv4() { 32 } else { 128 };
        let prefix = parts.next().map_or(Ok(width), str::parse).ok()?;
        Some(Network { address, host_bits: width.checked_sub(prefix)? })
    }

    fn contains(&self, address: IpAddr) -> bool {
        let difference = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference.checked_shr(self.host_bits).unwrap_or(0) == 0
    }
}

/// Parses an IPv4 address such as `010.000.000.001`, whose numbers ZooKeeper reads as decimal.
fn parse_padded(text: &str) -> Option<IpAddr> {
    let mut numbers = text.split('.');
    let mut octets = [0_u8; 4];
    for octet in &mut octets {
        *octet = numbers.next()?.parse().ok()?;
    }

    numbers.next().is_none().then_some(octets.into())
}

/// The identities of a client's connection, including its `ip`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Credentials {
    pub identities: Vec<Identity>,
    /// Whether the client passes every ACL.
    pub is_superuser: bool,
}

impl Credentials {
    /// Returns the first login as `SCHEME:NAME`, without the hash of a password.
    pub fn login(&self) -> String {
        match self.identities.iter().find(|identity| identity.scheme != Scheme::Ip) {
            Some(Identity { scheme: Scheme::Digest, id }) => {
                format!("digest:{}", id.split(':').next().unwrap_or_default())
            }
            Some(Identity { scheme, id }) => format!("{}:{id}", scheme.name()),
            None => "world:anyone".into(),
        }
    }
}

/// One entry of an ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct AclEntry {
    pub permissions: Permissions,
    pub identity: Identity,
}

impl AclEntry {
    fn world(permissions: Permissions) -> AclEntry {
        AclEntry { permissions, identity: Identity { scheme: Scheme::World, id: "anyone".into() } }
    }

    fn is_world(&self) -> bool {
        self.identity.scheme == Scheme::World
    }
}

/// An access control list. Clones share their entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct AclList(Arc<Vec<AclEntry>>);

impl AclList {
    pub fn new(entries: Vec<AclEntry>) -> AclList {
        AclList(Arc::new(entries))
    }

    /// Returns a list that gives everyone these permissions.
    pub fn world(permissions: Permissions) -> AclList {
        AclList::new(vec![AclEntry::world(permissions)])
    }

    /// Returns whether the two lists share their memory.
    pub(super) fn is_clone_of(&self, other: &AclList) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub fn entries(&self) -> &[AclEntry] {
        &self.0
    }

    /// Returns whether the caller has at least one of the `wanted` permissions.
    pub fn allows(&self, caller: &Credentials, wanted: Permissions) -> bool {
        self.allows_at(LEVEL, caller, wanted)
    }

    /// Like [`AclList::allows`], for a log entry that is applied at the feature level `level`.
    pub(super) fn allows_at(
        &self,
        level: Level,
        caller: &Credentials,
        wanted: Permissions,
    ) -> bool {
        let applies = |entry: &AclEntry| {
            entry.is_world()
                || caller.identities.iter().any(|own| entry.identity.matches(own, level))
        };
        caller.is_superuser
            || self.0.iter().any(|entry| entry.permissions.0 & wanted.0 != 0 && applies(entry))
    }

    /// Returns the bytes that the list counts toward the tree's size limit.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|entry| 8 + entry.identity.id.len() as u64).sum()
    }

    /// Returns whether it has an entry other than `world`, which no mode can express.
    pub fn names_identities(&self) -> bool {
        !self.0.iter().all(AclEntry::is_world)
    }

    /// Returns whether it permits nothing to anyone, like that of a mount's file with mode 0600.
    pub fn is_private(&self) -> bool {
        self.0.iter().all(|entry| entry.permissions == Permissions::NONE)
    }

    fn world_permissions(&self) -> Permissions {
        let entries = self.0.iter().filter(|entry| entry.is_world());
        entries.fold(Permissions::NONE, |all, entry| all | entry.permissions)
    }

    /// Returns the mode of a znode with this ACL. Its group has the same access as others.
    pub(super) fn mode(&self, is_directory: bool) -> u32 {
        let world = self.world_permissions();
        // A user who can write to a directory can also replace its `.zk-data`.
        let (owner, read, write_needs) = if is_directory {
            (0o700, 0o055, Permissions::MODIFY)
        } else {
            (0o600, 0o044, Permissions::WRITE)
        };
        let read = if world.contains(Permissions::READ) { read } else { 0 };
        owner | read | if world.contains(write_needs) { 0o022 } else { 0 }
    }

    /// Returns this list after a `chmod` from mode `old` to `new`.
    ///
    /// Revoking a permission also revokes ADMIN, with which any client could restore it.
    pub(super) fn after_chmod(&self, old: u32, new: u32) -> AclList {
        let mut world = self.world_permissions();
        for (bit, permissions) in [(0o004, Permissions::READ), (0o002, Permissions::MODIFY)] {
            match (old & bit != 0, new & bit != 0) {
                (false, true) => world = world | permissions,
                (true, false) => world.0 &= !(permissions | Permissions::ADMIN).0,
                _ => {}
            }
        }
        let mut entries: Vec<_> =
            self.0.iter().filter(|entry| !entry.is_world()).cloned().collect();
        if world != Permissions::NONE || entries.is_empty() {
            entries.push(AclEntry::world(world));
        }
        AclList::new(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_padded_address_matches_only_from_its_level_on() {
        let ip = |id: &str| Identity { scheme: Scheme::Ip, id: id.into() };
        let entry = AclEntry { permissions: Permissions::ALL, identity: ip("010.000.000.000/24") };
        let acl = AclList::new(vec![entry]);
        let allows = |level, address| {
            let caller = Credentials { identities: vec![ip(address)], is_superuser: false };
            acl.allows_at(level, &caller, Permissions::WRITE)
        };

        assert!(allows(4, "10.0.0.7"));
        assert!(!allows(4, "8.0.0.7"));
        assert!(!allows(3, "10.0.0.7"));
    }
}
