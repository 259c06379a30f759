//! Builds the causal history of each key: the writes that took effect, the versions that each write
//! replaced, and the versions that each read returned.
//!
//! If a write carried a context, the request determines which versions it replaced. Without a
//! context the store decides, and the receipt reports the decision. If the client never received
//! that receipt, the write *may* have replaced any version that existed. Such a write can explain
//! why a version is missing, but never proves that a remaining version should have been removed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Dot, OpId};
use meridian_core::api::request::ReadLevel;
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::bits::Bits;
use super::dots::Seen;
use super::key::{KeyHistory, ReadFact, WriteFact, may_be_tombstone, row};
use crate::sim::history::{
    Action, History, Operation, Outcome, show_content, show_context, show_set,
};
use crate::sim::rng::MS;
use crate::sim::violation::Violation;

/// A write that took effect in at least one group.
#[derive(Clone, Debug)]
struct Effect {
    op_id: Option<OpId>,
    seen_ns: u64,
    /// The keyspace of the first group that reported the write, which is the group that accepted
    /// it.
    origin: KeyspaceId,
    /// The shard and the index of the write in that group's log.
    place: (ShardId, u64),
}

/// The effects applied to every key, from which the per-key histories are built.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    keys: BTreeMap<Bytes, BTreeMap<Dot, Effect>>,
}

impl Evidence {
    /// Records an effect, unless a group has already reported it.
    pub(super) fn effect(&mut self, now: u64, seen: Seen) {
        let effects = self.keys.entry(seen.key).or_default();
        effects.entry(seen.dot).or_insert(Effect {
            op_id: seen.op_id,
            seen_ns: now,
            origin: seen.group.keyspace,
            place: (seen.group.shard, seen.index),
        });
    }

    /// Returns whether the write `dot` to `key` has been recorded.
    pub(super) fn knows(&self, key: &Bytes, dot: Dot) -> bool {
        let effects = self.keys.get(key);
        effects.is_some_and(|effects| effects.contains_key(&dot))
    }

    /// Builds the history of every key that was written or read.
    pub(super) fn keys<'a>(
        &self,
        history: &'a History,
        at_ns: u64,
    ) -> Result<Vec<KeyHistory<'a>>, Box<Violation>> {
        let mut by_key: BTreeMap<Bytes, KeyHistory<'a>> = BTreeMap::new();
        let ops = op_index(history);
        for (name, effects) in &self.keys {
            let writes = self.writes(history, name, effects, &ops, at_ns)?;
            by_key.insert(name.clone(), KeyHistory::new(name.clone(), writes));
        }
        for (number, operation) in history.operations.iter().enumerate() {
            if let (Some(key), Some(receipt)) = (operation.key(), operation.receipt()) {
                let known = self
                    .keys
                    .get(key)
                    .is_some_and(|effects| effects.contains_key(&receipt.dot));
                if !known {
                    return Err(Violation::new(
                        "durability",
                        at_ns,
                        format!("operation {number} on key {key:?} was acknowledged as write {}, but no Raft group \
                         applied that write", receipt.dot),
                    )
                    .with(describe_key(history, self, key)));
                }
            }
            for (key, set) in operation.found() {
                let entry = by_key.entry(key.clone());
                let key = entry.or_insert_with(|| KeyHistory::new(key.clone(), Vec::new()));
                add_read(key, number, operation, set);
            }
        }
        Ok(by_key.into_values().collect())
    }

    fn writes<'a>(
        &self,
        history: &'a History,
        name: &Bytes,
        effects: &BTreeMap<Dot, Effect>,
        ops: &BTreeMap<OpId, usize>,
        at_ns: u64,
    ) -> Result<Vec<WriteFact<'a>>, Box<Violation>> {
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
                        "write {dot} to key {name:?} has op id (idempotency key) {:?}, which no client sent",
                        effect.op_id
                    ),
                )
                .with(describe_key(history, self, name)));
            };
            let Action::Write {
                content,
                intent,
                op_id,
                ttl_ms,
                ..
            } = &operation.action
            else {
                continue;
            };
            if let Outcome::Fail(error) = &operation.outcome {
                return Err(Violation::new(
                    "effects",
                    at_ns,
                    format!("operation {number} on key {name:?} was applied as write {dot}, although it was rejected with: {error}"),
                )
                .with(describe_key(history, self, name)));
            }
            let receipt = operation.receipt().filter(|receipt| receipt.dot == *dot);
            writes.push(WriteFact {
                dot: *dot,
                number,
                op_id: *op_id,
                content,
                expires: ttl_ms.is_some(),
                intent,
                call_ns: operation.call_ns,
                seen_ns: effect.seen_ns,
                origin: effect.origin,
                place: effect.place,
                acked_ns: receipt.and(operation.return_ns),
                replaced: None,
                possible: Bits::new(dots.len()),
            });
        }
        fill_rows(history, &dots, &mut writes);
        Ok(writes)
    }
}

fn op_index(history: &History) -> BTreeMap<OpId, usize> {
    let writes = history
        .operations
        .iter()
        .enumerate()
        .filter_map(|(number, operation)| match &operation.action {
            Action::Write { op_id, .. } => Some((*op_id, number)),
            Action::Get { .. } | Action::Scan { .. } | Action::Visit { .. } => None,
        });
    writes.collect()
}

/// Computes the sets of writes that each write certainly and possibly replaced. The sets contain
/// positions in the key's sorted list of dots.
fn fill_rows(history: &History, dots: &[Dot], writes: &mut [WriteFact<'_>]) {
    let tombstones = places(writes, may_be_tombstone);
    let seen: Vec<u64> = writes.iter().map(|write| write.seen_ns).collect();
    for (place, write) in writes.iter_mut().enumerate() {
        let receipt = history
            .operations
            .get(write.number)
            .and_then(Operation::receipt);
        // The response to a retry may come from a zone that received the write only by replication,
        // and so does not know which versions it replaced.
        let receipt = receipt.filter(|receipt| receipt.dot == write.dot && !receipt.repeated);
        let told = receipt.map(|receipt| row(dots, &receipt.context));
        let mut known = match write.intent {
            WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
                Some(row(dots, context))
            }
            WriteIntent::Blind
            | WriteIntent::Overwrite
            | WriteIntent::IfAbsent
            | WriteIntent::IfValue(_) => told.clone(),
        };
        if let Some(known) = &mut known {
            known.remove(place);
        }
        let mut possible = known.clone().unwrap_or_else(|| Bits::new(dots.len()));
        // A write to a key that has only tombstones also replaces them, regardless of its context.
        // For a write without a context, only the store knows which versions it replaced.
        let earlier = |other: &usize| seen.get(*other).is_some_and(|at| *at <= write.seen_ns);
        let unknown = known.is_none();
        let may = (0..dots.len())
            .filter(earlier)
            .filter(|other| unknown || tombstones.has(*other));
        may.for_each(|other| possible.insert(other));
        possible.remove(place);
        write.replaced = known;
        write.possible = possible;
    }
}

fn places(writes: &[WriteFact<'_>], which: impl Fn(&WriteFact<'_>) -> bool) -> Bits {
    let mut bits = Bits::new(writes.len());
    writes
        .iter()
        .enumerate()
        .filter(|(_, write)| which(write))
        .for_each(|(place, _)| bits.insert(place));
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
    let (mut held, mut live) = (key.none(), key.none());
    let mut unknown = None;
    for sibling in set.siblings() {
        match key.dots.binary_search(&sibling.dot) {
            Ok(place) => {
                held.insert(place);
                if sibling.content.value().is_some() {
                    live.insert(place);
                }
            }
            Err(_) => unknown = Some(sibling.dot),
        }
    }
    key.reads.push(ReadFact {
        number,
        zone: operation.zone,
        keyspace: operation.keyspace,
        eventual: operation.level() == Some(ReadLevel::Eventual),
        linearizable: operation.level() == Some(ReadLevel::Linearizable),
        call_ns: operation.attempt_ns,
        return_ns,
        covered: row(&key.dots, set.context()),
        held,
        live,
        unknown,
        wrong: set
            .siblings()
            .iter()
            .find(|s| !key.says(s.dot, &s.content))
            .map(|s| s.dot),
    });
}

/// Returns all operations and effects on a key as lines of text, in time order.
pub(super) fn describe_key(history: &History, evidence: &Evidence, key: &Bytes) -> Vec<String> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        let found = operation
            .found()
            .into_iter()
            .find(|(name, _)| *name == key)
            .map(|(_, set)| show_set(set));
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
    let ops = op_index(history);
    for (dot, effect) in evidence.keys.get(key).into_iter().flatten() {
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

pub(super) fn describe_action(action: &Action) -> String {
    match action {
        Action::Write {
            content,
            intent,
            ttl_ms,
            ..
        } => {
            let expires = if ttl_ms.is_some() { " expiring" } else { "" };
            let intent = match intent {
                WriteIntent::Blind => "blind".to_string(),
                WriteIntent::Context(context) => format!("context {}", show_context(context)),
                WriteIntent::Overwrite => "overwrite".to_string(),
                WriteIntent::IfAbsent => "if-absent".to_string(),
                WriteIntent::IfValue(_) => "if-value".to_string(),
                WriteIntent::IfContext(context) => format!("if-context {}", show_context(context)),
            };
            format!("write{expires} {} {intent}", show_content(content))
        }
        Action::Get { level, .. } => format!("get {level:?}"),
        Action::Scan { level, .. } => format!("scan {level:?}"),
        Action::Visit {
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
                show_context(&receipt.context)
            )
        }
        None => operation.status().to_string(),
    }
}
