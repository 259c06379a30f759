//! Writes of a zone that is lost for good (protocol rules 14 and 15): from an entry on none is taken, whoever brings it. What other zones
//! have more of them comes by comparing. Once that is done, nothing more will ever come, so all of it counts as received: contexts that
//! name writes which nobody has, and the tombstones that bear them, need not be kept.

use meridian_causal::{Incarnation, VersionVector, ZoneId};

use super::step::Step;
use crate::error::Error;
use crate::log::command::Fence;
use crate::store::meta::ShardMeta;

/// Stands for the last write of an incarnation while others may have more of it than this zone.
const OPEN: u64 = u64::MAX;

/// The marker for "every surviving write" of a retired incarnation: more writes than any incarnation makes, and too few to overflow a sum.
const ALL: u64 = 1 << 48;

impl ShardMeta {
    /// Whether no more writes of a zone are taken.
    pub(crate) fn has_fenced(&self, zone: ZoneId) -> bool {
        self.of_zone(zone).next().is_some()
    }

    /// Whether what has been received of a zone is all that there is.
    pub(crate) fn has_last_of(&self, zone: ZoneId) -> bool {
        self.has_fenced(zone) && self.of_zone(zone).all(|(_, last)| last != OPEN)
    }

    /// Whether nothing is kept on account of a zone.
    pub(crate) fn has_dropped(&self, zone: ZoneId) -> bool {
        let is_all = |(incarnation, _)| self.received.get(incarnation) >= ALL;
        self.has_last_of(zone) && self.of_zone(zone).all(is_all)
    }

    /// `vector` with each marker replaced by the final counter of its incarnation. Sessions compare real counters, so this applies to
    /// every vector that enters a session token or comes from one.
    ///
    /// A group that was created after the retirement inherits the marker by anti-entropy and has no final counter. There it stays.
    pub(crate) fn resolve_markers(&self, vector: &VersionVector) -> VersionVector {
        let resolve = |(incarnation, counter): (Incarnation, u64)| {
            if counter < ALL || !self.has_last_of(incarnation.zone()) {
                return (incarnation, counter);
            }
            // An earlier incarnation that only another zone knew arrives after the fence, and gets no entry.
            let last = self.finals.get(&incarnation).copied();
            let last = last.unwrap_or_else(|| self.received.get(incarnation));
            (incarnation, last)
        };
        let resolved = vector.iter().map(resolve);
        resolved.filter(|(_, counter)| *counter > 0).collect()
    }

    /// The writes that a session has observed after reading this state.
    pub(crate) fn observed(&self) -> VersionVector {
        self.resolve_markers(&self.received)
    }

    /// The zones whose writes are not taken any more.
    pub(crate) fn fenced_zones(&self) -> impl Iterator<Item = ZoneId> {
        let mut last = None;
        let zones = self.finals.keys().map(|incarnation| incarnation.zone());
        zones.filter(move |zone| last.replace(*zone) != Some(*zone))
    }

    fn of_zone(&self, zone: ZoneId) -> impl Iterator<Item = (Incarnation, u64)> {
        let finals = self.finals.iter();
        let finals = finals.filter(move |(incarnation, _)| incarnation.zone() == zone);
        finals.map(|(incarnation, last)| (*incarnation, *last))
    }
}

impl Step<'_, '_, '_> {
    pub(super) fn fence(&mut self, incarnation: Incarnation, fence: Fence) -> Result<(), Error> {
        let zone = incarnation.zone();
        if zone == self.meta.incarnation.zone() {
            return Ok(());
        }
        match fence {
            Fence::Open => self.open_fence(incarnation),
            Fence::Last if self.meta.has_fenced(zone) => self.note_last(zone),
            Fence::Gone if self.meta.has_last_of(zone) => self.drop_zone(zone)?,
            Fence::Last | Fence::Gone => {}
        }
        Ok(())
    }

    /// An incarnation that the lost group had before is fenced too. What was being compared with it will never be whole.
    fn open_fence(&mut self, incarnation: Incarnation) {
        let zone = incarnation.zone();
        if self.meta.has_fenced(zone) {
            return;
        }
        let received = self.meta.received.iter().map(|(known, _)| known);
        let known = received.filter(|known| known.zone() == zone);
        let all: Vec<Incarnation> = known.chain([incarnation]).collect();
        self.meta
            .finals
            .extend(all.into_iter().map(|one| (one, OPEN)));
        let compare = self.meta.compare.as_ref();
        if compare.is_some_and(|compare| compare.source == zone) {
            self.meta.compare = None;
            self.applied.compare_changed = true;
        }
    }

    fn note_last(&mut self, zone: ZoneId) {
        let received = &self.meta.received;
        for (incarnation, last) in &mut self.meta.finals {
            if incarnation.zone() == zone && *last == OPEN {
                *last = received.get(*incarnation);
            }
        }
    }

    fn drop_zone(&mut self, zone: ZoneId) -> Result<(), Error> {
        let finals: Vec<(Incarnation, u64)> = self.meta.of_zone(zone).collect();
        let last: VersionVector = finals.iter().copied().collect();
        self.trim(&last)?;
        for (incarnation, _) in finals {
            self.meta.received.advance(incarnation, ALL);
            self.meta.outbox_floor.advance(incarnation, ALL);
        }
        Ok(())
    }
}
