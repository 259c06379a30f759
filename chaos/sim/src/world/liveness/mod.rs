//! The liveness phase at the end of a run, which polls the healed cluster until it has converged.
//! `final_state` then reads the data for the checkers.
//!
//! The cluster has converged when all of these hold:
//! * No client has a request in progress.
//! * No change of the replication policy is in progress, the writes of home zones that a forced
//!   failover replaced have been recovered, and every node has the same catalog.
//! * Every node runs the expected Raft groups. Each group has a leader, has applied all committed
//!   entries, has no anti-entropy round in progress, and has no writes queued for other zones.
//! * Every leader reports that every other zone has all of its writes.
//! * Every zone has accepted one more write and served one more linearizable read for every shard.
//! * No version is still due to expire.
//! * No entry was applied since the status requests were sent.
//! * Every Raft log has been raised to the newest feature level.
//! * One more backup has completed, in runs that make backups.
//!
//! Failure to converge within the time limit is a liveness violation.
//!
//! Some runs converge twice, the first time with some links still cut (`partial_partition`).
//! Some runs then skip hours, of which only a moment each is simulated, until every op id has
//! expired. Every zone must then accept writes to every shard again: however wrong the clocks were
//! during the run, no shard may treat current op id timestamps as too old.

mod convergence;
mod probes;

use std::collections::BTreeMap;

use meridian_core::api::request::Response;

use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Signal};
use crate::network::Network;
use crate::rng::{MS, SEC};
use crate::simulation::OrdinarySimulation;
use crate::violation::{CheckerResult, Violation};

/// The interval between two convergence checks.
pub(super) const POLL_NS: u64 = 400 * MS;

/// After this time without convergence, a simulated operator corrects the wall clocks, because
/// wrong clocks may keep values with a TTL from expiring.
const CLOCK_REPAIR_NS: u64 = 20 * SEC;

/// A request that the simulator sends to check convergence. It is stored so that the response can
/// be interpreted.
#[derive(Clone, Debug)]
enum ConvergenceProbe {
    Groups { node: usize, core: usize },
    Lag { zone: usize, shard: u16 },
    Read { zone: usize, shard: u16 },
    Write { target: ZoneShard, operation: usize },
}

impl std::fmt::Display for ConvergenceProbe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Groups { node, core } => {
                write!(f, "the Raft status request to n{} core {core}", node + 1)
            }
            Self::Lag { zone, shard } => {
                write!(
                    f,
                    "the replication lag query for zone {} shard {shard}",
                    zone + 1
                )
            }
            Self::Read { zone, shard } => {
                write!(f, "the final test read in zone {}, shard {shard}", zone + 1)
            }
            Self::Write { target, .. } => {
                write!(
                    f,
                    "the final test write in zone {}, shard {}",
                    target.0 + 1,
                    target.1
                )
            }
        }
    }
}

/// A zero-based zone index and a shard number.
type ZoneShard = (usize, u16);

/// The stages of the liveness phase, which starts when all faults are healed and waits for the
/// cluster to converge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LivenessStage {
    #[default]
    Converging,
    /// All clocks are advanced an hour at a time until every stored op id has expired.
    ExpiringOpIds,
    /// Every zone must accept writes once more, after all op ids have expired.
    FinalWrites,
}

/// The state of the liveness phase, in which the simulator waits for the cluster to converge after
/// all faults are healed.
#[derive(Debug, Default)]
struct LivenessState {
    started_at: u64,
    probes: BTreeMap<CallId, ConvergenceProbe>,
    phase: LivenessStage,
    /// For each zone and shard, the index in the operation history of the write that tests whether
    /// it accepts writes again. The first convergence check creates these. A write that is retried
    /// for so long that its op id expires is replaced by a new one.
    test_writes: BTreeMap<ZoneShard, usize>,
    /// The number of writes created so far to test that the healed cluster accepts writes.
    test_write_count: u64,
    /// The applied Raft log indexes of all replicas when the last requests to check convergence
    /// were sent.
    applied: Vec<Option<u64>>,
}

/// Runs until the healed cluster has converged.
pub(super) fn await_convergence(sim: &mut OrdinarySimulation) -> CheckerResult {
    let mut state = LivenessState {
        started_at: sim.now(),
        ..LivenessState::default()
    };
    loop {
        sim.run_for(poll_ns(&sim.cluster))?;
        if state.poll(sim)? {
            return Ok(());
        }
    }
}

impl LivenessState {
    /// Evaluates the last probes and sends the next ones. Returns whether the last stage has ended.
    fn poll(&mut self, sim: &mut OrdinarySimulation) -> Result<bool, Box<Violation>> {
        let (now, waited_ns) = (sim.now(), sim.now() - self.started_at);
        if waited_ns > CLOCK_REPAIR_NS {
            repair_clocks(&mut sim.cluster);
        }

        let changed = || "log entries were still being applied during the final check".to_owned();
        let is_unchanged = self.applied == sim.cluster.keyspace().applied_indexes();
        let obstacle = self
            .check_convergence(sim)
            .or_else(|| (!is_unchanged).then(changed));
        if self.phase == LivenessStage::ExpiringOpIds && has_op_ids(sim) {
            sim.cluster.skip_hour();
            sim.signal(Signal::HourSkipped)?;
        }

        if let Some(reason) = obstacle {
            sim.cluster.note(format_args!("unsettled: {reason}"));
            if waited_ns > sim.cluster.scenario.settle_ns {
                let settle_s = sim.cluster.scenario.settle_ns / SEC;
                let message = format!(
                    "the cluster has not recovered {settle_s} s after all faults ended: {reason}"
                );
                return Err(Violation::new("liveness", now, message)
                    .with_details(self.describe_groups(sim)));
            }
        } else {
            sim.cluster.stats.settled_ns = sim.cluster.stats.settled_ns.max(waited_ns);
            let Some(next) = self.next_phase(sim) else {
                return Ok(true);
            };
            (self.phase, self.started_at) = (next, now);
            self.test_writes.clear();
        }

        self.send_probes(sim)?;
        Ok(false)
    }

    fn next_phase(&mut self, sim: &mut OrdinarySimulation) -> Option<LivenessStage> {
        let links = std::mem::take(&mut sim.cluster.lasting_cut.links);
        sim.cluster.for_links(&links, Network::unblock);
        if !links.is_empty() {
            return Some(LivenessStage::Converging);
        }
        match self.phase {
            LivenessStage::Converging => sim
                .cluster
                .scenario
                .skips_hours_at_end
                .then_some(LivenessStage::ExpiringOpIds),
            LivenessStage::ExpiringOpIds => Some(LivenessStage::FinalWrites),
            LivenessStage::FinalWrites => None,
        }
    }
}

/// Returns the time that a round of probes has. A relayed message crosses two links instead of one.
const fn poll_ns(cluster: &Cluster) -> u64 {
    if cluster.lasting_cut.links.is_empty() {
        POLL_NS
    } else {
        2 * POLL_NS
    }
}

/// Returns whether any Raft group has reported that it still stores op ids.
fn has_op_ids(sim: &OrdinarySimulation) -> bool {
    sim.responses.values().any(|response| match response {
        Ok(Response::Groups(found)) => found.iter().any(|group| group.op_ids > 0),
        Ok(_) | Err(_) => false,
    })
}

/// Resets all wall clocks to the true time, if any node cannot find a majority of clocks that
/// agree.
fn repair_clocks(cluster: &mut Cluster) {
    let now = cluster.queue.now();
    if cluster
        .nodes
        .iter()
        .all(|machine| machine.clock.is_certain())
    {
        return;
    }
    for machine in cluster.nodes.iter_mut() {
        machine.clock.correct(now, cluster.skipped_ms);
    }
}
