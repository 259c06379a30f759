//! Implements `ack = all`: determines whether every zone has a log entry, and whether responses
//! must wait for that (protocol rule 20).
//!
//! With `--on-zone-loss degrade`, the leader logs an entry that makes a quorum sufficient while
//! zones are unreachable. The group is then *degraded*. Another entry restores `ack = all` once
//! those zones have caught up.
//!
//! The requests that wait for zones are tracked in `requests::zone_acks`.

use meridian_causal::ZoneId;

use super::Group;
use crate::catalog::{Ack, OnZoneLoss};
use crate::log::command::Op;

/// Maximum number of entries by which a zone may trail and still count as caught up. So few entries
/// arrive almost immediately.
const CAUGHT_UP_ENTRIES: u64 = 64;

impl Group {
    /// Returns the unreachable zones if they force the group to reject writes, because the keyspace
    /// requires all zones and may not degrade.
    ///
    /// Only the leader can detect this, because followers do not exchange messages with each other.
    pub(crate) fn short_of_zones(&self) -> Option<Vec<ZoneId>> {
        let spanning = self.spanning.as_ref().filter(|_| self.leads())?;
        if spanning.ack != Ack::All || spanning.on_zone_loss == OnZoneLoss::Degrade {
            return None;
        }
        Some(self.missing_zones()).filter(|missing| !missing.is_empty())
    }

    /// Returns the zones for which the log has relaxed `ack = all`.
    pub(crate) fn degraded(&self) -> Vec<ZoneId> {
        let short = self.shard().map(|shard| &shard.meta().short);
        short.map_or_else(Vec::new, |short| short.iter().copied().collect())
    }

    /// Proposes to relax `ack = all` while zones are unreachable, and to restore it once they have
    /// caught up. Called on each tick.
    pub(crate) fn tend_acks(&mut self) {
        let Some(spanning) = &mut self.spanning else {
            return;
        };
        spanning.relax_pause = spanning.relax_pause.saturating_sub(1);
        if spanning.relax_pause > 0 || !self.is_current() {
            return;
        }
        let (short, wanted) = (self.degraded(), self.zones_to_miss());
        if short == wanted {
            return;
        }
        let ticks = self.election_ticks;
        if let Some(spanning) = &mut self.spanning {
            spanning.relax_pause = ticks;
        }
        self.enqueue(Op::Degrade { short: wanted });
    }

    /// Returns the zones for which `ack = all` should be relaxed: the unreachable zones, and the
    /// degraded zones that have not caught up yet.
    fn zones_to_miss(&self) -> Vec<ZoneId> {
        let relaxes = self.spanning.as_ref().is_some_and(|spanning| {
            spanning.ack == Ack::All && spanning.on_zone_loss == OnZoneLoss::Degrade
        });
        if !relaxes {
            return Vec::new();
        }
        let last = self.log().last().saturating_sub(CAUGHT_UP_ENTRIES);
        let caught_up = self.holders(last);
        let mut zones = self.missing_zones();
        let behind = self.degraded().into_iter();
        zones.extend(behind.filter(|zone| !caught_up.contains(zone)));
        zones.sort();
        zones.dedup();
        zones
    }

    /// Whether responses currently wait for all zones: the policy is `ack = all` and the group is
    /// not degraded.
    pub(crate) fn waits_for_all(&self) -> bool {
        let all = self
            .spanning
            .as_ref()
            .is_some_and(|spanning| spanning.ack == Ack::All);
        all && self.degraded().is_empty()
    }

    /// Whether every zone of the keyspace has durably stored the log up to `index`. Valid only at
    /// the leader.
    pub(crate) fn all_hold(&self, index: u64) -> bool {
        let holders = self.holders(index);
        self.spanning.as_ref().is_none_or(|spanning| {
            let mut zones = spanning.of_keyspace.iter();
            zones.all(|zone| holders.contains(zone))
        })
    }

    /// Returns the number of zones of the keyspace, or 1 for a zone-local group.
    pub(crate) fn zones_of_keyspace(&self) -> u16 {
        let spanning = self.spanning.as_ref();
        let count = spanning.map_or(1, |spanning| spanning.of_keyspace.len());
        u16::try_from(count).unwrap_or(u16::MAX)
    }
}
