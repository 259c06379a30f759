//! The table of the transaction attempts that this core coordinates. `coordinator` drives them.

use std::collections::BTreeMap;

use crate::api::growth::PartGrowth;
use crate::api::internal_requests::{InternalRequest, PrepareRequest};
use crate::api::request_origin::RequestOrigin;
use crate::api::stored_reads::ParticipantReads;
use crate::api::transaction::{
    PrepareVote, Transaction, TransactionId, TransactionPart, WrittenParts,
};
use crate::ids::{GroupId, KeyspaceId, ShardId};

/// The coordinator's state for one attempt of a transaction over several shards.
#[derive(Debug)]
pub(crate) struct CoordinatedAttempt {
    /// The senders that wait for the result: that of the client's request, and those of any retries
    /// that arrived during the attempt.
    pub(super) origins: Vec<RequestOrigin>,
    /// The time at which the client stops waiting.
    pub(super) deadline_ns: u64,
    pub(super) anchor: GroupId,
    pub(super) term: u64,
    pub(super) transaction: Transaction,
    pub(super) parts: BTreeMap<ShardId, TransactionPart>,
    pub(super) written_parts: WrittenParts,
    /// The effects of the parts that have been measured, while a full quota delays the prepare requests.
    pub(super) growths: Option<BTreeMap<ShardId, PartGrowth>>,
    pub(super) votes: BTreeMap<ShardId, PrepareVote>,
    pub(super) is_deciding: bool,
}

/// The transaction attempts that this core coordinates. There is one table per core rather than per
/// group, because the attempts are reported and limited together.
#[derive(Default)]
pub(crate) struct CoordinatedAttempts {
    pub(super) open: BTreeMap<TransactionId, CoordinatedAttempt>,
    pub(super) by_op_id: BTreeMap<(KeyspaceId, u128), TransactionId>,
}

impl CoordinatedAttempts {
    pub(crate) fn contains(&self, id: TransactionId) -> bool {
        self.open.contains_key(&id)
    }

    /// Returns whether an attempt with this op id is open.
    pub(crate) fn has_op_id(&self, keyspace: KeyspaceId, op_id: meridian_causal::OpId) -> bool {
        self.by_op_id.contains_key(&(keyspace, op_id.id))
    }

    /// Checks that the index by op id lists exactly the open attempts.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(&self) -> Result<(), String> {
        let is_listed = |(id, attempt): (&TransactionId, &CoordinatedAttempt)| {
            let transaction = &attempt.transaction;
            self.by_op_id
                .get(&(transaction.keyspace, transaction.op_id.id))
                == Some(id)
        };
        if self.by_op_id.len() == self.open.len() && self.open.iter().all(is_listed) {
            return Ok(());
        }
        Err("the open transactions differ from their index by op id".to_owned())
    }

    /// Removes a transaction attempt from the table, and returns its state.
    pub(super) fn close(&mut self, id: TransactionId) -> Option<CoordinatedAttempt> {
        let attempt = self.open.remove(&id)?;
        let transaction = &attempt.transaction;
        self.by_op_id
            .remove(&(transaction.keyspace, transaction.op_id.id));
        Some(attempt)
    }

    /// Removes all transaction attempts after a store failure, and returns the request senders that
    /// wait for their results.
    pub(crate) fn take_origins(&mut self) -> Vec<RequestOrigin> {
        let attempts = std::mem::take(self).open.into_values();
        attempts.flat_map(|attempt| attempt.origins).collect()
    }
}

impl CoordinatedAttempt {
    pub(super) fn participants(&self) -> Vec<ShardId> {
        let shards = self.parts.keys().copied();
        shards.filter(|shard| *shard != self.anchor.shard).collect()
    }

    /// Returns the request that measures or prepares the part of `shard` for the attempt `id`.
    pub(super) fn prepare_request(&self, id: TransactionId, shard: ShardId) -> InternalRequest {
        let (keyspace, part) = (
            self.transaction.keyspace,
            self.parts.get(&shard).cloned().unwrap_or_default(),
        );
        if self.growths.is_some() {
            return InternalRequest::MeasureGrowth {
                keyspace,
                shard,
                part,
            };
        }

        let written = self.written_parts;
        let prepare = PrepareRequest {
            keyspace,
            shard,
            id,
            op_id: self.transaction.op_id,
            anchor: self.anchor.shard,
            parts: written.then,
            part,
            reject_on_mismatch: self.has_no_else_branch(),
        };

        if written.otherwise != written.then && prepare.part.writes_in(false) {
            InternalRequest::PrepareBranches(prepare, written.otherwise)
        } else {
            InternalRequest::Prepare(prepare)
        }
    }

    pub(super) fn has_no_else_branch(&self) -> bool {
        self.transaction.otherwise.is_empty()
    }

    /// Returns the reads that the participants have reported in their votes.
    pub(super) fn participant_reads(&self) -> ParticipantReads {
        let mut reads = ParticipantReads::default();
        for (shard, vote) in &self.votes {
            if let Some(part) = self.parts.get(shard) {
                reads.then = reads.then.with_branch(&part.then, &vote.then);
                reads.otherwise = reads
                    .otherwise
                    .with_branch(&part.otherwise, &vote.otherwise);
            }
        }
        reads
    }

    pub(super) fn all_votes_hold(&self) -> bool {
        self.votes.values().all(|vote| vote.holds)
    }
}
