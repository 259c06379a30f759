//! The definition of an experiment: its topology, its load, its schedule of faults, and the
//! guarantees to check.
//!
//! The same definition runs on the simulator (`simulated`) and on real processes (`real`).

use meridian_core::catalog::Policy;

use super::fault::Fault;
use super::guarantee::Guarantee;
use super::topology::ClusterTopology;
use super::workloads::NamedWorkload;
use super::workloads::workload::Profile;

/// A parsed experiment file, with defaults filled in for every omitted setting.
#[derive(Clone, Debug)]
pub struct Experiment {
    /// The name of the experiment, taken from the name of its file.
    pub name: String,
    /// A one-line description of the behavior that the experiment demonstrates.
    pub about: String,
    /// The contents of the experiment file.
    pub text: String,
    /// The zones and nodes of the cluster.
    pub topology: ClusterTopology,
    /// The duration of the load and the fault schedule.
    pub length_ms: u64,
    /// Whether a killed process loses the data that it has not fsynced.
    pub has_power_loss: bool,
    /// The ordinary clients. There are none beside a `workload`.
    pub load: ExperimentLoad,
    /// The named workload, with its guarantee and requirements.
    pub workload: Option<(NamedWorkload, Profile)>,
    /// The number of acknowledged writes before which the run does not end.
    pub writes_min: u64,
    /// The keyspaces to test. Each gets a separate run with the same faults.
    pub keyspaces: Vec<ExperimentKeyspace>,
    /// The faults to inject, in file order.
    pub faults: Vec<Fault>,
}

impl Experiment {
    /// Returns the start of the first fault and the end of the last, in milliseconds. Without
    /// faults, returns the bounds of the entire run.
    pub fn fault_period_ms(&self) -> (u64, u64) {
        let first = self.faults.iter().map(|fault| fault.at_ms).min();
        let ends = self.faults.iter().map(|fault| fault.end_ms(self.length_ms));
        (first.unwrap_or(0), ends.max().unwrap_or(self.length_ms))
    }

    /// Returns the time at which the last fault is over, or 0 without faults.
    pub fn last_fault_end_ms(&self) -> u64 {
        let ends = self.faults.iter().map(|fault| fault.at_ms + fault.for_ms);
        ends.max().unwrap_or(0)
    }

    /// Returns a setting of the file that only local processes support, if it has one.
    pub fn local_setting(&self) -> Option<&'static str> {
        let settings = [
            (self.workload.is_some(), "a workload"),
            (self.writes_min > 0, "min-writes"),
            (
                self.keyspaces.iter().any(|one| one.shards.is_some()),
                "shards",
            ),
        ];
        let used = settings
            .into_iter()
            .find_map(|(is_used, name)| is_used.then_some(name));
        used.or_else(|| self.faults.iter().find_map(Fault::local_setting))
    }
}

/// The client workload of an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExperimentLoad {
    /// The number of clients in each zone that run single-key operations.
    pub clients: u16,
    /// The number of clients in each zone that run transactions.
    pub txn_clients: u16,
    /// The number of operations that each client starts per second, if responses arrive quickly
    /// enough.
    pub rate: u64,
    /// The number of keys that all clients contend for.
    pub keys: u16,
    /// The percentage of single-key operations that are writes.
    pub writes_percent: u16,
    /// Whether all transactions belong to the bank workload, which transfers money between accounts
    /// and checks that the total stays constant.
    pub is_bank: bool,
    /// The consistency level of the clients' ordinary single-key reads.
    pub reads: ReadConsistency,
}

impl ExperimentLoad {
    /// Returns whether every run with this load sends operations that exercise `guarantee`. Whether
    /// the other guarantees are exercised depends on the seed.
    pub const fn always_exercises(self, guarantee: Guarantee) -> bool {
        match guarantee {
            Guarantee::Durable
            | Guarantee::Siblings
            | Guarantee::Linearizable
            | Guarantee::Mirrors
            | Guarantee::Receipts => self.clients > 0,
            Guarantee::Serializable => self.txn_clients > 0,
            Guarantee::SurvivesModeChange | Guarantee::Convergence | Guarantee::Recovers => true,
            Guarantee::Sessions
            | Guarantee::Staleness
            | Guarantee::AtMostOnce
            | Guarantee::Watches
            | Guarantee::Fencing
            | Guarantee::NoResurrection => false,
        }
    }
}

/// The consistency level of the ordinary single-key reads in an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Reads return the latest value.
    Linearizable,
    /// Reads return the value in the nearest replica, however old it is.
    Eventual,
}

/// A keyspace that an experiment tests.
#[derive(Clone, Debug)]
pub struct ExperimentKeyspace {
    /// The name of the keyspace in the report.
    pub label: String,
    /// The keyspace's settings. Zones are numbered from 1, in file order.
    pub policy: Policy,
    /// The number of shards, if the file specifies it.
    pub shards: Option<u32>,
    /// The guarantees to check.
    pub guarantees: Vec<Guarantee>,
    /// Whether the experiment file lists the guarantees to check, in its `hold` setting. Otherwise
    /// all guarantees of the keyspace's mode are checked.
    pub has_hold_list: bool,
    /// The read leases of a `sync` keyspace.
    pub read_leases: meridian_core::catalog::wan_settings::ReadLeases,
}

impl ExperimentKeyspace {
    /// Returns whether the experiment must exercise `guarantee`, that is, whether it exits with an
    /// error if no operation tested the guarantee.
    ///
    /// If the experiment file lists guarantees, each of them is required. Otherwise only those that
    /// `load` always exercises are required.
    pub const fn requires(&self, guarantee: Guarantee, load: ExperimentLoad) -> bool {
        self.has_hold_list || load.always_exercises(guarantee)
    }
}
