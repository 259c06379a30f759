//! A scripted cluster with delays and bandwidth limits between its zones, for measurements and exact
//! schedules.
//!
//! Unlike `world`, it supports any number of zones and keyspaces. Messages are encoded as on real
//! links, and the checker of `sync` reads observes the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::{Deref, DerefMut};

use meridian_core::api::inputs_outputs::{Observation, OperatorNotice};
use meridian_core::api::message_size::estimate_size;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::config::{ConfigurableLimits, CoreConfig, InjectedBugs, TimingConfig};
use meridian_core::scripted::{Envelope, Pace, Route, Script, ScriptedCluster, ScriptedNode};
use meridian_core::{Core, Input, Outputs};

use crate::bandwidth::BandwidthLimits;
use crate::checkers::SyncReadChecker;
use crate::hardware_clock::EPOCH_MS;
use crate::node::{cluster_seed, node_id, zone_id};
use crate::replication_lag::EffectArrivals;
use crate::rng::MS;
use crate::scenario::Topology;
use crate::violation::Violation;
use crate::wire::Link;

/// The deadline of every request.
const TIMEOUT_MS: u64 = 5_000;

/// Time in which a new cluster bootstraps and reaches the newest feature level.
const BOOTSTRAP_MS: u64 = 8_000;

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

/// The settings with which the nodes start.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The limits.
    pub bounds: ConfigurableLimits,
    /// The intervals and timeouts.
    pub timing: TimingConfig,
    /// The nodes that run an earlier release, each with its newest feature level.
    pub old_nodes: BTreeMap<usize, FeatureLevel>,
}

impl NodeSettings {
    /// Returns what `node` announces to its peers.
    pub fn announcement(&self, node: usize) -> VersionAnnouncement {
        VersionAnnouncement {
            level: self
                .old_nodes
                .get(&node)
                .copied()
                .unwrap_or(FeatureLevel::NEWEST),
            ..VersionAnnouncement::default()
        }
    }
}

/// A [`ScriptedCluster`] that runs a [`WanScript`].
pub struct WanCluster {
    cluster: ScriptedCluster<WanScript>,
    ids: u64,
}

impl WanCluster {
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
        let settings = NodeSettings {
            bounds,
            timing: TimingConfig::default(),
            old_nodes: BTreeMap::new(),
        };
        Self::with_settings(topology, delay_ms, bugs, settings)
    }

    /// Like [`Self::new`], with other settings.
    pub fn with_settings(
        topology: Topology,
        delay_ms: fn(usize, usize) -> u64,
        bugs: InjectedBugs,
        settings: NodeSettings,
    ) -> Self {
        let script = WanScript {
            topology,
            bugs,
            settings,
            filter: Box::new(|_| false),
            checker: SyncReadChecker::default(),
            delay_ms,
            bandwidth: BandwidthLimits::new(topology, bugs),
            traffic: BTreeMap::new(),
            arrivals: EffectArrivals::default(),
            elections: 0,
            notices: Vec::new(),
            violation: None,
        };

        let mut cluster = ScriptedCluster::new(script, 0, TIMEOUT_MS);
        cluster.add_nodes(topology.nodes());
        cluster.run(BOOTSTRAP_MS);
        Self { cluster, ids: 0 }
    }

    /// From now on, intercepts the messages that match `filter` instead of delivering them.
    pub fn intercept(&mut self, filter: impl Fn(&Envelope) -> bool + 'static) {
        self.cluster.script.filter = Box::new(filter);
    }

    /// Returns a number that no earlier call has returned.
    pub const fn next_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }
}

impl Deref for WanCluster {
    type Target = ScriptedCluster<WanScript>;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}

impl DerefMut for WanCluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.cluster
    }
}

/// The links between the zones, and the measurements and checks of a [`WanCluster`].
pub struct WanScript {
    topology: Topology,
    bugs: InjectedBugs,
    filter: Box<dyn Fn(&Envelope) -> bool>,
    checker: SyncReadChecker,
    /// The settings of the nodes that start from now on.
    pub settings: NodeSettings,
    /// Returns the one-way delay between two different zones.
    pub delay_ms: fn(usize, usize) -> u64,
    /// The bandwidth limits between zones.
    pub bandwidth: BandwidthLimits,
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

impl Script for WanScript {
    const PACE: Pace = Pace::Milliseconds;
    const EPOCH_MS: u64 = EPOCH_MS;

    fn config(&self, node: usize, starts: u8) -> CoreConfig {
        CoreConfig {
            node: node_id(node),
            seed: cluster_seed(self.topology, &BTreeSet::new()),
            is_joining: false,
            core_index: 0,
            core_count: 1,
            entropy: [starts; 32],
            default_shards: 1,
            default_policy: Policy::default(),
            timing: self.settings.timing,
            bounds: self.settings.bounds,
            announcement: self.settings.announcement(node),
            observe: true,
            injected_bugs: self.bugs,
        }
    }

    fn first_inputs(&self, node: usize) -> Vec<Input> {
        let peers = (0..self.topology.nodes()).filter(|peer| *peer != node);
        let announce = |peer| Input::VersionAnnounced {
            node: node_id(peer),
            announcement: Some(self.settings.announcement(peer)),
        };
        peers.map(announce).collect()
    }

    fn route(&mut self, now_ms: u64, _: &[ScriptedNode], envelope: &Envelope) -> Route {
        let Envelope { from, to, message } = envelope;
        let Some(queued_ns) = self.bandwidth.enqueue(now_ms * MS, *from, *to, message) else {
            return Route::Drop;
        };

        let zones = (self.topology.zone_of(*from), self.topology.zone_of(*to));
        let bytes = estimate_size(message);
        let traffic = self.traffic.entry(zones).or_default();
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
        Route::After(queued_ns / MS + delay_ms)
    }

    fn intercepts(&self, envelope: &Envelope) -> bool {
        (self.filter)(envelope)
    }

    fn on_delivery(&mut self, now_ms: u64, envelope: &mut Envelope) {
        let link = Link {
            from: envelope.from,
            to: envelope.to,
            receiver_level: self.settings.announcement(envelope.to).level,
        };
        if let Err(violation) = link.transmit(now_ms * MS, &mut envelope.message) {
            self.violation.get_or_insert(violation);
        }
    }

    fn on_tick(&mut self, now_ms: u64, node: usize, core: &mut Core) {
        let mut delays = self.bandwidth.delays(now_ms * MS, node);
        let own = self.topology.zone_of(node);
        let others = (0..usize::from(self.topology.zones)).filter(|zone| *zone != own);
        for zone in others.filter(|_| !self.bugs.ignore_link_delays.is_on()) {
            let ms = (self.delay_ms)(own, zone) + (self.delay_ms)(zone, own);
            delays.set_round_trip(zone_id(zone), ms);
        }
        core.set_link_delays(delays);
    }

    fn on_outputs(&mut self, now_ms: u64, node: usize, out: &Outputs) {
        for observation in &out.observations {
            if let Err(violation) = self.checker.observe(now_ms * MS, node, observation) {
                self.violation.get_or_insert(violation);
            }
            if let Observation::Effect { group, dot, .. } = observation {
                self.arrivals
                    .record(now_ms * MS, self.topology.zone_of(node), *group, *dot);
            }
            self.elections += u64::from(matches!(observation, Observation::BecameLeader { .. }));
        }

        for notice in &out.notices {
            if let OperatorNotice::Damaged { detail } = notice {
                self.on_failure(now_ms, node, detail);
            }
        }
        self.notices.extend_from_slice(&out.notices);
    }

    fn on_failure(&mut self, now_ms: u64, node: usize, error: &dyn Display) {
        let message = format!("n{} failed: {error}", node + 1);
        self.violation
            .get_or_insert(Violation::new("damage", now_ms * MS, message));
    }
}
