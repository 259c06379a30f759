//! The history of client requests and their responses, in the order in which the operations were
//! invoked.
//!
//! An operation with an unknown outcome keeps the status `info` forever, because it may take effect
//! at any later time, or never. It is never dropped from the history, and never treated as a
//! failure.

use std::io::Write;

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet, VersionVector};
use meridian_core::Error;
use meridian_core::api::request::{ReadLevel, ReadResult, Receipt};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use serde::Serialize;

use crate::key_prefixes::COUNTER_PREFIX;
use crate::transact::program::is_transactional;

/// The request of a client operation.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientAction {
    /// A put or delete.
    Write {
        /// The key to write.
        key: Bytes,
        /// The value, or a tombstone.
        content: Content,
        /// Which existing versions the write replaces.
        intent: WriteIntent,
        /// The op id of the write, which is the same for all attempts.
        op_id: OpId,
        /// The TTL, counted from the timestamp of the write.
        ttl_ms: Option<u64>,
    },
    /// A read of one key.
    Get {
        /// The key to read.
        key: Bytes,
        /// The consistency level of the read.
        level: ReadLevel,
    },
    /// A read of a range of keys in one shard.
    Scan {
        /// The shard to scan.
        shard: u16,
        /// The first key of the range.
        from: Bytes,
        /// The consistency level of the scan.
        level: ReadLevel,
    },
    /// A read of one key in a zone that the client has moved to. The read carries the client's
    /// read-your-writes session token.
    Visit {
        /// The key to read.
        key: Bytes,
        /// The zero-based index of the visited zone.
        zone: usize,
        /// The consistency level of the read, usually `Session`, `Bounded` or `Zones`.
        level: ReadLevel,
        /// The writes to the key's shard that the client has made or read in its read-your-writes
        /// session.
        after: VersionVector,
        /// The index in the run's operation history of the first operation of the client's
        /// read-your-writes session.
        since: usize,
    },
}

impl ClientAction {
    /// Returns the target zone of a `Visit` (a read by a client that has moved to that zone), or
    /// `None` for other actions.
    pub const fn visited_zone(&self) -> Option<usize> {
        match self {
            Self::Visit { zone, .. } => Some(*zone),
            Self::Write { .. } | Self::Get { .. } | Self::Scan { .. } => None,
        }
    }
}

/// The result of a client operation.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationOutcome {
    /// The outcome is unknown: the operation is still running, or never received a definite
    /// response.
    Info,
    /// The write took effect.
    Written(Receipt),
    /// The read returned this result.
    Read(ReadResult),
    /// The operation failed and definitely had no effect.
    Fail(Error),
}

/// One client operation with its timing and outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The index of the client among the clients of all zones.
    pub client: usize,
    /// The zero-based index of the client's zone.
    pub zone: usize,
    /// The time at which the first attempt was sent.
    pub call_ns: u64,
    /// The time at which the attempt that received the response was sent. Checkers may use it as
    /// the start of a read, because the read's earlier attempts had no effect.
    pub attempt_ns: u64,
    /// The time at which the client received the response or gave up.
    pub return_ns: Option<u64>,
    /// The number of attempts made.
    pub attempts: u32,
    /// The id of the keyspace that the last attempt went to, as the receiving node resolved it from
    /// the keyspace name.
    pub keyspace: KeyspaceId,
    /// The read or write that the client requested.
    pub action: ClientAction,
    /// The result that the client received, or `Info` if it is unknown.
    pub outcome: OperationOutcome,
}

impl Operation {
    /// Returns the key of a write or of a single-key read, or `None` for a scan.
    pub const fn key(&self) -> Option<&Bytes> {
        match &self.action {
            ClientAction::Write { key, .. }
            | ClientAction::Get { key, .. }
            | ClientAction::Visit { key, .. } => Some(key),
            ClientAction::Scan { .. } => None,
        }
    }

    /// Returns the receipt if the operation is a write that succeeded.
    pub const fn receipt(&self) -> Option<&Receipt> {
        match &self.outcome {
            OperationOutcome::Written(receipt) => Some(receipt),
            OperationOutcome::Info | OperationOutcome::Read(_) | OperationOutcome::Fail(_) => None,
        }
    }

    /// Returns the keys that the operation read, each with its sibling set.
    ///
    /// The keys of transactions, counters and maps are omitted from scans. Transactional keys are
    /// checked through the reads of the transactions instead.
    pub fn keys_read(&self) -> Vec<(&Bytes, &SiblingSet)> {
        match (&self.action, &self.outcome) {
            (ClientAction::Get { key, .. }, OperationOutcome::Read(ReadResult::Key(set))) => {
                vec![(key, set)]
            }
            (ClientAction::Scan { .. }, OperationOutcome::Read(ReadResult::Page { keys, .. })) => {
                let checked = keys
                    .iter()
                    .filter(|(key, _)| !is_transactional(key) && !key.starts_with(COUNTER_PREFIX));
                checked.map(|(key, set)| (key, set)).collect()
            }
            // The checker of read levels checks the result of a `Visit`.
            (
                ClientAction::Write { .. }
                | ClientAction::Get { .. }
                | ClientAction::Scan { .. }
                | ClientAction::Visit { .. },
                _,
            ) => Vec::new(),
        }
    }

    /// Returns the read level, or `None` for a write.
    pub const fn level(&self) -> Option<ReadLevel> {
        match &self.action {
            ClientAction::Get { level, .. }
            | ClientAction::Scan { level, .. }
            | ClientAction::Visit { level, .. } => Some(*level),
            ClientAction::Write { .. } => None,
        }
    }

    /// Returns the status of the operation: `ok`, `fail`, or `info` if its outcome is unknown.
    pub const fn status(&self) -> &'static str {
        match &self.outcome {
            OperationOutcome::Info => "info",
            OperationOutcome::Written(_) | OperationOutcome::Read(_) => "ok",
            OperationOutcome::Fail(_) => "fail",
        }
    }
}

/// All operations that the key-value clients invoked in a simulation run, with their outcomes.
#[derive(Clone, Debug, Default)]
pub struct OperationHistory {
    /// The operations, in the order in which their first attempts were sent.
    pub operations: Vec<Operation>,
}

/// The JSON form of an operation. Each one is written as one line.
#[derive(Debug, Serialize)]
struct OperationJson {
    client: usize,
    zone: usize,
    op: &'static str,
    key: String,
    value: Option<String>,
    op_id: Option<String>,
    level: Option<&'static str>,
    call_ns: u64,
    return_ns: Option<u64>,
    attempts: u32,
    status: &'static str,
    output: Option<String>,
}

impl OperationHistory {
    /// Writes every operation as a line of JSON.
    pub fn write(&self, out: &mut dyn Write) -> std::io::Result<()> {
        for operation in &self.operations {
            let line = serde_json::to_string(&OperationJson::from_operation(operation))?;
            writeln!(out, "{line}")?;
        }
        out.flush()
    }
}

impl OperationJson {
    fn from_operation(operation: &Operation) -> Self {
        let (key, value, op_id) = match &operation.action {
            ClientAction::Write {
                key,
                content,
                op_id,
                ..
            } => (
                lossy_text(key),
                content.value().map(lossy_text),
                Some(op_id.to_string()),
            ),
            ClientAction::Get { key, .. } | ClientAction::Visit { key, .. } => {
                (lossy_text(key), None, None)
            }
            ClientAction::Scan { shard, from, .. } => {
                (format!("{shard}/{}", lossy_text(from)), None, None)
            }
        };
        Self {
            client: operation.client,
            zone: operation.zone,
            op: action_name(&operation.action),
            key,
            value,
            op_id,
            level: operation.level().map(level_name),
            call_ns: operation.call_ns,
            return_ns: operation.return_ns,
            attempts: operation.attempts,
            status: operation.status(),
            output: format_output(operation),
        }
    }
}

fn lossy_text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the name of a read level, as used in reports.
pub const fn level_name(level: ReadLevel) -> &'static str {
    match level {
        ReadLevel::Linearizable => "linearizable",
        ReadLevel::Eventual => "eventual",
        ReadLevel::View { .. } => "view",
        ReadLevel::Session => "session",
        ReadLevel::Bounded { .. } => "bounded",
        ReadLevel::Zones { .. } => "zones",
        ReadLevel::Mirror { .. } => "mirror",
    }
}

/// Returns the name of an action, as used in reports, such as `put` or `get`.
pub const fn action_name(action: &ClientAction) -> &'static str {
    match action {
        ClientAction::Write {
            content: Content::Tombstone,
            intent: WriteIntent::Blind,
            ..
        } => "delete",
        ClientAction::Write {
            content: Content::Tombstone,
            ..
        } => "delete-context",
        ClientAction::Write { intent, .. } => match intent {
            WriteIntent::Blind => "put",
            WriteIntent::Context(_) => "put-context",
            WriteIntent::Overwrite => "overwrite",
            WriteIntent::IfAbsent => "put-if-absent",
            WriteIntent::IfContext(_) => "put-if-context",
            WriteIntent::IfValue(_) => "put-if-value",
            WriteIntent::IfWithin(_) => "add-if-within",
            WriteIntent::BlindAfter(_) | WriteIntent::OverwriteAfter(_) => "write-after-failover",
        },
        ClientAction::Get { .. } => "get",
        ClientAction::Scan { .. } => "scan",
        ClientAction::Visit { .. } => "visit",
    }
}

fn format_output(operation: &Operation) -> Option<String> {
    match &operation.outcome {
        OperationOutcome::Info => None,
        OperationOutcome::Written(receipt) => {
            let repeated = if receipt.repeated { " repeated" } else { "" };
            Some(format!(
                "{}{repeated} {}",
                receipt.dot,
                format_context(&receipt.context)
            ))
        }
        OperationOutcome::Read(
            ReadResult::Digest(_)
            | ReadResult::DigestPage(..)
            | ReadResult::Count(_)
            | ReadResult::Invalidation(_)
            | ReadResult::Changes(_)
            | ReadResult::StampedKey { .. }
            | ReadResult::Range { .. }
            | ReadResult::Validated(_)
            | ReadResult::Leases(_)
            | ReadResult::LeasePage(_)
            | ReadResult::BackupDelta(_)
            | ReadResult::RecoveredWrites { .. }
            | ReadResult::Mirrored(..),
        ) => None,
        OperationOutcome::Read(ReadResult::Annotated(annotated)) => {
            let ReadResult::Key(set) = &annotated.result else {
                return None;
            };
            Some(format!("{} age {:?} ms", format_set(set), annotated.age_ms))
        }
        OperationOutcome::Read(ReadResult::Key(_) | ReadResult::Page { .. }) => {
            let sets = operation.keys_read();
            Some(
                sets.iter()
                    .map(|(key, set)| format!("{}={}", lossy_text(key), format_set(set)))
                    .collect::<Vec<_>>()
                    .join("; "),
            )
        }
        OperationOutcome::Fail(error) => Some(error.to_string()),
    }
}

/// Formats a sibling set as one short line.
pub fn format_set(set: &SiblingSet) -> String {
    let siblings: Vec<String> = set
        .siblings()
        .iter()
        .map(|sibling| format!("{}:{}", sibling.dot, format_content(&sibling.content)))
        .collect();
    format!(
        "[{}] {}",
        siblings.join(", "),
        format_context(set.context())
    )
}

/// Formats a value without its padding, or a tombstone as `deleted`.
pub fn format_content(content: &Content) -> String {
    match content {
        Content::Value(value) => String::from_utf8_lossy(value)
            .trim_end_matches('.')
            .to_string(),
        Content::Tombstone => "deleted".to_string(),
        Content::Counter(_)
        | Content::CounterExpired(_)
        | Content::ValueWithReset(..)
        | Content::TombstoneWithReset(_)
        | Content::Add(_)
        | Content::AddAndExpire(_)
        | Content::SetExpiry
        | Content::TtlChange(_)
        | Content::Fields(_)
        | Content::Members(_)
        | Content::Map(_)
        | Content::Clear(_)
        | Content::Nothing => format!("{content:?}"),
    }
}

/// Formats a causal context as one short line.
pub fn format_context(context: &meridian_causal::CausalContext) -> String {
    let entries = context
        .vector()
        .iter()
        .map(|(incarnation, counter)| format!("{incarnation}:..{counter}"));
    let dots = context.dots().iter().map(ToString::to_string);
    format!("{{{}}}", entries.chain(dots).collect::<Vec<_>>().join(" "))
}
