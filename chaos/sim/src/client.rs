//! A simulated key-value client, which chooses its next operation and interprets the responses.
//!
//! The client is a closed loop: it runs one operation at a time and pauses before the next. A retry
//! carries the same op id and is sent to another node of the zone. An unconditional write may also
//! be retried in another zone (protocol rule 17). Like a real client, it remembers the causal
//! contexts that it received and writes with them, whether they are fresh or stale.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, OpId, SessionVector};
use meridian_core::Error;
use meridian_core::api::read_levels::{OnReplicaBehind, ShardSession};
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::shard_of;
use meridian_core::error::EffectStatus;
use meridian_core::ids::{KeyspaceId, ShardId};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{ClientAction, OperationOutcome};
use crate::key_prefixes::TTL_PREFIX;
use crate::rng::RandomDraws;
use crate::scenario::{Scenario, WorkloadProfile};

/// A client picks each operation by drawing a number below 100. Numbers from this one up select an
/// operation on a register (a key that is only read and overwritten).
const FIRST_REGISTER_KIND: u64 = 96;

/// The fraction of operations that use registers when a fault-injection experiment sets the
/// operation mix. Registers are the best test of which values reads return.
const REGISTER_SHARE: f64 = 0.3;

/// The keys that the key-value clients of a run use.
#[derive(Clone, Debug)]
pub struct WorkloadKeys {
    hot: Vec<Bytes>,
    cold: Vec<Bytes>,
    expiring: Vec<Bytes>,
    /// The register keys (keys that are only read and overwritten) of each zone. If all zones form
    /// one linearizable store, all clients share the keys of the first zone.
    registers: Vec<Vec<Bytes>>,
    /// The shard count of the serving keyspace.
    pub shards: u16,
    /// The shard count before any split.
    original_shards: u16,
}

impl WorkloadKeys {
    /// Creates the keys for a scenario.
    pub fn new(scenario: &Scenario) -> Self {
        let make_keys = |prefix: &str, count: usize| {
            (0..count)
                .map(|n| Bytes::from(format!("{prefix}/{n:03}")))
                .collect()
        };
        let profile = &scenario.workload;
        let zones = if scenario.is_globally_consistent() {
            0..1
        } else {
            0..scenario.topology.zones
        };
        Self {
            hot: make_keys("h", profile.hot_keys),
            cold: make_keys("w", profile.cold_keys),
            expiring: make_keys("ttl", profile.ttl_keys),
            registers: zones
                .map(|zone| make_keys(&format!("r/{zone}"), profile.register_keys))
                .collect(),
            shards: scenario.shards,
            original_shards: scenario.shards,
        }
    }

    /// Returns one of the keys that are written most often.
    pub fn pick_hot(&self, rng: &mut SmallRng) -> Option<Bytes> {
        rng.pick(&self.hot).cloned()
    }

    /// Returns all keys.
    pub fn all(&self) -> impl Iterator<Item = &Bytes> {
        self.hot
            .iter()
            .chain(&self.cold)
            .chain(&self.expiring)
            .chain(self.registers.iter().flatten())
    }

    /// Returns the shard that stores `key`.
    pub fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(key, self.shards)
    }
}

/// The operation that a client is currently running.
#[derive(Clone, Debug)]
pub struct RunningOp {
    /// The index of the operation in the history.
    pub operation: usize,
    /// The number of the attempt in flight, counted over all operations of the client. It is 0
    /// while the client pauses between two attempts.
    pub attempt: u32,
    /// The number of attempts made for this operation.
    pub attempts: u32,
    /// The time after which no new attempt is started.
    pub give_up_at: u64,
    /// Whether an earlier attempt may have taken effect.
    pub may_have_effect: bool,
    /// The requested action.
    pub action: ClientAction,
}

/// Whether a client finishes or retries its operation after a response or a timeout.
#[derive(Clone, Debug, PartialEq)]
pub enum RetryDecision {
    /// The operation has finished with this outcome.
    Done(OperationOutcome),
    /// The operation must be retried.
    Retry,
}

/// A simulated key-value client that belongs to one zone.
#[derive(Debug)]
pub struct KeyValueClient {
    /// The index of the client among the clients of all zones.
    pub index: usize,
    /// The zero-based index of the client's zone.
    pub zone: usize,
    /// The client's own random number generator.
    pub rng: SmallRng,
    /// The operation in progress, if any.
    pub running: Option<RunningOp>,

    profile: WorkloadProfile,
    values_written: u64,
    /// The writes that the client has made or read in its read-your-writes session, per shard.
    session: SessionVector,
    /// The index in the run's operation history of the first operation of the client's current
    /// read-your-writes session.
    session_start: usize,
    read_contexts: BTreeMap<Bytes, CausalContext>,
    put_contexts: BTreeMap<Bytes, CausalContext>,
}

impl KeyValueClient {
    /// Creates a client that has not run any operation.
    pub fn new(index: usize, zone: usize, profile: WorkloadProfile, rng: SmallRng) -> Self {
        Self {
            index,
            zone,
            rng,
            running: None,
            profile,
            values_written: 0,
            session: SessionVector::new(),
            session_start: 0,
            read_contexts: BTreeMap::new(),
            put_contexts: BTreeMap::new(),
        }
    }

    /// Returns a random pause before the client's next operation.
    pub fn think_ns(&mut self) -> u64 {
        self.rng.exponential(self.profile.think_ns)
    }

    /// Chooses the client's next action. `stamp_ms` is the timestamp for the op id of a new write.
    pub fn next_action(&mut self, keys: &WorkloadKeys, stamp_ms: u64) -> ClientAction {
        if self.rng.chance(0.08) {
            return self.visit_action(keys);
        }
        let kind = self.draw_kind();
        if kind >= FIRST_REGISTER_KIND {
            return self.register_action(keys, stamp_ms);
        }
        let key = if self.profile.ttl_keys > 0 && self.rng.chance(0.2) {
            self.rng.pick(&keys.expiring)
        } else if self.rng.chance(0.7) {
            self.rng.pick(&keys.hot)
        } else {
            self.rng.pick(&keys.cold)
        };
        let key = key.cloned().unwrap_or_default();
        let read_context = self.read_contexts.get(&key).cloned();
        let put_context = self.put_contexts.get(&key).cloned();
        let value = if self.rng.chance(0.1) {
            repeated_value()
        } else {
            self.next_value()
        };
        match kind {
            0..22 => self.write(key, value, WriteIntent::Blind, stamp_ms),
            22..36 => {
                self.write_or_get(key, value, read_context.map(WriteIntent::Context), stamp_ms)
            }
            36..41 => {
                self.write_or_get(key, value, put_context.map(WriteIntent::Context), stamp_ms)
            }
            41..44 => self.write(key, value, WriteIntent::Overwrite, stamp_ms),
            44..47 => self.write(key, value, WriteIntent::IfAbsent, stamp_ms),
            47..51 => self.write_or_get(
                key,
                value,
                read_context.map(WriteIntent::IfContext),
                stamp_ms,
            ),
            51..56 => self.write(key, Content::Tombstone, WriteIntent::Blind, stamp_ms),
            56..60 => self.write_or_get(
                key,
                Content::Tombstone,
                read_context.map(WriteIntent::Context),
                stamp_ms,
            ),
            60..86 => ClientAction::Get {
                key,
                level: self.read_level(),
            },
            86..93 => ClientAction::Get {
                key,
                level: ReadLevel::Eventual,
            },
            _ => ClientAction::Scan {
                shard: keys.shard_of(&key).0,
                from: key,
                level: ReadLevel::Linearizable,
            },
        }
    }

    /// Chooses the kind of the next operation, as a number below 100. Numbers below 60 select a
    /// write, and numbers from [`FIRST_REGISTER_KIND`] up select an operation on a register key.
    fn draw_kind(&mut self) -> u64 {
        let Some(mix) = self.profile.mix else {
            return self.rng.between(0, 100);
        };
        if self.rng.chance(REGISTER_SHARE) {
            FIRST_REGISTER_KIND
        } else if self.rng.between(0, 100) < mix.writes_percent {
            self.rng.between(0, 60)
        } else {
            self.rng.between(60, FIRST_REGISTER_KIND)
        }
    }

    /// Returns the consistency level of the client's ordinary reads: linearizable, unless the
    /// workload specifies another.
    fn read_level(&self) -> ReadLevel {
        let mix = self.profile.mix;
        mix.map_or(ReadLevel::Linearizable, |mix| mix.read_level)
    }

    /// Returns an action that reads a key in a random zone, as if the client had moved there. The
    /// read carries the client's read-your-writes session token.
    fn visit_action(&mut self, keys: &WorkloadKeys) -> ClientAction {
        let key = self.rng.pick(&keys.hot).cloned().unwrap_or_default();
        let level = match self.rng.between(0, 10) {
            0..=5 => ReadLevel::Session,
            6 => ReadLevel::Bounded {
                max_age_ms: self.rng.between(50, 2_000),
            },
            7 => ReadLevel::Zones { count: 2 },
            8 => ReadLevel::Linearizable,
            _ => ReadLevel::Eventual,
        };
        let shards = self.session.shard_count(keys.original_shards);
        ClientAction::Visit {
            after: self.session.for_shard(shard_of(&key, shards).0),
            key,
            zone: self.rng.index(keys.registers.len()),
            level,
            since: self.session_start,
        }
    }

    /// Adds the versions that a finished operation read or wrote to the client's session. If a read
    /// with the session fails, the client may abandon the session and start a new one. `shards` is
    /// the shard count of the keyspace that served the operation.
    pub fn update_session(
        &mut self,
        keys: &WorkloadKeys,
        shards: u16,
        running: &RunningOp,
        outcome: &OperationOutcome,
    ) {
        let key = match &running.action {
            ClientAction::Write { key, .. }
            | ClientAction::Get { key, .. }
            | ClientAction::Visit { key, .. } => key,
            ClientAction::Scan { .. } => return,
        };
        let (shard, mut seen) = (shard_of(key, shards).0, SessionVector::new());
        seen.split(keys.original_shards, shards);
        match outcome {
            OperationOutcome::Written(receipt) => {
                seen.join_context(shard, &receipt.context);
                seen.join_dot(shard, receipt.dot);
            }
            OperationOutcome::Read(ReadResult::Key(set)) => {
                seen.join_context(shard, set.context());
            }
            OperationOutcome::Read(ReadResult::Annotated(annotated)) => {
                if let ReadResult::Key(set) = &annotated.result
                    && !set.is_empty()
                {
                    seen.join_context(shard, set.context());
                } else {
                    seen.join(shard, &annotated.seen);
                }
            }
            OperationOutcome::Read(_) => {}
            OperationOutcome::Info | OperationOutcome::Fail(_) => {
                if matches!(running.action, ClientAction::Visit { .. }) && self.rng.chance(0.3) {
                    self.session = SessionVector::new();
                    self.session_start = running.operation + 1;
                }
            }
        }
        self.session.split(keys.original_shards, shards);
        seen.split(
            keys.original_shards,
            self.session.shard_count(keys.original_shards),
        );
        self.session.absorb(&seen);
    }

    fn register_action(&mut self, keys: &WorkloadKeys, stamp_ms: u64) -> ClientAction {
        let registers = keys
            .registers
            .get(self.zone)
            .or(keys.registers.first())
            .map(Vec::as_slice)
            .unwrap_or_default();
        let key = self.rng.pick(registers).cloned().unwrap_or_default();
        let is_write = match self.profile.mix {
            None => self.rng.chance(0.5),
            Some(mix) => self.rng.between(0, 100) < mix.writes_percent,
        };
        if is_write {
            let value = self.next_value();
            self.write(key, value, WriteIntent::Overwrite, stamp_ms)
        } else {
            let level = self.read_level();
            ClientAction::Get { key, level }
        }
    }

    /// Returns a new unique value. Register values must be unique, so that a value that was read
    /// identifies its write.
    fn next_value(&mut self) -> Content {
        self.values_written += 1;
        let mut value = format!("c{}-{}", self.index, self.values_written).into_bytes();
        value.resize(self.profile.value_bytes.max(value.len()), b'.');
        Content::Value(Bytes::from(value))
    }

    fn write(
        &mut self,
        key: Bytes,
        content: Content,
        intent: WriteIntent,
        stamp_ms: u64,
    ) -> ClientAction {
        let ttl_ms = self.draw_ttl_ms(&key, &content);
        ClientAction::Write {
            key,
            content,
            intent,
            op_id: OpId {
                stamp_ms,
                id: self.rng.random(),
            },
            ttl_ms,
        }
    }

    /// Chooses the TTL of a write. Only some puts to keys with the expiring prefix get one.
    fn draw_ttl_ms(&mut self, key: &[u8], content: &Content) -> Option<u64> {
        let can_expire = key.starts_with(TTL_PREFIX) && *content != Content::Tombstone;
        (can_expire && self.rng.chance(0.7)).then(|| self.rng.between(2_000, 10_000))
    }

    /// Returns a write with the causal context in `intent`, or a read of the key if the client has
    /// no context for it yet.
    fn write_or_get(
        &mut self,
        key: Bytes,
        content: Content,
        intent: Option<WriteIntent>,
        stamp_ms: u64,
    ) -> ClientAction {
        match intent {
            Some(intent) => self.write(key, content, intent, stamp_ms),
            None => ClientAction::Get {
                key,
                level: ReadLevel::Linearizable,
            },
        }
    }

    /// Handles the response to the attempt in flight, and decides whether to retry.
    pub fn on_response(&mut self, now: u64, result: Result<Response, Error>) -> RetryDecision {
        let Some(running) = &mut self.running else {
            return RetryDecision::Retry;
        };
        let is_write = matches!(running.action, ClientAction::Write { .. });
        match result {
            Ok(Response::Written(receipt)) => {
                if let ClientAction::Write { key, .. } = &running.action {
                    self.put_contexts
                        .insert(key.clone(), receipt.context.clone());
                }
                RetryDecision::Done(OperationOutcome::Written(receipt))
            }
            Ok(Response::Read(read)) => {
                let read = read.without_mirror_stamp();
                self.remember_context(&read);
                RetryDecision::Done(OperationOutcome::Read(read))
            }
            Ok(_) => RetryDecision::Done(OperationOutcome::Info),
            Err(error) => {
                running.may_have_effect |= is_write && error.effect() != EffectStatus::None;
                if should_retry(&error) && now < running.give_up_at {
                    return RetryDecision::Retry;
                }
                let is_unknown = running.may_have_effect;
                RetryDecision::Done(if is_unknown {
                    OperationOutcome::Info
                } else {
                    OperationOutcome::Fail(error)
                })
            }
        }
    }

    /// Handles a timeout of the attempt in flight, and decides whether to retry.
    pub fn on_timeout(&mut self, now: u64) -> RetryDecision {
        let Some(running) = &mut self.running else {
            return RetryDecision::Retry;
        };
        running.may_have_effect |= matches!(running.action, ClientAction::Write { .. });
        if now < running.give_up_at {
            RetryDecision::Retry
        } else {
            RetryDecision::Done(OperationOutcome::Info)
        }
    }

    fn remember_context(&mut self, result: &ReadResult) {
        let Some(RunningOp {
            action: ClientAction::Get { key, .. },
            ..
        }) = &self.running
        else {
            return;
        };
        if let ReadResult::Key(set) = result {
            self.read_contexts.insert(key.clone(), set.read_context());
        }
    }

    /// Returns a random delay before the next retry.
    pub fn backoff_ns(&mut self) -> u64 {
        self.rng.between(20, 150) * crate::rng::MS
    }
}

/// Returns a constant value that clients write repeatedly, so that some siblings have equal
/// content.
const fn repeated_value() -> Content {
    Content::Value(Bytes::from_static(b"again"))
}

/// Returns whether a client retries after `error`. `KeyspaceNotFound` is retried because a change
/// of the replication policy replaces the keyspace with a new one, and around that time a node may
/// know only one of the two.
pub fn should_retry(error: &Error) -> bool {
    error.is_retryable() || *error == Error::KeyspaceNotFound
}

/// Builds the request for an action. The request refers to the keyspace by name and carries a TTL.
/// The receiving node resolves these to a keyspace id and an expiry time.
pub fn build_request(action: &ClientAction) -> Request {
    let keyspace = KeyspaceId::DEFAULT;
    match action {
        ClientAction::Write {
            key,
            content,
            intent,
            op_id,
            ttl_ms,
        } => Request::from(Write {
            keyspace,
            key: key.clone(),
            content: content.clone(),
            intent: intent.clone(),
            op_id: *op_id,
            expires_at_ms: *ttl_ms,
        }),
        ClientAction::Get { key, level } => Request::from(Read {
            keyspace,
            level: *level,
            query: Query::Get { key: key.clone() },
            session: None,
        }),
        ClientAction::Visit {
            key, level, after, ..
        } => Request::from(Read {
            keyspace,
            level: *level,
            query: Query::Get { key: key.clone() },
            session: Some(Box::new(ShardSession {
                after: after.clone(),
                on_behind: OnReplicaBehind::Wait,
            })),
        }),
        ClientAction::Scan { shard, from, level } => {
            let query = Query::Scan {
                shard: ShardId(*shard),
                from: from.clone(),
                to: None,
                limit: 5,
                filter: ScanFilter::Live,
                keys_only: false,
            };
            Request::from(Read {
                keyspace,
                level: *level,
                query,
                session: None,
            })
        }
    }
}
