//! The identifiers used in causality tracking: zone ids, incarnations and dots.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The id of a zone, the failure domain to which writes are attributed. [`ZoneId::GLOBAL`] is
/// reserved for Raft groups that span zones.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ZoneId(pub u16);

impl ZoneId {
    /// The pseudo-zone to which writes are attributed if their Raft group has voters in several
    /// zones, as in a `sync` keyspace.
    pub const GLOBAL: Self = Self(0);
}

impl fmt::Display for ZoneId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::GLOBAL {
            f.write_str("global")
        } else {
            write!(f, "{}", self.0)
        }
    }
}

/// The writer (actor) id under which a shard's Raft group numbers its writes. A group that is
/// wiped, restored or cloned gets a new incarnation, so that no dot is reused.
///
/// The upper 16 bits are the zone and the lower 48 bits are random. A dot therefore identifies its
/// zone, and dots sort by zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(u64);

impl Incarnation {
    const NONCE_BITS: u32 = 48;
    const NONCE_MASK: u64 = (1 << Self::NONCE_BITS) - 1;

    /// Creates a writer id from `zone` and the lower 48 bits of the random number `nonce`.
    pub const fn new(zone: ZoneId, nonce: u64) -> Self {
        // `u64::from` is not const.
        Self(((zone.0 as u64) << Self::NONCE_BITS) | (nonce & Self::NONCE_MASK))
    }

    /// Returns the zone of the Raft group that writes under this id.
    pub fn zone(self) -> ZoneId {
        let [high, low, ..] = self.0.to_be_bytes();
        ZoneId(u16::from_be_bytes([high, low]))
    }

    /// Returns the 48 random bits that distinguish this writer id from the others of its zone.
    pub const fn nonce(self) -> u64 {
        self.0 & Self::NONCE_MASK
    }

    /// Returns the zone and nonce as one integer, for storage keys and wire fields.
    /// [`Incarnation::from_raw`] is the inverse.
    pub const fn raw(self) -> u64 {
        self.0
    }

    /// Converts the result of [`Incarnation::raw`] back to an incarnation. Every `u64` is valid.
    pub const fn from_raw(raw: u64) -> Self {
        Self(raw)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:012x}", self.zone(), self.nonce())
    }
}

/// The unique id of a write within its shard: an incarnation and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The id of the writer that made and numbered the write.
    pub incarnation: Incarnation,
    /// The write's sequence number among the writes of its writer, starting at 1.
    pub counter: u64,
}

impl Dot {
    /// Creates the id of the `counter`-th write of the writer `incarnation`.
    pub const fn new(incarnation: Incarnation, counter: u64) -> Self {
        Self {
            incarnation,
            counter,
        }
    }

    /// Returns the zone that made the write.
    pub fn zone(self) -> ZoneId {
        self.incarnation.zone()
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.incarnation, self.counter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_keeps_its_zone_and_masks_its_nonce() {
        let incarnation = Incarnation::new(ZoneId(0xabcd), u64::MAX);
        assert_eq!(incarnation.zone(), ZoneId(0xabcd));
        assert_eq!(incarnation.nonce(), (1 << 48) - 1);
        assert_eq!(Incarnation::from_raw(incarnation.raw()), incarnation);
    }

    #[test]
    fn dots_sort_by_zone_first_and_by_counter_last() {
        let early = Incarnation::new(ZoneId(1), 900);
        let late = Incarnation::new(ZoneId(2), 1);
        let mut dots = [Dot::new(late, 1), Dot::new(early, 7), Dot::new(early, 2)];
        dots.sort();
        assert_eq!(
            dots,
            [Dot::new(early, 2), Dot::new(early, 7), Dot::new(late, 1)]
        );
    }

    #[test]
    fn zone_zero_is_displayed_as_global() {
        assert_eq!(ZoneId::GLOBAL.to_string(), "global");
        assert_eq!(
            Dot::new(Incarnation::new(ZoneId(3), 255), 9).to_string(),
            "3.0000000000ff:9"
        );
    }
}
