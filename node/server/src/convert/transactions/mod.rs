//! Converts clients' transactions to core requests, and likewise their validation requests, which
//! check that earlier reads are still current. All API limits are checked here, before any work
//! starts.
//!
//! Each request is checked in isolation. The core evaluates the comparisons and tracks which keys
//! are locked.
//!
//! Invariants: no action list writes a key twice, and the number of comparisons and actions and the
//! size of a transaction are bounded.
//!
//! `clauses` converts comparisons and actions, `version_stamps` encodes the stamps that identify
//! the versions that were read, and `response` builds the response.

mod clauses;
mod response;
#[cfg(test)]
mod tests;
pub(crate) mod version_stamps;

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::api::request::{Query, Read, ReadLevel, Request, ShardRequest};
use meridian_core::api::transaction::{Transaction, TransactionAction, TransactionComparison};
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use meridian_proto::kv::v1 as kv;
use meridian_proto::routing::op_id_for_shard;

use super::request_scope::{ActionKeys, PreparedRequest, RequestScope};
use crate::access::ProtectedResource;
use crate::api_error::ApiError;

/// One shard's share of the comparisons in a validation request, which checks that a transaction's
/// reads are still current.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardComparisons {
    pub(crate) shard: ShardId,
    pub(crate) compare: Vec<TransactionComparison>,
}

impl RequestScope<'_> {
    /// Validates and authorizes a transaction. `new_id` generates the op id if the client sent
    /// none.
    pub(crate) fn prepare_transaction(
        &self,
        transact: kv::Transact,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        let operations = transact.compare.len() + transact.then.len() + transact.otherwise.len();
        let has_op_id = transact.op_id.is_some();
        if operations == 0 && !has_op_id {
            let message = "a transaction must contain at least one comparison or action";
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        check_size(operations, clauses::transaction_size(&transact))?;
        let op_id = self.resolve_op_id(transact.op_id.clone(), new_id)?;
        let zones = self.transaction_zones(&transact)?;
        let compare = self.comparisons_from_wire(transact.compare)?;
        let read = self.read_keys(&compare);
        let mut transaction = Transaction {
            keyspace: self.keyspace.id,
            op_id,
            then: self.actions_from_wire(transact.then, &read)?,
            otherwise: self.actions_from_wire(transact.otherwise, &read)?,
            compare,
        };
        let actions = transaction.then.iter().chain(&transaction.otherwise);
        let accesses = self.compare_accesses(&transaction.compare);
        let accesses = accesses.chain(actions.flat_map(|action| self.action_accesses(action)));
        let lookup = (operations == 0)
            .then_some((Permission::Write, ProtectedResource::AnyKey(self.keyspace)));
        let authorized = self.permissions.authorize_all(accesses.chain(lookup))?;

        self.choose_anchor(&mut transaction, has_op_id);
        let op_id = transaction.op_id;
        Ok(PreparedRequest {
            authorized,
            shard: transaction.anchor(|key| self.shard_of(key)),
            action_keys: Some(Box::new(action_keys(&transaction, zones))),
            member_ops: Vec::new(),
            request: ShardRequest::Transact(Box::new(transaction), zones.unwrap_or(1)).into(),
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            all_versions: false,
            op_id: Some(op_id),
        })
    }

    /// Lets the shard that the op id determines decide the transaction. An op id that this node has generated is changed to
    /// name the anchor instead.
    fn choose_anchor(&self, transaction: &mut Transaction, is_op_id_given: bool) {
        let Some(sharding) = self.catalog.sharding_of(self.keyspace.id) else {
            return;
        };
        if !is_op_id_given {
            let anchor = transaction.anchor(|key| sharding.shard_of(key));
            transaction.op_id.id = op_id_for_shard(
                transaction.op_id.id,
                anchor.0.into(),
                sharding.shards.into(),
            );
        } else if self.catalog.level >= FeatureLevel::OP_ID_ANCHORS {
            transaction.anchor_by_op_id(sharding);
        }
    }

    /// Returns the number of zones that the highest level of the transaction's writes requires.
    fn transaction_zones(&self, transact: &kv::Transact) -> Result<Option<u16>, ApiError> {
        let mut actions = transact.then.iter().chain(&transact.otherwise);
        actions.try_fold(None, |highest, action| {
            Ok(highest.max(self.required_zones(action.level())?))
        })
    }

    /// Converts the comparisons of a validation request, which checks that a transaction's reads
    /// are still current, and groups them by shard.
    pub(crate) fn split_validation(
        &self,
        validate: kv::Validate,
    ) -> Result<Vec<ShardComparisons>, ApiError> {
        let bytes = clauses::comparisons_size(&validate.compare);
        check_size(validate.compare.len(), bytes)?;
        let mut by_shard: BTreeMap<ShardId, Vec<TransactionComparison>> = BTreeMap::new();
        for compare in self.comparisons_from_wire(validate.compare)? {
            let shard = compare.shard(|key| self.shard_of(key));
            by_shard.entry(shard).or_default().push(compare);
        }
        let shards = by_shard.into_iter();
        Ok(shards
            .map(|(shard, compare)| ShardComparisons { shard, compare })
            .collect())
    }

    /// Returns the read permissions that a transaction's comparisons need, because their outcomes
    /// reveal the state of their keys and ranges.
    fn compare_accesses<'b>(
        &'b self,
        compare: &'b [TransactionComparison],
    ) -> impl Iterator<Item = (Permission, ProtectedResource<'b>)> + 'b {
        let resource = |comparison: &'b TransactionComparison| match comparison {
            TransactionComparison::Anchor { .. } => ProtectedResource::AnyKey(self.keyspace),
            TransactionComparison::RangeUnchanged { from, to, .. } => {
                let to = Some(&to[..]).filter(|to| !to.is_empty());
                ProtectedResource::Range(self.keyspace, (from, to))
            }
            TransactionComparison::Unchanged { key, .. }
            | TransactionComparison::Absent { key }
            | TransactionComparison::Exists { key }
            | TransactionComparison::Value { key, .. }
            | TransactionComparison::Members { key, .. }
            | TransactionComparison::Context { key, .. } => {
                ProtectedResource::Key(self.keyspace, key)
            }
        };
        compare
            .iter()
            .map(move |comparison| (Permission::Read, resource(comparison)))
    }

    /// Returns the permissions that an action of a transaction needs. A write that is conditional
    /// or depends on the current value reveals that value, so it also needs the read permission.
    fn action_accesses<'b>(
        &'b self,
        action: &'b TransactionAction,
    ) -> impl Iterator<Item = (Permission, ProtectedResource<'b>)> + 'b {
        let (writes, reads) = match action {
            TransactionAction::Get { .. } => (false, true),
            TransactionAction::Write {
                intent, content, ..
            } => (true, intent.is_conditional() || content.is_update()),
        };
        let resource = ProtectedResource::Key(self.keyspace, action.key());
        let permissions = [(Permission::Write, writes), (Permission::Read, reads)].into_iter();
        permissions.filter_map(move |(permission, needed)| needed.then_some((permission, resource)))
    }

    /// Authorizes and builds the read that checks whether a transaction's comparisons on one shard
    /// hold.
    pub(crate) fn prepare_validation(
        &self,
        part: ShardComparisons,
    ) -> Result<PreparedRequest, ApiError> {
        let ShardComparisons { shard, compare } = part;
        let authorized = self
            .permissions
            .authorize_all(self.compare_accesses(&compare))?;
        Ok(PreparedRequest {
            authorized,
            shard,
            request: Request::from(Read {
                keyspace: self.keyspace.id,
                level: ReadLevel::Linearizable,
                query: Query::Validate { shard, compare },
                session: None,
            }),
            key: Bytes::new(),
            session: Bytes::new(),
            level: ReadLevel::Linearizable,
            all_versions: false,
            op_id: None,
            action_keys: None,
            member_ops: Vec::new(),
        })
    }
}

fn check_size(operations: usize, bytes: usize) -> Result<(), ApiError> {
    let reason = "TRANSACTION_TOO_LARGE";
    if operations > TRANSACTION_OPERATIONS_MAX {
        let message = format!(
            "the transaction has {operations} comparisons and actions, which exceeds the limit of {TRANSACTION_OPERATIONS_MAX}"
        );
        return Err(ApiError::invalid(reason, message)
            .with("found", operations)
            .with("limit", TRANSACTION_OPERATIONS_MAX));
    }
    if bytes > TRANSACTION_BYTES_MAX {
        return Err(ApiError::too_large(
            reason,
            "transaction",
            bytes,
            TRANSACTION_BYTES_MAX,
        ));
    }
    Ok(())
}

fn action_keys(transaction: &Transaction, level_zones: Option<u16>) -> ActionKeys {
    let keys =
        |actions: &[TransactionAction]| actions.iter().map(|action| action.key().clone()).collect();
    ActionKeys {
        then: keys(&transaction.then),
        otherwise: keys(&transaction.otherwise),
        level_zones,
    }
}
