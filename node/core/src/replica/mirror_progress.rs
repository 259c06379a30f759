//! How far each mirror zone has copied a shard of a `snapshot` keyspace.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, ZoneId};

use crate::catalog::Catalog;
use crate::catalog::mirrors::mirror_zones;
use crate::consensus::Group;

/// The log positions that the mirror zones of a shard have reported to this replica.
#[derive(Default)]
pub(crate) struct MirrorProgress {
    /// By mirror zone: the log, and the index up to which the zone has it.
    zones: BTreeMap<ZoneId, (Incarnation, u64)>,
}

impl MirrorProgress {
    /// Records that a zone has the log of `source` up to `index`.
    pub(crate) fn record(&mut self, zone: ZoneId, source: Incarnation, index: u64) {
        self.zones.insert(zone, (source, index));
    }

    /// Whether another node of a mirroring zone was further already, as after an old disk was put back. Of what was deleted since there may be no
    /// trace any more, so that a later change is not enough for this one.
    pub(crate) fn has_passed(&self, zone: ZoneId, of: Incarnation, base: u64) -> bool {
        let known = self.zones.get(&zone);
        known.is_some_and(|(source, index)| *source == of && *index > base)
    }

    /// Up to which log index every mirror of the shard has passed: tombstones of later entries stay (rule 24).
    pub(crate) fn mirrors_passed(&self, group: &Group, catalog: &Catalog) -> u64 {
        let own = group.shard().map(|shard| shard.meta().incarnation);
        let passed = |zone| match self.zones.get(&zone) {
            Some((source, index)) if Some(*source) == own => *index,
            Some(_) | None => 0,
        };
        let zones = mirror_zones(catalog, group.id.keyspace).into_iter();
        zones.map(passed).min().unwrap_or(u64::MAX)
    }
}
