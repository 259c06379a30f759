//! Accounts for the commands of a connection: the user's rate limit, the samples for `kv top`, and the slow log.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_node_server::limits::SAMPLE_KEYS_MAX;
use meridian_node_server::usage::{
    Load, RateLimit, Sample, TimedRequest, log_if_slow, reported_key,
};

use super::session::RedisSession;
use crate::commands::{self, CommandHandler, MultiCommand, ScriptCommand, StandaloneCommand};
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::transactions::steps::TxnStep;

/// A command as the usage reports describe it. Its other arguments are values, which are never recorded.
pub(super) struct CommandSummary<'a> {
    pub(super) name: &'a [u8],
    pub(super) keys: &'a [Bytes],
    pub(super) bytes: usize,
    pub(super) started: Instant,
}

/// The commands that do not count toward a rate limit: those that set up, test or end a connection, and those that
/// enclose a transaction. Its commands count as they are queued, because a rejected `EXEC` would leave the connection
/// inside `MULTI`.
const EXEMPT_COMMANDS: [&str; 10] = [
    "AUTH", "HELLO", "SELECT", "PING", "RESET", "QUIT", "MULTI", "EXEC", "DISCARD", "UNWATCH",
];

/// Returns whether a command accesses data. Only those are sampled.
fn accesses_data(name: &[u8]) -> bool {
    use StandaloneCommand::{Dbsize, Flushall, Flushdb, Keys, Query, Scan, Siblings};

    commands::lookup(name).is_some_and(|spec| {
        matches!(
            spec.handler,
            CommandHandler::Data(..)
                | CommandHandler::Script(ScriptCommand::Eval { .. })
                | CommandHandler::Multi(MultiCommand::Watch)
                | CommandHandler::Standalone(
                    Dbsize | Flushall | Flushdb | Keys | Query | Scan | Siblings(_)
                )
        )
    })
}

impl RedisSession {
    /// Waits until the user's rate limit admits the command `name`. Returns the limit if it applies.
    pub(super) async fn await_rate_limit(
        &self,
        name: &[u8],
    ) -> Result<Option<Arc<RateLimit>>, Reply> {
        let limits = &self.frontend.service.calls.usage.rate_limits;
        let is_exempt = || {
            EXEMPT_COMMANDS
                .iter()
                .any(|exempt| name.eq_ignore_ascii_case(exempt.as_bytes()))
        };
        let Some(limit) = limits.of(&self.principal).filter(|_| !is_exempt()) else {
            return Ok(None);
        };

        let admitted = Box::pin(limit.wait(self.frontend.command_timeout())).await;
        admitted.map_err(|error| errors::from_service(&error.into_wire()))?;
        Ok(Some(limit))
    }

    pub(super) fn has_rate_limit(&self) -> bool {
        let limits = &self.frontend.service.calls.usage.rate_limits;
        limits.of(&self.principal).is_some()
    }

    /// Returns the first keys of a command, or `None` if the usage reports leave it out.
    pub(super) fn reported_keys(&self, args: &[Bytes]) -> Option<Vec<Bytes>> {
        let name = args.first()?;
        if is_keyword(name, "EXEC") {
            return Some(
                self.queued
                    .as_ref()?
                    .steps
                    .iter()
                    .flat_map(TxnStep::keys)
                    .take(1)
                    .cloned()
                    .collect(),
            );
        }

        let keys: Vec<&Bytes> = match commands::lookup(name)
            .filter(|_| accesses_data(name))?
            .handler
        {
            CommandHandler::Data(keys, _) => keys.extract(args).take(SAMPLE_KEYS_MAX).collect(),
            CommandHandler::Script(_) => {
                let count = usize::try_from(parse_integer(args.get(2)?).ok()?).ok()?;
                args.iter()
                    .skip(3)
                    .take(count.min(SAMPLE_KEYS_MAX))
                    .collect()
            }
            CommandHandler::Multi(_) => args.iter().skip(1).take(SAMPLE_KEYS_MAX).collect(),
            CommandHandler::Standalone(StandaloneCommand::Siblings(_)) => vec![args.get(1)?],
            CommandHandler::Local(_)
            | CommandHandler::Subscribe(..)
            | CommandHandler::Standalone(_) => Vec::new(),
        };
        Some(keys.into_iter().cloned().collect())
    }

    /// Records a completed command, whose reply has `reply_bytes`.
    pub(super) fn record_command(
        &self,
        command: &CommandSummary<'_>,
        reply: &Reply,
        reply_bytes: usize,
    ) {
        let calls = &self.frontend.service.calls;
        let keyspace = self.frontend.keyspace(self.database).unwrap_or_default();
        let load = Load {
            is_request: !command.name.eq_ignore_ascii_case(b"exec"),
            bytes_in: command.bytes,
            bytes_out: reply_bytes,
            is_conflict: false,
        };
        calls
            .usage
            .sampler
            .offer(load, || self.sample(keyspace, command.keys));

        let duration = command.started.elapsed();
        if duration >= calls.usage.slow_log.threshold
            && let Some(keyspace) = calls.cluster.catalog().keyspace_named(keyspace)
        {
            let request = TimedRequest {
                source: &self.source,
                keyspace,
                operation: &String::from_utf8_lossy(command.name).to_ascii_uppercase(),
                key: command.keys.first().map(|key| &key[..]),
                outcome: outcome(reply),
                duration,
                phases: self
                    .source
                    .command()
                    .map(|phases| phases.total())
                    .unwrap_or_default(),
            };
            log_if_slow(&calls.cluster, &calls.usage, &request);
        }
    }

    fn sample(&self, keyspace: &str, keys: &[Bytes]) -> Option<Sample> {
        let catalog = self.frontend.service.calls.cluster.catalog();
        let keyspace = catalog.keyspace_named(keyspace)?;
        let sharding = catalog.sharding(keyspace);
        Some(Sample {
            keyspace: keyspace.id,
            shard: keys.first().map(|key| sharding.shard_of(key)),
            keys: keys
                .iter()
                .map(|key| (sharding.shard_of(key), reported_key(key)))
                .collect(),
            client: Some(Arc::clone(&self.source.client)),
        })
    }
}

/// Returns `ok` or the code of an error. A script's error can be any text, including user data.
fn outcome(reply: &Reply) -> &'static str {
    const CODES: [&str; 8] = [
        "CONFLICT",
        "CONTENDED",
        "NOPERM",
        "OOM",
        "READONLY",
        "UNAVAILABLE",
        "UNKNOWN",
        "WRONGTYPE",
    ];
    if matches!(reply, Reply::ScriptError(_)) {
        return "ERR";
    }
    let Reply::Error(message) = reply else {
        return "ok";
    };
    CODES
        .into_iter()
        .find(|code| message.starts_with(code))
        .unwrap_or("ERR")
}
