//! Runs operations on sets, sorted sets and lists within a transaction.
//!
//! The members are never copied into the overlay. The store evaluates all of a key's operations so far,
//! without storing their changes, and the commands then run again with the results. The commit checks that
//! the operations still have those results, so it conflicts only with writes that affect them.
//!
//! Operations on a key that is absent, or that the transaction has replaced, are evaluated in memory. A
//! *blind* push, to a list that the transaction does not otherwise use, needs no result before the commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::collections::{Draft, MemoryMembers, Writer, check_ops};
use meridian_node_server::api_error::ApiError;
use meridian_node_server::convert::members::{ordered_op_from_wire, result_to_wire};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;
use prost::Message as _;

use super::key_change::{KeyChange, TtlChange};
use super::pop_guess::PopGuess;
use super::{FieldRequest, RedisValue, StoredValue, TxnOverlay};
use crate::commands::failure_reply;
use crate::limits::REDIS_COMPARED_OPS_BYTES_MAX;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The bytes that the limit of a transaction counts for an operation and for a member, besides their content.
const LOGGED_OP_BYTES: usize = 48;
const LOGGED_MEMBER_BYTES: usize = 16;

/// For each key, the operations that the store has evaluated, and their results.
pub(crate) type FetchedResults = BTreeMap<Bytes, (Arc<FieldRequest>, Arc<[kv::MemberResult]>)>;

/// The operations that a transaction has run on the stored collection of one key.
#[derive(Debug, Default)]
struct OperationLog {
    ops: Vec<kv::MemberOp>,
    /// Their approximate size in a log entry.
    bytes: usize,
    /// The digest of their results.
    digest: Bytes,
    /// Whether the store has not evaluated some of them, so that the results are provisional.
    is_incomplete: bool,
    pop_guess: Option<PopGuess>,
}

/// A collection in memory, with the digest of the results so far.
#[derive(Debug)]
struct LocalCollection {
    draft: Draft<MemoryMembers>,
    digest: u128,
}

/// The state of a transaction's operations on collections.
#[derive(Debug, Default)]
pub(crate) struct MemberState {
    fetched: FetchedResults,
    logs: BTreeMap<Bytes, OperationLog>,
    local: BTreeMap<Bytes, LocalCollection>,
    pub(crate) seed: u64,
    pub(crate) allows_blind_pushes: bool,

    /// The lists with blind pushes.
    blind: BTreeSet<Bytes>,
    /// Those of them whose length a reply contains.
    pub(super) unknown_lengths: BTreeSet<Bytes>,
    /// Whether a command has needed the content of a list after a blind push, so that the commands must run again.
    pub(crate) needs_pushed_list: bool,
}

impl MemberState {
    /// Returns the operations of each key whose results are provisional.
    pub(crate) fn missing(&self) -> impl Iterator<Item = (&Bytes, &[kv::MemberOp])> {
        self.logs
            .iter()
            .filter(|(_, log)| log.is_incomplete)
            .map(|(key, log)| (key, &log.ops[..]))
    }

    /// Returns the conditions under which the results of the operations are still valid.
    pub(crate) fn comparisons(&self) -> impl Iterator<Item = kv::MembersAre> {
        self.logs.iter().map(|(key, log)| kv::MembersAre {
            key: key.clone(),
            ops: log.ops.clone(),
            digest: log.digest.clone(),
        })
    }

    /// Returns the keys whose operations are too large to repeat in a comparison.
    pub(crate) fn heavily_used_keys(&self) -> impl Iterator<Item = &Bytes> {
        let logs = self.logs.iter();
        logs.filter(|(_, log)| log.bytes > REDIS_COMPARED_OPS_BYTES_MAX)
            .map(|(key, _)| key)
    }

    pub(crate) fn has_blind_pushes(&self) -> bool {
        !self.blind.is_empty()
    }

    /// Records that a command depends on the stored value of `key`.
    pub(super) fn depend_on(&mut self, key: &Bytes) {
        self.needs_pushed_list |= self.blind.contains(key);
    }

    /// Discards the collection in memory of a key that is deleted or replaced.
    pub(super) fn forget(&mut self, key: &Bytes) {
        self.depend_on(key);
        self.local.remove(key);
    }

    fn run_locally(&mut self, key: &Bytes, op: kv::MemberOp) -> Result<kv::MemberResult, ApiError> {
        let new = || LocalCollection {
            draft: Draft::new(MemoryMembers::default(), Writer::DRY_RUN),
            digest: 0,
        };
        let (local, op) = (
            self.local.entry(key.clone()).or_insert_with(new),
            ordered_op_from_wire(op)?,
        );
        let result = check_ops(std::slice::from_ref(&op)).and_then(|()| local.draft.run(&op));
        Ok(result_to_wire(
            &result.map_err(ApiError::from_core)?,
            &mut local.digest,
        ))
    }
}

impl TxnOverlay {
    pub(crate) fn set_member_results(&mut self, fetched: FetchedResults) {
        self.read_bytes += fetched
            .values()
            .flat_map(|(_, results)| results.iter())
            .map(kv::MemberResult::encoded_len)
            .sum::<usize>();
        self.members.fetched = fetched;
    }

    /// Returns a random number. Each run of the commands gets the same sequence.
    pub(crate) fn next_seed(&mut self) -> u64 {
        let mut hasher = std::hash::DefaultHasher::new();
        std::hash::Hasher::write_u64(&mut hasher, self.members.seed);
        self.members.seed = std::hash::Hasher::finish(&hasher);
        self.members.seed
    }

    /// Runs one operation on the collection at `key`.
    pub(crate) fn run_member_op(
        &mut self,
        key: &Bytes,
        op: kv::MemberOp,
    ) -> Result<kv::MemberResult, Reply> {
        let is_blind =
            op.action() == Action::Push && !op.only_existing && self.can_push_blindly(key);
        if !is_blind
            && matches!(
                self.values.get(key),
                Some(
                    StoredValue::Present(RedisValue {
                        collection: None,
                        ..
                    }) | StoredValue::Conflict(_)
                )
            )
        {
            self.metadata(key)?;
            return Err(errors::wrong_type());
        }
        let replaces = !matches!(
            self.changes.get(key),
            None | Some(
                KeyChange::Expire(_)
                    | KeyChange::Members {
                        replaces: false,
                        ..
                    }
            )
        );
        let result = if is_blind {
            self.members.blind.insert(key.clone());
            self.members.run_locally(key, op.clone())
        } else if replaces {
            self.members.run_locally(key, op.clone())
        } else {
            self.run_on_stored(key, &op)
        };
        // A limit may be exceeded after some changes, so the transaction cannot continue.
        let result = result.map_err(|error| {
            self.abort_error
                .insert(errors::from_service(&error.into_wire()))
                .clone()
        })?;
        if let Some(error) = failure_reply(&result.failure) {
            return Err(error);
        }

        self.accesses += 1 + op.members.len() + result.members.len();
        if op.action() == Action::RemoveRange {
            self.accesses += result.count.saturating_as::<usize>();
        }
        let is_counted = !matches!(op.action(), Action::Add | Action::Replace | Action::Trim);
        if op.is_write() && (!is_counted || result.count > 0 || !result.members.is_empty()) {
            self.record_member_write(key, op, result.size, replaces);
        }
        Ok(result)
    }

    fn can_push_blindly(&self, key: &Bytes) -> bool {
        let is_unused = !self.changes.contains_key(key)
            && !self.dependencies.contains(key)
            && !self.members.logs.contains_key(key);
        self.members.allows_blind_pushes && (is_unused || self.members.blind.contains(key))
    }

    fn run_on_stored(
        &mut self,
        key: &Bytes,
        op: &kv::MemberOp,
    ) -> Result<kv::MemberResult, ApiError> {
        self.members.depend_on(key);
        self.read_bytes += op.encoded_len();
        let is_first = !self.members.logs.contains_key(key);
        let is_absent = if is_first {
            self.values.get(key) == Some(&StoredValue::Absent)
        } else {
            self.members.local.contains_key(key)
        };
        let log = self.members.logs.entry(key.clone()).or_default();
        let fetched = self.members.fetched.get(key).filter(|(request, _)| {
            !log.is_incomplete && request.ops.get(log.ops.len()) == Some(op)
        });
        let fetched = fetched.and_then(|(_, results)| results.get(log.ops.len()).cloned());
        log.ops.push(op.clone());
        log.bytes += op.encoded_len() + LOGGED_OP_BYTES + op.members.len() * LOGGED_MEMBER_BYTES;
        let result = match fetched {
            _ if is_absent => self.members.run_locally(key, op.clone())?,
            Some(result) => {
                log.pop_guess =
                    PopGuess::after(op, &result, log.ops.len()).or(log.pop_guess.take());
                result
            }
            None => {
                self.unread_keys += usize::from(!std::mem::replace(&mut log.is_incomplete, true));
                log.pop_guess
                    .as_mut()
                    .and_then(|guess| guess.repeat(op))
                    .unwrap_or_default()
            }
        };
        self.members.logs.entry(key.clone()).or_default().digest = result.digest.clone();
        Ok(result)
    }

    /// Buffers `op`, after which the collection has `size` members.
    fn record_member_write(&mut self, key: &Bytes, op: kv::MemberOp, size: u64, replaces: bool) {
        let before = match self.values.get(key) {
            Some(StoredValue::Present(before)) => Some(before.expires_at_ms),
            Some(StoredValue::Absent | StoredValue::Conflict(_)) | None => None,
        };
        let previous = self.changes.remove(key);
        self.resize_change(key, |bytes| bytes + op.encoded_len());
        let (mut ops, ttl) = match previous {
            // The transaction has emptied the collection, which removes its TTL.
            Some(KeyChange::Members { ops, .. }) if before.is_none() && size > 0 => {
                if !replaces {
                    self.lookup(key);
                }
                (ops, TtlChange::Set(None))
            }
            Some(KeyChange::Members { ops, ttl, .. }) => (ops, ttl),
            Some(KeyChange::Expire(at)) => (Vec::new(), TtlChange::Set(at)),
            Some(
                KeyChange::Put(_)
                | KeyChange::Delete
                | KeyChange::Add { .. }
                | KeyChange::Fields { .. },
            )
            | None => (Vec::new(), TtlChange::Keep),
        };
        let value = RedisValue {
            collection: Some(op.r#type()),
            ..RedisValue::string(Bytes::new(), before.flatten())
        };
        ops.push(op);
        self.values.insert(
            key.clone(),
            if size == 0 {
                StoredValue::Absent
            } else {
                StoredValue::Present(value)
            },
        );
        self.changes
            .insert(key.clone(), KeyChange::Members { ops, replaces, ttl });
    }

    /// Records that the last command's reply is the length of the list at `key`, in case that is still unknown.
    pub(crate) fn reply_with_length(&mut self, key: &Bytes) {
        if self.members.blind.contains(key) {
            self.members.unknown_lengths.insert(key.clone());
            self.last_blind_key = Some(key.clone());
        }
    }

    /// Fails if `key` cannot receive a push. For a blind push, the commit checks that.
    pub(crate) fn check_push(&mut self, key: &Bytes) -> Result<(), Reply> {
        if self.can_push_blindly(key) {
            return Ok(());
        }
        let nothing = kv::MemberRange {
            limit: Some(0),
            ..kv::MemberRange::default()
        };
        self.run_member_op(
            key,
            kv::MemberOp::new(kv::CollectionType::List, Action::Count).with_range(nothing),
        )
        .map(drop)
    }

    /// Returns the key's value if the transaction has just added a member, so that it exists whatever is stored.
    pub(crate) fn extended_collection(&self, key: &Bytes) -> Option<RedisValue> {
        let (Some(KeyChange::Members { ops, .. }), Some(StoredValue::Present(value))) =
            (self.changes.get(key), self.values.get(key))
        else {
            return None;
        };
        let adds = |op: &&kv::MemberOp| {
            matches!(op.action(), Action::Add | Action::Increment | Action::Push)
                && !op.only_existing
        };
        ops.last().filter(adds).map(|_| value.clone())
    }

    /// Replaces the key with the collection that `fill` creates.
    pub(crate) fn replace_collection(
        &mut self,
        key: &Bytes,
        fill: kv::MemberOp,
        expires_at_ms: Option<u64>,
    ) -> Result<(), Reply> {
        self.record_change(key, StoredValue::Absent, KeyChange::Delete);
        if !fill.members.is_empty() {
            self.run_member_op(key, fill)?;
        }
        if let Some(value) = self
            .extended_collection(key)
            .filter(|_| expires_at_ms.is_some())
        {
            self.expire(key, value, expires_at_ms);
        }
        Ok(())
    }

    /// Writes `value`, which is the whole value of the key `from`, to the key `to`.
    pub(crate) fn copy_value(
        &mut self,
        (from, value): (&Bytes, RedisValue),
        to: &Bytes,
    ) -> Result<(), Reply> {
        let Some(collection) = value.collection else {
            self.put_value(to, value);
            return Ok(());
        };
        let members = self
            .run_member_op(from, kv::MemberOp::new(collection, Action::Read))?
            .members;
        let is_list = collection == kv::CollectionType::List;
        let fill = kv::MemberOp {
            members,
            from_back: is_list,
            ..kv::MemberOp::new(collection, if is_list { Action::Push } else { Action::Add })
        };
        self.replace_collection(to, fill, value.expires_at_ms)
    }
}
