//! Tracks how far each mirror zone has copied a shard of a `snapshot` keyspace.

use std::collections::BTreeMap;

use meridian_causal::{Incarnation, ZoneId};

use crate::catalog::Catalog;
use crate::catalog::mirror_placement::mirror_zones;
use crate::consensus::Group;

/// The log positions that the mirror zones of a shard have reported to this replica.
#[derive(Default)]
pub(crate) struct MirrorProgress {
    /// For each mirror zone, the incarnation (id of the home zone's group) whose log it copies, and
    /// the log index that it has reached.
    zones: BTreeMap<ZoneId, (Incarnation, u64)>,
}

impl MirrorProgress {
    /// Records that a zone has the log of `source` up to `index`.
    pub(crate) fn record(&mut self, zone: ZoneId, source: Incarnation, index: u64) {
        self.zones.insert(zone, (source, index));
    }

    /// Whether `zone` has already reported a position after `base` in the log of `incarnation`, as
    /// happens when an old disk is put back in that zone.
    ///
    /// The tombstones since `base` may have been dropped by now, so a delta from `base` would not
    /// be sufficient.
    pub(crate) fn is_past(&self, zone: ZoneId, incarnation: Incarnation, base: u64) -> bool {
        let known = self.zones.get(&zone);
        known.is_some_and(|(source, index)| *source == incarnation && *index > base)
    }

    /// Returns the log index that every mirror of the shard has reached. The tombstones of later
    /// entries must be kept (rule 24).
    pub(crate) fn min_mirrored_index(&self, group: &Group, catalog: &Catalog) -> u64 {
        let own = group.shard().map(|shard| shard.meta().incarnation);
        let mirrored_index = |zone| match self.zones.get(&zone) {
            Some((source, index)) if Some(*source) == own => *index,
            Some(_) | None => 0,
        };
        let zones = mirror_zones(catalog, group.id.keyspace).into_iter();
        zones.map(mirrored_index).min().unwrap_or(u64::MAX)
    }
}
