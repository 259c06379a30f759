//! The part of a scenario in which nodes stay down for so long that the cluster replaces them.

use rand::rngs::SmallRng;

use super::{RunOptions, Topology};
use crate::rng::RandomDraws;

/// Of the seeds with several nodes per zone, the fraction in which nodes die.
const DEATHS_SHARE: f64 = 0.3;

/// The settings of a run in which nodes die.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeDeaths {
    /// The downtime after which the cluster marks a node as dead.
    pub dead_after_ms: u64,
    /// Whether an operator also adds, drains and removes nodes. Every dead node then returns,
    /// because a shrunken zone may have its only replica of a shard there.
    pub with_member_changes: bool,
    /// Whether values are damaged permanently, so that nodes are rebuilt. No other disk or node is then
    /// lost for good.
    pub with_rebuilds: bool,
    /// Whether a replica beside a witness finds no copy of its damaged values, as if the other replica
    /// had overwritten them. That rarely happens by chance.
    pub withholds_copies: bool,
}

/// Decides whether nodes die. If so, returns the downtime after which they are marked, and a topology
/// that has spare nodes.
pub(super) fn draw_deaths(
    options: &RunOptions,
    seed_topology: Topology,
    rng: &mut SmallRng,
) -> Option<(u64, Topology)> {
    let by_seed = rng.chance(DEATHS_SHARE) && seed_topology.nodes_per_zone > 1;
    let dead_after_ms = rng.between(5_000, 9_000);
    let larger = match (seed_topology.zones, rng.chance(0.5)) {
        (1, _) => Topology::ONE_BY_FIVE,
        (_, true) => Topology::THREE_BY_FOUR,
        (_, false) => Topology::THREE_BY_THREE,
    };
    let topology = options.topology.unwrap_or(larger);
    let occurs = options.deaths.resolve(by_seed) && topology.nodes_per_zone > 1;
    occurs.then_some((dead_after_ms, topology))
}
