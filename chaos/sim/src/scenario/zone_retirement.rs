//! The part of a scenario in which a zone is permanently lost and an operator retires it.

use meridian_core::catalog::Mode;
use rand::rngs::SmallRng;

use super::{RunOptions, Topology};
use crate::rng::{MS, RandomDraws};

/// The fraction of seeds in which a zone is lost and then permanently removed from the cluster.
const RETIREMENT_SHARE: f64 = 0.15;

/// Specifies which zone is lost, when, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZoneRetirement {
    /// The zero-based index of the zone.
    pub zone: usize,
    /// The time at which the zone is lost.
    pub at_ns: u64,
    /// The way in which the zone fails.
    pub failure: ZoneFailure,
}

/// The way in which a zone fails before an operator permanently removes it from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZoneFailure {
    /// The zone loses power.
    PowerLoss,
    /// The zone is reachable from only one other zone, given by its zero-based index.
    ReachableFrom(usize),
    /// The zone is unreachable from all other zones for this many nanoseconds, and then reconnects.
    TemporaryPartition(u64),
}

impl ZoneRetirement {
    pub(super) fn draw(
        options: &RunOptions,
        topology: Topology,
        rng: &mut SmallRng,
    ) -> Option<Self> {
        let is_enabled = options.retires.resolve(rng.chance(RETIREMENT_SHARE));
        let zones = usize::from(topology.zones);
        let zone = rng.index(zones);
        let at_ms = options.seconds * rng.between(250, 700);
        let failure = match rng.index(3) {
            0 => ZoneFailure::PowerLoss,
            1 => ZoneFailure::ReachableFrom((zone + 1 + rng.index(zones.max(2) - 1)) % zones),
            _ => ZoneFailure::TemporaryPartition(rng.between(500, 15_000) * MS),
        };
        let is_possible = zones > 2 && options.mode == Mode::Async;
        (is_enabled && is_possible).then_some(Self {
            zone,
            at_ns: at_ms * MS,
            failure,
        })
    }
}
