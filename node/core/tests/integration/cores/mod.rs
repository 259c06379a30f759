//! Helpers shared by the tests that run complete cores: node ids, simulated time, and a core's
//! configuration in a cluster of equally sized zones.

use meridian_causal::ZoneId;
use meridian_core::Now;
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::config::{
    ClusterSeed, ConfigurableLimits, CoreConfig, InjectedBugs, NodeSeed, TimingConfig, ZoneSeed,
};
use meridian_core::ids::NodeId;

/// Returns the id of the node at `index`. Nodes are indexed from 0, zone by zone.
pub(crate) fn node_id(index: usize) -> NodeId {
    NodeId(u64::try_from(index).unwrap() + 1)
}

pub(crate) fn index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap() - 1
}

pub(crate) const fn now(ms: u64) -> Now {
    Now {
        mono_ns: ms * 1_000_000,
        wall_ms: 1_700_000_000_000 + ms,
    }
}

/// Returns the configuration of a node in a cluster of `zones` zones with `per_zone` nodes each.
///
/// `shards` and `policy` apply to the keyspace `default`. `start` seeds the core's randomness, so
/// that each start of a node differs from the others.
pub(crate) fn config(
    node: usize,
    start: u8,
    zones: u16,
    per_zone: usize,
    shards: u16,
    policy: &Policy,
) -> CoreConfig {
    CoreConfig {
        node: node_id(node),
        seed: cluster_seed(zones, per_zone),
        is_joining: false,
        core_index: 0,
        core_count: 1,
        entropy: [start; 32],
        default_shards: shards,
        default_policy: policy.clone(),
        timing: TimingConfig {
            // A short timeout is enough, because messages have no latency in these tests.
            store_validation_ms: 100,
            ..TimingConfig::default()
        },
        bounds: ConfigurableLimits::default(),
        announcement: VersionAnnouncement::default(),
        observe: false,
        injected_bugs: InjectedBugs::default(),
    }
}

fn cluster_seed(zones: u16, per_zone: usize) -> ClusterSeed {
    let node = |index: usize| NodeSeed {
        id: node_id(index),
        name: format!("n{index}"),
        zone: ZoneId(u16::try_from(index / per_zone).unwrap() + 1),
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
        zones: (1..=zones).map(zone).collect(),
        nodes: (0..usize::from(zones) * per_zone).map(node).collect(),
    }
}
