//! The operations of the Redis workload, and the clients that send them.
//!
//! Each operation increments its own key, so the final value of that key is the number of times
//! that the operation took effect.

use rand::Rng as _;

use super::client::RedisClient;

/// The key that all operations of [`RedisOperationKind::SharedScript`] increment.
pub(super) const SHARED_KEY: &str = "shared";

const TRANSFER_SCRIPT: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";
const SHARED_COUNTER_SCRIPT: &str =
    "redis.call('INCR', 'shared') return redis.call('INCR', KEYS[1])";

/// The longest pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 300;

/// The Redis command, transaction or script that an operation sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RedisOperationKind {
    Increment,
    /// A `MULTI` transaction that decrements one key and increments another. The keys are usually
    /// in different shards.
    MultiTransfer,
    /// A Lua script that decrements one key and increments another, like `MultiTransfer`.
    ScriptTransfer,
    /// A Lua script that increments both its own key and [`SHARED_KEY`], and therefore conflicts
    /// with other operations of this kind.
    SharedScript,
}

/// What an operation's reply says about whether the operation took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplyOutcome {
    Acknowledged,
    /// The reply was `UNAVAILABLE` or `CONTENDED`, so the operation had no effect.
    NoEffect,
    /// The reply was `UNKNOWN`, or the connection was lost.
    Unknown,
    /// Any other reply, such as an error that this workload must never cause.
    Unexpected,
}

impl ReplyOutcome {
    /// Classifies a reply that is not the expected success. `None` is a lost connection.
    pub(super) fn of_failure(reply: Option<&str>) -> Self {
        match reply.and_then(|reply| reply.split(' ').next()) {
            Some("-UNAVAILABLE" | "-CONTENDED") => Self::NoEffect,
            Some("-UNKNOWN") | None => Self::Unknown,
            Some(_) => Self::Unexpected,
        }
    }

    /// Returns whether an operation with this outcome may have taken effect so many times.
    pub(super) const fn allows(self, times: i64) -> bool {
        match self {
            Self::Acknowledged => times == 1,
            Self::NoEffect => times == 0,
            Self::Unknown => matches!(times, 0 | 1),
            Self::Unexpected => false,
        }
    }
}

/// One operation that a Redis client sent, with its reply.
#[derive(Clone, Debug)]
pub(super) struct RedisOperation {
    pub(super) id: String,
    pub(super) kind: RedisOperationKind,
    /// The last element of the operation's reply, or `None` if the connection was lost.
    pub(super) reply: Option<String>,
}

impl RedisOperation {
    /// Returns the key that the operation increments.
    pub(super) fn target(&self) -> String {
        format!("to/{}", self.id)
    }

    /// Returns the key that the operation decrements, or `None` if it only increments.
    pub(super) fn source(&self) -> Option<String> {
        let is_transfer = matches!(
            self.kind,
            RedisOperationKind::MultiTransfer | RedisOperationKind::ScriptTransfer
        );
        is_transfer.then(|| format!("from/{}", self.id))
    }

    pub(super) fn outcome(&self) -> ReplyOutcome {
        match self.reply.as_deref() {
            Some(":1") => ReplyOutcome::Acknowledged,
            other => ReplyOutcome::of_failure(other),
        }
    }

    fn commands(&self) -> Vec<Vec<String>> {
        let (source, target) = (self.source().unwrap_or_default(), self.target());
        let command = |args: &[&str]| args.iter().map(ToString::to_string).collect();
        match self.kind {
            RedisOperationKind::Increment => vec![command(&["INCR", &target])],
            RedisOperationKind::MultiTransfer => vec![
                command(&["MULTI"]),
                command(&["DECR", &source]),
                command(&["INCR", &target]),
                command(&["EXEC"]),
            ],
            RedisOperationKind::ScriptTransfer => {
                vec![command(&["EVAL", TRANSFER_SCRIPT, "2", &source, &target])]
            }
            RedisOperationKind::SharedScript => {
                vec![command(&["EVAL", SHARED_COUNTER_SCRIPT, "1", &target])]
            }
        }
    }
}

/// Sends random operations until the stage stops, and returns them with their replies.
pub(super) async fn run_client(mut client: RedisClient) -> Vec<RedisOperation> {
    let mut operations = Vec::new();
    while client.is_ready(PAUSE_MS_MAX).await {
        let mut operation = RedisOperation {
            id: format!("{}.{}", client.number, operations.len()),
            kind: match client.rng.random_range(0..16) {
                0 => RedisOperationKind::SharedScript,
                1..5 => RedisOperationKind::Increment,
                5..9 => RedisOperationKind::MultiTransfer,
                _ => RedisOperationKind::ScriptTransfer,
            },
            reply: None,
        };
        operation.reply = client.call(&operation.commands()).await;
        operations.push(operation);
    }
    operations
}
