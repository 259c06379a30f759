//! Applies the steps of a two-phase commit: prepare, decision and resolution.

use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CausalContext, Dot, OpId, SiblingSet, TransactionTag, parent_key};

use super::{
    OTHERWISE_MARK, ResolvedTxnPart, THEN_MARK, WritePlan, action_results, conflict_error,
    into_writes, keys_to_get,
};
use crate::api::internal_requests::InternalResponse;
use crate::api::request::Response;
use crate::api::stored_reads::ParticipantReads;
use crate::api::transaction::{
    PrepareVote, TransactionComparison, TransactionId, TransactionPart, TxnDecision, WrittenParts,
};
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::PREPARED_TRANSACTIONS_MAX;
use crate::log::two_phase::{DecideOp, PrepareOp, ResolveOp};
use crate::shard::applier::Applier;
use crate::store::keys::{ConflictKey, DecisionKey, IntentKey, StoredResult, VersionKey};
use crate::store::txn_records::{CommitDecision, IntentWrite, TransactionIntent};
use meridian_storage::Read;

impl Applier<'_, '_, '_> {
    /// Prepares this shard's part of a transaction that another shard decides, and reports the
    /// vote.
    pub(in crate::shard) fn apply_prepare(
        &mut self,
        op: &PrepareOp,
        otherwise_parts: Option<u16>,
    ) -> Result<(), Error> {
        let outcome = self.try_prepare(op, otherwise_parts)?;
        self.applied.transactions.push((
            op.waiter,
            outcome.map(|vote| InternalResponse::Voted(vote).into()),
        ));
        Ok(())
    }

    fn try_prepare(
        &mut self,
        op: &PrepareOp,
        otherwise_parts: Option<u16>,
    ) -> Result<Result<PrepareVote, Error>, Error> {
        let store_key = IntentKey::encode(self.prefix, op.id);
        if let Some(record) = self.get(&store_key)? {
            let (_, intent) = IntentKey::decode_record(&store_key, &record)?;
            return self.build_vote(&intent).map(Ok);
        }
        if let Some(error) = self.prepare_rejection(op)? {
            return Ok(Err(error));
        }
        let holds = match self.check_comparisons(&op.part, op.abort_on_mismatch)? {
            Ok(holds) => holds,
            Err(error) => return Ok(Err(error)),
        };
        // The anchor shard chooses the branch, so the write conditions must hold in every branch
        // that could still run.
        let then = if holds { op.part.then.as_slice() } else { &[] };
        let (then_plan, otherwise_plan) = match (
            self.plan_branch(then)?,
            self.plan_branch(&op.part.otherwise)?,
        ) {
            (Ok(then), Ok(otherwise)) => (then, otherwise),
            (Err(error), _) | (_, Err(error)) => return Ok(Err(error)),
        };
        let intent = TransactionIntent {
            stamp_ms: op.op_id.stamp_ms,
            tag: op.op_id.id,
            anchor: op.anchor,
            participants: op.parts,
            otherwise_parts,
            comparisons_hold: holds,
            reads: keys_to_read_lock(&op.part),
            ranges: compared_ranges(&op.part),
            then: into_writes(then_plan),
            otherwise: into_writes(otherwise_plan),
            then_reads: keys_to_get(then),
            otherwise_reads: keys_to_get(&op.part.otherwise),
        };
        self.work
            .put(store_key, IntentKey::encode_record(self.header, &intent));
        self.locks.lock(op.id, &intent);
        self.build_vote(&intent).map(Ok)
    }

    /// Returns the error for a transaction attempt that cannot be prepared regardless of its
    /// content, because too many transactions are prepared or because its prepare request arrived
    /// too late.
    fn prepare_rejection(&self, op: &PrepareOp) -> Result<Option<Error>, Error> {
        if self.locks.prepared().len() >= PREPARED_TRANSACTIONS_MAX {
            let what = "the table of prepared transactions".to_owned();
            return Ok(Some(Error::Overloaded { what }));
        }

        // Before this level, a shard with a written key was the anchor.
        if self.meta.feature_level >= FeatureLevel::OP_ID_ANCHORS
            && self
                .lookup_op_id(op.op_id)?
                .is_some_and(|record| matches!(record.key_hash, THEN_MARK | OTHERWISE_MARK))
        {
            return Ok(Some(Error::OpIdReused { op_id: op.op_id }));
        }

        let is_late = op.op_id.stamp_ms < self.meta.op_floor_ms
            || self
                .lookup_op_id(OpId {
                    id: op.id.0,
                    ..op.op_id
                })?
                .is_some();
        Ok(is_late.then(|| conflict_error("the prepare request of the two-phase commit arrived after the transaction had ended")))
    }

    fn build_vote(&self, intent: &TransactionIntent) -> Result<PrepareVote, Error> {
        let read = |keys: &[Bytes], writes: &[IntentWrite]| -> Result<Vec<SiblingSet>, Error> {
            let first_writes = writes.iter().rev().map(|write| (&write.key, write));
            let first_writes: BTreeMap<_, _> = first_writes.collect();
            keys.iter()
                .map(|key| self.read_key(key, first_writes.get(key).copied()))
                .collect()
        };
        Ok(PrepareVote {
            holds: intent.comparisons_hold,
            then: read(&intent.then_reads, &intent.then)?,
            otherwise: read(&intent.otherwise_reads, &intent.otherwise)?,
        })
    }

    /// Applies the part of a transaction that belongs to the anchor shard of a two-phase commit,
    /// and stores the commit decision. `others` are the reads of the other shards.
    pub(in crate::shard) fn apply_decision(
        &mut self,
        op: &DecideOp,
        others: &ParticipantReads,
        written_parts: Option<WrittenParts>,
    ) -> Result<(), Error> {
        let outcome = self.try_decision(op, others, written_parts)?;
        self.applied.transactions.push((op.waiter, outcome));
        Ok(())
    }

    fn try_decision(
        &mut self,
        op: &DecideOp,
        others: &ParticipantReads,
        written_parts: Option<WrittenParts>,
    ) -> Result<Result<Response, Error>, Error> {
        if let Some(previous) = self.txn_retry_outcome(op.op_id, &op.part)? {
            return Ok(previous);
        }
        let holds = match self.check_comparisons(&op.part, op.abort_on_mismatch)? {
            Ok(holds) => holds && op.others_hold,
            Err(error) => return Ok(Err(error)),
        };
        let branch = op.part.branch(holds);
        let plan = match self.plan_branch(branch)? {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        let reads = self.read_branch(branch, &plan)?;
        let parts = op.others.len().saturating_add(1).saturating_as::<u16>();
        let tag = TransactionTag {
            id: op.op_id.id,
            parts: written_parts.map_or(parts, |written| written.of_branch(holds)),
        };
        let written = self.apply_plan(plan, tag)?;
        let (dot, context) = written
            .last()
            .cloned()
            .unwrap_or_else(|| self.placeholder_receipt());
        let result = self.reads_to_store(others.branch(holds), branch, &reads);
        self.record_txn_op_id(op.op_id, holds, dot, &context, result);
        let decided = CommitDecision {
            succeeded: holds,
            others: op.others.clone(),
        };
        let store_key = DecisionKey::encode(self.prefix, op.id);
        self.work
            .put(store_key, DecisionKey::encode_record(self.header, &decided));
        self.locks.add_decision(op.id, self.header.index, decided);
        let results = action_results(branch, reads, written.into_iter().map(Some));
        Ok(Ok(self.txn_response(op.op_id, holds, results, parts)))
    }

    /// Returns a placeholder dot and causal context for the record that deduplicates retries of a
    /// transaction that wrote nothing in this shard.
    fn placeholder_receipt(&self) -> (Dot, CausalContext) {
        let own = self.meta.incarnation;
        let counter = self.meta.received.get(own).max(1);
        (Dot::new(own, counter), CausalContext::new())
    }

    /// Commits or aborts this shard's prepared part of a transaction. If its prepare record (the
    /// intent) is not stored, the part was already resolved.
    pub(in crate::shard) fn apply_resolution(&mut self, op: &ResolveOp) -> Result<(), Error> {
        let store_key = IntentKey::encode(self.prefix, op.id);
        if let Some(record) = self.get(&store_key)? {
            let (_, intent) = IntentKey::decode_record(&store_key, &record)?;
            self.work.delete(store_key);
            self.locks.unlock(op.id);
            let records = match op.verdict {
                TxnDecision::Committed { succeeded, .. } => {
                    self.commit_intent(op.id, &intent, succeeded)?
                }
                TxnDecision::Aborted => Vec::new(),
            };
            self.applied.resolved_parts.push(ResolvedTxnPart {
                id: op.id,
                verdict: op.verdict,
                records,
            });
        }
        self.applied
            .transactions
            .push((op.waiter, Ok(InternalResponse::Resolved.into())));
        Ok(())
    }

    fn commit_intent(
        &mut self,
        id: TransactionId,
        intent: &TransactionIntent,
        succeeded: bool,
    ) -> Result<Vec<(Bytes, Option<Bytes>)>, Error> {
        let writes = intent.writes(succeeded).iter();
        let plan: WritePlan = writes.map(|write| (write.clone(), None)).collect();
        let effects_before = self.applied.effects.len();
        let mut keys: Vec<Bytes> = plan.iter().map(|(write, _)| write.key.clone()).collect();
        let tag = TransactionTag {
            id: intent.tag,
            parts: intent.written_parts(succeeded),
        };
        let written = self.apply_plan(plan, tag)?;
        let (dot, context) = written
            .last()
            .cloned()
            .unwrap_or_else(|| self.placeholder_receipt());
        let op_id = OpId {
            stamp_ms: intent.stamp_ms,
            id: id.0,
        };
        self.record_txn_op_id(op_id, succeeded, dot, &context, StoredResult::None);
        let effects = self.applied.effects.iter().skip(effects_before);
        let names = effects.map(|(_, effect)| effect.key.clone());
        keys.extend(names.filter(|name| parent_key(name) != name));
        let mut records = Vec::new();
        for key in keys {
            for store_key in [
                VersionKey::encode(self.prefix, &key),
                ConflictKey::encode(self.prefix, &key),
            ] {
                // An empty record does not decode, so a view that reads a damaged key fails instead
                // of returning a stand-in.
                let record = self.work.get_partial(&store_key)?.map(|record| {
                    if record.damaged.is_empty() {
                        record.bytes
                    } else {
                        Bytes::new()
                    }
                });
                records.push((Bytes::from(store_key), record));
            }
        }
        Ok(records)
    }

    /// Deletes commit decisions that every participant has applied.
    pub(in crate::shard) fn remove_decisions(&mut self, ids: &[TransactionId]) {
        for id in ids {
            self.work.delete(DecisionKey::encode(self.prefix, *id));
            self.locks.remove_decision(*id);
        }
    }
}

fn keys_to_read_lock(part: &TransactionPart) -> Vec<Bytes> {
    let compared = part
        .compare
        .iter()
        .filter_map(TransactionComparison::key)
        .cloned();
    compared
        .chain(keys_to_get(&part.then))
        .chain(keys_to_get(&part.otherwise))
        .collect()
}

fn compared_ranges(part: &TransactionPart) -> Vec<(Bytes, Bytes)> {
    part.compare
        .iter()
        .filter_map(|compare| match compare {
            TransactionComparison::RangeUnchanged { from, to, .. } => {
                Some((from.clone(), to.clone()))
            }
            TransactionComparison::Unchanged { .. }
            | TransactionComparison::Absent { .. }
            | TransactionComparison::Exists { .. }
            | TransactionComparison::Value { .. }
            | TransactionComparison::Members { .. }
            | TransactionComparison::Anchor { .. }
            | TransactionComparison::Context { .. } => None,
        })
        .collect()
}
