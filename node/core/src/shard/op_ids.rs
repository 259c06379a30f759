//! Deduplicates retries by op id, so that an operation takes effect at most once (protocol rule
//! 16).
//!
//! The op ids that one log entry records are stored together, with their results, in one *order
//! record* (`OpOrder`). The *op id floor* is the oldest timestamp for which retries are recognized.
//!
//! Invariants:
//! * the result of every retained operation is in the order record of the entry that recorded it,
//!   and the `OpIdIndex` points to that entry;
//! * an op id has several records only if its result arrived after its write (`op_id_import`). All
//!   of them describe the same write;
//! * every evicted op id has a timestamp below the op id floor, so a later retry gets
//!   `OUTCOME_UNKNOWN`.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_storage::Read;

use super::Shard;
use super::applier::Applier;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::OP_ID_EVICTIONS_MAX;
use crate::log::command::{Op, WriteOutcome};
use crate::store::keys::{
    self, LogEntryOps, LogEntryOpsKey, LogEntryOpsSummary, OpIdRecord, ShardPrefix,
};
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;

impl Applier<'_, '_, '_> {
    /// Returns the outcome for a retry of `op_id`, or `None` if the write is new and should be
    /// applied.
    ///
    /// If the op id may have been evicted, the outcome is `OutcomeUnknown`.
    pub(super) fn retry_outcome(
        &self,
        op_id: OpId,
        key: &[u8],
        content: &Content,
    ) -> Result<Option<WriteOutcome>, Error> {
        if let Some(record) = self.lookup_op_id(op_id)? {
            return self.repeated_outcome(record, key, content).map(Some);
        }

        // Increments have an additional floor. A put that a deposed home zone also applied becomes
        // one version when it is recovered, but an increment would count twice.
        let add_floor_ms = if content.is_increment() {
            self.meta.increment_floor_ms
        } else {
            0
        };
        let known_since_ms = if self.injected_bugs.reapply_lost_ops.is_on() {
            self.meta.op_floor_ms
        } else {
            self.meta.op_ids_complete_since_ms()
        };
        let floor_ms = known_since_ms.max(add_floor_ms);
        Ok((op_id.stamp_ms < floor_ms).then_some(WriteOutcome::OutcomeUnknown))
    }

    /// Returns whether an op id received from another group should be recorded.
    ///
    /// An op id with a timestamp below the eviction floor is not needed, because its retries are
    /// rejected anyway. If an operation was applied in two zones, retries get the result that was
    /// recorded here first.
    pub(super) fn should_record_op_id(&self, op_id: OpId) -> Result<bool, Error> {
        if op_id.stamp_ms < self.meta.op_floor_ms {
            return Ok(false);
        }
        Ok(self.op_id_records(op_id.id).next().transpose()?.is_none())
    }

    /// Records that this group may have lost op ids with timestamps before `before_ms`. Such op ids
    /// are known only if another zone sends them.
    pub(super) fn mark_op_ids_lost(&mut self, before_ms: u64) {
        self.meta.ops_lost_before_ms = self.meta.ops_lost_before_ms.max(before_ms);
    }

    /// Returns the recorded result of the operation `op_id`, unless it is new or was evicted.
    pub(super) fn lookup_op_id(&self, op_id: OpId) -> Result<Option<OpIdRecord>, Error> {
        most_complete(self.op_id_records(op_id.id))
    }

    /// Returns the records of an op id, one for each log entry that has any.
    ///
    /// The in-memory index is consulted even for op ids recorded by the current log entry, because
    /// one anti-entropy entry can contain thousands.
    fn op_id_records(&self, id: u128) -> impl Iterator<Item = Result<OpIdRecord, Error>> {
        self.op_index.candidates(id).filter_map(move |index| {
            let found = if index == self.header.index {
                let current = self.new_op_ids.operations.iter();
                let matching = current.filter(|(candidate, _)| *candidate == id);
                most_complete(matching.map(|(_, record)| Ok(record.clone())))
            } else if self.stored_op_id_indexes().contains(&index) {
                read_op_id_record(self.work, self.prefix, index, id)
            } else {
                Ok(None)
            };
            found.transpose()
        })
    }

    /// Returns the indexes of the earlier log entries whose op ids are retained. The current entry's
    /// op ids are already in the in-memory index, but are not stored yet.
    pub(super) fn stored_op_id_indexes(&self) -> Range<u64> {
        let first_index = self.op_ids_lost_through.saturating_add(1);
        first_index.max(self.meta.op_first_index)..self.header.index
    }

    /// Records an operation's result under its op id: adds it to the results that are stored for
    /// the current log entry, and to the in-memory index.
    pub(super) fn record_op_id(&mut self, op_id: OpId, operation: OpIdRecord) {
        if self.meta.op_count == 0 {
            self.meta.op_first_index = self.header.index;
        }
        self.meta.op_count = self.meta.op_count.saturating_add(1);
        self.new_op_ids.stamp_ms_max = self.new_op_ids.stamp_ms_max.max(op_id.stamp_ms);
        self.new_op_ids.operations.push((op_id.id, operation));
        self.op_index.insert(self.header.index, op_id.id);
        self.op_index.stamp_ms_max = self.op_index.stamp_ms_max.max(op_id.stamp_ms);
    }

    /// Updates the records of an op id in place. Does nothing if the op id is not retained.
    pub(super) fn update_op_id_record(
        &mut self,
        id: u128,
        update: impl Fn(&mut OpIdRecord),
    ) -> Result<(), Error> {
        let update_in = |order: &mut LogEntryOps| {
            let mut is_found = false;
            for (candidate, record) in &mut order.operations {
                if *candidate == id {
                    update(record);
                    is_found = true;
                }
            }
            is_found
        };
        update_in(&mut self.new_op_ids);

        let stored_indexes = self.meta.op_first_index..self.header.index;
        let candidates = self.op_index.candidates(id);
        let indexes: BTreeSet<u64> = candidates
            .filter(|index| stored_indexes.contains(index))
            .collect();
        for index in indexes {
            let (store_key, old) = load_order_record(self.work, self.prefix, index)?;
            let (header, mut order) = LogEntryOpsKey::decode_record(&store_key, &old)?;
            if update_in(&mut order) {
                let new = LogEntryOpsKey::encode_record(header, &order);
                self.op_index.resize_record(old.len(), new.len());
                self.work.put(store_key, new);
            }
        }
        Ok(())
    }

    /// Evicts the op ids recorded by log entries up to `through_index`, oldest first. Raises the op
    /// id floor, below which retries get `OUTCOME_UNKNOWN`, above their timestamps.
    ///
    /// One call handles at most [`OP_ID_EVICTIONS_MAX`] entries.
    pub(super) fn evict_op_ids(&mut self, through_index: u64, floor_ms: u64) -> Result<(), Error> {
        self.meta.op_floor_ms = self.meta.op_floor_ms.max(floor_ms);
        // The current entry's op ids are not stored yet, so they cannot be evicted.
        let last = through_index.min(self.header.index.saturating_sub(1));
        let mut evicted = Vec::new();
        let flow = scan_order_records(
            self.work,
            self.prefix,
            (self.meta.op_first_index, last),
            OP_ID_EVICTIONS_MAX,
            &mut |header, order| {
                evicted.push((header.index, order));
                ControlFlow::Continue(())
            },
        )?;
        for (index, order) in evicted {
            self.meta.op_floor_ms = self
                .meta
                .op_floor_ms
                .max(order.stamp_ms_max.saturating_add(1));
            let operations = u64::from(order.operations);
            self.meta.op_count = self.meta.op_count.saturating_sub(operations);
            self.meta.op_first_index = index.saturating_add(1);
            self.op_index.resize_record(order.record_bytes, 0);
            self.work.delete(LogEntryOpsKey::encode(self.prefix, index));
        }
        if flow.is_continue() {
            self.meta.op_first_index = self.meta.op_first_index.max(last.saturating_add(1));
        }
        self.op_index.evict_before(self.meta.op_first_index);
        Ok(())
    }
}

impl Shard {
    /// Returns the timestamp that new op ids must exceed. It is the maximum of the timestamps of
    /// all op ids loaded or recorded since the shard was opened, and of the thresholds below which
    /// the shard cannot recognize retries.
    pub fn max_op_id_time_ms(&self) -> u64 {
        let floor_ms = self
            .meta
            .op_ids_complete_since_ms()
            .max(self.meta.increment_floor_ms);
        floor_ms.max(self.op_index.stamp_ms_max)
    }

    /// Returns the size of the stored op id records, including their results.
    pub const fn op_id_bytes(&self) -> usize {
        self.op_index.stored_bytes()
    }

    /// Returns whether the store contains a record for `op_id`.
    pub fn has_op_id(&self, read: &dyn Read, op_id: OpId) -> Result<bool, Error> {
        Ok(self.load_op_id(read, op_id)?.is_some())
    }

    /// Returns the stored record of `op_id`, unless the operation is new or was evicted.
    pub fn load_op_id(&self, read: &dyn Read, op_id: OpId) -> Result<Option<OpIdRecord>, Error> {
        let stored_indexes = self.meta.op_first_index..=self.meta.applied;
        let candidates = self.op_index.candidates(op_id.id);
        let records = candidates
            .filter(|index| stored_indexes.contains(index))
            .filter_map(|index| {
                read_op_id_record(read, self.group.into(), index, op_id.id).transpose()
            });
        most_complete(records)
    }
}

/// Selects among the records of one op id the first that has a result, or else the first.
fn most_complete(
    records: impl Iterator<Item = Result<OpIdRecord, Error>>,
) -> Result<Option<OpIdRecord>, Error> {
    let mut first = None;
    for record in records {
        let record = record?;
        if record.result.is_some() {
            return Ok(Some(record));
        }
        first.get_or_insert(record);
    }
    Ok(first)
}

/// Returns the stored result of an operation, if the log entry at `index` recorded its op id.
fn read_op_id_record(
    read: &dyn Read,
    prefix: ShardPrefix,
    index: u64,
    id: u128,
) -> Result<Option<OpIdRecord>, Error> {
    let (store_key, record) = load_order_record(read, prefix, index)?;
    let (_, order) = LogEntryOpsKey::parse_record(&store_key, &record)?;
    let operations = order.operations.into_iter();
    let matching = operations.filter(|(candidate, _)| *candidate == id);
    most_complete(matching.map(|(_, bytes)| {
        OpIdRecord::decode(bytes).map_err(|error| keys::corruption_error(&store_key, error))
    }))
}

/// Returns the store key and the encoded order record of the log entry at `index`, which lists the
/// op ids that the entry recorded. The entry must have op ids that are not evicted yet.
pub(super) fn load_order_record(
    read: &dyn Read,
    prefix: ShardPrefix,
    index: u64,
) -> Result<(Vec<u8>, Bytes), Error> {
    let store_key = LogEntryOpsKey::encode(prefix, index);
    let missing = || {
        keys::corruption_error(
            &store_key,
            "the record of a recent op id is missing from the store",
        )
    };
    let record = read.get(&store_key)?.ok_or_else(missing)?;
    Ok((store_key, record))
}

/// The limits that determine which op ids a leader may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpIdEvictionLimits {
    /// The number of op ids to retain. The oldest ones in excess of it are evicted.
    pub max_retained: u64,
    /// The number of bytes by which the records exceed their size limit. The oldest are evicted.
    pub excess_bytes: usize,
    /// The last log index whose op ids may be evicted because of their number or size.
    ///
    /// An eviction raises the minimum timestamp of accepted op ids, which may only rise to
    /// timestamps that every node has learned of. The retained op ids are therefore bounded by
    /// `max_retained` plus those written in the meantime.
    pub settled_through: u64,
    /// The last log index whose op ids have exceeded their maximum age. All op ids up to it are
    /// evicted.
    pub aged_through: u64,
}

/// The next step in evicting op ids.
#[derive(Debug, Default)]
pub struct EvictionPlan {
    /// The operations to propose, in order.
    pub ops: Vec<Op>,
    /// Whether more op ids may be due than the operations evict.
    pub has_more: bool,
}

/// Plans the eviction of op ids that are too old, too many or too large, from at most `entries_max`
/// log entries.
pub fn plan_eviction(
    read: &dyn Read,
    meta: &ShardMeta,
    group: GroupId,
    limits: OpIdEvictionLimits,
    entries_max: usize,
) -> Result<EvictionPlan, Error> {
    let mut excess = meta.op_count.saturating_sub(limits.max_retained);
    let mut excess_bytes = limits.excess_bytes;
    let mut due = Vec::new();
    let mut floor_ms = meta.op_floor_ms;
    if meta.op_count == 0 {
        return Ok(EvictionPlan::default());
    }
    let _seen_all = scan_order_records(
        read,
        group.into(),
        (meta.op_first_index, meta.applied),
        entries_max,
        &mut |header, order| {
            let is_over_limit = excess > 0 || excess_bytes > 0;
            let too_many = is_over_limit && header.index <= limits.settled_through;
            if !too_many && header.index > limits.aged_through {
                return ControlFlow::Break(());
            }
            excess = excess.saturating_sub(u64::from(order.operations));
            excess_bytes = excess_bytes.saturating_sub(order.record_bytes);
            floor_ms = floor_ms.max(order.stamp_ms_max.saturating_add(1));
            due.push((header.index, floor_ms));
            ControlFlow::Continue(())
        },
    )?;

    let ends = due.chunks(OP_ID_EVICTIONS_MAX).filter_map(<[_]>::last);
    let ops = ends.map(|&(through_index, floor_ms)| Op::EvictOpIds {
        through_index,
        floor_ms,
    });
    Ok(EvictionPlan {
        ops: ops.collect(),
        has_more: due.len() >= entries_max,
    })
}

/// Visits the stored op id lists (order records) of up to `entries_max` log entries in
/// `first..=last`, oldest first. Returns `Break` if the visitor stopped the scan or the limit was
/// reached.
fn scan_order_records(
    read: &dyn Read,
    prefix: ShardPrefix,
    (first, last): (u64, u64),
    entries_max: usize,
    visitor: &mut dyn FnMut(RecordHeader, LogEntryOpsSummary) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Error> {
    let (from, to) = LogEntryOpsKey::range(prefix, first, last);
    let mut remaining = entries_max;
    let mut outcome = Ok(ControlFlow::Continue(()));
    read.scan(&from, &to, &mut |store_key, record| {
        let flow =
            LogEntryOpsKey::decode_summary(store_key, record).map(
                |(header, order)| match remaining.checked_sub(1) {
                    Some(next_remaining) => {
                        remaining = next_remaining;
                        visitor(header, order)
                    }
                    None => ControlFlow::Break(()),
                },
            );
        let stop = !matches!(flow, Ok(ControlFlow::Continue(())));
        outcome = flow;
        if stop {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome
}
