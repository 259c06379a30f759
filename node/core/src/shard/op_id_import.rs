//! Stores pages of op id records that another group has sent, in an anti-entropy round or in the
//! handover of an alter.
//!
//! A replicated write carries its op id, but not its result. If the result arrives later, it is
//! stored as a second record of that op id, because updating the first would rewrite the records of
//! an entire log entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Dot, OpId};

use super::applier::Applier;
use super::op_ids::load_order_record;
use super::replication::anti_entropy::decode_op_id;
use crate::error::Error;
use crate::store::keys::{LogEntryOpsKey, OpIdRecord, corruption_error};

/// The op ids of a page that this shard has records of.
#[derive(Default)]
struct KnownOpIds {
    /// The write of each op id, and whether its result is stored.
    writes: BTreeMap<u128, (Dot, bool)>,
}

impl KnownOpIds {
    fn insert(&mut self, id: u128, record: &OpIdRecord) {
        let (_, has_result) = self.writes.entry(id).or_insert((record.dot, false));
        *has_result |= record.result.is_some();
    }

    fn contains(&self, id: u128) -> bool {
        self.writes.contains_key(&id)
    }

    /// Returns whether `record` has the missing result of a known write. The dots must be equal,
    /// because two zones may have applied the operation with different results.
    fn is_completed_by(&self, id: u128, record: &OpIdRecord) -> bool {
        record.result.is_some() && self.writes.get(&id) == Some(&(record.dot, false))
    }
}

impl Applier<'_, '_, '_> {
    /// Stores the op id records of another group that this shard does not have yet. With
    /// `adds_results`, also stores those that have the missing result of a known write.
    pub(super) fn import_op_ids(
        &mut self,
        operations: &[(Bytes, Bytes)],
        adds_results: bool,
    ) -> Result<(), Error> {
        // Every replica skips the same malformed records.
        let page: Vec<(OpId, OpIdRecord)> = operations
            .iter()
            .filter_map(|(id, record)| decode_op_id(id, record))
            .filter(|(op_id, _)| op_id.stamp_ms >= self.meta.op_floor_ms)
            .collect();
        let mut known = self.find_known(&page.iter().map(|(op_id, _)| op_id.id).collect())?;

        for (op_id, record) in page {
            let id = op_id.id;
            if !known.contains(id) || (adds_results && known.is_completed_by(id, &record)) {
                known.insert(id, &record);
                self.record_op_id(op_id, record);
            }
        }
        Ok(())
    }

    /// Looks up many op ids. Two groups record op ids in nearly the same order, so the log entry
    /// that has one of them usually has many more, and each entry is decoded only once.
    fn find_known(&self, ids: &BTreeSet<u128>) -> Result<KnownOpIds, Error> {
        let mut known = KnownOpIds::default();
        for (id, record) in &self.new_op_ids.operations {
            known.insert(*id, record);
        }

        let stored_indexes = self.stored_op_id_indexes();
        for id in ids {
            if known.contains(*id) {
                continue;
            }
            let candidates = self.op_index.candidates(*id);
            for index in candidates.filter(|index| stored_indexes.contains(index)) {
                let (store_key, record) = load_order_record(self.work, self.prefix, index)?;
                let (_, order) = LogEntryOpsKey::parse_record(&store_key, &record)?;
                // False positives of the index differ between replicas, and must have no effect.
                if order.operations.iter().all(|(other, _)| other != id) {
                    continue;
                }
                for (other, bytes) in order.operations {
                    if ids.contains(&other) {
                        let record = OpIdRecord::decode(bytes)
                            .map_err(|error| corruption_error(&store_key, error))?;
                        known.insert(other, &record);
                    }
                }
            }
        }
        Ok(known)
    }
}
