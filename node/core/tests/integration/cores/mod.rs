//! The script of the tests that run complete cores: a cluster of equally sized zones, whose messages
//! are delivered without delay. Each topic wraps the cluster in a type with its own helpers.

use std::fmt::Display;

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::api::internal_requests::InternalResponse;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::Response;
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::config::{
    ClusterSeed, ConfigurableLimits, CoreConfig, InjectedBugs, NodeSeed, TimingConfig, ZoneSeed,
};
use meridian_core::scripted::{Envelope, Pace, Route, Script, ScriptedCluster, ScriptedNode};
use meridian_core::{Error, Input, Outputs};

pub(crate) use meridian_core::scripted::{TICK_MS, node_id, node_index as index};

pub(crate) type Cluster = ScriptedCluster<TestScript>;

pub(crate) type RequestResult = Result<Response, Error>;

/// Selects messages, given the nodes.
pub(crate) type MessageFilter = fn(&[ScriptedNode], &Envelope) -> bool;

/// Lets a topic's type use the fields and methods of the [`Cluster`] in its field `cluster`.
macro_rules! wraps_cluster {
    ($topic:ty) => {
        impl std::ops::Deref for $topic {
            type Target = crate::cores::Cluster;

            fn deref(&self) -> &Self::Target {
                &self.cluster
            }
        }

        impl std::ops::DerefMut for $topic {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.cluster
            }
        }
    };
}

pub(crate) use wraps_cluster;

/// Announces to every node that all nodes run this release.
pub(crate) fn announce_release(cluster: &mut Cluster) {
    let count = cluster.nodes.len();
    for (to, other) in (0..count * count).map(|pair| (pair / count, pair % count)) {
        let (node, announcement) = (node_id(other), Some(VersionAnnouncement::default()));
        cluster.input(to, Input::VersionAnnounced { node, announcement });
    }
}

/// The configuration of the nodes that are started from now on, and the faults of the network.
#[derive(Default)]
pub(crate) struct TestScript {
    zones: u16,
    pub(crate) per_zone: usize,
    /// The shard count and policy of the keyspace `default`.
    pub(crate) shards: u16,
    policy: Policy,
    pub(crate) core_count: u32,
    pub(crate) injected_bugs: InjectedBugs,
    pub(crate) bounds: ConfigurableLimits,
    /// The newest level of the nodes, if they run an earlier release.
    pub(crate) old_level: Option<FeatureLevel>,
    pub(crate) by_hand: bool,
    /// Whether nodes behave as with `--join`. Such a node knows nothing about the cluster until it
    /// has received the cluster's metadata. A node beyond the initial ones always joins the last zone.
    pub(crate) is_joining: bool,
    /// A node whose outgoing replication messages are dropped.
    pub(crate) stalled_sender: Option<usize>,
    /// A node whose Raft messages to and from other nodes are dropped.
    pub(crate) raft_isolated: Option<usize>,
    /// Selects the messages to intercept when they are sent.
    pub(crate) delay_if: Option<MessageFilter>,
    /// Whether a report of damaged data is recorded. Otherwise it fails the test.
    pub(crate) allows_damage: bool,
    pub(crate) damage_reports: Vec<String>,
    /// The bytes of keys and key states sent between zones, by anti-entropy and to mirrors.
    pub(crate) cross_zone_bytes: usize,
    /// The number of `Subscribe` messages sent, with which a zone requests and acknowledges another
    /// zone's writes.
    pub(crate) subscriptions: usize,
    /// The number of anti-entropy rounds that have started.
    pub(crate) rounds: usize,
}

impl TestScript {
    pub(crate) fn new(zones: u16, per_zone: usize, shards: u16, policy: Policy) -> Self {
        Self {
            zones,
            per_zone,
            shards,
            policy,
            core_count: 1,
            ..Self::default()
        }
    }

    /// Returns a cluster without nodes, whose requests have the given timeout.
    pub(crate) const fn into_cluster(self, timeout_ms: u64) -> Cluster {
        Cluster::new(self, 1_000, timeout_ms)
    }

    /// Starts all nodes, and runs them for `ms`.
    pub(crate) fn bootstrap(self, timeout_ms: u64, ms: u64) -> Cluster {
        let nodes = self.initial_nodes();
        let mut cluster = self.into_cluster(timeout_ms);
        cluster.add_nodes(nodes);
        cluster.run(ms);
        cluster
    }

    fn initial_nodes(&self) -> usize {
        usize::from(self.zones) * self.per_zone
    }

    fn zone_of(&self, node: usize) -> ZoneId {
        ZoneId((u16::try_from(node / self.per_zone).unwrap() + 1).min(self.zones))
    }

    fn cluster_seed(&self, nodes: usize) -> ClusterSeed {
        let node = |index: usize| NodeSeed {
            id: node_id(index),
            name: format!("n{index}"),
            zone: self.zone_of(index),
            addr: String::new(),
            peer_addr: String::new(),
        };
        let zone = |id| ZoneSeed {
            is_witness: false,
            id: ZoneId(id),
            name: format!("z{id}"),
        };

        ClusterSeed {
            cluster: "test".to_owned(),
            zones: (1..=self.zones).map(zone).collect(),
            nodes: (0..nodes).map(node).collect(),
        }
    }
}

impl Script for TestScript {
    const PACE: Pace = Pace::Ticks;
    const EPOCH_MS: u64 = 1_700_000_000_000;

    fn config(&self, node: usize, starts: u8) -> CoreConfig {
        CoreConfig {
            node: node_id(node),
            seed: self.cluster_seed(self.initial_nodes().max(node + 1)),
            is_joining: self.is_joining || node >= self.initial_nodes(),
            core_index: 0,
            core_count: self.core_count,
            entropy: [starts; 32],
            default_shards: self.shards,
            default_policy: self.policy.clone(),
            timing: TimingConfig {
                // A short timeout is enough, because messages have no latency in these tests.
                store_validation_ms: 100,
                ..TimingConfig::default()
            },
            bounds: self.bounds,
            announcement: VersionAnnouncement {
                level: self.old_level.unwrap_or(FeatureLevel::NEWEST),
                manual_upgrade: self.by_hand,
                ..VersionAnnouncement::default()
            },
            observe: true,
            injected_bugs: self.injected_bugs,
        }
    }

    fn route(&mut self, _: u64, nodes: &[ScriptedNode], envelope: &Envelope) -> Route {
        let &Envelope {
            from,
            to,
            ref message,
        } = envelope;
        self.subscriptions += usize::from(is_subscription(message));
        if self.zone_of(from) != self.zone_of(to) {
            self.cross_zone_bytes += state_bytes(message);
        }

        let is_stalled =
            self.stalled_sender == Some(from) && matches!(message, PeerMessage::Replication { .. });
        let is_raft_cut = [Some(from), Some(to)].contains(&self.raft_isolated)
            && matches!(message, PeerMessage::Raft { .. });
        if from != to && (is_stalled || is_raft_cut) {
            Route::Drop
        } else if self.delay_if.is_some_and(|filter| filter(nodes, envelope)) {
            Route::Intercept
        } else {
            Route::After(0)
        }
    }

    fn on_outputs(&mut self, _: u64, _: usize, out: &Outputs) {
        for notice in &out.notices {
            self.rounds += usize::from(matches!(notice, OperatorNotice::AntiEntropyStarted { .. }));
            if let OperatorNotice::Damaged { detail } = notice {
                assert!(self.allows_damage, "{detail}");
                self.damage_reports.push(detail.clone());
            }
        }
    }

    fn on_failure(&mut self, _: u64, node: usize, error: &dyn Display) {
        panic!("node {node} failed: {error}");
    }
}

fn state_bytes(message: &PeerMessage) -> usize {
    let bytes = |pairs: &[(Bytes, Bytes)]| pairs.iter().map(|(k, v)| k.len() + v.len()).sum();
    if let PeerMessage::Replication { body, .. } = message
        && let ReplicationMessage::AntiEntropyStates { states, .. } = body
    {
        return bytes(states);
    }
    if let PeerMessage::Replication { body, .. } = message
        && let ReplicationMessage::AntiEntropyDifferences { differences, .. } = body
    {
        return differences.iter().map(|range| bytes(&range.states)).sum();
    }
    if let PeerMessage::ForwardResponse { result, .. } = message
        && let Ok(Response::Internal(inner)) = &**result
        && let InternalResponse::MirrorPage(page) = &**inner
    {
        return page.records.len();
    }
    0
}

fn is_subscription(message: &PeerMessage) -> bool {
    let PeerMessage::Replication { body, .. } = message else {
        return false;
    };
    matches!(body, ReplicationMessage::Subscribe { .. })
}
