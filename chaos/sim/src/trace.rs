//! The trace of a run: every event in order, with its time and a hash of every message.
//!
//! Two runs of the same seed must produce identical bytes, and a test compares them. Nothing is
//! formatted unless tracing is enabled.
//!
//! Requests, responses and other postcard payloads are hashed in their encoded form. Changing the
//! types that represent them therefore leaves a trace unchanged, as long as the bytes stay the same.

use std::fmt::{self, Write as _};
use std::io::Write;

use meridian_core::api::peer_message::{
    AdmissionMessage, PeerMessage, RaftSnapshotMessage, ReplicationMessage,
};
use serde::Serialize;

use crate::rng::{Hash64, MS};
use crate::wire::encode;

/// The writer for the trace of a run. The default value has tracing disabled.
#[derive(Default)]
pub struct TraceWriter {
    out: Option<Box<dyn Write + Send>>,
    failed: bool,
    full_messages: bool,
}

impl TraceWriter {
    /// Creates a trace that is written to `out`. If `full_messages` is true, every message is
    /// written in full instead of as a hash.
    pub fn with_writer(out: Box<dyn Write + Send>, full_messages: bool) -> Self {
        Self {
            out: Some(out),
            failed: false,
            full_messages,
        }
    }

    /// Returns whether tracing is enabled. Check this before formatting an event.
    pub const fn is_enabled(&self) -> bool {
        self.out.is_some()
    }

    /// Writes one event as a line.
    pub fn record(&mut self, now_ns: u64, event: fmt::Arguments<'_>) {
        if let Some(out) = &mut self.out {
            let written = writeln!(out, "{:>10}.{:06} {event}", now_ns / MS, now_ns % MS);
            self.failed |= written.is_err();
        }
    }

    /// Formats a message as a short summary with a hash of its entire contents, or in full if
    /// `full_messages` is set.
    pub fn format_message(&self, message: &PeerMessage) -> String {
        if self.full_messages {
            return format!("{message:?}");
        }
        format!("{} #{:016x}", summarize(message), message_hash(message))
    }

    /// Formats a client's request or response as a hash, or in full if `full_messages` is set.
    pub fn format_payload(&self, payload: &(impl Serialize + fmt::Debug)) -> String {
        if self.full_messages {
            return format!("{payload:?}");
        }
        format!("#{:016x}", encoded_hash(payload))
    }

    /// Flushes the trace. Returns an error if any line could not be written.
    pub fn finish(mut self) -> Result<(), std::io::Error> {
        if let Some(out) = &mut self.out {
            out.flush()?;
        }
        if self.failed {
            Err(std::io::Error::other(
                "cannot write the complete trace file",
            ))
        } else {
            Ok(())
        }
    }
}

impl fmt::Debug for TraceWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace")
            .field("on", &self.is_enabled())
            .finish()
    }
}

/// Returns a hash of the entire contents of a message.
fn message_hash(message: &PeerMessage) -> u64 {
    match message {
        PeerMessage::Forward {
            id,
            deadline_ms,
            request,
        } => encoded_hash(&(id, deadline_ms, request)),
        PeerMessage::ForwardResponse { id, result } => encoded_hash(&(id, result)),
        PeerMessage::FastPath { group, message } => encoded_hash(&(group, message)),
        PeerMessage::Relayed(relayed) => {
            let inner = message_hash(&relayed.message);
            encoded_hash(&(relayed.from, relayed.to, relayed.can_relay_again, inner))
        }
        PeerMessage::Replication {
            from,
            to,
            reply_to,
            forwarded,
            body:
                ReplicationMessage::Effects {
                    incarnation,
                    first,
                    effects,
                    received,
                },
        } => encoded_hash(&(
            (from, to, reply_to, forwarded),
            (incarnation, first, effects, received),
        )),
        // These have no postcard form. The log entries and records in them are already bytes.
        PeerMessage::Raft { .. }
        | PeerMessage::Replication { .. }
        | PeerMessage::RaftSnapshot { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_) => debug_hash(message),
    }
}

fn encoded_hash(value: &impl Serialize) -> u64 {
    let mut hash = Hash64::default();
    hash.write_bytes(&encode(value));
    hash.finish()
}

/// Returns a hash of the value's entire `Debug` output.
fn debug_hash(value: &impl fmt::Debug) -> u64 {
    let mut hash = Hash64::default();
    // Writing into a hash never fails.
    if write!(hash, "{value:?}").is_err() {
        hash.write_u64(1);
    }
    hash.finish()
}

fn summarize(message: &PeerMessage) -> String {
    match message {
        PeerMessage::FastPath { group, message } => format!("fast-path {group} {:?}", message.body),
        PeerMessage::Raft { group, message } => format!(
            "raft {group} {:?} term={} index={} entries={} commit={} reject={}",
            message.msg_type(),
            message.term,
            message.index,
            message.entries.len(),
            message.commit,
            message.reject
        ),
        PeerMessage::Forward { id, .. } => format!("forward {}", id.0),
        PeerMessage::ForwardResponse { id, result } => {
            format!("forwarded {} ok={}", id.0, result.is_ok())
        }
        PeerMessage::Replication {
            from,
            to,
            forwarded: passed,
            body,
            ..
        } => {
            let shard = if from.shard == to.shard {
                to.shard.0.to_string()
            } else {
                format!("{}->{}", from.shard.0, to.shard.0)
            };
            format!(
                "replication shard={shard} {}@{}->{}@{} passed={passed} {}",
                from.keyspace,
                from.zone,
                to.keyspace,
                to.zone,
                summarize_replication(body)
            )
        }
        PeerMessage::RaftSnapshot { group, body } => {
            format!("snapshot {group} {}", summarize_snapshot(body))
        }
        PeerMessage::Pulse(_) => "pulse".to_string(),
        PeerMessage::Admission(AdmissionMessage::Hello { .. }) => "hello".to_string(),
        PeerMessage::Admission(AdmissionMessage::HelloResponse { .. }) => "known".to_string(),
        PeerMessage::Relayed(relayed) => {
            let (from, to) = (relayed.from, relayed.to);
            format!("detour {from}->{to} {}", summarize(&relayed.message))
        }
    }
}

fn summarize_replication(body: &ReplicationMessage) -> String {
    match body {
        ReplicationMessage::Subscribe {
            received, rewind, ..
        } => format!("subscribe rewind={rewind} {received:?}"),
        ReplicationMessage::Effects {
            incarnation,
            first,
            effects,
            ..
        } => {
            format!("effects {incarnation}:{first}+{}", effects.len())
        }
        ReplicationMessage::NeedsAntiEntropy => "must-compare".to_string(),
        ReplicationMessage::AntiEntropyOpen { session } => format!("compare-open {session}"),
        ReplicationMessage::AntiEntropyOpened { session, .. } => {
            format!("compare-opened {session}")
        }
        ReplicationMessage::AntiEntropyHashes { session, .. } => {
            format!("compare-hashes {session}")
        }
        ReplicationMessage::AntiEntropyRanges {
            session, ranges, ..
        } => format!("compare-ranges {session} {}", ranges.len()),
        ReplicationMessage::AntiEntropyFetch { session, .. } => format!("compare-fetch {session}"),
        ReplicationMessage::AntiEntropyStates {
            session, states, ..
        } => format!("compare-states {session} {}", states.len()),
        ReplicationMessage::AntiEntropyCompareKeys { session, ranges } => {
            format!("compare-keys {session} {}", ranges.len())
        }
        ReplicationMessage::AntiEntropyDifferences {
            session,
            differences,
            ..
        } => {
            format!("compare-differences {session} {}", differences.len())
        }
        ReplicationMessage::AntiEntropyCopyKeys { session, .. } => format!("copy-keys {session}"),
        ReplicationMessage::AntiEntropyCopied {
            session,
            plain,
            others,
        } => format!(
            "copied-keys {session} {} {}",
            plain.len(),
            others.states.len()
        ),
        ReplicationMessage::AntiEntropyFetchOpIds { session, .. } => {
            format!("compare-recall {session}")
        }
        ReplicationMessage::AntiEntropyOpIds {
            session,
            operations,
            ..
        } => format!("compare-recalled {session} {}", operations.len()),
        ReplicationMessage::CheckTombstones { tombstones, .. } => {
            format!("check-tombstones {}", tombstones.len())
        }
        ReplicationMessage::AntiEntropyLost { session } => format!("compare-lost {session}"),
    }
}

fn summarize_snapshot(body: &RaftSnapshotMessage) -> String {
    match body {
        RaftSnapshotMessage::Fetch { snapshot, .. } => format!("fetch {snapshot}"),
        RaftSnapshotMessage::Page {
            snapshot,
            records,
            done,
            ..
        } => format!("page {snapshot} bytes={} done={done}", records.len()),
        RaftSnapshotMessage::Lost { snapshot } => format!("lost {snapshot}"),
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::api::request::{ControlRequest, Request};
    use meridian_core::ids::RequestId;

    use super::*;

    #[test]
    fn payload_hash_depends_on_the_bytes_and_not_on_the_type() {
        let trace = TraceWriter::default();
        let delete =
            |name: &str| Request::Control(ControlRequest::KeyspaceDelete { name: name.into() });
        let forward = |request| PeerMessage::Forward {
            id: RequestId(1),
            deadline_ms: 2,
            request: Box::new(request),
        };

        assert_eq!(
            trace.format_payload(&delete("a")),
            trace.format_payload(&(5_u8, "a"))
        );
        assert_eq!(
            message_hash(&forward(delete("a"))),
            encoded_hash(&(1_u8, 2_u8, 5_u8, "a"))
        );
        assert_ne!(
            message_hash(&forward(delete("a"))),
            message_hash(&forward(delete("b")))
        );
    }
}
