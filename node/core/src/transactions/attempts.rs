//! The table of the transaction attempts that this core coordinates. `coordinator` drives them.

use std::collections::BTreeMap;

use crate::api::origin::Origin;
use crate::api::transaction::{Part, Transaction, TransactionId, Vote};
use crate::ids::{GroupId, KeyspaceId, ShardId};

/// One attempt under way.
#[derive(Debug)]
pub(crate) struct Coordination {
    /// Who waits: the client, and its retries that came meanwhile.
    pub(super) origins: Vec<Origin>,
    /// When the client no longer waits.
    pub(super) deadline_ns: u64,
    pub(super) anchor: GroupId,
    pub(super) term: u64,
    pub(super) transaction: Transaction,
    pub(super) parts: BTreeMap<ShardId, Part>,
    pub(super) votes: BTreeMap<ShardId, Vote>,
    pub(super) deciding: bool,
}

/// Transactions that this core brings together: not by group, as they are told of and bounded all together.
#[derive(Default)]
pub(crate) struct Coordinations {
    pub(super) open: BTreeMap<TransactionId, Coordination>,
    pub(super) by_operation: BTreeMap<(KeyspaceId, u128), TransactionId>,
}

impl Coordinations {
    pub(crate) fn has(&self, id: TransactionId) -> bool {
        self.open.contains_key(&id)
    }

    /// The attempt is no longer coordinated.
    pub(super) fn close(&mut self, id: TransactionId) -> Option<Coordination> {
        let open = self.open.remove(&id)?;
        let transaction = &open.transaction;
        self.by_operation
            .remove(&(transaction.keyspace, transaction.op_id.id));
        Some(open)
    }

    /// The store failed: who waits.
    pub(crate) fn take_origins(&mut self) -> Vec<Origin> {
        let ended = std::mem::take(self).open.into_values();
        ended.flat_map(|open| open.origins).collect()
    }
}

impl Coordination {
    pub(super) fn others(&self) -> Vec<ShardId> {
        let others = self.parts.keys().copied();
        others.filter(|shard| *shard != self.anchor.shard).collect()
    }

    pub(super) fn refuse(&self) -> bool {
        self.transaction.otherwise.is_empty()
    }

    pub(super) fn others_hold(&self) -> bool {
        self.votes.values().all(|vote| vote.holds)
    }
}
