//! The parameters of a scenario's network, disks, clients and faults.

use meridian_core::api::request::ReadLevel;

use crate::nemesis::FaultKind;

/// The behavior of the network while no fault is active.
#[derive(Clone, Copy, Debug)]
pub struct NetworkProfile {
    /// The fraction of messages that are lost.
    pub loss: f64,
    /// The fraction of messages that arrive twice.
    pub duplication: f64,
    /// The fraction of messages that may be reordered with other messages on the same link.
    pub reordering: f64,
    /// The maximum jitter, in thousandths of the base delay.
    pub jitter_permille: u64,
}

impl NetworkProfile {
    /// A network that only applies the base delay, without loss, duplication, reordering or jitter.
    pub const RELIABLE: Self = Self {
        loss: 0.0,
        duplication: 0.0,
        reordering: 0.0,
        jitter_permille: 0,
    };
}

/// The behavior of the disks while no fault is active.
#[derive(Clone, Copy, Debug)]
pub struct DiskProfile {
    /// The minimum duration of a synced write.
    pub sync_ns_min: u64,
    /// The maximum duration of a synced write.
    pub sync_ns_max: u64,
    /// The probability that a synced write stalls.
    pub stall_rate: f64,
    /// The maximum extra delay of a synced write that stalls.
    pub stall_ns_max: u64,
}

/// The behavior of the simulated clients.
#[derive(Clone, Copy, Debug)]
pub struct WorkloadProfile {
    /// The number of key-value clients in each zone.
    pub clients_per_zone: usize,
    /// The mean pause between two operations of a client.
    pub think_ns: u64,
    /// The timeout of one attempt.
    pub attempt_timeout_ns: u64,
    /// How long a client keeps retrying one operation.
    pub retry_budget_ns: u64,
    /// The number of keys that all clients contend for.
    pub hot_keys: usize,
    /// The number of rarely accessed keys.
    pub cold_keys: usize,
    /// The number of registers (keys that are only read and overwritten with unique values) in each
    /// zone.
    pub register_keys: usize,
    /// The number of keys whose versions may expire. It is 0 in most runs.
    pub ttl_keys: usize,
    /// The length of values, in bytes.
    pub value_bytes: usize,
    /// The number of transaction clients in each zone.
    pub txn_clients_per_zone: usize,
    /// The mean pause between two transactions of a transaction client.
    pub txn_think_ns: u64,
    /// The mix of reads and writes, if a fault-injection experiment specifies one. If `None`,
    /// clients use the simulator's default mix.
    pub mix: Option<OperationMix>,
}

/// The mix of client operations that a fault-injection experiment specifies in place of the
/// simulator's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationMix {
    /// The percentage of key-value operations that are writes.
    pub writes_percent: u64,
    /// The consistency level of the clients' ordinary reads.
    pub read_level: ReadLevel,
    /// Whether transaction clients run only the bank workload: transfers between accounts, and
    /// reads of all balances.
    pub is_bank: bool,
}

/// The faults that a run may inject at random, and their frequency.
#[derive(Clone, Copy, Debug)]
pub struct FaultProfile {
    /// The mean time between two faults.
    pub interval_ns: u64,
    /// The earliest time of a fault.
    pub start_ns: u64,
    /// The relative weight of each kind of fault, in the order of [`FaultKind::ALL`].
    pub weights: [u32; FaultKind::ALL.len()],
    /// The maximum initial offset of a wall clock from the true time, in milliseconds.
    pub skew_ms_max: u64,
    /// The maximum drift of a clock, in parts per million.
    pub drift_ppm_max: u64,
    /// The maximum size of one wall clock jump, in milliseconds.
    pub jump_ms_max: u64,
    /// Whether faults are also aimed at the marks of the core.
    pub is_aimed: bool,
}

impl FaultProfile {
    /// Returns the weight of a kind of fault. It is 0 if the kind is disabled.
    pub fn weight(&self, kind: FaultKind) -> u32 {
        let mut weights = FaultKind::ALL.into_iter().zip(self.weights);
        weights
            .find(|(other, _)| *other == kind)
            .map_or(0, |(_, weight)| weight)
    }

    /// Sets the weight of a kind of fault.
    pub fn set_weight(&mut self, kind: FaultKind, weight: u32) {
        for (slot, candidate) in self.weights.iter_mut().zip(FaultKind::ALL) {
            if candidate == kind {
                *slot = weight;
            }
        }
    }

    /// Returns whether faults of this kind may be injected at random, that is, whether its weight
    /// is not 0.
    pub fn is_enabled(&self, kind: FaultKind) -> bool {
        let mut weights = self.weights.iter().zip(FaultKind::ALL);
        weights.any(|(weight, candidate)| candidate == kind && *weight > 0)
    }
}
