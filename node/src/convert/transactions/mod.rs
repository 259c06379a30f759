//! Converts clients' transactions and validations to core requests. All API limits are checked
//! here, before any work starts.
//!
//! Each request is checked in isolation. The core evaluates the comparisons and tracks which keys
//! are locked.
//!
//! Invariants: no action list writes a key twice, and the number of comparisons and actions and the
//! size of a transaction are bounded.
//!
//! `clauses` converts comparisons and actions, `stamps` encodes the stamps that identify the
//! versions that were read, and `response` builds the response.

mod answer;
mod parts;
pub(crate) mod stamps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::api::request::{Query, Read, ReadLevel, Request};
use meridian_core::api::transaction::{Action, Compare, Transaction};
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use meridian_proto::kv::v1 as kv;

use super::failure::Failure;
use super::scope::{ActionKeys, Prepared, Scope};
use crate::access::What;

/// The comparisons of a validation that belong to one shard.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ShardCompare {
    pub(crate) shard: ShardId,
    pub(crate) compare: Vec<Compare>,
}

impl Scope<'_> {
    /// Validates and authorizes a transaction. `new_id` generates the op id if the client sent
    /// none.
    pub(crate) fn transact(
        &self,
        transact: kv::Transact,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        let operations = transact.compare.len() + transact.then.len() + transact.otherwise.len();
        if operations == 0 {
            let message = "a transaction must contain at least one comparison or action";
            return Err(Failure::invalid("INVALID_ARGUMENT", message));
        }
        check_size(operations, parts::bytes_of_transact(&transact))?;
        let op_id = self.op_id(transact.op_id, fresh)?;
        let transaction = Transaction {
            keyspace: self.keyspace.id,
            op_id,
            compare: self.comparisons(transact.compare)?,
            then: self.actions(transact.then)?,
            otherwise: self.actions(transact.otherwise)?,
        };
        let actions = transaction.then.iter().chain(&transaction.otherwise);
        let parts = self.compared(&transaction.compare);
        let parts = parts.chain(actions.flat_map(|action| self.acted(action)));
        let verdict = self.rights.judge_all(parts)?;
        Ok(Prepared {
            verdict,
            shard: transaction.anchor(|key| self.keyspace.shard_of(key)),
            action_keys: Some(Box::new(keys_of(&transaction))),
            request: Request::Transact(Box::new(transaction)),
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            every_version: false,
            op_id: Some(op_id),
        })
    }

    /// Converts the comparisons of a validation request and groups them by shard.
    pub(crate) fn validate(&self, validate: kv::Validate) -> Result<Vec<ShardCompare>, Failure> {
        let bytes = parts::bytes_of_compare(&validate.compare);
        check_size(validate.compare.len(), bytes)?;
        let mut by_shard: BTreeMap<ShardId, Vec<Compare>> = BTreeMap::new();
        for compare in self.comparisons(validate.compare)? {
            let shard = self.shard_of(&compare);
            by_shard.entry(shard).or_default().push(compare);
        }
        let parts = by_shard.into_iter();
        Ok(parts
            .map(|(shard, compare)| ShardCompare { shard, compare })
            .collect())
    }

    fn shard_of(&self, compare: &Compare) -> ShardId {
        match compare {
            Compare::RangeUnchanged { shard, .. } => *shard,
            Compare::Unchanged { key, .. }
            | Compare::Absent { key }
            | Compare::Exists { key }
            | Compare::Value { key, .. }
            | Compare::Context { key, .. } => self.keyspace.shard_of(key),
        }
    }

    /// Returns the read permissions that the comparisons need, because their outcomes reveal the
    /// state of their keys and ranges.
    fn compared<'b>(
        &'b self,
        compare: &'b [Compare],
    ) -> impl Iterator<Item = (Right, What<'b>)> + 'b {
        let what = |one: &'b Compare| match one {
            Compare::RangeUnchanged { from, to, .. } => {
                let to = Some(&to[..]).filter(|to| !to.is_empty());
                What::Range(self.keyspace, (from, to))
            }
            Compare::Unchanged { key, .. }
            | Compare::Absent { key }
            | Compare::Exists { key }
            | Compare::Value { key, .. }
            | Compare::Context { key, .. } => What::Key(self.keyspace, key),
        };
        compare.iter().map(move |one| (Right::Read, what(one)))
    }

    /// Returns the permissions that an action needs. A write that is conditional or depends on the
    /// current value reveals that value, so it also needs the read permission.
    fn acted<'b>(&'b self, action: &'b Action) -> impl Iterator<Item = (Right, What<'b>)> + 'b {
        let (writes, tells) = match action {
            Action::Get { .. } => (false, true),
            Action::Write {
                intent, content, ..
            } => (true, intent.tells() || content.goes_on()),
        };
        let what = What::Key(self.keyspace, action.key());
        let rights = [(Right::Write, writes), (Right::Read, tells)].into_iter();
        rights.filter_map(move |(right, needed)| needed.then_some((right, what)))
    }

    /// Authorizes and builds the read that checks whether one shard's comparisons hold.
    pub(crate) fn validation(&self, part: ShardCompare) -> Result<Prepared, Failure> {
        let ShardCompare { shard, compare } = part;
        let verdict = self.rights.judge_all(self.compared(&compare))?;
        Ok(Prepared {
            verdict,
            shard,
            request: Request::Read(Read {
                keyspace: self.keyspace.id,
                level: ReadLevel::Linearizable,
                query: Query::Validate { shard, compare },
                session: None,
            }),
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            every_version: false,
            op_id: None,
            action_keys: None,
        })
    }
}

fn check_size(operations: usize, bytes: usize) -> Result<(), Failure> {
    let reason = "TRANSACTION_TOO_LARGE";
    if operations > TRANSACTION_OPERATIONS_MAX {
        let message = format!(
            "the transaction has {operations} comparisons and actions, which exceeds the limit of {TRANSACTION_OPERATIONS_MAX}"
        );
        return Err(Failure::invalid(reason, message)
            .with("found", operations)
            .with("limit", TRANSACTION_OPERATIONS_MAX));
    }
    if bytes > TRANSACTION_BYTES_MAX {
        return Err(Failure::too_large(
            reason,
            "transaction",
            bytes,
            TRANSACTION_BYTES_MAX,
        ));
    }
    Ok(())
}

fn keys_of(transaction: &Transaction) -> ActionKeys {
    let keys = |actions: &[Action]| actions.iter().map(|action| action.key().clone()).collect();
    ActionKeys {
        then: keys(&transaction.then),
        otherwise: keys(&transaction.otherwise),
    }
}

/// Returns the size of a transaction's keys and values in bytes. The estimate is accurate enough
/// for bounding queues.
pub(crate) fn size_bytes(transaction: &Transaction) -> usize {
    let actions = transaction.then.iter().chain(&transaction.otherwise);
    compare_bytes(&transaction.compare) + actions.map(action_bytes).sum::<usize>()
}

/// Returns the size of the keys and values in comparisons, in bytes. The estimate is accurate
/// enough for bounding queues.
pub(crate) fn compare_bytes(compare: &[Compare]) -> usize {
    let bytes_of = |one: &Compare| match one {
        Compare::Unchanged { key, .. }
        | Compare::Absent { key }
        | Compare::Exists { key }
        | Compare::Context { key, .. } => key.len(),
        Compare::RangeUnchanged { from, to, .. } => from.len() + to.len(),
        Compare::Value { key, value } => key.len() + value.len(),
    };
    compare.iter().map(bytes_of).sum()
}

fn action_bytes(action: &Action) -> usize {
    match action {
        Action::Get { key } => key.len(),
        Action::Write { key, content, .. } => key.len() + content.size_bytes(),
    }
}
