//! Checks that Redis commands take effect at most once.
//!
//! The simulator does not run the Redis front end, so this workload tests it. Clients in every zone
//! send increments, `MULTI` transfers and script transfers. An acknowledged command must take
//! effect exactly once. A command that fails with `UNAVAILABLE` or `CONTENDED` must have no effect,
//! and any other command must take effect at most once. Further clients use job queues (`queues`),
//! and contend for hot keys (`hot_keys`).

mod checker;
mod client;
pub(super) mod connection;
mod hot_keys;
mod queues;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::{Duration, Instant};

use meridian_core::catalog::Mode;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stage::{Stage, error_text};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use client::RedisClient;
use connection::NonRetryingConnection;
use hot_keys::HotOperation;
use workload::{RedisOperation, ReplyOutcome, SHARED_KEY};

/// The time for which an attempt that has timed out may still be in flight.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How long a read of the final values is retried.
const STEP_TIME_MAX: Duration = Duration::from_mins(1);

/// The maximum number of keys in one `MGET` when the final values are read at the end of the
/// experiment.
const READ_KEYS_MAX: usize = 500;

/// The number of clients that contend for hot keys.
const HOT_KEY_CLIENTS: u64 = 24;

/// The workload `redis`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RedisCommands {
    /// The number of connections for increments and transfers, spread over all nodes.
    pub clients: u64,
}

impl Default for RedisCommands {
    fn default() -> Self {
        Self { clients: 48 }
    }
}

impl Workload for RedisCommands {
    fn profile(&self) -> Result<Profile, String> {
        check_range("clients", self.clients, CLIENTS)?;
        Ok(Profile {
            uses_redis: true,
            ..Profile::new(Guarantee::AtMostOnce, &[Mode::Sync])
        })
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl RedisCommands {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let clients = |role, count| RedisClient::spread(stage, role, count).into_iter();
        let acknowledged = Arc::new(AtomicI64::new(0));
        let contend = |client| hot_keys::run_client(client, Arc::clone(&acknowledged));

        let transfers: JoinSet<_> = clients("transfers", self.clients)
            .map(workload::run_client)
            .collect();
        let workers: JoinSet<_> = clients("queues", self.clients.div_ceil(4))
            .map(queues::run_client)
            .collect();
        let contenders: JoinSet<_> = clients("hot keys", HOT_KEY_CLIENTS).map(contend).collect();
        stage.begin();

        let history = RedisHistory {
            transfers: transfers.join_all().await.concat(),
            queues: workers.join_all().await.concat(),
            hot_keys: contenders.join_all().await.concat(),
        };
        sleep(SETTLE_TIME).await;

        let addr = stage.zone(stage.home)?.redis_addrs.first();
        let counts = history.count_outcomes();
        let count = |outcome| counts.get(&outcome).copied().unwrap_or(0);
        Ok(Findings {
            summary: format!(
                "{} commands were acknowledged, {} rejected, and {} had an unknown outcome",
                count(ReplyOutcome::Acknowledged),
                count(ReplyOutcome::NoEffect),
                count(ReplyOutcome::Unknown)
            ),
            violations: history
                .check(addr.ok_or("the cluster has no nodes")?)
                .await?,
            is_exercised: count(ReplyOutcome::Acknowledged) > 0,
        })
    }
}

/// The operations of all clients, with their replies.
struct RedisHistory {
    transfers: Vec<RedisOperation>,
    queues: Vec<queues::QueueOperation>,
    hot_keys: Vec<HotOperation>,
}

impl RedisHistory {
    fn count_outcomes(&self) -> BTreeMap<ReplyOutcome, usize> {
        let outcomes = self.transfers.iter().map(RedisOperation::outcome);
        let outcomes = outcomes
            .chain(self.queues.iter().map(|operation| operation.outcome))
            .chain(self.hot_keys.iter().map(HotOperation::outcome));

        let mut counts = BTreeMap::new();
        outcomes.for_each(|outcome| *counts.entry(outcome).or_default() += 1);
        counts
    }

    /// Reads the final state through `addr`, and returns the violations.
    async fn check(&self, addr: &str) -> Result<Vec<String>, String> {
        let transfers = self.transfers.iter();
        let keys = transfers.flat_map(|one| one.source().into_iter().chain([one.target()]));
        let keys: Vec<String> = keys.chain([SHARED_KEY.to_owned()]).collect();
        let values = read_numbers(addr, &["MGET"], &keys).await?;

        let names = self.hot_keys.iter().filter_map(HotOperation::field);
        let names: Vec<String> = names.cloned().collect();
        let fields = read_numbers(addr, &["HMGET", hot_keys::HASH_KEY], &names).await?;

        let violations = [
            checker::check(&self.transfers, &values),
            queues::check(&self.queues, &read_lists(addr).await?),
            hot_keys::check(&self.hot_keys, &fields),
        ];
        Ok(violations.concat())
    }
}

/// Reads keys or fields with `command`, and returns the values of those that exist.
async fn read_numbers(
    addr: &str,
    command: &[&str],
    keys: &[String],
) -> Result<BTreeMap<String, i64>, String> {
    let mut values = BTreeMap::new();
    for keys in keys.chunks(READ_KEYS_MAX) {
        let words = command.iter().map(ToString::to_string);
        let command = [words.chain(keys.iter().cloned()).collect()];
        let elements = with_retries(async || {
            let mut connection = NonRetryingConnection::open(addr)
                .await
                .map_err(error_text)?;
            let elements = connection.call(&command).await.map_err(error_text)?;
            let is_valid = |element: &String| element == "$-1" || element.parse::<i64>().is_ok();
            if elements.len() != keys.len() || !elements.iter().all(is_valid) {
                return Err(format!("unexpected reply to a final read: {elements:?}"));
            }
            Ok(elements)
        });
        let found = keys.iter().cloned().zip(elements.await?);
        values.extend(found.filter_map(|(key, element)| Some((key, element.parse().ok()?))));
    }
    Ok(values)
}

/// Reads the lists of the job queues, in pages that are within the limits of one read.
async fn read_lists(addr: &str) -> Result<[Vec<String>; 3], String> {
    let mut lists: [Vec<String>; 3] = Default::default();
    for (key, jobs) in queues::LISTS.into_iter().zip(&mut lists) {
        while jobs.len() % READ_KEYS_MAX == 0 {
            let command = [vec![
                "LRANGE".to_owned(),
                key.to_owned(),
                jobs.len().to_string(),
                (jobs.len() + READ_KEYS_MAX - 1).to_string(),
            ]];
            let page = with_retries(async || {
                let mut connection = NonRetryingConnection::open(addr)
                    .await
                    .map_err(error_text)?;
                let elements = connection.call(&command).await.map_err(error_text)?;
                let is_valid = !elements.iter().any(|element| element.starts_with('-'));
                if is_valid {
                    Ok(elements)
                } else {
                    Err(format!("unexpected reply to LRANGE: {elements:?}"))
                }
            });
            let page = page.await?;
            if page.is_empty() {
                break;
            }
            jobs.extend(page);
        }
    }
    Ok(lists)
}

async fn with_retries<T>(step: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + STEP_TIME_MAX;
    loop {
        match step().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}
