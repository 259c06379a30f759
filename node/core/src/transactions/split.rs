//! Validates a client's transaction, and splits it into one part per shard.

use std::collections::BTreeMap;

use az::SaturatingAs;

use crate::api::map_validation::{check_fields, check_unreserved};
use crate::api::put_then_add::check_repeated_writes;
use crate::api::transaction::{
    Transaction, TransactionAction, TransactionComparison, TransactionPart,
};
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::{
    KEY_SIZE_BYTES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX, VALUE_SIZE_BYTES_MAX,
};
use crate::node_context::NodeContext;

impl NodeContext {
    pub(super) fn check_transaction(transaction: &Transaction) -> Result<(), Error> {
        let has_anchor = matches!(
            transaction.compare.last(),
            Some(TransactionComparison::Anchor { .. })
        );
        let operations = transaction.compare.len() - usize::from(has_anchor)
            + transaction.then.len()
            + transaction.otherwise.len();
        check_limit(
            "the number of operations in the transaction",
            operations,
            TRANSACTION_OPERATIONS_MAX,
        )?;
        let compared: usize = transaction
            .compare
            .iter()
            .map(TransactionComparison::encoded_bytes)
            .sum();
        let actions = transaction.then.iter().chain(&transaction.otherwise);
        let bytes = compared
            + actions
                .clone()
                .map(TransactionAction::encoded_bytes)
                .sum::<usize>();
        check_limit(
            "the transaction size in bytes",
            bytes,
            TRANSACTION_BYTES_MAX,
        )?;
        let compared = transaction
            .compare
            .iter()
            .filter_map(TransactionComparison::key);
        for key in compared.chain(actions.clone().map(TransactionAction::key)) {
            if key.is_empty() {
                let message = "the key must not be empty".to_owned();
                return Err(Error::InvalidArgument { message });
            }
            check_limit("the key size in bytes", key.len(), KEY_SIZE_BYTES_MAX)?;
            check_unreserved(key)?;
        }
        for action in actions {
            if let TransactionAction::Write { content, .. } = action {
                check_fields(content)?;
                if content.fields().is_none() && content.members().is_none() {
                    let bytes = content.size_bytes();
                    check_limit("the value size in bytes", bytes, VALUE_SIZE_BYTES_MAX)?;
                }
            }
        }
        check_repeated_writes(&transaction.then)?;
        check_repeated_writes(&transaction.otherwise)
    }

    /// Splits a transaction into the comparisons and actions for each shard.
    pub(super) fn split_transaction(
        &self,
        transaction: &Transaction,
    ) -> Result<BTreeMap<ShardId, TransactionPart>, Error> {
        let sharding = self.catalog.sharding_of(transaction.keyspace);
        let sharding = sharding.ok_or(Error::KeyspaceNotFound)?;
        let mut parts: BTreeMap<ShardId, TransactionPart> = BTreeMap::new();
        for compare in &transaction.compare {
            let shard = compare.shard(|key| sharding.shard_of(key));
            if shard.0 >= sharding.shards {
                let message = format!("the keyspace has no shard {}", shard.0);
                return Err(Error::InvalidArgument { message });
            }
            let part = parts.entry(shard).or_default();
            if !matches!(compare, TransactionComparison::Anchor { .. }) {
                part.compare.push(compare.clone());
            }
        }
        for action in &transaction.then {
            let part = parts.entry(sharding.shard_of(action.key())).or_default();
            part.then.push(action.clone());
        }
        for action in &transaction.otherwise {
            let part = parts.entry(sharding.shard_of(action.key())).or_default();
            part.otherwise.push(action.clone());
        }
        Ok(parts)
    }
}

fn check_limit(what: &str, found: usize, limit: usize) -> Result<(), Error> {
    if found <= limit {
        return Ok(());
    }
    Err(Error::TooLarge {
        what: what.to_owned(),
        found: found.saturating_as::<u64>(),
        limit: limit.saturating_as::<u64>(),
    })
}
