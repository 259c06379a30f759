//! Lists recovered writes: writes that a mirror was missing when it was promoted to home zone, and
//! that arrive later (protocol rule 25).
//!
//! A shard that was created from a mirror's snapshot has a *base*, the version vector of that
//! snapshot. No other zone writes to such a shard, so every remote write that arrives later was
//! made by a former home zone after the snapshot was taken. It is merged like any other write: it
//! becomes a sibling if the new home zone has written the key in the meantime, and otherwise
//! replaces the version from the snapshot. If the two zones use anti-entropy, the writes that the
//! old home zone had itself replaced do not arrive individually, and are only counted.
//!
//! The list does not resolve any conflict. It exists so that users can reconcile the data, and is
//! deleted with the keyspace.
//!
//! Invariant: `counts.keys` is the number of listed keys, and is at most `RECOVERED_KEYS_MAX`.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet, VersionVector, parent_key};
use meridian_storage::Read;

use crate::api::recovered_writes::{RecoveredWrite, RecoveredWriteCounts, RecoveredWriteOutcome};
use crate::api::request::{ReadResult, RecoveredKey};
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{RECOVERED_KEYS_MAX, RECOVERED_PAGE_KEYS, RECOVERED_WRITES_MAX};
use crate::shard::applier::Applier;
use crate::shard::records::versions;
use crate::store::keys::{RecoveredWriteKey, ShardPrefix, successor};
use crate::store::meta::{PromotedMirrorState, ShardMeta};

impl Applier<'_, '_, '_> {
    /// Records that the shard now contains the complete snapshot of the mirror that is being
    /// promoted to home zone. `base` is the snapshot's version vector, and remote writes beyond it
    /// count as recovered. An existing base is kept.
    pub(in crate::shard) fn set_promotion_base(&mut self, base: &VersionVector) {
        // Below this feature level there are no increments, and the stored metadata has no field
        // for their floor.
        if self.meta.promotion_base.is_none() && self.meta.feature_level >= FeatureLevel::COUNTERS {
            self.meta.increment_floor_ms = self.header.hlc.wall_ms();
        }
        self.meta
            .promotion_base
            .get_or_insert_with(|| PromotedMirrorState {
                received: base.clone(),
                counts: RecoveredWriteCounts::default(),
            });
    }

    /// Adds those of the writes `dots` that this zone was missing when it became the home zone to
    /// the list of recovered writes. Call this after storing remote versions of `key`.
    pub(super) fn list_recovered_writes(&mut self, key: &[u8], dots: &[Dot]) -> Result<(), Error> {
        let Some(base) = &self.meta.promotion_base else {
            return Ok(());
        };
        let missing = |dot: &&Dot| dot.counter > base.received.get(dot.incarnation);
        let missing: Vec<Dot> = dots.iter().filter(missing).copied().collect();
        if missing.is_empty() {
            return Ok(());
        }
        let store_key = RecoveredWriteKey::encode(self.prefix, parent_key(key));
        let before = self.get(&store_key)?;
        let is_listed = self.count_recovered(missing.len(), before.is_none());
        if is_listed {
            let mut writes = match before {
                Some(record) => RecoveredWriteKey::decode_record(&store_key, &record)?,
                None => Vec::new(),
            };
            let set = versions::load_tolerant(self.work, self.prefix, key)?;
            writes.extend(missing.into_iter().map(|dot| RecoveredWrite {
                dot,
                outcome: recovery_outcome(&set, dot),
            }));
            let surplus = writes.len().saturating_sub(RECOVERED_WRITES_MAX);
            writes.drain(..surplus);
            let record = RecoveredWriteKey::encode_record(self.header, &writes);
            self.work.put(store_key, record);
        }
        self.save_recovered_counts();
        Ok(())
    }

    /// Adds one key's versions to the totals of the writes recovered from a former home zone.
    /// Returns whether the key belongs in the list of such writes; a new key does only if the list
    /// is not full.
    fn count_recovered(&mut self, versions: usize, is_new: bool) -> bool {
        let Some(base) = self.meta.promotion_base.as_mut() else {
            return false;
        };
        let counts = &mut base.counts;
        counts.versions += versions.saturating_as::<u64>();
        let is_listed = !is_new || counts.keys < RECOVERED_KEYS_MAX;
        counts.keys += u64::from(is_listed && is_new);
        is_listed
    }

    /// Stores the totals of the writes recovered from a former home zone, in the record that
    /// `read_page` reads.
    pub(in crate::shard) fn save_recovered_counts(&mut self) {
        let writes = self.meta.recovered_write_count();
        let Some(base) = self.meta.promotion_base.as_mut() else {
            return;
        };
        base.counts.writes = writes;
        let record = RecoveredWriteKey::encode_counts(self.header, base.counts);
        self.work
            .put(RecoveredWriteKey::counts_key(self.prefix), record);
    }
}

impl ShardMeta {
    /// Returns the number of writes recovered from a former home zone: those that it made after the
    /// snapshot from which this zone was promoted.
    fn recovered_write_count(&self) -> u64 {
        let Some(base) = &self.promotion_base else {
            return 0;
        };
        let remote = self.received.iter();
        remote
            .filter(|(incarnation, _)| *incarnation != self.incarnation)
            .map(|(incarnation, counter)| counter.saturating_sub(base.received.get(incarnation)))
            .sum()
    }
}

fn recovery_outcome(set: &SiblingSet, dot: Dot) -> RecoveredWriteOutcome {
    let sibling = set.siblings().iter().find(|sibling| sibling.dot == dot);
    match sibling {
        Some(sibling) if sibling.is_live() && set.siblings().len() == 1 => {
            RecoveredWriteOutcome::Newest
        }
        Some(_) if set.has_live() => RecoveredWriteOutcome::Sibling,
        Some(_) | None => RecoveredWriteOutcome::Unseen,
    }
}

/// Returns a page of the writes that a shard has recovered from a former home zone after a
/// failover, starting at the key `from`, with the totals for the entire shard.
pub fn read_page(read: &dyn Read, prefix: ShardPrefix, from: &[u8]) -> Result<ReadResult, Error> {
    let store_key = RecoveredWriteKey::counts_key(prefix);
    let counts = match read.get(&store_key)? {
        Some(record) => RecoveredWriteKey::decode_counts(&store_key, &record)?,
        None => RecoveredWriteCounts::default(),
    };
    let first = if from.is_empty() {
        successor(&store_key)
    } else {
        RecoveredWriteKey::encode(prefix, from)
    };
    let mut rows: Vec<RecoveredKey> = Vec::new();
    let mut next = None;
    let mut outcome = Ok(());
    read.scan(
        &first,
        &RecoveredWriteKey::range_end(prefix),
        &mut |store_key, record| {
            let key = RecoveredWriteKey::user_key(store_key).map(Bytes::copy_from_slice);
            if rows.len() >= RECOVERED_PAGE_KEYS {
                outcome = key.map(|key| next = Some(key));
                return ControlFlow::Break(());
            }
            outcome = key.and_then(|key| {
                let writes = RecoveredWriteKey::decode_record(store_key, record)?;
                rows.push(RecoveredKey { key, writes });
                Ok(())
            });
            if outcome.is_err() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        },
    )?;
    outcome.map(|()| ReadResult::RecoveredWrites { counts, rows, next })
}
