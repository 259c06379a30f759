//! Deduplicates retries by op id (a client's timestamped idempotency key), so that an operation
//! takes effect at most once (protocol rule 16).
//!
//! The op ids that one log entry records are stored together, with their results, in one *order
//! record* (`OpOrder`). The *op id floor* is the oldest timestamp for which retries are recognized.
//!
//! Invariants:
//! * the result of every retained operation is in the order record of the entry that recorded it,
//!   and the `OpIdIndex` points to that entry;
//! * every evicted op id has a timestamp below the op id floor, so a later retry gets
//!   `OUTCOME_UNKNOWN`.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, GroupedVersion, MapChange, OpId, parent_key};
use meridian_storage::Read;

use super::Shard;
use super::applier::Applier;
use super::op_id_index::OpIdIndex;
use super::records::versions;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{MAP_UPDATE_FIELDS_MAX, OP_ID_EVICTIONS_MAX};
use crate::log::command::{Op, WriteOutcome};
use crate::store::keys::{self, LogEntryOpsKey, LogEntryOpsSummary, OpIdRecord, ShardPrefix};
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;

/// The low bits of the key hash in a write's deduplication record, into which the number of changed
/// map fields plus one is XORed. This lets a retry of the Redis command `HSET` return the same
/// number as the first attempt.
const CHANGED_FIELDS_MASK: u64 = (1 << 11) - 1;
const _: () = assert!(MAP_UPDATE_FIELDS_MAX < 1 << 11);

impl Applier<'_, '_, '_> {
    /// Returns the outcome for a retry of `op_id`, or `None` if the write is new and should be
    /// applied.
    ///
    /// A retried increment returns the counter's current value. If the op id may have been evicted,
    /// the outcome is `OutcomeUnknown`.
    pub(super) fn retry_outcome(
        &self,
        op_id: OpId,
        key: &[u8],
        content: &Content,
    ) -> Result<Option<WriteOutcome>, Error> {
        let is_increment = content.is_increment();
        if let Some(operation) = self.lookup_op_id(op_id)? {
            let OpIdRecord {
                dot,
                context,
                mut results,
                ..
            } = operation;
            if self.injected_bugs.pop_retry_forgets.is_on() {
                for result in &mut results {
                    result.members.clear();
                }
            }
            let low_bits = operation.key_hash ^ key_hash(key);
            let same_key = low_bits <= CHANGED_FIELDS_MASK;
            let number = if let Some(name) = content.fields().and_then(MapChange::last_incremented)
            {
                Some(self.field_integer(key, name)?)
            } else if content.members().is_some() {
                None
            } else if is_increment {
                let set = versions::load_tolerant(&*self.work, self.prefix, key)?;
                let visible = self.meta.conflict_policy.without_losers(&set);
                let numbers = visible.versions();
                // Return 0 if the counter has since been deleted or replaced by a non-integer
                // value.
                Some(numbers.iter().find_map(GroupedVersion::number).unwrap_or(0))
            } else {
                low_bits
                    .checked_sub(1)
                    .and_then(|changed| i64::try_from(changed).ok())
            };
            let repeated = WriteOutcome::Written {
                dot,
                context,
                repeated: true,
                number,
                results,
            };
            return Ok(Some(if same_key {
                repeated
            } else {
                WriteOutcome::OpIdReused
            }));
        }
        // Increments have an additional floor. A put that a deposed home zone also applied becomes
        // one version when it is recovered, but an increment would count twice.
        let add_floor_ms = if is_increment {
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

    /// Returns whether an op id (idempotency key) received from another group should be recorded.
    ///
    /// An op id with a timestamp below the eviction floor is not needed, because its retries are
    /// rejected anyway. If an operation was applied in two zones, retries get the result that was
    /// recorded here first.
    pub(super) fn should_record_op_id(&self, op_id: OpId) -> Result<bool, Error> {
        Ok(op_id.stamp_ms >= self.meta.op_floor_ms && self.lookup_op_id(op_id)?.is_none())
    }

    /// Records that this group may have lost op ids with timestamps before `before_ms`. Such op ids
    /// are known only if another zone sends them.
    pub(super) fn mark_op_ids_lost(&mut self, before_ms: u64) {
        self.meta.ops_lost_before_ms = self.meta.ops_lost_before_ms.max(before_ms);
    }

    /// Returns the recorded result of the operation `op_id`, unless it is new or was evicted.
    ///
    /// The in-memory index is consulted even for op ids recorded by the current log entry, because
    /// one anti-entropy entry can contain thousands.
    pub(super) fn lookup_op_id(&self, op_id: OpId) -> Result<Option<OpIdRecord>, Error> {
        let first_index = self.op_ids_lost_through.saturating_add(1);
        let first_index = first_index.max(self.meta.op_first_index);
        for index in self.op_index.candidates(op_id.id) {
            let found = if index == self.header.index {
                let mut candidate = self.new_op_ids.operations.iter();
                candidate
                    .find(|(id, _)| *id == op_id.id)
                    .map(|(_, operation)| operation.clone())
            } else if index >= first_index {
                read_op_id_record(self.work, self.prefix, index, op_id.id)?
            } else {
                None
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns the log index and the record of an op id that an earlier entry recorded.
    fn find_earlier_op_id(&self, id: u128) -> Result<Option<(u64, OpIdRecord)>, Error> {
        // The current entry's op ids are already in the index, but are not stored yet.
        let stored_indexes = self.meta.op_first_index..self.header.index;
        find_stored_op_id(self.work, self.prefix, self.op_index, stored_indexes, id)
    }

    /// Records the result of a write under its op id, including the number of map fields that it
    /// added or removed, if known, and the results of its operations on members.
    pub(super) fn record_write_op_id(
        &mut self,
        op_id: OpId,
        key: &[u8],
        (changed, results): (Option<i64>, &[meridian_causal::MemberResult]),
        dot: Dot,
        context: &CausalContext,
    ) {
        let low_bits = changed.map_or(0, |changed| changed.unsigned_abs().saturating_add(1));
        assert!(
            low_bits <= CHANGED_FIELDS_MASK,
            "internal error: a write changed more map fields than can be recorded"
        );
        let operation = OpIdRecord {
            dot,
            context: context.clone(),
            key_hash: key_hash(parent_key(key)) ^ low_bits,
            stamp_ms: op_id.stamp_ms,
            results: results.to_vec(),
        };
        self.record_op_id(op_id, operation);
    }

    /// Records an operation's result under its op id (idempotency key): adds it to the results that
    /// are stored for the current log entry, and to the in-memory index.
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

    /// Updates the record of an op id in place. Does nothing if the op id is not retained.
    pub(super) fn update_op_id_record(
        &mut self,
        id: u128,
        update: impl Fn(&mut OpIdRecord),
    ) -> Result<(), Error> {
        let mut candidate = self.new_op_ids.operations.iter_mut();
        if let Some((_, operation)) = candidate.find(|(candidate, _)| *candidate == id) {
            update(operation);
            return Ok(());
        }
        let Some((index, _)) = self.find_earlier_op_id(id)? else {
            return Ok(());
        };
        let (store_key, record) = load_order_record(self.work, self.prefix, index)?;
        let (header, mut order) = LogEntryOpsKey::decode_record(&store_key, &record)?;
        let mut matching = order
            .operations
            .iter_mut()
            .filter(|(candidate, _)| *candidate == id);
        if let Some((_, operation)) = matching.next() {
            update(operation);
        }
        let record = LogEntryOpsKey::encode_record(header, &order);
        self.work.put(store_key, record);
        Ok(())
    }

    /// Evicts the op ids (idempotency keys) recorded by log entries up to `through_index`, oldest
    /// first. Raises the op id floor, below which retries get `OUTCOME_UNKNOWN`, above their
    /// timestamps.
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
    /// Returns the timestamp that new op ids (idempotency keys) must exceed. It is the maximum of
    /// the timestamps of all op ids loaded or recorded since the shard was opened, and of the
    /// thresholds below which the shard cannot recognize retries.
    pub fn max_op_id_time_ms(&self) -> u64 {
        let floor_ms = self
            .meta
            .op_ids_complete_since_ms()
            .max(self.meta.increment_floor_ms);
        floor_ms.max(self.op_index.stamp_ms_max)
    }

    /// Returns whether the store contains a record for `op_id`.
    pub fn has_op_id(&self, read: &dyn Read, op_id: OpId) -> Result<bool, Error> {
        let prefix = self.group.into();
        let stored_indexes = self.meta.op_first_index..self.meta.applied.saturating_add(1);
        let found = find_stored_op_id(read, prefix, &self.op_index, stored_indexes, op_id.id)?;
        Ok(found.is_some())
    }
}

/// Looks up an op id (idempotency key) among those that the log entries in `stored_indexes`
/// recorded, which must already be in the store. Returns the log index and the operation's recorded
/// result.
fn find_stored_op_id(
    read: &dyn Read,
    prefix: ShardPrefix,
    op_index: &OpIdIndex,
    stored_indexes: Range<u64>,
    id: u128,
) -> Result<Option<(u64, OpIdRecord)>, Error> {
    for index in op_index
        .candidates(id)
        .filter(|index| stored_indexes.contains(index))
    {
        if let Some(operation) = read_op_id_record(read, prefix, index, id)? {
            return Ok(Some((index, operation)));
        }
    }
    Ok(None)
}

/// Returns the stored result of an operation, if the log entry at `index` recorded its op id
/// (idempotency key).
fn read_op_id_record(
    read: &dyn Read,
    prefix: ShardPrefix,
    index: u64,
    id: u128,
) -> Result<Option<OpIdRecord>, Error> {
    let (store_key, record) = load_order_record(read, prefix, index)?;
    let (_, order) = LogEntryOpsKey::parse_record(&store_key, &record)?;
    let mut operations = order.operations.into_iter();
    let Some((_, bytes)) = operations.find(|(candidate, _)| *candidate == id) else {
        return Ok(None);
    };
    let operation = OpIdRecord::decode(bytes);
    operation
        .map(Some)
        .map_err(|error| keys::corruption_error(&store_key, error))
}

/// Returns the store key and the encoded order record of the log entry at `index`, which lists the
/// op ids (idempotency keys) that the entry recorded. The entry must have op ids that are not
/// evicted yet.
fn load_order_record(
    read: &dyn Read,
    prefix: ShardPrefix,
    index: u64,
) -> Result<(Vec<u8>, Bytes), Error> {
    let store_key = LogEntryOpsKey::encode(prefix, index);
    let missing = || {
        keys::corruption_error(
            &store_key,
            "the record of a recent op id (idempotency key) is missing from the store",
        )
    };
    let record = read.get(&store_key)?.ok_or_else(missing)?;
    Ok((store_key, record))
}

/// The limits that determine which op ids (idempotency keys) a leader may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpIdEvictionLimits {
    /// The number of op ids to retain. The oldest ones in excess of it are evicted.
    pub max_retained: u64,
    /// The last log index whose op ids may be evicted to stay within `max_retained`.
    ///
    /// An eviction raises the minimum timestamp of accepted op ids, which may only rise to
    /// timestamps that every node has learned of. The retained op ids are therefore bounded by
    /// `max_retained` plus those written in the meantime.
    pub settled_through: u64,
    /// The last log index whose op ids have exceeded their maximum age. All op ids up to it are
    /// evicted.
    pub aged_through: u64,
}

/// Returns the log operation that evicts op ids that are too old or too many, or `None` if there
/// are none.
pub fn plan_eviction(
    read: &dyn Read,
    meta: &ShardMeta,
    group: GroupId,
    limits: OpIdEvictionLimits,
) -> Result<Option<Op>, Error> {
    let mut excess = meta.op_count.saturating_sub(limits.max_retained);
    let mut through = None;
    let mut floor_ms = meta.op_floor_ms;
    if meta.op_count == 0 {
        return Ok(None);
    }
    let _seen_all = scan_order_records(
        read,
        group.into(),
        (meta.op_first_index, meta.applied),
        &mut |header, order| {
            let too_many = excess > 0 && header.index <= limits.settled_through;
            if !too_many && header.index > limits.aged_through {
                return ControlFlow::Break(());
            }
            excess = excess.saturating_sub(u64::from(order.operations));
            floor_ms = floor_ms.max(order.stamp_ms_max.saturating_add(1));
            through = Some(header.index);
            ControlFlow::Continue(())
        },
    )?;
    Ok(through.map(|through_index| Op::EvictOpIds {
        through_index,
        floor_ms,
    }))
}

/// Visits the stored op id lists (order records) of up to [`OP_ID_EVICTIONS_MAX`] log entries in
/// `first..=last`, oldest first. Returns `Break` if the visitor stopped the scan or the limit was
/// reached.
fn scan_order_records(
    read: &dyn Read,
    prefix: ShardPrefix,
    (first, last): (u64, u64),
    visitor: &mut dyn FnMut(RecordHeader, LogEntryOpsSummary) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Error> {
    let (from, to) = LogEntryOpsKey::range(prefix, first, last);
    let mut remaining = OP_ID_EVICTIONS_MAX;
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
