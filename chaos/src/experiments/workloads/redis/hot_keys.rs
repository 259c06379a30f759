//! The clients of the Redis workload that contend for two keys from all zones, and the check of their replies.
//!
//! * A script counts itself in a hash, in a field of its own and in a total. It must take effect at most
//!   once, and no two may get the same total.
//! * Plain increments advance a counter, which scripts read without writing. Neither their replies nor their
//!   errors may rest on a value older than the last acknowledged increment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::client::RedisClient;
use super::workload::ReplyOutcome;

pub(super) const HASH_KEY: &str = "hot/hash";
const COUNTER_KEY: &str = "hot/counter";

const COUNT_SCRIPT: &str =
    "redis.call('HINCRBY', KEYS[1], ARGV[1], 1) return redis.call('HINCRBY', KEYS[1], 'total', 1)";
const READ_SCRIPT: &str = "return tonumber(redis.call('GET', KEYS[1]) or 0)";
/// It calls an unsupported command if the counter is below its argument, which aborts it without a commit.
const ASSERT_SCRIPT: &str = "local n = tonumber(redis.call('GET', KEYS[1]) or 0) \
    if n < tonumber(ARGV[1]) then redis.call('XADD') end return n";

#[derive(Clone, Debug, PartialEq, Eq)]
enum HotOperationKind {
    /// A script that counts itself in this field.
    Count(String),
    Increment,
    /// A script that reads the counter, after an increment to this value was acknowledged.
    Read(i64),
    /// Like `Read`, but the script fails on a lower value.
    Assert(i64),
}

/// One operation on a hot key, with its reply unless the connection was lost.
#[derive(Clone, Debug)]
pub(super) struct HotOperation {
    kind: HotOperationKind,
    reply: Option<String>,
}

impl HotOperation {
    pub(super) fn outcome(&self) -> ReplyOutcome {
        match self.number() {
            Some(_) => ReplyOutcome::Acknowledged,
            None => ReplyOutcome::of_failure(self.reply.as_deref()),
        }
    }

    /// Returns the field of the hash in which the operation counts itself.
    pub(super) fn field(&self) -> Option<&String> {
        let HotOperationKind::Count(field) = &self.kind else {
            return None;
        };
        Some(field)
    }

    fn number(&self) -> Option<i64> {
        self.reply.as_ref()?.strip_prefix(':')?.parse().ok()
    }
}

impl HotOperationKind {
    fn command(&self) -> Vec<String> {
        let eval = |script: &str, key: &str, argument: &str| {
            Vec::from(["EVAL", script, "1", key, argument].map(str::to_owned))
        };
        match self {
            Self::Count(field) => eval(COUNT_SCRIPT, HASH_KEY, field),
            Self::Increment => vec!["INCR".to_owned(), COUNTER_KEY.to_owned()],
            Self::Read(_) => eval(READ_SCRIPT, COUNTER_KEY, ""),
            Self::Assert(floor) => eval(ASSERT_SCRIPT, COUNTER_KEY, &floor.to_string()),
        }
    }
}

/// Sends operations until the stage stops. `acknowledged` is the highest value that an increment of any client has returned.
pub(super) async fn run_client(
    mut client: RedisClient,
    acknowledged: Arc<AtomicI64>,
) -> Vec<HotOperation> {
    let mut operations = Vec::new();
    while client.is_ready(100).await {
        // Each client keeps its role, so that one which is stuck in a partition does not hold up the others.
        let floor = acknowledged.load(Ordering::SeqCst);
        let kind = match client.number / 3 % 8 {
            1 => HotOperationKind::Increment,
            2 => HotOperationKind::Read(floor),
            3 => HotOperationKind::Assert(floor),
            _ => HotOperationKind::Count(format!("{}.{}", client.number, operations.len())),
        };
        let reply = client.call(&[kind.command()]).await;

        let operation = HotOperation { kind, reply };
        if operation.kind == HotOperationKind::Increment {
            acknowledged.fetch_max(operation.number().unwrap_or(0), Ordering::SeqCst);
        }
        operations.push(operation);
    }
    operations
}

/// Returns the violations. `fields` has the final value of each operation's field that exists.
pub(super) fn check(operations: &[HotOperation], fields: &BTreeMap<String, i64>) -> Vec<String> {
    let (mut totals, mut counts) = (BTreeSet::new(), BTreeSet::new());
    let mut violation = |operation: &HotOperation| {
        let (outcome, number) = (operation.outcome(), operation.number());
        match &operation.kind {
            _ if outcome == ReplyOutcome::Unexpected => Some("had an unexpected reply".to_owned()),
            HotOperationKind::Count(field) => {
                let times = fields.get(field).copied().unwrap_or(0);
                let is_repeated = number.is_some_and(|total| !totals.insert(total));
                (!outcome.allows(times) || is_repeated)
                    .then(|| format!("took effect {times} times, or shares its total"))
            }
            HotOperationKind::Increment => {
                (!counts.insert(number?)).then(|| "shares its result".to_owned())
            }
            HotOperationKind::Read(floor) | HotOperationKind::Assert(floor) => {
                (number? < *floor).then(|| "read a stale value".to_owned())
            }
        }
    };
    let describe = |operation| Some(format!("{operation:?} {}", violation(operation)?));
    operations.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::HotOperationKind::{Assert, Count, Increment, Read};
    use super::*;

    fn violations(history: &[(HotOperationKind, &str)], times: i64) -> usize {
        let operation = |(kind, reply): &(HotOperationKind, &str)| HotOperation {
            kind: kind.clone(),
            reply: Some((*reply).to_owned()),
        };
        let fields = ["a", "b"].map(|field| (field.to_owned(), times));
        check(
            &history.iter().map(operation).collect::<Vec<_>>(),
            &fields.into(),
        )
        .len()
    }

    #[test]
    fn correct_history_passes() {
        let history = [
            (Count("a".into()), ":1"),
            (Count("b".into()), "-UNKNOWN x"),
            (Increment, ":1"),
            (Read(1), ":1"),
            (Assert(1), "-UNAVAILABLE x"),
        ];
        assert_eq!(violations(&history, 1), 0);
    }

    #[test]
    fn repeated_script_and_stale_reply_or_error_are_detected() {
        assert_eq!(violations(&[(Count("a".into()), ":2")], 2), 1);
        let same_total = [(Count("a".into()), ":1"), (Count("b".into()), ":1")];
        assert_eq!(violations(&same_total, 1), 1);
        assert_eq!(violations(&[(Read(2), ":1"), (Assert(2), "-ERR x")], 0), 2);
    }
}
