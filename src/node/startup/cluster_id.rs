//! Cluster ids. Most of their bits are random, and the others tell how the cluster began.
//!
//! A handshake shows nothing but the id of another cluster, and of two clusters that claim one
//! address, their origins decide which gives way.

use crate::error::Error;
use crate::util::random;

/// The position of the tag. Both ends of an id stay random, because people compare those.
const TAG_SHIFT: u32 = 48;
const TAG_MASK: u128 = (u32::MAX as u128) << TAG_SHIFT;

/// How a cluster began. The ids that releases up to 0.1.9 made have no origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Origin {
    /// Several initial members bootstrapped it.
    Several = 0x5c1d_93a7,
    /// One replica bootstrapped it, which it also does after the loss of its disk.
    Alone = 0xa17e_40d2,
    /// An operator imported or recovered its tree, to take the place of what ran before.
    Successor = 0x3be8_6f15,
}

impl Origin {
    pub fn new_id(self) -> Result<u128, Error> {
        Ok(u128::from_le_bytes(random::bytes()?) & !TAG_MASK | self.tag())
    }

    pub fn is_of(self, cluster: u128) -> bool {
        cluster & TAG_MASK == self.tag()
    }

    fn tag(self) -> u128 {
        u128::from(self as u32) << TAG_SHIFT
    }
}

#[cfg(test)]
mod tests {
    use super::Origin::*;

    #[test]
    fn an_id_shows_only_its_own_origin() {
        for (origin, stored) in [
            (Several, 0xffff_ffff_ffff_5c1d_93a7_0000_0000_0001),
            (Alone, 0xffff_ffff_ffff_a17e_40d2_0000_0000_0001),
            (Successor, 0xffff_ffff_ffff_3be8_6f15_0000_0000_0001),
        ] {
            let new = origin.new_id().unwrap();
            assert_ne!(new, origin.new_id().unwrap());
            assert!(!origin.is_of(0x4fae_0afe_43ac_5977_939e_90f5_9ea7_7fa7));

            for other in [Several, Alone, Successor] {
                assert_eq!([other.is_of(new), other.is_of(stored)], [other == origin; 2]);
            }
        }
    }
}
