//! Fences the writes of a retired zone, which is one that was permanently removed from the cluster
//! (protocol rules 14 and 15).
//!
//! Once the fence is logged, the shard merges no more replicated writes of that zone, even if
//! another zone relays them. Any further writes that the surviving zones have are fetched by
//! anti-entropy. After that no more can arrive, so all of the zone's writes are treated as
//! received. Causal contexts that refer to writes that no zone has, and the tombstones with such
//! contexts, can then be dropped.

use meridian_causal::{Incarnation, VersionVector, ZoneId};

use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::log::command::ZoneFenceStage;
use crate::shard::applier::Applier;
use crate::store::meta::ShardMeta;

/// The placeholder for the last sequence number of a removed zone's writes, while other zones may
/// still have more of those writes than this zone.
const FINAL_UNKNOWN: u64 = u64::MAX;

/// The version vector entry that stands for "every surviving write" of a permanently removed zone.
/// It exceeds the number of writes that any zone makes, but is small enough not to overflow a sum.
pub(crate) const ALL_WRITES: u64 = 1 << 48;

impl ShardMeta {
    /// Returns whether `zone` is fenced: it was permanently removed, and its replicated writes are
    /// no longer merged.
    pub(crate) fn is_zone_fenced(&self, zone: ZoneId) -> bool {
        self.finals_of_zone(zone).next().is_some()
    }

    /// Returns whether `zone` was permanently removed, and this shard has received all of its
    /// writes that survive in any other zone.
    pub(crate) fn has_final_writes_of(&self, zone: ZoneId) -> bool {
        self.is_zone_fenced(zone)
            && self
                .finals_of_zone(zone)
                .all(|(_, last)| last != FINAL_UNKNOWN)
    }

    /// Returns whether the permanent removal of `zone` is complete in this shard, so that no data
    /// is retained because of it.
    pub(crate) fn is_zone_dropped(&self, zone: ZoneId) -> bool {
        let is_all = |(incarnation, _)| self.received.get(incarnation) >= ALL_WRITES;
        self.has_final_writes_of(zone) && self.finals_of_zone(zone).all(is_all)
    }

    /// Returns `vector` with each `ALL_WRITES` marker, which stands for all writes of a removed
    /// zone, replaced by the actual last sequence number. Client sessions compare real sequence
    /// numbers, so every vector that enters or comes from a session token must be converted.
    ///
    /// A group that was created after the zone's removal inherits the marker by anti-entropy and
    /// has no last sequence number. In such a group the marker is left unchanged.
    pub(crate) fn resolve_markers(&self, vector: &VersionVector) -> VersionVector {
        let resolve = |(incarnation, counter): (Incarnation, u64)| {
            if counter < ALL_WRITES || !self.has_final_writes_of(incarnation.zone()) {
                return (incarnation, counter);
            }
            // An earlier incarnation that only another zone knew of arrives after the fence, and so
            // has no final sequence number recorded.
            let last = self.final_counters.get(&incarnation).copied();
            let last = last.unwrap_or_else(|| self.received.get(incarnation));
            (incarnation, last)
        };
        let resolved = vector.iter().map(resolve);
        resolved.filter(|(_, counter)| *counter > 0).collect()
    }

    /// Returns the version vector that a client's session token records after reading this state,
    /// with real sequence numbers for removed zones.
    pub(crate) fn observed_writes(&self) -> VersionVector {
        self.resolve_markers(&self.received)
    }

    /// Returns the sequence number after which the outbox has the writes of `incarnation`, and its last one. The two are
    /// equal if it has none.
    pub fn outbox_range(&self, incarnation: Incarnation) -> (u64, u64) {
        let floor = self.outbox_floor.get(incarnation);
        let last = self.final_counters.get(&incarnation).copied();
        let received = self.received.get(incarnation);
        let last = last.filter(|_| received >= ALL_WRITES).unwrap_or(received);
        (floor, last.min(received).max(floor))
    }

    /// Returns the sequence number after which other zones can get all writes of `incarnation` from the outbox. No effect
    /// carries the marker of a removed zone, although watchers still read its writes.
    pub(crate) fn relay_floor(&self, incarnation: Incarnation) -> u64 {
        match self.received.get(incarnation) {
            marker @ ALL_WRITES.. => marker,
            _ => self.outbox_floor.get(incarnation),
        }
    }

    /// Returns the permanently removed zones whose writes this shard no longer merges.
    pub(crate) fn fenced_zones(&self) -> impl Iterator<Item = ZoneId> {
        let mut last = None;
        let zones = self
            .final_counters
            .keys()
            .map(|incarnation| incarnation.zone());
        zones.filter(move |zone| last.replace(*zone) != Some(*zone))
    }

    fn finals_of_zone(&self, zone: ZoneId) -> impl Iterator<Item = (Incarnation, u64)> {
        let finals = self.final_counters.iter();
        let finals = finals.filter(move |(incarnation, _)| incarnation.zone() == zone);
        finals.map(|(incarnation, last)| (*incarnation, *last))
    }
}

impl Applier<'_, '_, '_> {
    pub(in crate::shard) fn apply_fence(
        &mut self,
        incarnation: Incarnation,
        fence: ZoneFenceStage,
    ) -> Result<(), Error> {
        let zone = incarnation.zone();
        if zone == self.meta.incarnation.zone() {
            return Ok(());
        }
        match fence {
            ZoneFenceStage::Open => self.open_fence(incarnation),
            ZoneFenceStage::Final if self.meta.is_zone_fenced(zone) => {
                self.record_final_writes(zone);
            }
            ZoneFenceStage::Released if self.meta.has_final_writes_of(zone) => {
                self.drop_zone(zone)?;
            }
            ZoneFenceStage::Final | ZoneFenceStage::Released => {}
        }
        Ok(())
    }

    /// Stops merging the writes of a permanently removed zone, under `incarnation` and every other
    /// known id under which that zone numbered its writes. Aborts any anti-entropy round with that
    /// zone, because it can never complete.
    fn open_fence(&mut self, incarnation: Incarnation) {
        let zone = incarnation.zone();
        if self.meta.is_zone_fenced(zone) {
            return;
        }
        let received = self.meta.received.iter().map(|(known, _)| known);
        let known = received.filter(|known| known.zone() == zone);
        let all: Vec<Incarnation> = known.chain([incarnation]).collect();
        self.meta
            .final_counters
            .extend(all.into_iter().map(|fenced| (fenced, FINAL_UNKNOWN)));
        let round = self.meta.anti_entropy.as_ref();
        if round.is_some_and(|round| round.source == zone) {
            self.meta.anti_entropy = None;
            self.applied.anti_entropy_changed = true;
        }
    }

    fn record_final_writes(&mut self, zone: ZoneId) {
        let received = &self.meta.received;
        for (incarnation, last) in &mut self.meta.final_counters {
            if incarnation.zone() == zone && *last == FINAL_UNKNOWN {
                *last = received.get(*incarnation);
            }
        }
    }

    fn drop_zone(&mut self, zone: ZoneId) -> Result<(), Error> {
        let finals: Vec<(Incarnation, u64)> = self.meta.finals_of_zone(zone).collect();
        let keeps_history = self.meta.feature_level >= FeatureLevel::FEED_STATES
            && !self.injected_bugs.feed.retirement_drops_history.is_on();
        if !keeps_history {
            self.trim_outbox(&finals.iter().copied().collect())?;
        }

        for (incarnation, last) in finals {
            self.meta.received.advance(incarnation, ALL_WRITES);
            if !keeps_history || self.meta.outbox_floor.get(incarnation) >= last {
                self.meta.outbox_floor.advance(incarnation, ALL_WRITES);
            }
        }
        Ok(())
    }
}
