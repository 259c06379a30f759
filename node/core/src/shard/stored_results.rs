//! Determines the result that is stored with a write's op id, and the result that a retry of the
//! write returns.
//!
//! Invariant: a retry returns the result of the first attempt, or no result. It never derives one
//! from the key's current value, which later writes may have changed.

use meridian_causal::{
    Content, Dot, GroupedVersion, MapChange, MemberResult, Subkey, SubkeyKind, parent_key,
    parse_integer,
};

use super::applier::Applier;
use super::records::versions;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::limits::SMALL_UPDATE_FIELDS_MAX;
use crate::log::command::{WriteOp, WriteOutcome};
use crate::store::keys::{OpIdRecord, StoredResult};

/// The low bits of a record's key hash. Below feature level `STORED_RESULTS`, the number of changed
/// map fields plus one is XORed into them.
const CHANGED_FIELDS_MASK: u64 = (1 << 11) - 1;
const _: () = assert!(SMALL_UPDATE_FIELDS_MAX < 1 << 11);

impl Applier<'_, '_, '_> {
    /// Returns whether this group's log allows numbers and reads in op id records.
    pub(super) fn stores_results(&self) -> bool {
        self.meta.feature_level >= FeatureLevel::STORED_RESULTS
    }

    /// Returns the key hash and the result for the op id record of a write that this group executed.
    pub(super) fn result_to_store(
        &self,
        op: &WriteOp,
        number: Option<i64>,
        results: &[MemberResult],
    ) -> (u64, StoredResult) {
        let hash = key_hash(parent_key(&op.key));
        match number {
            None if results.is_empty() => (hash, StoredResult::None),
            None => (hash, StoredResult::Members(results.to_vec())),
            Some(number) if self.stores_results() => (hash, StoredResult::Number(number)),
            Some(_) if op.content.is_increment() => (hash, StoredResult::None),
            Some(changed) => {
                let low_bits = changed.unsigned_abs().saturating_add(1);
                assert!(
                    low_bits <= CHANGED_FIELDS_MASK,
                    "internal error: a write changed more map fields than can be recorded"
                );
                (hash ^ low_bits, StoredResult::None)
            }
        }
    }

    /// Returns the result to store for a write of another group, of which only the written `content`
    /// is known. That of an increment contains the value that the increment returned.
    pub(super) fn replicated_result(&self, content: &Content) -> StoredResult {
        let number = counter_value(content).filter(|_| self.stores_results());
        number.map_or(StoredResult::None, StoredResult::Number)
    }

    /// Returns the outcome of a retry that writes `content` to `key`, given the first attempt's record.
    pub(super) fn repeated_outcome(
        &self,
        record: OpIdRecord,
        key: &[u8],
        content: &Content,
    ) -> Result<WriteOutcome, Error> {
        let low_bits = record.key_hash ^ key_hash(key);
        if low_bits > CHANGED_FIELDS_MASK {
            return Ok(WriteOutcome::OpIdReused);
        }

        let (mut number, mut results) = (None, Vec::new());
        match record.result {
            StoredResult::Members(stored) if content.members().is_some() => results = stored,
            _ if content.delta().is_none() && content.fields().is_none() => {}
            StoredResult::Number(stored) => number = Some(stored),
            StoredResult::None if content.is_increment() => {
                number = self.written_counter_value(key, content, record.dot)?;
            }
            StoredResult::None => {
                let changed = low_bits.checked_sub(1);
                number = changed.and_then(|changed| i64::try_from(changed).ok());
            }
            StoredResult::Members(_) | StoredResult::Reads(_) => {}
        }

        if self.injected_bugs.pop_retry_forgets.is_on() {
            for result in &mut results {
                result.members.clear();
            }
        }
        if self.injected_bugs.retry_reads_counter.is_on() && content.delta().is_some() {
            let set = versions::load_tolerant(&*self.work, self.prefix, key)?;
            number = set.versions().iter().find_map(GroupedVersion::number);
        }
        Ok(WriteOutcome::Written {
            dot: record.dot,
            context: record.context,
            repeated: true,
            number,
            results,
        })
    }

    /// Returns the value that the increment `dot` wrote, unless a later write has replaced it.
    fn written_counter_value(
        &self,
        key: &[u8],
        increment: &Content,
        dot: Dot,
    ) -> Result<Option<i64>, Error> {
        let field = increment.fields().and_then(MapChange::last_incremented);
        let subkey = field.map(|name| {
            let kind = SubkeyKind::Field(name);
            Subkey { key, kind }.name()
        });
        let name = subkey.as_deref().unwrap_or(key);

        let set = versions::load_tolerant(&*self.work, self.prefix, name)?;
        let written = set.siblings().iter().find(|sibling| sibling.dot == dot);
        Ok(written.and_then(|sibling| counter_value(&sibling.content)))
    }
}

fn counter_value(content: &Content) -> Option<i64> {
    if !matches!(content, Content::Counter(_)) {
        return None;
    }
    parse_integer(&content.visible_value()?)
}
