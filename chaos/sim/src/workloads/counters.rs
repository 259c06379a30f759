//! Simulated clients that update counters.
//!
//! A few clients in each zone add to the same counters, reset them occasionally, and retry
//! unacknowledged writes in their own zone. `checkers::counters` checks the results.
//!
//! Some runs add clients that implement the usual rate limiter: each request increments a counter,
//! and the client that receives the value 1 sets the counter's TTL. `checkers::expiry` requires
//! that counter to expire, however often zones are partitioned in the meantime. Some runs also add
//! clients that write maps (`map_workload`) and other collections (`member_workload`).
//!
//! A response is rarely lost just before an alter or a split finishes. The clients of collections
//! therefore resend their last write after each switchover, and `checkers::results` checks its result.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::request::{KeyspaceChange, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::shard_of;
use meridian_core::error::{EffectStatus, Error};
use meridian_core::ids::KeyspaceId;
use meridian_core::store::keys::{ShardMetaKey, ShardPrefix};
use rand::Rng;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::checkers::CounterUpdate;
use crate::client::should_retry;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::key_prefixes::{RATE_LIMIT_KEY, TTL_COUNTER_PREFIX};
use crate::map_workload::{self, MapWrite};
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

/// Number of counter clients in each zone.
const CLIENTS_PER_ZONE: usize = 2;

/// Number of distinct counters with a TTL, and of those without one. It is small, so that zones
/// update the same keys concurrently.
const KEYS: usize = 3;

/// Maximum pause between two operations of a client.
const PAUSE_NS_MAX: u64 = 600 * MS;

/// Fraction of runs with rate-limiter clients. `MAPS_SHARE` is the fraction of runs with map
/// clients, and `WINDOW_MS` is the range of the rate limiter's window.
const LIMITER_SHARE: f64 = 0.25;
const MAPS_SHARE: f64 = 0.5;
const WINDOW_MS: (u64, u64) = (1_000, 4_000);

/// The timeout of one attempt. `RETRY_LIMIT_NS` limits how long an operation is retried.
const TIMEOUT_NS: u64 = SEC;
const RETRY_LIMIT_NS: u64 = 8 * SEC;

/// A client that updates counters, runs a rate limiter or writes maps.
#[derive(Debug)]
struct CounterClient {
    zone: usize,

    pending: Option<PendingCounterWrite>,
    limiter: Option<RateLimiterStep>,
    writes_maps: bool,
    /// Whether the maps that it writes are sets, sorted sets and lists.
    writes_members: bool,
    /// The write of members to resend after a switchover, and the keyspace that acknowledged it.
    last_acked: Option<(Write, KeyspaceId)>,
}

/// The next operation of a rate-limiter client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RateLimiterStep {
    Increment,
    /// Sets the TTL of the rate limiter's counter, because the client's last increment returned 1
    /// (so it started a new window) or its result is unknown.
    SetTtl,
}

#[derive(Clone, Debug)]
struct PendingCounterWrite {
    request: Request,
    op_id: OpId,
    request_id: Option<CallId>,
    deadline_ns: u64,
    /// Whether an earlier attempt may have taken effect, regardless of the response to the last
    /// one.
    may_have_effect: bool,
}

/// All counter, rate-limiter and map clients of a run.
#[derive(Debug)]
pub(super) struct CounterClients {
    rng: SmallRng,
    clients: Vec<CounterClient>,
    /// The conflict policy (keep siblings, or last-writer-wins) that was last requested for the
    /// keyspace.
    conflicts: ConflictPolicy,

    /// How long the keyspace retains values that lose a conflict under last-writer-wins: longer
    /// than the run, a few seconds, or only briefly. The value is fixed for the run.
    keep_ms: u64,
}

impl CounterClient {
    /// Returns whether this client still has to set the TTL of the rate limiter's counter.
    fn must_set_ttl(&self) -> bool {
        self.limiter == Some(RateLimiterStep::SetTtl)
    }

    /// Chooses a rate-limiter client's next step after an operation has finished or run out of
    /// retries.
    fn advance_limiter(
        &mut self,
        done: &PendingCounterWrite,
        result: Option<&Result<Response, Error>>,
    ) {
        let Some(step) = &mut self.limiter else {
            return;
        };
        let is_increment =
            matches!(done.request.as_write(), Some(write) if write.content.delta().is_some());
        *step = match result {
            Some(Ok(Response::Written(receipt))) if is_increment => match receipt.number {
                Some(number) if number > 1 && !receipt.repeated => RateLimiterStep::Increment,
                Some(_) | None => RateLimiterStep::SetTtl,
            },
            Some(Ok(_) | Err(Error::InvalidUpdate(_))) => RateLimiterStep::Increment,
            Some(Err(error))
                if is_increment
                    && error.effect() == EffectStatus::None
                    && !done.may_have_effect =>
            {
                RateLimiterStep::Increment
            }
            Some(Err(_)) | None => RateLimiterStep::SetTtl,
        };
    }
}

fn to_checker_op(write: &Write) -> CounterUpdate {
    let content = &write.content;
    CounterUpdate {
        key: write.key.clone(),
        by: content.delta().or_else(|| content.is_update().then_some(0)),
        acked: false,
        repeated: false,
    }
}

impl CounterClients {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let (zones, streams) = (
            usize::from(scenario.topology.zones),
            RngStreams::new(scenario.seed),
        );
        let needs_maps = scenario.injected_bugs.tiny_collections.is_on();
        let client = |zone, step| CounterClient {
            zone,

            pending: None,
            limiter: step,
            writes_maps: false,
            writes_members: false,
            last_acked: None,
        };
        let has_limiters = streams.stream("limiting", 0).chance(LIMITER_SHARE);
        let limiters = (0..zones).filter(|_| has_limiters);
        let counters =
            (0..zones * CLIENTS_PER_ZONE).map(|index| client(index / CLIENTS_PER_ZONE, None));
        let limiters = limiters.map(|zone| client(zone, Some(RateLimiterStep::Increment)));
        let has_maps = needs_maps || streams.stream("mapping", 0).chance(MAPS_SHARE);
        let map_writers = (0..zones).filter(|_| has_maps).map(|zone| CounterClient {
            writes_maps: true,
            ..client(zone, None)
        });
        let member_writers = (0..zones * CLIENTS_PER_ZONE)
            .filter(|_| needs_maps)
            .map(|index| CounterClient {
                writes_maps: true,
                writes_members: true,
                ..client(index / CLIENTS_PER_ZONE, None)
            });
        let mut rng = streams.stream("counting", 0);
        let keep_ms = rng.pick(&[3_600_000, 5_000, 500]).copied().unwrap_or(500);
        Self {
            rng,
            keep_ms,
            clients: counters
                .chain(limiters)
                .chain(map_writers)
                .chain(member_writers)
                .collect(),
            conflicts: ConflictPolicy::Siblings,
        }
    }

    /// Returns the key, content and TTL of a rate-limiter client's next write.
    fn limiter_write(&mut self, step: RateLimiterStep) -> (Bytes, Content, Option<u64>) {
        let key = Bytes::from_static(RATE_LIMIT_KEY);
        match step {
            RateLimiterStep::Increment => (key, Content::Add(1), None),
            RateLimiterStep::SetTtl => {
                let (min_ms, max_ms) = WINDOW_MS;
                (
                    key,
                    Content::SetExpiry,
                    Some(self.rng.between(min_ms, max_ms)),
                )
            }
        }
    }

    /// Returns the key, content and TTL of a random write for a counter client.
    fn random_write(&mut self) -> (Bytes, Content, Option<u64>) {
        let is_expiring = self.rng.chance(0.3);
        let number = self.rng.index(KEYS);
        let key = if is_expiring {
            format!("{}{number}", String::from_utf8_lossy(TTL_COUNTER_PREFIX))
        } else {
            format!("n/{number}")
        };
        let ttl_ms = self.rng.between(1_500, 6_000);
        let ttl_ms = Some(ttl_ms).filter(|_| is_expiring && self.rng.chance(0.5));
        let content = match self.rng.between(0, 100) {
            0..4 => Content::Tombstone,
            4..7 => Content::Value(Bytes::from_static(b"0")),
            7..14 if is_expiring => Content::SetExpiry,
            14..24 => Content::Add(-2),
            24..28 if is_expiring => Content::AddAndExpire(1),
            _ => Content::Add(1),
        };
        (key.into(), content, ttl_ms)
    }

    /// Starts the next operation of client `index`, or retries its current one. An index past the
    /// last client instead switches the keyspace between keeping siblings and last-writer-wins.
    fn wake_counter_client(&mut self, port: &mut Port<'_>, index: usize) {
        let now = port.now();
        self.move_stranded_client(port, index);
        let client = self.clients.get(index);
        let Some((zone, is_retry)) = client.map(|entry| (entry.zone, entry.pending.is_some()))
        else {
            self.toggle_conflict_policy(port);
            return;
        };
        let mut is_resent = false;
        if !is_retry {
            if port.cluster.is_healing && !client.is_some_and(CounterClient::must_set_ttl) {
                return;
            }
            let resent = self.take_write_before_switchover(port, index);
            is_resent = resent.is_some();
            let write = resent.unwrap_or_else(|| self.begin_counter_write(port, index, zone));
            if let Some(client) = self.clients.get_mut(index) {
                client.pending = Some(PendingCounterWrite {
                    op_id: write.op_id,
                    request: Request::from(write),
                    request_id: None,
                    deadline_ns: now + RETRY_LIMIT_NS,
                    may_have_effect: false,
                });
            }
        }
        self.send_counter_write(port, index, zone, is_retry || is_resent);
    }

    /// Returns the last acknowledged write of a client, if an alter or a split has replaced the
    /// keyspace since then.
    fn take_write_before_switchover(&mut self, port: &mut Port<'_>, index: usize) -> Option<Write> {
        let lineage = port.cluster.observer.lineage();
        let serving = lineage.serving();
        let last_acked = &mut self.clients.get_mut(index)?.last_acked;
        let (write, keyspace) = last_acked.take_if(|(_, keyspace)| *keyspace != serving)?;
        (lineage.era(serving) == lineage.era(keyspace)).then_some(write)
    }

    /// Generates the next write of a client and registers it with the checkers.
    fn begin_counter_write(&mut self, port: &mut Port<'_>, index: usize, zone: usize) -> Write {
        let client = self.clients.get(index);
        let (step, writes_maps) =
            client.map_or((None, false), |entry| (entry.limiter, entry.writes_maps));
        let writes_members = client.is_some_and(|entry| entry.writes_members);
        let blind = |(key, content, ttl_ms)| MapWrite {
            key,
            content,
            intent: WriteIntent::Blind,
            ttl_ms,
        };
        let planned = match step {
            Some(step) => blind(self.limiter_write(step)),
            None if writes_members => crate::member_workload::draw_write(&mut self.rng),
            None if writes_maps => map_workload::draw_write(
                &mut self.rng,
                port.cluster.scenario.injected_bugs.tiny_collections.is_on(),
            ),
            None => blind(self.random_write()),
        };
        let op_id = OpId {
            stamp_ms: port.stamp_ms(zone),
            id: self.rng.random(),
        };
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: planned.key,
            content: planned.content,
            intent: planned.intent,
            op_id,
            expires_at_ms: planned.ttl_ms,
        };
        if writes_maps {
            port.cluster.observer.record_map_update(&write);
        } else {
            port.cluster
                .observer
                .record_counter_update(op_id, to_checker_op(&write));
        }
        write
    }

    /// Moves an idle client to another zone if its own zone has no nodes left or no longer stores
    /// the keyspace.
    fn move_stranded_client(&mut self, port: &mut Port<'_>, index: usize) {
        let zones = port.cluster.keyspace().zones();
        let mut serving = zones
            .into_iter()
            .filter(|zone| !port.cluster.nodes.in_zone(*zone).is_empty());
        let Some(first) = serving.next() else { return };
        let serving: Vec<usize> = serving.collect();
        let client = self.clients.get_mut(index);
        let Some(client) = client.filter(|entry| entry.pending.is_none()) else {
            return;
        };
        if client.zone != first && !serving.contains(&client.zone) {
            client.zone = first;
        }
    }

    /// Sends an operator request that switches the keyspace between keeping siblings and
    /// last-writer-wins.
    fn toggle_conflict_policy(&mut self, port: &mut Port<'_>) {
        if port.cluster.is_healing {
            return;
        }

        self.conflicts = match self.conflicts {
            ConflictPolicy::Siblings => ConflictPolicy::Newest {
                keep_ms: self.keep_ms,
            },
            ConflictPolicy::Newest { .. } => ConflictPolicy::Siblings,
        };

        let clock_spread_ms = 2 * port.cluster.scenario.faults.skew_ms_max;
        port.cluster
            .observer
            .record_conflict_policy(port.now(), self.conflicts, clock_spread_ms);
        let settings = KeyspaceSettings {
            conflicts: Some(self.conflicts),
            ..KeyspaceSettings::default()
        };
        let node = self.rng.index(port.cluster.nodes.len());
        let client = self.clients.len();
        port.send(Call::new(
            client,
            node,
            KeyspaceChange::of_settings(KEYSPACE_NAME, settings),
            TIMEOUT_NS,
        ));
        let pause = self.rng.between(3 * SEC, 12 * SEC);
        port.wake_after(pause, client);
    }

    fn send_counter_write(
        &mut self,
        port: &mut Port<'_>,
        index: usize,
        zone: usize,
        is_retry: bool,
    ) {
        let choice = self.rng.index(16);
        let node = port.cluster.nodes.pick_in(zone, choice);
        let Some(client) = self.clients.get_mut(index) else {
            return;
        };

        let Some(pending) = &mut client.pending else {
            return;
        };
        if is_retry {
            port.cluster.observer.record_update_retry(pending.op_id);
        }
        pending.request_id =
            Some(port.send(Call::new(index, node, pending.request.clone(), TIMEOUT_NS)));
    }

    /// Handles the result of a counter client's request; `None` means a timeout.
    fn on_counter_result(&mut self, port: &mut Port<'_>, id: CallId, result: Outcome) {
        let now = port.now();
        let index = id.client();
        if matches!(&result, Some(Ok(Response::Written(receipt))) if receipt.repeated)
            && let Some(client) = self.clients.get(index)
            && let Some(write) = client
                .pending
                .as_ref()
                .and_then(|entry| entry.request.as_write())
            && is_op_id_expired(port.cluster, write)
        {
            port.cluster.observer.record_op_id_expiry(write.op_id);
        }

        let client = self.clients.get_mut(index);
        let Some(client) = client else { return };
        let Some(pending) = client
            .pending
            .as_mut()
            .filter(|entry| entry.request_id == Some(id))
        else {
            return;
        };
        pending.may_have_effect |=
            !matches!(&result, Some(Err(error)) if error.effect() == EffectStatus::None);
        let again = match &result {
            Some(Ok(_)) => false,
            Some(Err(error)) => should_retry(error) || error.effect() == EffectStatus::Unknown,
            None => true,
        };
        let in_lost_zone = port
            .cluster
            .scenario
            .retirement
            .is_some_and(|entry| entry.zone == client.zone);
        if let Some(Ok(Response::Written(receipt))) = &result
            && let Some(write) = pending.request.as_write()
            && !in_lost_zone
        {
            port.cluster.observer.record_update_ack(now, write, receipt);
            let serving = port.cluster.observer.lineage().serving();
            let last_acked = client.last_acked.as_ref();
            let awaits_resend = last_acked.is_some_and(|(_, keyspace)| *keyspace != serving);
            if client.writes_members && !awaits_resend {
                client.last_acked = Some((write.clone(), serving));
            }
        }
        if !again || now >= pending.deadline_ns {
            let done = pending.clone();
            client.pending = None;
            client.advance_limiter(&done, result.as_ref());
        }
        let pause = self.rng.between(50 * MS, PAUSE_NS_MAX);
        port.wake_after(pause, index);
    }
}

impl Workload for CounterClients {
    fn start(&mut self, port: &mut Port<'_>) {
        if port.cluster.scenario.is_experiment() {
            return;
        }
        if self.rng.chance(0.3) {
            port.wake_after(self.rng.between(4 * SEC, 12 * SEC), self.clients.len());
        }
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_counter_client(port, client);
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_counter_result(port, id, outcome);
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let is_busy = |client: &CounterClient| client.pending.is_some() || client.must_set_ttl();
        self.clients
            .iter()
            .any(is_busy)
            .then(|| "a counter workload client awaits a response".to_owned())
    }
}

/// Returns whether the shard of `write` has stopped retaining op ids as old as the write's.
fn is_op_id_expired(cluster: &Cluster, write: &Write) -> bool {
    let prefix = ShardPrefix {
        keyspace: cluster.observer.lineage().serving(),
        shard: shard_of(&write.key, cluster.keyspace().shards()),
    };
    cluster.nodes.iter().any(|node| {
        let meta = ShardMetaKey::load_latest(&**node.disk.engine(), prefix);
        matches!(meta, Ok(Some(meta)) if write.op_id.stamp_ms < meta.op_floor_ms)
    })
}
