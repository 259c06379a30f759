//! The context in which the operations of one log entry are applied.

use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet};
use meridian_storage::Read;

use super::cleanup::index_watermarks::LowWatermarks;
use super::indexes::maintenance::ChangedKeys;
use super::op_id_index::OpIdIndex;
use super::records::damaged_values::DamagedValues;
use super::records::versions::IndexContribution;
use super::{EntryResults, Shard, ShardLocks};
use crate::api::write::Effect;
use crate::config::InjectedBugs;
use crate::error::Error;
use crate::store::keys::{
    self, CollectionState, LogEntryOps, LogEntryOpsKey, ShardPrefix, SubkeySummary,
};
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// Applies one log entry. It borrows the shard's state and the buffer of pending store writes, and
/// collects the entry's results.
///
/// The methods for each kind of operation are in the module for that operation.
pub(super) struct Applier<'s, 'w, 'e> {
    pub(super) prefix: ShardPrefix,
    pub(super) epoch: u32,
    pub(super) header: RecordHeader,
    /// The agreed time, on which most nodes' clocks agreed when the entry was proposed. `None` if
    /// that time was uncertain.
    pub(super) agreed_ms: Option<u64>,
    pub(super) injected_bugs: InjectedBugs,
    pub(super) op_ids_lost_through: u64,
    pub(super) meta: &'s mut ShardMeta,
    pub(super) locks: &'s mut ShardLocks,
    pub(super) op_index: &'s mut OpIdIndex,
    pub(super) watermarks: &'s mut LowWatermarks,
    pub(super) work: &'w mut WriteWorkspace<'e>,
    pub(super) applied: EntryResults,
    /// The op ids that this log entry has recorded so far, with their results.
    pub(super) new_op_ids: LogEntryOps,
    /// The changed keys whose index entries have not been updated yet.
    pub(super) indexed_keys: ChangedKeys,
}

/// The sibling set of a key or subkey (a map's field or expiry time) that is loaded for
/// modification, together with its state before the modification.
pub(super) struct LoadedKey {
    pub(super) store_key: Vec<u8>,
    /// The encoded record as it was loaded, if there was one.
    pub(super) record: Option<Bytes>,
    pub(super) indexed: IndexContribution,
    pub(super) set: SiblingSet,
    pub(super) subkeys: Option<SubkeySummary>,
    /// Set if the key is a collection with a member index.
    pub(super) collection: Option<Box<CollectionState>>,
    /// The siblings of `set` whose value is unreadable on this replica, and which hold a
    /// placeholder instead.
    pub(super) damaged: DamagedValues,
}

impl<'s, 'w, 'e> Applier<'s, 'w, 'e> {
    pub(super) fn new(
        shard: &'s mut Shard,
        header: RecordHeader,
        agreed_ms: Option<u64>,
        work: &'w mut WriteWorkspace<'e>,
    ) -> Self {
        Self {
            prefix: shard.group.into(),
            epoch: shard.group.epoch,
            header,
            agreed_ms,
            injected_bugs: shard.injected_bugs,
            op_ids_lost_through: shard.op_ids_lost_through,
            meta: &mut shard.meta,
            locks: &mut shard.locks,
            op_index: &mut shard.op_index,
            watermarks: &mut shard.watermarks,
            work,
            applied: EntryResults::default(),
            new_op_ids: LogEntryOps::default(),
            indexed_keys: ChangedKeys::new(),
        }
    }

    /// Stores the op ids that the log entry recorded, and returns the entry's results.
    pub(super) fn finish(self) -> EntryResults {
        if !self.new_op_ids.operations.is_empty() {
            let store_key = LogEntryOpsKey::encode(self.prefix, self.header.index);
            let record = LogEntryOpsKey::encode_record(self.header, &self.new_op_ids);
            self.op_index.resize_record(0, record.len());
            self.work.put(store_key, record);
        }
        self.applied
    }

    pub(super) fn get(&self, store_key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.work.get(store_key)?)
    }

    /// Fails if a value in `state` is damaged. Call this before a value is compared, copied or
    /// returned.
    pub(super) fn require_values(&self, state: &LoadedKey) -> Result<(), Error> {
        if state.damaged.is_empty() {
            return Ok(());
        }
        self.get(&state.store_key)?;
        Err(keys::corruption_error(
            &state.store_key,
            "a value is unreadable",
        ))
    }

    /// Adds an effect to the outbox, from which it is replicated to other zones, and to the entry's
    /// results. The sequence number of its id `dot` must already be allocated.
    pub(super) fn emit_effect(&mut self, dot: Dot, effect: Effect) -> Result<(), Error> {
        self.append_to_outbox(dot, &effect);
        self.log_transaction_write(dot, &effect)?;
        self.applied.effects.push((dot, effect));
        Ok(())
    }
}
