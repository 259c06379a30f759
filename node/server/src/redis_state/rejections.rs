//! Records the Redis commands that this node rejects although Redis would run them.
//!
//! Some client libraries hide error replies, so the operator must learn of them from the log, the metrics
//! and the status.
//!
//! Memory bound: one entry for each configured database and [`Cause`].

use std::collections::BTreeMap;

use az::SaturatingAs;
use meridian_proto::admin::v1 as pb;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{REDIS_REJECTION_REPORT_TIME, REDIS_REJECTIONS_REPORTED_MAX};
use crate::support::log_limiter::LogLimiter;

/// The reason for a rejected command, with the recommended action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause {
    /// The stable name of the reason, for metrics and reports.
    pub reason: &'static str,
    /// `KEYSPACE` stands for the name of the keyspace.
    remedy: &'static str,
}

const fn cause(reason: &'static str, remedy: &'static str) -> Cause {
    Cause { reason, remedy }
}

const SMALLER: &str = "Split the command or the value. The node's log names the limit.";
const RESOLVE: &str = "Resolve the conflicts that kv conflicts lists, or let the last writer win: \
    kv keyspace alter KEYSPACE --conflicts newest";

/// The causes whose reason is the first word of an error reply, or appears in it in parentheses.
const CAUSES: [Cause; 18] = [
    cause(
        "POP_NOT_ALLOWED",
        "Job queues need a sync keyspace: kv keyspace alter KEYSPACE --mode sync. An async keyspace pops only in the \
         zones that --pops allows.",
    ),
    cause(
        "FLOAT_INCREMENT_NOT_ALLOWED",
        "Count in a smaller unit with INCRBY or HINCRBY, or change the mode: kv keyspace alter KEYSPACE --mode sync",
    ),
    cause(
        "COMMAND_UNSUPPORTED",
        "Turn off the feature of the application that sends this command. The Redis guide lists the supported commands.",
    ),
    cause(
        "SCRIPT_LIMIT",
        "Let the script do less in one call. The node's log names the limit.",
    ),
    cause(
        "DATABASE_NOT_CONFIGURED",
        "Add a keyspace for the selected database to redis_databases in node.toml. The client may still be using its \
         previous database.",
    ),
    cause(
        "KEYSPACE_NOT_FOUND",
        "Create the keyspace: kv keyspace create KEYSPACE",
    ),
    cause("TOO_LARGE", SMALLER),
    cause("KEY_TOO_LARGE", SMALLER),
    cause("VALUE_TOO_LARGE", SMALLER),
    cause("TRANSACTION_TOO_LARGE", SMALLER),
    cause("KEY_EMPTY", "Use keys of at least one byte."),
    cause(
        "NODES_BEHIND",
        "Upgrade all nodes, and then run: kv upgrade finish",
    ),
    cause(
        "LEVEL_UNSUPPORTED",
        "Connect the client to a node in the keyspace's home zone.",
    ),
    cause(
        "READONLY",
        "Connect the client to a node in the keyspace's home zone.",
    ),
    cause("CONFLICT", RESOLVE),
    cause("TOO_MANY_SIBLINGS", RESOLVE),
    cause("SIBLINGS_TOO_LARGE", RESOLVE),
    cause(
        "CONTENDED",
        "Retry the command. If it keeps failing, reduce the other writes to its keys.",
    ),
];

impl Cause {
    /// A subscription to keyspace notifications. It is confirmed, but receives nothing.
    pub const NOTIFICATIONS: Self = cause(
        "NOTIFICATIONS_UNSUPPORTED",
        "Subscriptions to __keyspace@ and __keyevent@ channels receive nothing. Use kv watch or a client's watch instead.",
    );

    /// Returns the cause of an error reply, unless Redis has that error too, or it is part of an outage that
    /// the status already reports.
    pub fn of_error(message: &str) -> Option<Self> {
        let find = |word: &str| CAUSES.into_iter().find(|cause| cause.reason == word);
        let (code, rest) = message.split_once(' ')?;
        let enclosed = rest.rsplit('(').filter_map(|part| part.split_once(')'));
        let mut reasons = enclosed.filter(|_| matches!(code, "ERR" | "OOM"));
        find(code).or_else(|| reasons.find_map(|(reason, _)| find(reason)))
    }
}

#[derive(Debug)]
struct Entry {
    count: u64,
    last_command: &'static str,
    last_time: Instant,
    log_limit: LogLimiter,
}

/// The rejections of one node, by keyspace and cause.
#[derive(Debug, Default)]
pub struct RedisRejections(Mutex<BTreeMap<(String, Cause), Entry>>);

impl RedisRejections {
    /// Counts a rejection, and logs it at a limited rate. `detail` must not contain keys or values.
    pub fn record(&self, keyspace: &str, cause: Cause, command: &'static str, detail: &str) {
        let (mut entries, now) = (self.0.lock(), Instant::now());
        let new = || Entry {
            count: 0,
            last_command: command,
            last_time: now,
            log_limit: LogLimiter::default(),
        };
        let entry = entries
            .entry((keyspace.to_owned(), cause))
            .or_insert_with(new);
        (entry.count, entry.last_command, entry.last_time) = (entry.count + 1, command, now);
        let suppressed = entry.log_limit.allow();
        drop(entries);

        if let Some(suppressed) = suppressed {
            let (reason, remedy) = (cause.reason, cause.remedy.replace("KEYSPACE", keyspace));
            tracing::warn!(
                keyspace,
                command,
                reason,
                detail,
                remedy,
                suppressed,
                "rejected a command that Redis would run"
            );
        }
    }

    /// Returns the recent rejections, the latest first. Subscriptions to notifications count as recent while
    /// `has_subscribers` is set.
    pub(crate) fn report(&self, has_subscribers: bool) -> Vec<pb::RedisRejection> {
        let entries = self.0.lock();
        let recent = entries.iter().filter(|((_, cause), entry)| {
            entry.last_time.elapsed() < REDIS_REJECTION_REPORT_TIME
                || (has_subscribers && *cause == Cause::NOTIFICATIONS)
        });
        let to_wire = |((keyspace, cause), entry): (&(String, Cause), &Entry)| pb::RedisRejection {
            keyspace: keyspace.clone(),
            reason: cause.reason.to_owned(),
            command: entry.last_command.to_ascii_uppercase(),
            count: entry.count,
            age_ms: entry.last_time.elapsed().as_millis().saturating_as(),
            remedy: cause.remedy.replace("KEYSPACE", keyspace),
        };

        let mut report: Vec<pb::RedisRejection> = recent.map(to_wire).collect();
        report.sort_by_key(|rejection| rejection.age_ms);
        report.truncate(REDIS_REJECTIONS_REPORTED_MAX);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_redis_lacks_have_a_cause() {
        for (message, expected) in [
            (
                "ERR async (--pops anywhere) (POP_NOT_ALLOWED)",
                Some("POP_NOT_ALLOWED"),
            ),
            ("ERR large (TOO_LARGE) script: 5f", Some("TOO_LARGE")),
            ("CONTENDED changed (CONFLICT)", Some("CONTENDED")),
            ("ERR syntax error", None),
            ("OOM full (DISK_FULL)", None),
            ("UNKNOWN some were removed (TOO_LARGE)", None),
            ("", None),
        ] {
            let reason = Cause::of_error(message).map(|cause| cause.reason);
            assert_eq!(reason, expected, "{message}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_leaves_the_report_when_it_stops_but_a_subscription_stays() {
        let rejections = RedisRejections::default();
        rejections.record("jobs", CAUSES[0], "lpop", "");
        rejections.record("jobs", CAUSES[0], "evalsha", "");
        let [only] = &rejections.report(false)[..] else {
            panic!("not one entry")
        };
        assert_eq!((only.count, &*only.command), (2, "EVALSHA"));
        assert!(only.remedy.contains("alter jobs --mode sync"));

        rejections.record("jobs", Cause::NOTIFICATIONS, "subscribe", "");
        tokio::time::advance(REDIS_REJECTION_REPORT_TIME).await;
        assert_eq!(rejections.report(true).len(), 1);
        assert!(rejections.report(false).is_empty());
    }
}
