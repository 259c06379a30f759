//! Combines the logs that the surviving zones have of one incarnation. Each zone has received a prefix of
//! its writes, and has logged the end of that prefix.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use crate::api::transaction_log::{LogGap, LogPage, LogQuery, LoggedWrite};
use crate::ids::ShardId;
use crate::shard::replication::ALL_WRITES;

/// The writes of one incarnation that any zone has logged.
#[derive(Debug)]
pub(super) struct WriterLog {
    pub(super) shard: ShardId,
    /// Whether a group still writes under the incarnation.
    pub(super) is_live: bool,
    /// The writes by counter and transaction. A group that was rolled back has used counters twice.
    writes: BTreeMap<(u64, u128), LoggedWrite>,
    zones: BTreeMap<ZoneId, ZoneCoverage>,
}

/// The counters for which the log of one zone has been read: those above both gaps, up to `received`.
#[derive(Debug)]
struct ZoneCoverage {
    received: u64,
    length: u64,
    unlogged: LogGap,
    unread: LogGap,
}

impl ZoneCoverage {
    const fn gap(&self) -> LogGap {
        if self.unread.through > self.unlogged.through {
            self.unread
        } else {
            self.unlogged
        }
    }
}

impl WriterLog {
    pub(super) const fn new(shard: ShardId, is_live: bool) -> Self {
        Self {
            shard,
            is_live,
            writes: BTreeMap::new(),
            zones: BTreeMap::new(),
        }
    }

    /// Adds a page. Returns the position before which the next one ends, unless `writes_max` are read or
    /// the log has no more.
    pub(super) fn add_page(
        &mut self,
        query: &LogQuery,
        page: LogPage,
        writes_max: u64,
    ) -> Option<u64> {
        let zone = self.zones.entry(query.group.zone).or_insert(ZoneCoverage {
            received: page.received,
            length: page.head.length,
            unlogged: page.head.gap,
            unread: LogGap::default(),
        });
        let oldest = page.writes.last()?;
        let position = query
            .before
            .min(page.head.length)
            .saturating_sub(page.writes.len() as u64);
        zone.unread = match position {
            0 => LogGap::default(),
            _ => LogGap {
                through: oldest.counter,
                at_ms: oldest.at_ms,
            },
        };

        let has_more = position > 0 && zone.length.saturating_sub(position) < writes_max;
        self.writes.extend(
            page.writes
                .into_iter()
                .map(|write| ((write.counter, write.tag.id), write)),
        );
        has_more.then_some(position)
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &LoggedWrite> {
        self.writes.values()
    }

    /// Returns the time of the last logged write, or 0 if there is none.
    pub(super) fn last_write_ms(&self) -> u64 {
        self.writes
            .last_key_value()
            .map_or(0, |(_, write)| write.at_ms)
    }

    /// Returns whether some zone has writes beyond all version vectors, which only anti-entropy delivers.
    pub(super) fn has_unfinished_round(&self) -> bool {
        let last = self.last_counter();
        !self.is_live && self.zones.values().all(|zone| zone.received < last)
    }

    /// Returns the time up to which writes may be missing from all logs, or `None` if none are.
    pub(super) fn gap_ms(&self) -> Option<u64> {
        let mut unexamined = self.last_counter();
        while let Some(through) = self.gap_below(unexamined) {
            unexamined = through;
        }

        let gaps = self.zones.values().map(ZoneCoverage::gap);
        let bounds = gaps.filter(|gap| unexamined > 0 && gap.through >= unexamined);
        bounds.map(|gap| gap.at_ms).min()
    }

    /// Returns the gap of a zone whose log has been read at `counter`.
    fn gap_below(&self, counter: u64) -> Option<u64> {
        let zones = self.zones.values().filter(|zone| zone.received >= counter);
        zones
            .map(|zone| zone.gap().through)
            .find(|through| *through < counter)
    }

    /// Returns the highest counter of which any zone may have the write. A group that was created after a
    /// retirement has a marker instead of a counter.
    fn last_counter(&self) -> u64 {
        let lasts = self
            .zones
            .values()
            .map(|zone| zone.received.max(zone.unlogged.through));
        let exact = lasts.clone().filter(|last| *last < ALL_WRITES).max();
        exact.or_else(|| lasts.max()).unwrap_or(0)
    }
}
