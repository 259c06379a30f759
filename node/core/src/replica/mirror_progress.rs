//! Tracks how far each mirror zone has copied a shard of a `snapshot` keyspace.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Incarnation, ZoneId};

use crate::api::catch_up::{CatchUp, CatchUpMethod, CatchUpTarget, CopyPosition};
use crate::catalog::Catalog;
use crate::catalog::mirror_placement::mirror_zones;
use crate::consensus::Group;
use crate::limits::{CATCH_UP_LAG_MS_MIN, MIRROR_CONTACT_TIMEOUT_MS};
use crate::time::Now;

/// The log positions that the mirror zones of a shard have reported to this replica.
#[derive(Default)]
pub(crate) struct MirrorProgress {
    /// For each mirror zone, the incarnation whose log it copies, and the log index that it has
    /// reached.
    zones: BTreeMap<ZoneId, (Incarnation, u64)>,
    /// The zones that have fetched some pages of a cut, and not its last.
    copies: BTreeMap<ZoneId, RunningCopy>,
}

struct RunningCopy {
    began: Now,
    served_at: Now,
    /// The key at which the next page starts.
    next: Bytes,
    position: CopyPosition,
    queued_bytes: u64,
}

/// The progress of a mirror's copy after one page.
pub(crate) enum PageProgress {
    /// The page has passed records of this size, and the scan continues in this range of storage keys.
    Scanned(u64, (Vec<u8>, Vec<u8>)),
    /// The changed keys are listed, and those that remain have about this size.
    Listed(u64),
}

impl MirrorProgress {
    /// Records that `zone` was sent the page that starts at the key `from`. `rest` is the start of the
    /// next page, and the progress. It is `None` for the last page.
    pub(crate) fn record_page(
        &mut self,
        zone: ZoneId,
        from: &Bytes,
        rest: Option<(Bytes, PageProgress)>,
        now: Now,
    ) {
        let earlier = self.copies.remove(&zone).filter(|_| !from.is_empty());
        let Some((next, progress)) = rest else {
            return;
        };
        let is_repeated = earlier.as_ref().is_some_and(|copy| copy.next == next);
        let (began, mut position) = earlier.map_or_else(
            || (now, CopyPosition::default()),
            |copy| (copy.began, copy.position),
        );

        let queued_bytes = match progress {
            PageProgress::Scanned(bytes, remaining) => {
                position.copied_bytes += if is_repeated { 0 } else { bytes };
                position.remaining = vec![remaining];
                0
            }
            PageProgress::Listed(bytes) => bytes,
        };
        let copy = RunningCopy {
            began,
            served_at: now,
            next,
            position,
            queued_bytes,
        };
        self.copies.insert(zone, copy);
    }

    /// Returns the copies that have taken a while, and whose zones are still fetching.
    pub(crate) fn catch_ups(&self, now: Now) -> impl Iterator<Item = CatchUp> {
        let running = self.copies.iter().filter(move |(_, copy)| {
            let end_ns = copy.served_at.after_ms(MIRROR_CONTACT_TIMEOUT_MS);
            (copy.began.after_ms(CATCH_UP_LAG_MS_MIN)..end_ns).contains(&now.mono_ns)
        });
        running.map(|(zone, copy)| CatchUp {
            target: CatchUpTarget::Zone(*zone),
            method: CatchUpMethod::Mirror,
            queued_bytes: copy.queued_bytes,
            copy: copy.position.clone(),
        })
    }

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
