//! The in-memory table of the locks that transactions hold from the prepare phase of two-phase
//! commit until they commit or abort. It always matches the stored intents (the records of the
//! prepared transactions).
//!
//! A key that a transaction will write is locked against readers and writers. A key that it has
//! compared or read is locked against writers. Writes replicated from other zones are merged
//! regardless of locks, because they are concurrent with the transaction.
//!
//! Invariant: a lock is held exactly while its intent is stored. Loading a shard therefore also
//! loads its locks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_storage::Read;

use crate::api::transaction::{
    TransactionAction, TransactionComparison, TransactionId, TransactionPart,
};
use crate::error::Error;
use crate::ids::ShardId;
use crate::store::keys::{DecisionKey, IntentKey, ShardPrefix};
use crate::store::txn_records::{CommitDecision, TransactionIntent};

/// The transactions that hold a lock on one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyLockHolders {
    writer: Option<TransactionId>,
    readers: BTreeSet<TransactionId>,
}

/// The in-memory summary of this shard's part of a multi-shard transaction that is prepared, but
/// has not yet committed or aborted.
#[derive(Clone, Debug)]
pub struct PreparedPart {
    /// The transaction's anchor shard.
    pub anchor: ShardId,
    /// Whether the transaction's comparisons on this shard's keys hold.
    pub comparisons_hold: bool,
    /// The keys of this shard that the transaction may write, in either its `then` branch (all
    /// comparisons hold) or its `otherwise` branch.
    pub writes: Vec<Bytes>,
    reads: Vec<Bytes>,
}

/// The key locks that prepared transactions hold in a shard, and the commit decisions that the
/// shard still stores for multi-shard transactions that it coordinated.
#[derive(Clone, Debug, Default)]
pub struct ShardLocks {
    prepared: BTreeMap<TransactionId, PreparedPart>,
    keys: BTreeMap<Bytes, KeyLockHolders>,
    ranges: Vec<(TransactionId, Bytes, Bytes)>,
    decided: BTreeMap<TransactionId, (u64, CommitDecision)>,
}

impl ShardLocks {
    /// Rebuilds the lock table from the shard's stored records of prepared transactions and commit
    /// decisions.
    pub(crate) fn load(read: &dyn Read, prefix: ShardPrefix) -> Result<Self, Error> {
        let mut locks = Self::default();
        for_each_record(read, IntentKey::all(prefix), &mut |store_key, record| {
            let (_, intent) = IntentKey::decode_record(store_key, record)?;
            locks.lock(IntentKey::id(store_key)?, &intent);
            Ok(())
        })?;
        for_each_record(read, DecisionKey::all(prefix), &mut |store_key, record| {
            let (header, decided) = DecisionKey::decode_record(store_key, record)?;
            locks.add_decision(DecisionKey::id(store_key)?, header.index, decided);
            Ok(())
        })?;
        Ok(locks)
    }

    #[cfg(any(test, feature = "injected-bugs"))]
    pub(in crate::shard) fn has_same_locks(&self, other: &Self) -> bool {
        self.keys == other.keys
            && self.ranges.len() == other.ranges.len()
            && self.prepared.keys().eq(other.prepared.keys())
            && self.decided.keys().eq(other.decided.keys())
    }

    /// Returns the transactions that are prepared in this shard.
    pub fn prepared(&self) -> &BTreeMap<TransactionId, PreparedPart> {
        &self.prepared
    }

    /// Returns this shard's commit decisions that some participant may not have applied yet, each
    /// with the log index of the deciding entry.
    pub fn commit_decisions(&self) -> &BTreeMap<TransactionId, (u64, CommitDecision)> {
        &self.decided
    }

    /// Returns whether no transaction is prepared, so that nothing is locked.
    pub fn is_empty(&self) -> bool {
        self.prepared.is_empty()
    }

    pub(in crate::shard) fn lock(&mut self, id: TransactionId, intent: &TransactionIntent) {
        let writes: BTreeSet<&Bytes> = intent
            .then
            .iter()
            .chain(&intent.otherwise)
            .map(|write| &write.key)
            .collect();
        for key in &writes {
            let holders = self.keys.entry((*key).clone()).or_default();
            assert!(
                holders.writer.is_none_or(|writer| writer == id),
                "internal error: two transactions hold the write lock on the same key"
            );
            holders.writer = Some(id);
        }
        for key in &intent.reads {
            self.keys.entry(key.clone()).or_default().readers.insert(id);
        }
        for (from, to) in &intent.ranges {
            self.ranges.push((id, from.clone(), to.clone()));
        }
        self.prepared.insert(
            id,
            PreparedPart {
                anchor: intent.anchor,
                comparisons_hold: intent.comparisons_hold,
                writes: writes.into_iter().cloned().collect(),
                reads: intent.reads.clone(),
            },
        );
    }

    pub(super) fn unlock(&mut self, id: TransactionId) {
        let Some(part) = self.prepared.remove(&id) else {
            return;
        };
        for key in part.writes.iter().chain(&part.reads) {
            let Some(holders) = self.keys.get_mut(key) else {
                continue;
            };
            holders.writer = holders.writer.filter(|writer| *writer != id);
            holders.readers.remove(&id);
            if holders.writer.is_none() && holders.readers.is_empty() {
                self.keys.remove(key);
            }
        }
        self.ranges.retain(|(holder, _, _)| *holder != id);
    }

    pub(super) fn add_decision(&mut self, id: TransactionId, index: u64, decided: CommitDecision) {
        self.decided.insert(id, (index, decided));
    }

    pub(super) fn remove_decision(&mut self, id: TransactionId) {
        self.decided.remove(&id);
    }

    /// Returns the transaction that holds the write lock on `key`, which blocks reads.
    pub fn writer_of(&self, key: &[u8]) -> Option<TransactionId> {
        self.keys.get(key)?.writer
    }

    /// Returns the transactions that hold write locks in `[from, to)`, which block reads of that
    /// range. Without `to`, the range extends to the end of the shard.
    pub fn writers_in(&self, from: &[u8], to: Option<&[u8]>) -> BTreeSet<TransactionId> {
        if to.is_some_and(|to| to <= from) {
            return BTreeSet::new();
        }
        let end = to.map_or(Bound::Unbounded, Bound::Excluded);
        self.keys
            .range::<[u8], _>((Bound::Included(from), end))
            .filter_map(|(_, holders)| holders.writer)
            .collect()
    }

    /// Returns a transaction that blocks writes to `key` with a write lock, a read lock or a range
    /// lock.
    pub fn holder_of(&self, key: &[u8]) -> Option<TransactionId> {
        if self.prepared.is_empty() {
            return None;
        }
        let holders = self.keys.get(key);
        let holder =
            holders.and_then(|holders| holders.writer.or(holders.readers.first().copied()));
        holder.or_else(|| {
            let contains_key = |(_, from, to): &&(TransactionId, Bytes, Bytes)| {
                from.as_ref() <= key && (to.is_empty() || key < to.as_ref())
            };
            self.ranges.iter().find(contains_key).map(|(id, _, _)| *id)
        })
    }

    /// Returns a prepared transaction whose locks conflict with `part`, another transaction's
    /// comparisons and actions on this shard, if there is one.
    pub(super) fn find_conflict(&self, part: &TransactionPart) -> Option<TransactionId> {
        if self.prepared.is_empty() {
            return None;
        }
        let compared = part
            .compare
            .iter()
            .find_map(|comparison| self.find_compare_conflict(comparison));
        compared.or_else(|| {
            let mut actions = part.then.iter().chain(&part.otherwise);
            actions.find_map(|action| match action {
                TransactionAction::Get { key } => self.writer_of(key),
                TransactionAction::Write { key, .. } => self.holder_of(key),
            })
        })
    }

    fn find_compare_conflict(&self, compare: &TransactionComparison) -> Option<TransactionId> {
        match compare {
            TransactionComparison::RangeUnchanged { from, to, .. } => {
                let to = (!to.is_empty()).then_some(to.as_ref());
                self.writers_in(from, to).first().copied()
            }
            TransactionComparison::Unchanged { key, .. }
            | TransactionComparison::Absent { key }
            | TransactionComparison::Exists { key }
            | TransactionComparison::Value { key, .. }
            | TransactionComparison::Members { key, .. }
            | TransactionComparison::Context { key, .. } => self.writer_of(key),
            TransactionComparison::Anchor { .. } => None,
        }
    }
}

/// A callback that receives a store key and its record.
type RecordVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> Result<(), Error> + 'v;

fn for_each_record(
    read: &dyn Read,
    (from, to): (Vec<u8>, Vec<u8>),
    visit: &mut RecordVisitor<'_>,
) -> Result<(), Error> {
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |store_key, record| {
        outcome = visit(store_key, record);
        if outcome.is_err() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome
}
