//! Draws the load, the outage and the limits of a catch-up run.

use meridian_core::config::ConfigurableLimits;
use rand::rngs::SmallRng;

use crate::rng::RandomDraws;
use crate::wan_cluster::WanCluster;

/// An upper estimate of what a write adds to its value on a link.
const WRITE_OVERHEAD_BYTES: u64 = 300;

/// The fault that makes the last zone fall behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Its nodes are down.
    Stop,
    /// It is partitioned from the other zones.
    Partition,
    /// Its first node is down, and returns with an empty disk.
    Wipe,
}

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub struct CatchUpPlan {
    /// The nodes' limits. The log, the outbox and a snapshot's page are small, so that a transfer
    /// outlasts them.
    pub bounds: ConfigurableLimits,
    /// The fault.
    pub outage: Outage,
    pub(super) outage_s: u64,
    /// The time after the outage at which a node restarts, and whether it is in the last zone instead of
    /// the first.
    pub(super) restart: Option<(u64, bool)>,
    pub(super) shards: u16,
    pub(super) keys: u64,
    pub(super) value_bytes: u64,
    pub(super) writes_per_s: u64,
    /// The share of the link to the last zone that the writes take.
    load_percent: u64,
}

impl CatchUpPlan {
    pub(super) fn draw(rng: &mut SmallRng) -> Self {
        let (keys, value_bytes) = (rng.between(600, 1_200), rng.between(1_000, 2_000));
        let data_bytes = keys * (value_bytes + WRITE_OVERHEAD_BYTES);
        let bounds = ConfigurableLimits {
            log_entries_max: rng.between(32, 96),
            outbox_bytes_max: rng.between(16 << 10, 128 << 10),
            is_outbox_elastic: rng.chance(0.5),
            // Both hold the writes of one transfer, and only the larger one those of every outage.
            catch_up_bytes: data_bytes * if rng.chance(0.5) { 2 } else { 64 },
            snapshot_page_bytes: 16_384 << rng.between(0, 3),
            watch_bytes: 0,
            op_ids_max: 100,
            ..WanCluster::default_bounds()
        };

        let outages = [Outage::Stop, Outage::Partition, Outage::Wipe];
        Self {
            bounds,
            outage: rng.pick(&outages).copied().unwrap_or(Outage::Stop),
            outage_s: rng.between(3, 40),
            restart: rng
                .chance(0.4)
                .then(|| (rng.between(1, 6), rng.chance(0.5))),
            shards: if rng.chance(0.5) { 1 } else { 3 },
            keys,
            value_bytes,
            writes_per_s: rng.between(60, 120),
            load_percent: rng.between(15, 31),
        }
    }

    pub(super) const fn link_bytes_per_s(&self) -> u64 {
        self.write_bytes_per_s() * 100 / self.load_percent
    }

    const fn write_bytes_per_s(&self) -> u64 {
        self.writes_per_s * (self.value_bytes + WRITE_OVERHEAD_BYTES)
    }

    /// Returns the time that the spare bandwidth needs for the missed writes and for all keys.
    pub(super) const fn transfer_s(&self) -> u64 {
        let writes = self.keys + self.writes_per_s * self.outage_s;
        let bytes = writes * (self.value_bytes + WRITE_OVERHEAD_BYTES);
        bytes / (self.link_bytes_per_s() - self.write_bytes_per_s())
    }
}
