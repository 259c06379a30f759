//! Measures the writes of this group that another zone is missing, without scanning the outbox.
//!
//! An outbox that overflows drops writes that a zone still needs. Such a trim stores that zone's
//! position and the time of its oldest missing write ([`TrimmedWrites`]), which therefore survive
//! leader changes and restarts.
//!
//! Invariant: a reported write time is never later than that of the oldest missing write, unless it
//! is marked as [`BacklogAccuracy::AgeUnknown`]. Below feature level `TRIMMED_WRITES`, this holds
//! only for a zone that has reported its position.

use meridian_causal::{Dot, Incarnation};
use meridian_storage::Read;

use super::outbox::load_record;
use crate::error::Error;
use crate::log::outbox_trim::TrimOutboxOp;
use crate::shard::applier::Applier;
use crate::store::keys::{FirstMissingWrites, ShardPrefix, TrimmedWrites, TrimmedWritesKey};
use crate::store::meta::ShardMeta;
use crate::store::write_times::WriteTimes;

/// The writes of this group that another zone has not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) entries: u64,
    /// The size of the writes that are still in the outbox.
    pub(crate) bytes: u64,
    /// The time of the oldest write.
    pub(crate) oldest_ms: Option<u64>,
    pub(crate) accuracy: BacklogAccuracy,
}

/// How far the figures of a [`Backlog`] can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BacklogAccuracy {
    /// They follow from a position that the zone has reported.
    Reported,
    /// The zone has not reported its position, so they are upper bounds.
    UpperBound,
    /// The oldest write was trimmed without a record of its time, and is older than `oldest_ms`.
    AgeUnknown,
}

/// Another zone's group, and the last of this group's writes that it has acknowledged to the current
/// leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerPosition {
    pub(crate) peer: Incarnation,
    pub(crate) acked: Option<u64>,
}

/// Read access to the stored state from which backlogs are computed.
pub(crate) struct BacklogReader<'a> {
    read: &'a dyn Read,
    meta: &'a ShardMeta,
    prefix: ShardPrefix,
    floor: u64,
    trimmed: Option<TrimmedWrites>,
}

impl<'a> BacklogReader<'a> {
    pub(crate) fn load(
        read: &'a dyn Read,
        meta: &'a ShardMeta,
        prefix: ShardPrefix,
    ) -> Result<Self, Error> {
        let floor = meta.outbox_floor.get(meta.incarnation);
        let trimmed = match floor {
            0 => None,
            _ => TrimmedWritesKey::load(read, prefix, meta.incarnation)?,
        };
        Ok(Self {
            read,
            meta,
            prefix,
            floor,
            trimmed,
        })
    }

    /// Returns the backlog of one zone.
    pub(crate) fn backlog(&self, position: PeerPosition) -> Result<Backlog, Error> {
        let own = self.meta.incarnation;
        let last = self.meta.received.get(own);
        let first = self.first_missing(position);
        let entries = last.saturating_sub(first.map_or(0, |first| first - 1));

        // An unlisted group may be new. Without any record, an election must not look like an overflow.
        let assumed = self.trimmed.as_ref().map_or(self.floor + 1, |_| 1);
        let first = first.unwrap_or(assumed);

        let first_kept = first.max(self.floor + 1);
        let kept = (first_kept <= last)
            .then(|| load_record(self.read, self.prefix, Dot::new(own, first_kept)))
            .transpose()?;
        let totals = self
            .meta
            .outbox_totals
            .get(&own)
            .copied()
            .unwrap_or_default();
        let bytes_before = kept
            .as_ref()
            .map_or(totals.appended, |kept| kept.bytes_before);

        let is_trimmed = first <= self.floor;
        let trimmed = self.trimmed.as_ref().filter(|_| is_trimmed);
        let trimmed_ms = trimmed.and_then(|trimmed| trimmed.times.earliest_ms(first));
        let has_overflowed = self
            .stored_position(position.peer)
            .is_some_and(|first| first <= self.floor);
        let accuracy = if is_trimmed && trimmed_ms.is_none() {
            BacklogAccuracy::AgeUnknown
        } else if position.acked.is_some() || has_overflowed {
            BacklogAccuracy::Reported
        } else {
            BacklogAccuracy::UpperBound
        };

        Ok(Backlog {
            entries,
            bytes: totals.appended.saturating_sub(bytes_before),
            oldest_ms: trimmed_ms.or(kept.map(|kept| kept.effect.written_at.wall_ms())),
            accuracy,
        })
    }

    /// Returns the positions to store with a trim of this group's writes through `through`, or
    /// `None` if the stored record stays correct without a change.
    pub(crate) fn positions_to_store(
        &self,
        peers: impl Iterator<Item = PeerPosition>,
        through: u64,
    ) -> Option<FirstMissingWrites> {
        let floor = self.floor.max(through);
        let positions: FirstMissingWrites = peers
            .filter_map(|position| {
                let first = self.first_missing(position)?;
                Some((position.peer, (first <= floor).then_some(first)))
            })
            .collect();

        let is_changed = match &self.trimmed {
            Some(trimmed) => trimmed.first_missing != positions,
            None => floor > 0 && !positions.is_empty(),
        };
        let is_overflow = floor > self.floor && positions.values().any(Option::is_some);
        (is_changed || is_overflow).then_some(positions)
    }

    /// Returns the first write that a zone may be missing, if anything is known about its position.
    /// The stored position can be the later one, because a leader remembers the acknowledgments of
    /// its earlier terms.
    fn first_missing(&self, position: PeerPosition) -> Option<u64> {
        let reported = position.acked.map(|acked| acked.saturating_add(1));
        let untrimmed = (self.floor == 0).then_some(1);
        reported
            .max(self.stored_position(position.peer))
            .or(untrimmed)
    }

    fn stored_position(&self, peer: Incarnation) -> Option<u64> {
        let first = self.trimmed.as_ref()?.first_missing.get(&peer)?;
        Some(first.unwrap_or(self.floor + 1))
    }
}

impl Applier<'_, '_, '_> {
    /// Trims the outbox, after storing the other zones' positions and the times of their oldest
    /// missing writes.
    pub(in crate::shard) fn trim_outbox_keeping_times(
        &mut self,
        op: &TrimOutboxOp,
    ) -> Result<(), Error> {
        if op.incarnation == self.meta.incarnation {
            self.store_trimmed_writes(&op.first_missing)?;
        }
        self.trim_outbox(&op.through)
    }

    fn store_trimmed_writes(&mut self, first_missing: &FirstMissingWrites) -> Result<(), Error> {
        let incarnation = self.meta.incarnation;
        let stored = TrimmedWritesKey::load(self.work, self.prefix, incarnation)?;
        let mut times = stored.map_or_else(WriteTimes::default, |stored| stored.times);

        // The start of each trim bounds the lag of a zone that advances among the trimmed writes.
        let first_kept = self.meta.outbox_floor.get(incarnation).saturating_add(1);
        let kept = first_kept..=self.meta.received.get(incarnation);
        let missing = || first_missing.values().flatten().copied();
        for counter in missing()
            .chain([first_kept])
            .filter(|counter| kept.contains(counter))
        {
            let record = load_record(self.work, self.prefix, Dot::new(incarnation, counter))?;
            times.insert(counter, record.effect.written_at.wall_ms());
        }

        // A zone that loses its disks is missing the very first write.
        times.prune(missing().chain([1]));
        let trimmed = TrimmedWrites {
            incarnation,
            first_missing: first_missing.clone(),
            times,
        };
        self.work.put(
            TrimmedWritesKey::encode(self.prefix),
            TrimmedWritesKey::encode_record(self.header, &trimmed),
        );
        Ok(())
    }
}
