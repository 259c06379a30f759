//! Builds the causal history of each key: the writes that took effect, the versions that each write
//! replaced, and the versions that each read returned.
//!
//! If a write carried a causal context (the versions that its client had read), the request
//! determines which versions it replaced. Without a context the store decides, and the write's
//! response reports the decision. If the client never received that response, the write *may* have
//! replaced any version that existed. Such a write can explain why a version is missing, but never
//! proves that a remaining version should have been removed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, OpId};
use meridian_core::api::request::ReadLevel;
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::bit_set::BitSet;
use super::dots::ObservedEffect;
use super::key_history::{KeyHistory, KeyRead, KeyWrite, covered_by, may_be_tombstone};
use crate::history::{
    ClientAction, Operation, OperationHistory, OperationOutcome, format_content, format_context,
    format_set,
};
use crate::rng::MS;
use crate::violation::Violation;

/// A write that at least one Raft group has applied.
#[derive(Clone, Debug)]
struct AppliedWrite {
    op_id: Option<OpId>,
    seen_ns: u64,
    /// The keyspace that accepted the write from the client. It is the keyspace of the first Raft
    /// group that reported the write as applied.
    origin: KeyspaceId,
    oldest_holder: KeyspaceId,
    /// The write's shard, and its index in the Raft log of the group that accepted it.
    log_position: (ShardId, u64),
}

/// The writes that were applied to each key, from which the per-key histories are built.
#[derive(Debug, Default)]
pub(super) struct CausalHistory {
    keys: BTreeMap<Bytes, BTreeMap<Dot, AppliedWrite>>,
}

impl CausalHistory {
    /// Records an applied write, unless a Raft group has already reported it.
    pub(super) fn record_effect(&mut self, now: u64, effect: ObservedEffect) {
        let effects = self.keys.entry(effect.key).or_default();
        let write = effects.entry(effect.dot).or_insert(AppliedWrite {
            op_id: effect.op_id,
            seen_ns: now,
            origin: effect.group.keyspace,
            oldest_holder: effect.group.keyspace,
            log_position: (effect.group.shard, effect.index),
        });
        write.oldest_holder = write.oldest_holder.min(effect.group.keyspace);
    }

    /// Returns whether the write to `key` with the id `dot` has been recorded.
    pub(super) fn has_write(&self, key: &Bytes, dot: Dot) -> bool {
        let effects = self.keys.get(key);
        effects.is_some_and(|effects| effects.contains_key(&dot))
    }

    /// Builds the history of every key that was written or read.
    pub(super) fn key_histories<'a>(
        &self,
        history: &'a OperationHistory,
        at_ns: u64,
    ) -> Result<Vec<KeyHistory<'a>>, Box<Violation>> {
        let mut by_key: BTreeMap<Bytes, KeyHistory<'a>> = BTreeMap::new();
        let ops = index_by_op_id(history);
        for (name, effects) in &self.keys {
            let writes = self.key_writes(history, name, effects, &ops, at_ns)?;
            by_key.insert(name.clone(), KeyHistory::new(name.clone(), writes));
        }
        for (number, operation) in history.operations.iter().enumerate() {
            if let (Some(key), Some(receipt)) = (operation.key(), operation.receipt()) {
                let was_applied = self
                    .keys
                    .get(key)
                    .is_some_and(|effects| effects.contains_key(&receipt.dot));
                if !was_applied {
                    return Err(Violation::new(
                        "durability",
                        at_ns,
                        format!("operation {number} on key {key:?} was acknowledged as write {}, but no Raft group \
                         applied that write", receipt.dot),
                    )
                    .with_details(describe_key(history, self, key)));
                }
            }
            for (key, set) in operation.keys_read() {
                let entry = by_key.entry(key.clone());
                let key = entry.or_insert_with(|| KeyHistory::new(key.clone(), Vec::new()));
                add_read(key, number, operation, set);
            }
        }
        Ok(by_key.into_values().collect())
    }

    fn key_writes<'a>(
        &self,
        history: &'a OperationHistory,
        name: &Bytes,
        effects: &BTreeMap<Dot, AppliedWrite>,
        ops: &BTreeMap<OpId, usize>,
        at_ns: u64,
    ) -> Result<Vec<KeyWrite<'a>>, Box<Violation>> {
        let dots: Vec<Dot> = effects.keys().copied().collect();
        let mut writes = Vec::with_capacity(effects.len());
        for (dot, effect) in effects {
            let number = effect.op_id.and_then(|op_id| ops.get(&op_id)).copied();
            let operation = number
                .and_then(|number| history.operations.get(number))
                .filter(|op| op.key() == Some(name));
            let (Some(number), Some(operation)) = (number, operation) else {
                return Err(Violation::new(
                    "values",
                    at_ns,
                    format!(
                        "write {dot} to key {name:?} has op id {:?}, which no client sent",
                        effect.op_id
                    ),
                )
                .with_details(describe_key(history, self, name)));
            };
            let ClientAction::Write {
                content,
                intent,
                op_id,
                ttl_ms,
                ..
            } = &operation.action
            else {
                continue;
            };
            if let OperationOutcome::Fail(error) = &operation.outcome {
                return Err(Violation::new(
                    "effects",
                    at_ns,
                    format!("operation {number} on key {name:?} was applied as write {dot}, although it was rejected with: {error}"),
                )
                .with_details(describe_key(history, self, name)));
            }
            let receipt = operation.receipt().filter(|receipt| receipt.dot == *dot);
            writes.push(KeyWrite {
                dot: *dot,
                number,
                op_id: *op_id,
                content,
                expires: ttl_ms.is_some(),
                intent,
                call_ns: operation.call_ns,
                seen_ns: effect.seen_ns,
                origin: effect.origin,
                oldest_holder: effect.oldest_holder,
                log_position: effect.log_position,
                acked_ns: receipt.and(operation.return_ns),
                replaced: None,
                maybe_replaced: BitSet::new(dots.len()),
            });
        }
        fill_replaced(history, &dots, &mut writes);
        Ok(writes)
    }
}

fn index_by_op_id(history: &OperationHistory) -> BTreeMap<OpId, usize> {
    let writes = history
        .operations
        .iter()
        .enumerate()
        .filter_map(|(number, operation)| match &operation.action {
            ClientAction::Write { op_id, .. } => Some((*op_id, number)),
            ClientAction::Get { .. } | ClientAction::Scan { .. } | ClientAction::Visit { .. } => {
                None
            }
        });
    writes.collect()
}

/// Computes, for each write to a key, the other writes that it certainly replaced and those that it
/// possibly replaced. The sets contain positions in `dots`, the sorted ids of the key's writes.
fn fill_replaced(history: &OperationHistory, dots: &[Dot], writes: &mut [KeyWrite<'_>]) {
    let tombstones = positions_where(writes, may_be_tombstone);
    let seen_times: Vec<u64> = writes.iter().map(|write| write.seen_ns).collect();
    for (position, write) in writes.iter_mut().enumerate() {
        let receipt = history
            .operations
            .get(write.number)
            .and_then(Operation::receipt);
        // The response to a retry may come from a zone that received the write only by replication,
        // and so does not know which versions it replaced.
        let receipt = receipt.filter(|receipt| receipt.dot == write.dot && !receipt.repeated);
        let from_receipt = receipt.map(|receipt| covered_by(dots, &receipt.context));
        let mut replaced = match write.intent {
            WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
                Some(covered_by(dots, context))
            }
            WriteIntent::Blind
            | WriteIntent::Overwrite
            | WriteIntent::IfAbsent
            | WriteIntent::IfWithin(_)
            | WriteIntent::BlindAfter(_)
            | WriteIntent::OverwriteAfter(_)
            | WriteIntent::IfValue(_) => from_receipt.clone(),
        };
        if let Some(replaced) = &mut replaced {
            replaced.remove(position);
        }
        let mut possible = replaced.clone().unwrap_or_else(|| BitSet::new(dots.len()));
        // A write to a key that has only tombstones also replaces them, regardless of its context.
        // For a write without a context, only the store knows which versions it replaced.
        let is_earlier = |other: &usize| {
            seen_times
                .get(*other)
                .is_some_and(|at| *at <= write.seen_ns)
        };
        let is_unknown = replaced.is_none();
        let candidates = (0..dots.len())
            .filter(is_earlier)
            .filter(|other| is_unknown || tombstones.contains(*other));
        candidates.for_each(|other| possible.insert(other));
        possible.remove(position);
        write.replaced = replaced;
        write.maybe_replaced = possible;
    }
}

fn positions_where(writes: &[KeyWrite<'_>], predicate: impl Fn(&KeyWrite<'_>) -> bool) -> BitSet {
    let mut bits = BitSet::new(writes.len());
    writes
        .iter()
        .enumerate()
        .filter(|(_, write)| predicate(write))
        .for_each(|(position, _)| bits.insert(position));
    bits
}

fn add_read(
    key: &mut KeyHistory<'_>,
    number: usize,
    operation: &Operation,
    set: &meridian_causal::SiblingSet,
) {
    let Some(return_ns) = operation.return_ns else {
        return;
    };
    let (mut returned, mut live) = (key.empty_set(), key.empty_set());
    let mut unknown = None;
    for sibling in set.siblings() {
        match key.dots.binary_search(&sibling.dot) {
            Ok(position) => {
                returned.insert(position);
                if sibling.content.value().is_some() {
                    live.insert(position);
                }
            }
            Err(_) => unknown = Some(sibling.dot),
        }
    }
    key.reads.push(KeyRead {
        number,
        zone: operation.zone,
        keyspace: operation.keyspace,
        is_eventual: operation.level() == Some(ReadLevel::Eventual),
        is_linearizable: operation.level() == Some(ReadLevel::Linearizable),
        call_ns: operation.attempt_ns,
        return_ns,
        covered: covered_by(&key.dots, set.context()),
        returned,
        live,
        unknown_dot: unknown,
        wrong_content: set
            .siblings()
            .iter()
            .find(|s| !key.is_valid_content(s.dot, &s.content))
            .map(|s| s.dot),
    });
}

/// Returns all client operations on a key, and the writes that replicas applied to it, as lines of
/// text in time order.
pub(super) fn describe_key(
    history: &OperationHistory,
    causal: &CausalHistory,
    key: &Bytes,
) -> Vec<String> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        let found = operation
            .keys_read()
            .into_iter()
            .find(|(name, _)| *name == key)
            .map(|(_, set)| format_set(set));
        if operation.key() != Some(key) && found.is_none() {
            continue;
        }
        let returned = operation
            .return_ns
            .map_or_else(|| "never".to_string(), |at| (at / MS).to_string());
        lines.push((
            operation.call_ns,
            format!(
                "{:>6}..{returned:<6} op {number} client {} zone {} attempts {}: {} -> {}",
                operation.call_ns / MS,
                operation.client,
                operation.zone + 1,
                operation.attempts,
                describe_action(&operation.action),
                found.unwrap_or_else(|| describe_outcome(operation)),
            ),
        ));
    }
    let ops = index_by_op_id(history);
    for (dot, effect) in causal.keys.get(key).into_iter().flatten() {
        let number = effect.op_id.and_then(|op_id| ops.get(&op_id));
        lines.push((
            effect.seen_ns,
            format!(
                "{:>6}         a replica applied write {dot}, sent by op {number:?}",
                effect.seen_ns / MS
            ),
        ));
    }
    lines.sort();
    let header = format!("history of key {key:?} (times in ms):");
    std::iter::once(header)
        .chain(lines.into_iter().map(|(_, line)| line))
        .collect()
}

pub(super) fn describe_action(action: &ClientAction) -> String {
    match action {
        ClientAction::Write {
            content,
            intent,
            ttl_ms,
            ..
        } => {
            let expires = if ttl_ms.is_some() { " expiring" } else { "" };
            let intent = match intent {
                WriteIntent::Blind => "blind".to_string(),
                WriteIntent::Context(context) => format!("context {}", format_context(context)),
                WriteIntent::Overwrite => "overwrite".to_string(),
                WriteIntent::IfAbsent => "if-absent".to_string(),
                WriteIntent::IfValue(_) => "if-value".to_string(),
                WriteIntent::IfWithin(_) => "if-within".to_string(),
                WriteIntent::BlindAfter(_) | WriteIntent::OverwriteAfter(_) => {
                    "after-failover".to_string()
                }
                WriteIntent::IfContext(context) => {
                    format!("if-context {}", format_context(context))
                }
            };
            format!("write{expires} {} {intent}", format_content(content))
        }
        ClientAction::Get { level, .. } => format!("get {level:?}"),
        ClientAction::Scan { level, .. } => format!("scan {level:?}"),
        ClientAction::Visit {
            level, zone, after, ..
        } => format!(
            "get in zone {} at read level {level:?}, in a session that has seen the writes up to {after:?}",
            zone + 1
        ),
    }
}

pub(super) fn describe_outcome(operation: &Operation) -> String {
    match operation.receipt() {
        Some(receipt) => {
            format!(
                "{}{} {}",
                receipt.dot,
                if receipt.repeated { " repeated" } else { "" },
                format_context(&receipt.context)
            )
        }
        None => operation.status().to_string(),
    }
}
