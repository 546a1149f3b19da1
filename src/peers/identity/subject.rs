//! The name and the role that a certificate states.

use std::fmt;
use std::str::FromStr;

/// The role that a certificate or token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Votes, stores the log, and can become leader.
    Replica,
    /// Reads, and proposes in its own sessions.
    Mount,
}

/// The identity in a certificate, stored there as a URI:
///
/// ```text
/// keepfs:ROLE/NAME/INCARNATION/CLUSTER
/// ```
///
/// ROLE is `replica` or `mount`. INCARNATION has 16 hexadecimal digits. CLUSTER has 32, or is `-`
/// before the cluster id is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub role: Role,
    pub name: String,
    /// For a replica, the id of its data directory: the same name with another directory is another
    /// replica. For a mount, the id of the token it enrolled with.
    pub incarnation: u64,
    /// `None` during bootstrap and while joining.
    pub cluster: Option<u128>,
}

const SCHEME: &str = "keepfs:";
const NAME_BYTES_MAX: usize = 64;

/// Returns whether `name` is valid in a certificate: 1 to 64 letters, digits, dots, dashes and
/// underscores.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Replica => "replica",
            Role::Mount => "mount",
        })
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Role, String> {
        match text {
            "replica" => Ok(Role::Replica),
            "mount" => Ok(Role::Mount),
            _ => Err(format!("{text:?} is not a role: use replica or mount")),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{:016x}/", self.role, self.name, self.incarnation)?;
        match self.cluster {
            Some(cluster) => write!(f, "{cluster:032x}"),
            None => f.write_str("-"),
        }
    }
}

impl FromStr for Subject {
    type Err = String;

    fn from_str(text: &str) -> Result<Subject, String> {
        let invalid = || format!("{text:?} is not a keepfs certificate subject");
        let parts: Vec<&str> = text.strip_prefix(SCHEME).ok_or_else(invalid)?.split('/').collect();
        let [role, name, incarnation, cluster] = parts[..] else { return Err(invalid()) };
        let subject = Subject {
            role: role.parse()?,
            name: name.to_owned(),
            incarnation: u64::from_str_radix(incarnation, 16).map_err(|_| invalid())?,
            cluster: match cluster {
                "-" => None,
                digits => Some(u128::from_str_radix(digits, 16).map_err(|_| invalid())?),
            },
        };
        // Accept only the canonical form.
        if is_name(name) && subject.to_string() == text { Ok(subject) } else { Err(invalid()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_round_trips_and_malformed_ones_are_rejected() {
        for (role, cluster) in [(Role::Replica, None), (Role::Mount, Some(7))] {
            let subject = Subject { role, name: "web-1.a_b".into(), incarnation: 0xabc, cluster };
            assert_eq!(subject.to_string().parse::<Subject>(), Ok(subject));
        }
        for wrong in [
            "",
            "keepfs:replica/a/0/-",
            "keepfs:replica/a/0000000000000000/-/x",
            "keepfs:king/a/0000000000000000/-",
            "keepfs:replica//0000000000000000/-",
            "keepfs:replica/a b/0000000000000000/-",
            "keepfs:replica/a/+000000000000000/-",
            "KEEPFS:replica/a/0000000000000000/-",
        ] {
            assert!(wrong.parse::<Subject>().is_err(), "{wrong}");
        }
    }
}
