//! `ack = all`: which zones hold the log up to an entry, and whether all of the keyspace's are to (protocol rule 20).
//!
//! The group is *degraded* while a log entry says that a majority is enough because zones are missing (`--on-zone-loss
//! degrade`); another takes that back once they have caught up.
//!
//! What it is not: who waits for that (`calls::acks`).

use meridian_causal::ZoneId;

use super::Group;
use crate::catalog::{Ack, OnZoneLoss};
use crate::log::command::Op;

/// Entries a zone may be behind and count as caught up: what arrives within a moment.
const CAUGHT_UP_ENTRIES: u64 = 64;

impl Group {
    /// Whether a write must be refused: all zones are to have it, and some are known to be missing. Only the leader can know:
    /// followers exchange no messages with one another.
    pub(crate) fn short_of_zones(&self) -> Option<Vec<ZoneId>> {
        let spanning = self.spanning.as_ref().filter(|_| self.leads())?;
        if spanning.ack != Ack::All || spanning.on_zone_loss == OnZoneLoss::Degrade {
            return None;
        }
        Some(self.missing_zones()).filter(|missing| !missing.is_empty())
    }

    /// The zones for which `ack = all` is relaxed, as the log says.
    pub(crate) fn degraded(&self) -> Vec<ZoneId> {
        let short = self.shard().map(|shard| &shard.meta().short);
        short.map_or_else(Vec::new, |short| short.iter().copied().collect())
    }

    /// Proposes that a majority is enough while zones are missing, and takes it back when they have caught up. Called by
    /// ticks.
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

    /// The zones for which `ack = all` should be relaxed: the missing, and those that have not caught up since.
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

    /// Whether replies wait for all zones now.
    pub(crate) fn waits_for_all(&self) -> bool {
        let all = self
            .spanning
            .as_ref()
            .is_some_and(|spanning| spanning.ack == Ack::All);
        all && self.degraded().is_empty()
    }

    /// Whether every zone of the keyspace holds the log durably up to `index`. At the leader only.
    pub(crate) fn all_hold(&self, index: u64) -> bool {
        let holders = self.holders(index);
        self.spanning.as_ref().is_none_or(|spanning| {
            let mut zones = spanning.of_keyspace.iter();
            zones.all(|zone| holders.contains(zone))
        })
    }

    /// How many zones the keyspace is in.
    pub(crate) fn zones_of_keyspace(&self) -> u16 {
        let spanning = self.spanning.as_ref();
        let count = spanning.map_or(1, |spanning| spanning.of_keyspace.len());
        u16::try_from(count).unwrap_or(u16::MAX)
    }
}
