//! Converts the comparisons and actions of a transaction from wire types to the core's types.

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::api::put_then_add::check_repeated_writes;
use meridian_core::api::transaction::{TransactionAction, TransactionComparison};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::ShardId;
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_proto::kv::v1 as kv;

use super::version_stamps;
use crate::api_error::ApiError;
use crate::convert::derived_values::{ReadKeys, merges_if_equal};
use crate::convert::maps;
use crate::convert::operations::{check_key, check_value, increment_content};
use crate::convert::request_scope::RequestScope;

impl RequestScope<'_> {
    pub(super) fn comparisons_from_wire(
        &self,
        wire: Vec<kv::Compare>,
    ) -> Result<Vec<TransactionComparison>, ApiError> {
        wire.into_iter()
            .map(|item| self.compare_from_wire(item))
            .collect()
    }

    fn compare_from_wire(&self, wire: kv::Compare) -> Result<TransactionComparison, ApiError> {
        use kv::compare::Compare as Wire;
        let compare = match wire.compare {
            Some(Wire::Unchanged(kv::Unchanged { key, stamp })) => {
                TransactionComparison::Unchanged {
                    stamp: version_stamps::key_from_wire(
                        &stamp,
                        self.log_incarnation(self.shard_of(&key)),
                    )?,
                    key,
                }
            }
            Some(Wire::RangeUnchanged(range)) => return self.range_compare(range),
            Some(Wire::Absent(key)) => TransactionComparison::Absent { key },
            Some(Wire::Exists(key)) => TransactionComparison::Exists { key },
            Some(Wire::Value(kv::ValueIs { key, value })) => {
                TransactionComparison::Value { key, value }
            }
            Some(Wire::Context(kv::ContextIs { key, context })) => TransactionComparison::Context {
                context: self.open_context(&key, &context)?,
                key,
            },
            Some(Wire::Members(kv::MembersAre { key, ops, digest })) => {
                let invalid = |_length| {
                    ApiError::invalid(
                        "INVALID_ARGUMENT",
                        "the digest of a comparison of members is not one that a read has returned",
                    )
                };
                let digest = u128::from_be_bytes(digest[..].try_into().map_err(invalid)?);
                TransactionComparison::Members {
                    key,
                    ops: self.member_ops_from_wire(ops)?,
                    digest,
                }
            }
            None => return Err(ApiError::missing("comparison")),
        };
        compare.key().map_or(Ok(()), |key| check_key(key))?;
        Ok(compare)
    }

    fn range_compare(&self, range: kv::RangeStamp) -> Result<TransactionComparison, ApiError> {
        let shards = self.keyspace.shards;
        let shard = u16::try_from(range.shard)
            .ok()
            .filter(|index| *index < shards);
        let Some(shard) = shard else {
            let message = format!(
                "a range comparison refers to shard {}, but the keyspace has only {shards} shards, numbered from 0",
                range.shard
            );
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        };
        check_bound(&range.from)?;
        check_bound(&range.to)?;
        Ok(TransactionComparison::RangeUnchanged {
            shard: ShardId(shard),
            stamp: version_stamps::range_from_wire(
                &range.stamp,
                self.log_incarnation(ShardId(shard)),
            )?,
            from: range.from,
            to: range.to,
        })
    }

    /// Converts a list of actions. Each action must be valid, and no key may be written twice.
    pub(super) fn actions_from_wire(
        &self,
        wire: Vec<kv::Action>,
        read: &ReadKeys<'_>,
    ) -> Result<Vec<TransactionAction>, ApiError> {
        let convert = |item: kv::Action| {
            let may_be_derived = !merges_if_equal(&item);
            let mut action = self.action_from_wire(item)?;
            if may_be_derived {
                self.mark_derived_action(&mut action, read);
            }
            Ok(action)
        };
        let actions: Vec<_> = wire
            .into_iter()
            .map(convert)
            .collect::<Result<_, ApiError>>()?;
        check_repeated_writes(&actions).map_err(ApiError::from_core)?;
        Ok(actions)
    }

    fn action_from_wire(&self, wire: kv::Action) -> Result<TransactionAction, ApiError> {
        use kv::action::Action as Wire;
        match wire.action {
            Some(Wire::Get(get)) => {
                check_key(&get.key)?;
                Ok(TransactionAction::Get { key: get.key })
            }
            Some(Wire::Put(put)) => self.put_action(put),
            Some(Wire::Delete(delete)) => self.delete_action(delete),
            Some(Wire::Add(add)) => {
                let content = increment_content(&add);
                blind_action(
                    add.key,
                    content,
                    self.resolve_expiry(add.expires_at_ms, add.ttl_ms),
                )
            }
            Some(Wire::Expire(expire)) => {
                let expires_at_ms = self.resolve_expiry(expire.expires_at_ms, expire.ttl_ms);
                blind_action(expire.key, Content::SetExpiry, expires_at_ms)
            }
            Some(Wire::ChangeFields(change)) => self.fields_action(change),
            Some(Wire::ChangeMembers(mut change)) => {
                check_key(&change.key)?;
                let (content, intent) = self.member_content_from_wire(&mut change)?;
                let expires_at_ms = self.resolve_expiry(change.expires_at_ms, change.ttl_ms);
                Ok(TransactionAction::Write {
                    key: change.key,
                    content,
                    intent,
                    expires_at_ms,
                })
            }
            Some(Wire::BoundedWrite(bounded)) => {
                let (write, bounds) = self.split_bounds(bounded)?;
                let action = Some(match write {
                    kv::bounded_write::Write::Add(add) => Wire::Add(add),
                    kv::bounded_write::Write::ChangeFields(change) => Wire::ChangeFields(change),
                });
                let mut action = self.action_from_wire(kv::Action { action })?;
                if let TransactionAction::Write { intent, .. } = &mut action {
                    *intent = bounds;
                }
                Ok(action)
            }
            None => Err(ApiError::missing("action")),
        }
    }

    fn fields_action(&self, mut change: kv::ChangeFields) -> Result<TransactionAction, ApiError> {
        check_key(&change.key)?;
        Ok(TransactionAction::Write {
            intent: self.intent_from_wire(
                &change.key,
                change.intent,
                &change.context,
                &change.expected,
            )?,
            content: maps::content_from_wire(&mut change, self.catalog.level)?,
            key: change.key,
            expires_at_ms: self.resolve_expiry(change.expires_at_ms, change.ttl_ms),
        })
    }

    fn put_action(&self, put: kv::Put) -> Result<TransactionAction, ApiError> {
        check_key(&put.key)?;
        check_value(&put.value)?;
        if put.lease.is_some() {
            let message = "a put in a transaction cannot be attached to a lease";
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        let intent = self.intent_from_wire(&put.key, put.intent, &put.context, &put.expected)?;
        Ok(TransactionAction::Write {
            key: put.key,
            content: Content::Value(put.value),
            intent,
            expires_at_ms: self.resolve_expiry(put.expires_at_ms, put.ttl_ms),
        })
    }

    fn delete_action(&self, delete: kv::Delete) -> Result<TransactionAction, ApiError> {
        check_key(&delete.key)?;
        let (intent, expected) = (delete.intent, &delete.expected);
        let intent = self.intent_from_wire(&delete.key, intent, &delete.context, expected)?;
        Ok(TransactionAction::Write {
            key: delete.key,
            content: Content::Tombstone,
            intent,
            expires_at_ms: None,
        })
    }
}

/// Checks the length of a range bound. A bound may be the successor of the longest key, which is
/// one byte longer. An empty bound means that the range is unbounded.
fn check_bound(bound: &[u8]) -> Result<(), ApiError> {
    let limit = KEY_SIZE_BYTES_MAX + 1;
    if bound.len() > limit {
        return Err(ApiError::too_large(
            "KEY_TOO_LARGE",
            "range bound",
            bound.len(),
            limit,
        ));
    }
    Ok(())
}

/// Returns the total size of a transaction's keys, values and contexts in bytes.
pub(super) fn transaction_size(transact: &kv::Transact) -> usize {
    let actions = transact.then.iter().chain(&transact.otherwise);
    comparisons_size(&transact.compare) + actions.map(action_size).sum::<usize>()
}

/// Returns the total size of the keys, values and contexts in comparisons, in bytes.
pub(super) fn comparisons_size(compare: &[kv::Compare]) -> usize {
    use kv::compare::Compare as Wire;
    let size = |item: &kv::Compare| match &item.compare {
        Some(Wire::Unchanged(unchanged)) => unchanged.key.len(),
        Some(Wire::RangeUnchanged(range)) => range.from.len() + range.to.len(),
        Some(Wire::Absent(key) | Wire::Exists(key)) => key.len(),
        Some(Wire::Value(expected)) => expected.key.len() + expected.value.len(),
        Some(Wire::Context(expected)) => expected.key.len() + expected.context.len(),
        Some(Wire::Members(expected)) => prost::Message::encoded_len(expected),
        None => 0,
    };
    compare.iter().map(size).sum()
}

fn action_size(action: &kv::Action) -> usize {
    use kv::action::Action as Wire;
    let sum = |parts: [&Bytes; 4]| parts.iter().map(|part| part.len()).sum();
    match &action.action {
        Some(Wire::Get(get)) => get.key.len(),
        Some(Wire::Add(add)) => add.key.len(),
        Some(Wire::Expire(expire)) => expire.key.len(),
        Some(Wire::ChangeFields(change)) => prost::Message::encoded_len(change),
        Some(Wire::ChangeMembers(change)) => prost::Message::encoded_len(change),
        Some(Wire::BoundedWrite(bounded)) => prost::Message::encoded_len(bounded),
        Some(Wire::Put(put)) => sum([&put.key, &put.value, &put.context, &put.expected]),
        Some(Wire::Delete(delete)) => sum([
            &delete.key,
            &delete.context,
            &delete.expected,
            &Bytes::new(),
        ]),
        None => 0,
    }
}

fn blind_action(
    key: Bytes,
    content: Content,
    expires_at_ms: Option<u64>,
) -> Result<TransactionAction, ApiError> {
    check_key(&key)?;
    Ok(TransactionAction::Write {
        key,
        content,
        intent: WriteIntent::Blind,
        expires_at_ms,
    })
}
