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
use meridian_core::error::Error;

use super::World;
use super::event::Event;
use super::request_ids::WORLD_CLIENT;
use crate::rng::{MS, SEC};
use crate::transact::anomaly_checks::check_transactions;
use crate::violation::{CheckerResult, Violation};

/// The interval between two convergence checks.
const POLL_NS: u64 = 400 * MS;

/// How long a change of the replication policy may take to finish by itself after a zone's disks
/// were lost, before the operator cancels it.
const ALTER_TIMEOUT_NS: u64 = 20 * SEC;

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
pub(super) struct LivenessState {
    pub(super) started_at: u64,
    pub(super) is_done: bool,
    /// The responses to the simulator's own requests, by request id.
    pub(super) responses: BTreeMap<u64, Result<Response, Error>>,
    probes: BTreeMap<u64, ConvergenceProbe>,
    sent: u64,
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
    /// The links of a partial partition that stay blocked after all other faults are healed. The
    /// cluster must converge despite them.
    pub(super) cut_links: Vec<(usize, usize)>,
    /// The nodes that the partial partition has cut off from other zones.
    pub(super) cut_off_nodes: Vec<usize>,
}

impl LivenessState {
    /// Allocates the id for the simulator's next request.
    pub(super) const fn next_id(&mut self) -> u64 {
        self.sent += 1;
        (WORLD_CLIENT << 32) | self.sent
    }

    /// Returns whether any Raft group has reported that it still stores op ids.
    fn has_op_ids(&self) -> bool {
        self.responses.values().any(|response| match response {
            Ok(Response::Groups(found)) => found.iter().any(|group| group.op_ids > 0),
            Ok(_) | Err(_) => false,
        })
    }
}

impl World {
    /// Returns the time that a round of probes has. A relayed message crosses two links instead of one.
    pub(super) const fn poll_ns(&self) -> u64 {
        if self.liveness.cut_links.is_empty() {
            POLL_NS
        } else {
            2 * POLL_NS
        }
    }

    pub(super) fn poll_liveness(&mut self) -> CheckerResult {
        let now = self.queue.now();
        if now - self.liveness.started_at > CLOCK_REPAIR_NS {
            self.repair_clocks();
        }
        let changed = || "log entries were still being applied during the final check".to_owned();
        let is_unchanged = self.liveness.applied == self.applied_indexes();
        let obstacle = self
            .check_convergence()
            .or_else(|| (!is_unchanged).then(changed));
        if self.liveness.phase == LivenessStage::ExpiringOpIds && self.liveness.has_op_ids() {
            self.skip_hour();
        }
        let Some(reason) = obstacle else {
            let settled_ns = now - self.liveness.started_at;
            self.stats.settled_ns = self.stats.settled_ns.max(settled_ns);
            if let Some(next) = self.next_phase() {
                self.liveness.phase = next;
                self.liveness.started_at = now;
                self.liveness.test_writes.clear();
                self.queue.after(self.poll_ns(), Event::PollLiveness);
                return self.send_probes();
            }
            self.check_users()?;
            let state = self.final_state()?;
            self.observer.check_run(&self.history_to_check(), &state)?;
            let promoted = self.observer.lineage().first_promoted();
            check_transactions(&self.records, promoted, self.observer.wiped_zones())?;
            self.begin_restore();
            return Ok(());
        };
        self.note(format_args!("unsettled: {reason}"));
        if now - self.liveness.started_at > self.scenario.settle_ns {
            let message = format!(
                "the cluster has not recovered {} s after all faults ended: {reason}",
                self.scenario.settle_ns / SEC
            );
            return Err(
                Violation::new("liveness", now, message).with_details(self.describe_groups())
            );
        }
        self.queue.after(self.poll_ns(), Event::PollLiveness);
        self.send_probes()
    }

    fn next_phase(&mut self) -> Option<LivenessStage> {
        if self.heal_partial_partition() {
            return Some(LivenessStage::Converging);
        }
        match self.liveness.phase {
            LivenessStage::Converging => self
                .scenario
                .skips_hours_at_end
                .then_some(LivenessStage::ExpiringOpIds),
            LivenessStage::ExpiringOpIds => Some(LivenessStage::FinalWrites),
            LivenessStage::FinalWrites => None,
        }
    }
}
