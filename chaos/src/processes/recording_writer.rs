//! Writers that record the outcome of each write while faults occur.
//! Each writer uses one zone. It repeatedly overwrites its own keys, and occasionally writes a
//! contended key that all writers share.
//!
//! Each write passes a causal context. On its own keys, a writer passes the context of its last
//! acknowledged write without reading. After an unknown outcome it reads the key first. On a
//! contended key it always reads first, and replaces all values that it read.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::{Context, Effect, ReadOptions, Versions, WriteOptions};

use super::acked_writes::{ObservedSibling, WriteAttempt, WriteOutcome};
use crate::workloads::WorkloadSession;

/// The number of its own keys that each writer cycles through.
const OWN_KEYS: u64 = 25;
/// The number of keys that all writers share.
const CONTENDED_KEYS: u64 = 20;
/// One in this many writes goes to a key that all writers share.
const CONTENDED_EVERY: u64 = 5;
/// The pause after a failed operation, because the zone's node may be down.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// The values that the next write of a key replaces, and the causal context that identifies them to
/// the store.
struct KeyCausalContext {
    context: Context,
    values: Vec<String>,
}

/// A client that writes unique values with causal contexts, and records the outcome of each write.
pub(crate) struct RecordingWriter {
    name: String,
    contexts: BTreeMap<String, KeyCausalContext>,
    attempts: Vec<WriteAttempt>,
    sequence: u64,
    /// Provides the client and the rate limit, and records the latency and result of each operation.
    session: WorkloadSession,
}

impl RecordingWriter {
    /// Creates a writer whose values start with `name`.
    pub(crate) const fn new(name: String, session: WorkloadSession) -> Self {
        Self {
            name,
            contexts: BTreeMap::new(),
            attempts: Vec::new(),
            sequence: 0,
            session,
        }
    }

    /// Writes until the session stops, and returns all attempted writes.
    pub(crate) async fn run(mut self) -> Vec<WriteAttempt> {
        while !self.session.is_stopped() {
            self.sequence += 1;
            let number = self.sequence;
            let key = if number.is_multiple_of(CONTENDED_EVERY) {
                format!("contended-{}", number / CONTENDED_EVERY % CONTENDED_KEYS)
            } else {
                format!("own-{}-{}", self.name, number % OWN_KEYS)
            };
            let start_ns = self.session.now_ns();
            if !self.write(key, number).await {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            self.session.pace(start_ns).await;
        }
        self.attempts
    }

    /// Returns the values that the next write of `key` replaces, with the causal context that
    /// identifies them. Uses the result of the previous write if there is one, and otherwise reads
    /// the key. Returns `None` if the read fails.
    async fn take_or_read_context(&mut self, key: &str) -> Option<KeyCausalContext> {
        if let Some(known) = self.contexts.remove(key) {
            return Some(known);
        }
        let call_ns = self.session.now_ns();
        let read = self
            .session
            .client
            .get(key.to_owned(), &ReadOptions::default())
            .await;
        self.session
            .record_sample(false, call_ns, read.as_ref().map(Versions::in_conflict));
        let versions = read.ok()?;
        let values = observed_siblings(&versions)
            .into_iter()
            .map(|sibling| sibling.value)
            .collect();
        Some(KeyCausalContext {
            context: versions.context,
            values,
        })
    }

    /// Writes `key` once and records the attempt. Returns whether the write was acknowledged.
    async fn write(&mut self, key: String, number: u64) -> bool {
        let Some(KeyCausalContext { context, values }) = self.take_or_read_context(&key).await
        else {
            return false;
        };
        let value = format!("{}:{number}", self.name);
        let call_ns = self.session.now_ns();
        let written = self
            .session
            .client
            .put(
                key.clone(),
                value.clone(),
                &WriteOptions::replacing(context),
            )
            .await;
        self.session
            .record_sample(true, call_ns, written.as_ref().map(|_written| false));
        let times_ns = Some((call_ns, self.session.now_ns()));
        let outcome = match written {
            Ok(written) => {
                if key.starts_with("own-") {
                    let known = KeyCausalContext {
                        context: written.context,
                        values: vec![value.clone()],
                    };
                    self.contexts.insert(key.clone(), known);
                }
                WriteOutcome::Acknowledged(written.receipt.dot)
            }
            Err(error) => match error.effect() {
                Effect::None => WriteOutcome::Rejected,
                Effect::Unknown | Effect::Applied => WriteOutcome::Unknown,
            },
        };
        let acknowledged = matches!(outcome, WriteOutcome::Acknowledged(_));
        self.attempts.push(WriteAttempt {
            key,
            value,
            replaces: values,
            outcome,
            times_ns,
        });
        acknowledged
    }
}

/// Converts the siblings of a key to the form that `WriteLedger::check` compares with the recorded
/// writes.
pub(super) fn observed_siblings(versions: &Versions) -> Vec<ObservedSibling> {
    let siblings = versions.siblings.iter().map(|sibling| ObservedSibling {
        value: String::from_utf8_lossy(&sibling.value).into_owned(),
        dot: sibling.dot.clone(),
    });
    siblings.collect()
}
