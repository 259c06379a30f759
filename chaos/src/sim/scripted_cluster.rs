//! A simulated cluster that its caller drives step by step, for measurements and exact schedules.
//!
//! Unlike `world`, it has no random faults and no clients of its own, and it supports any number of
//! zones and keyspaces. Time advances in milliseconds, and disk writes take no time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_core::api::inputs_outputs::{Observation, OperatorNotice};
use meridian_core::api::message_size::estimate_size;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::{Request, Response};
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::catalog::{Catalog, Policy};
use meridian_core::config::{ConfigurableLimits, CoreConfig, InjectedBugs, TimingConfig};
use meridian_core::ids::{KeyspaceId, RequestId, ShardId};
use meridian_core::{Core, Error, Input, Now, Outputs};
use meridian_storage::{Durability, Engine, MemoryEngine};

use crate::checkers::SyncReadChecker;
use crate::sim::bandwidth::BandwidthLimits;
use crate::sim::hardware_clock::EPOCH_MS;
use crate::sim::node::{cluster_seed, node_id, node_index};
use crate::sim::replication_lag::EffectArrivals;
use crate::sim::rng::MS;
use crate::sim::scenario::Topology;
use crate::sim::violation::Violation;
use crate::sim::wire::Link;

/// The deadline of every request.
const TIMEOUT_MS: u64 = 5_000;

/// Time in which a new cluster bootstraps and reaches the newest feature level.
const BOOTSTRAP_MS: u64 = 8_000;

/// A message between two nodes.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The sending node.
    pub from: usize,
    /// The receiving node.
    pub to: usize,
    /// The message.
    pub message: PeerMessage,
}

/// The estimated bytes that one zone has sent to another, before compression.
#[derive(Clone, Copy, Debug, Default)]
pub struct ZoneTraffic {
    /// The number of messages.
    pub messages: usize,
    /// The bytes of all messages.
    pub total_bytes: usize,
    /// The bytes of replicated writes.
    pub effect_bytes: usize,
}

/// One node of a [`ScriptedCluster`].
pub struct ScriptedNode {
    core: Option<Core>,
    /// The node's store.
    pub engine: Arc<MemoryEngine>,
    mono_ns: u64,
    tick_due_ns: u64,
    /// The rate of the monotonic clock, in percent of the true rate.
    pub clock_percent: u64,
    /// The time by which the wall clock is ahead.
    pub wall_ahead_ms: u64,
    /// The number of fsyncs that the node performs before it crashes instead of the next one.
    pub fsyncs_before_crash: Option<u32>,
}

/// A cluster of real cores on in-memory stores.
pub struct ScriptedCluster {
    topology: Topology,
    bugs: InjectedBugs,
    bounds: ConfigurableLimits,
    starts: u8,
    sequence: u64,
    in_flight: BTreeMap<(u64, u64), Envelope>,
    filter: Box<dyn Fn(&Envelope) -> bool>,
    responses: BTreeMap<RequestId, Result<Response, Error>>,
    checker: SyncReadChecker,
    /// The current time.
    pub now_ms: u64,
    /// The nodes, zone by zone.
    pub nodes: Vec<ScriptedNode>,
    /// Returns the one-way delay between two different zones.
    pub delay_ms: fn(usize, usize) -> u64,
    /// The bandwidth limits between zones.
    pub bandwidth: BandwidthLimits,
    /// The messages that the filter has intercepted, oldest first.
    pub intercepted: Vec<Envelope>,
    /// The traffic for each ordered pair of zones.
    pub traffic: BTreeMap<(usize, usize), ZoneTraffic>,
    /// The time at which each write has reached each zone.
    pub arrivals: EffectArrivals,
    /// The number of elections that have been won.
    pub elections: u64,
    /// The notices that the nodes have logged, oldest first.
    pub notices: Vec<OperatorNotice>,
    /// The first violation that a checker has found, or the first failure of a node.
    pub violation: Option<Box<Violation>>,
}

impl ScriptedCluster {
    /// Starts a cluster, and runs it until it has bootstrapped.
    pub fn new(topology: Topology, delay_ms: fn(usize, usize) -> u64, bugs: InjectedBugs) -> Self {
        Self::with_bounds(topology, delay_ms, bugs, Self::default_bounds())
    }

    /// Returns the limits of a node with default settings and a disk of 10 GiB, except for a smaller cache.
    pub fn default_bounds() -> ConfigurableLimits {
        ConfigurableLimits {
            record_cache_bytes: 1 << 20,
            is_outbox_elastic: true,
            catch_up_bytes: 1 << 30,
            ..ConfigurableLimits::default()
        }
    }

    /// Like [`Self::new`], with other limits.
    pub fn with_bounds(
        topology: Topology,
        delay_ms: fn(usize, usize) -> u64,
        bugs: InjectedBugs,
        bounds: ConfigurableLimits,
    ) -> Self {
        let node = |_| ScriptedNode {
            core: None,
            engine: Arc::new(MemoryEngine::new()),
            mono_ns: 0,
            tick_due_ns: 0,
            clock_percent: 100,
            wall_ahead_ms: 0,
            fsyncs_before_crash: None,
        };
        let mut cluster = Self {
            topology,
            bugs,
            bounds,
            starts: 0,
            sequence: 0,
            in_flight: BTreeMap::new(),
            filter: Box::new(|_| false),
            responses: BTreeMap::new(),
            checker: SyncReadChecker::default(),
            now_ms: 0,
            nodes: (0..topology.nodes()).map(node).collect(),
            delay_ms,
            bandwidth: BandwidthLimits::new(topology, bugs),
            intercepted: Vec::new(),
            traffic: BTreeMap::new(),
            arrivals: EffectArrivals::default(),
            elections: 0,
            notices: Vec::new(),
            violation: None,
        };
        (0..topology.nodes()).for_each(|node| cluster.restart(node));
        cluster.run(BOOTSTRAP_MS);
        cluster
    }

    /// Starts a new process on a node's store, in place of the running one.
    pub fn restart(&mut self, node: usize) {
        self.starts = self.starts.wrapping_add(1);
        let config = CoreConfig {
            node: node_id(node),
            seed: cluster_seed(self.topology, &BTreeSet::new()),
            is_joining: false,
            core_index: 0,
            core_count: 1,
            entropy: [self.starts; 32],
            default_shards: 1,
            default_policy: Policy::default(),
            timing: TimingConfig::default(),
            bounds: self.bounds,
            announcement: VersionAnnouncement::default(),
            observe: true,
            injected_bugs: self.bugs,
        };
        let now = self.clock(node);
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        match Core::open(config, machine.engine.clone(), now) {
            Ok(core) => machine.core = Some(core),
            Err(error) => self.record_failure(node, &error),
        }
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let announcement = Some(VersionAnnouncement::default());
            self.input(
                node,
                Input::VersionAnnounced {
                    node: node_id(peer),
                    announcement,
                },
            );
        }
    }

    /// Stops a node until [`Self::restart`] is called for it.
    pub fn stop(&mut self, node: usize) {
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.core = None;
        }
    }

    /// Restarts a node with an empty store.
    pub fn wipe(&mut self, node: usize) {
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.engine = Arc::new(MemoryEngine::new());
        }
        self.restart(node);
    }

    /// Returns a node's clock readings.
    pub fn clock(&self, node: usize) -> Now {
        self.nodes
            .get(node)
            .map_or_else(Now::default, |machine| Now {
                mono_ns: machine.mono_ns,
                wall_ms: EPOCH_MS + self.now_ms + machine.wall_ahead_ms,
            })
    }

    /// Returns the catalog of the first running node.
    pub fn catalog(&self) -> Arc<Catalog> {
        let mut cores = self
            .nodes
            .iter()
            .filter_map(|machine| machine.core.as_ref());
        cores.next().map(Core::catalog).unwrap_or_default()
    }

    /// Returns the leader of a shard according to `node`.
    pub fn leader(&self, node: usize, keyspace: KeyspaceId, shard: ShardId) -> Option<usize> {
        self.nodes
            .get(node)?
            .core
            .as_ref()?
            .shard_leader(keyspace, shard)
            .map(node_index)
    }

    /// From now on, intercepts the messages that match `filter` instead of delivering them.
    pub fn intercept(&mut self, filter: impl Fn(&Envelope) -> bool + 'static) {
        self.filter = Box::new(filter);
    }

    /// Delivers the intercepted messages that match `filter`.
    pub fn release(&mut self, filter: impl Fn(&Envelope) -> bool) {
        let released: Vec<Envelope> = self
            .intercepted
            .extract_if(.., |envelope| filter(envelope))
            .collect();
        for envelope in released {
            self.deliver(envelope);
        }
    }

    /// Returns a number that no earlier call has returned.
    pub const fn next_id(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Submits a client's request without advancing the time.
    pub fn submit(&mut self, node: usize, request: Request) -> RequestId {
        let (id, deadline_ns) = (
            RequestId(self.next_id()),
            self.clock(node).after_ms(TIMEOUT_MS),
        );
        self.input(
            node,
            Input::Request {
                id,
                deadline_ns,
                request: request.into(),
            },
        );
        id
    }

    /// Removes and returns the response to a request, if it has arrived.
    pub fn take_response(&mut self, id: RequestId) -> Option<Result<Response, Error>> {
        self.responses.remove(&id)
    }

    /// Runs until the response to a request arrives, for at most `ms`.
    pub fn await_response(&mut self, id: RequestId, ms: u64) -> Option<Result<Response, Error>> {
        let deadline_ms = self.now_ms + ms;
        while self.now_ms < deadline_ms && !self.responses.contains_key(&id) {
            self.run(1);
        }
        self.take_response(id)
    }

    /// Submits a request and runs until its response arrives. A node that is down returns `NO_QUORUM`.
    pub fn call(&mut self, node: usize, request: Request) -> Result<Response, Error> {
        let id = self.submit(node, request);
        self.await_response(id, 2 * TIMEOUT_MS)
            .unwrap_or(Err(Error::NoQuorum))
    }

    /// Advances the time by `ms`.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.deliver_due();
            self.now_ms += 1;
            (0..self.nodes.len()).for_each(|node| self.advance_clock(node));
            self.deliver_due();
        }
    }

    fn deliver_due(&mut self) {
        while let Some(due) = self
            .in_flight
            .first_entry()
            .filter(|next| next.key().0 <= self.now_ms)
        {
            let envelope = due.remove();
            if (self.filter)(&envelope) {
                self.intercepted.push(envelope);
            } else {
                self.deliver(envelope);
            }
        }
    }

    fn deliver(
        &mut self,
        Envelope {
            from,
            to,
            mut message,
        }: Envelope,
    ) {
        let link = Link {
            from,
            to,
            receiver_level: FeatureLevel::NEWEST,
        };
        if let Err(violation) = link.transmit(self.now_ms * MS, &mut message) {
            self.violation.get_or_insert(violation);
        }

        self.input(
            to,
            Input::Peer {
                from: node_id(from),
                message,
            },
        );
    }

    fn advance_clock(&mut self, node: usize) {
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        machine.mono_ns += MS * machine.clock_percent / 100;
        let Some(core) = &mut machine.core else {
            return;
        };
        if machine.mono_ns >= machine.tick_due_ns {
            machine.tick_due_ns = machine.mono_ns + TimingConfig::default().tick_ms * MS;
            core.set_link_delays(self.bandwidth.delays(self.now_ms * MS, node));
            self.input(node, Input::Tick);
        } else if core
            .next_wakeup_ns()
            .is_some_and(|due_ns| due_ns <= machine.mono_ns)
        {
            self.drive(node, None);
        }
    }

    /// Passes an input to a node, and runs the node until it is idle.
    pub fn input(&mut self, node: usize, input: Input) {
        self.drive(node, Some(input));
    }

    fn drive(&mut self, node: usize, input: Option<Input>) {
        let (now, mut out) = (self.clock(node), Outputs::default());
        let Some(machine) = self.nodes.get_mut(node) else {
            return;
        };
        let Some(mut core) = machine.core.take() else {
            return;
        };
        if let Some(input) = input {
            core.step(now, input, &mut out);
        }
        while let Some(turn) = core.turn(now, &mut out) {
            if turn.durability == Durability::Synced
                && let Some(left) = machine.fsyncs_before_crash
            {
                machine.fsyncs_before_crash = left.checked_sub(1);
                if left == 0 {
                    return self.route(node, out);
                }
            }
            if let Err(error) = machine.engine.write(&turn.batch, turn.durability) {
                return self.record_failure(node, &error);
            }
            core.on_batch_written(now, &mut out);
        }
        for read in &out.reads {
            let shards = core
                .catalog()
                .keyspaces
                .get(&read.keyspace)
                .map_or(1, |keyspace| keyspace.shards);
            self.responses.insert(
                read.id,
                core.serve_released_read(read, shards).map(Response::Read),
            );
        }
        machine.core = Some(core);
        self.route(node, out);
    }

    fn route(&mut self, node: usize, out: Outputs) {
        let now = self.now_ms * MS;
        self.responses.extend(out.replies);
        for (to, message) in out.messages {
            self.send(node, node_index(to), message);
        }
        for observation in &out.observations {
            if let Err(violation) = self.checker.observe(now, node, observation) {
                self.violation.get_or_insert(violation);
            }
            if let Observation::Effect { group, dot, .. } = observation {
                self.arrivals
                    .record(now, self.topology.zone_of(node), *group, *dot);
            }
            self.elections += u64::from(matches!(observation, Observation::BecameLeader { .. }));
        }
        for notice in &out.notices {
            if let OperatorNotice::Damaged { detail } = notice {
                self.record_failure(node, detail);
            }
        }
        self.notices.extend(out.notices);
    }

    fn send(&mut self, from: usize, to: usize, message: PeerMessage) {
        let Some(queued_ns) = self.bandwidth.enqueue(self.now_ms * MS, from, to, &message) else {
            return;
        };
        let zones = (self.topology.zone_of(from), self.topology.zone_of(to));
        let (traffic, bytes) = (
            self.traffic.entry(zones).or_default(),
            estimate_size(&message),
        );
        traffic.messages += 1;
        traffic.total_bytes += bytes;
        if let PeerMessage::Replication {
            body: ReplicationMessage::Effects { .. },
            ..
        } = message
        {
            traffic.effect_bytes += bytes;
        }
        let delay_ms = if zones.0 == zones.1 {
            0
        } else {
            (self.delay_ms)(zones.0, zones.1)
        };
        let key = (self.now_ms + queued_ns / MS + delay_ms, self.next_id());
        self.in_flight.insert(key, Envelope { from, to, message });
    }

    fn record_failure(&mut self, node: usize, error: &dyn std::fmt::Display) {
        let message = format!("n{} failed: {error}", node + 1);
        self.violation
            .get_or_insert(Violation::new("damage", self.now_ms * MS, message));
    }
}
