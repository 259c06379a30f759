//! The writers of the kill experiment. Each writer uses one zone. It repeatedly overwrites its own
//! keys, and occasionally writes a contended key that all writers share.
//!
//! On its own keys, a writer passes the context of its last acknowledged write without reading.
//! After an unknown outcome it reads the key first. On a contended key it always reads first, and
//! replaces all values that it read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_client::{Client, Context, Effect, ReadOptions, Versions, WriteOptions};

use super::ledger::{Attempt, Held, Told};
use crate::drive::Session;

/// The number of its own keys that each writer cycles through.
const OWN_KEYS: u64 = 25;
/// The number of keys that all writers share.
const CONTENDED_KEYS: u64 = 20;
/// One in this many writes goes to a contended key.
const CONTENDED_EVERY: u64 = 5;
/// The pause after a failed operation, because the zone's node may be down.
const PAUSE: Duration = Duration::from_millis(20);

/// The context that the next write of a key passes, and the values that this context covers.
struct Chain {
    context: Context,
    values: Vec<String>,
}

/// A client that writes unique values with causal contexts, and records the outcome of each write.
pub(crate) struct Writer {
    name: String,
    client: Client,
    stop: Arc<AtomicBool>,
    chains: BTreeMap<String, Chain>,
    attempts: Vec<Attempt>,
    written: u64,
    /// The session in which the writer records a sample for each operation, if it has one.
    session: Option<Session>,
}

impl Writer {
    /// Creates a writer whose values start with `name`.
    pub(super) fn new(name: String, client: Client, stop: Arc<AtomicBool>) -> Self {
        Self {
            name,
            client,
            stop,
            chains: BTreeMap::new(),
            attempts: Vec::new(),
            written: 0,
            session: None,
        }
    }

    /// Creates a writer that uses the client of `session`, follows its rate limit, and records
    /// samples in it.
    pub(crate) fn of(name: String, session: Session, stop: Arc<AtomicBool>) -> Self {
        Self {
            session: Some(session.clone()),
            ..Self::new(name, session.client, stop)
        }
    }

    /// Writes until the stop flag is set, and returns all attempted writes.
    pub(crate) async fn run(mut self) -> Vec<Attempt> {
        while !self.stop.load(Ordering::Relaxed) {
            self.written += 1;
            let number = self.written;
            let key = if number.is_multiple_of(CONTENDED_EVERY) {
                format!("contended-{}", number / CONTENDED_EVERY % CONTENDED_KEYS)
            } else {
                format!("own-{}-{}", self.name, number % OWN_KEYS)
            };
            let begun_ns = self.session.as_ref().map(Session::now_ns);
            if !self.write(key, number).await {
                tokio::time::sleep(PAUSE).await;
            }
            if let Some((session, begun_ns)) = self.session.as_ref().zip(begun_ns) {
                session.pace(begun_ns).await;
            }
        }
        self.attempts
    }

    /// Returns the context and the values that the next write of `key` replaces. Uses the result of
    /// the previous write if there is one, and otherwise reads the key. Returns `None` if the read
    /// fails.
    async fn chain(&mut self, key: &str) -> Option<Chain> {
        if let Some(chain) = self.chains.remove(key) {
            return Some(chain);
        }
        let call_ns = self.session.as_ref().map(Session::now_ns);
        let read = self
            .client
            .get(key.to_owned(), &ReadOptions::default())
            .await;
        if let Some((session, call_ns)) = self.session.as_ref().zip(call_ns) {
            session.tried(false, call_ns, read.as_ref().map(Versions::in_conflict));
        }
        let versions = read.ok()?;
        let values = held(&versions)
            .into_iter()
            .map(|sibling| sibling.value)
            .collect();
        Some(Chain {
            context: versions.context,
            values,
        })
    }

    /// Writes `key` once and records the attempt. Returns whether the write was acknowledged.
    async fn write(&mut self, key: String, number: u64) -> bool {
        let Some(Chain { context, values }) = self.chain(&key).await else {
            return false;
        };
        let value = format!("{}:{number}", self.name);
        let call_ns = self.session.as_ref().map(Session::now_ns);
        let written = self
            .client
            .put(
                key.clone(),
                value.clone(),
                &WriteOptions::replacing(context),
            )
            .await;
        let times_ns = self
            .session
            .as_ref()
            .zip(call_ns)
            .map(|(session, call_ns)| {
                session.tried(true, call_ns, written.as_ref().map(|_written| false));
                (call_ns, session.now_ns())
            });
        let told = match written {
            Ok(written) => {
                if key.starts_with("own-") {
                    let chain = Chain {
                        context: written.context,
                        values: vec![value.clone()],
                    };
                    self.chains.insert(key.clone(), chain);
                }
                Told::Acknowledged(written.receipt.dot)
            }
            Err(error) => match error.effect() {
                Effect::None => Told::Refused,
                Effect::Unknown | Effect::Applied => Told::Unknown,
            },
        };
        let acknowledged = matches!(told, Told::Acknowledged(_));
        self.attempts.push(Attempt {
            key,
            value,
            replaces: values,
            told,
            times_ns,
        });
        acknowledged
    }
}

/// Converts the siblings of a key to the form that the ledger checks.
pub(super) fn held(versions: &Versions) -> Vec<Held> {
    let siblings = versions.siblings.iter().map(|sibling| Held {
        value: String::from_utf8_lossy(&sibling.value).into_owned(),
        dot: sibling.dot.clone(),
    });
    siblings.collect()
}
