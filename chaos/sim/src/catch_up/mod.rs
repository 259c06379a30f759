//! Checks that replicas, zones and mirrors catch up, and that cleanup keeps up, while writes continue.
//!
//! A client in the first zone writes at a constant rate. The last zone is behind a narrow link, and has
//! one outage. Its copies must then come within a few seconds of the writes, in a time that follows from
//! the missing data and the spare bandwidth, and stay there. Only then do the writes stop.

mod checks;
mod plan;
mod writer;

use std::ops::Range;

use az::SaturatingAs;
use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::catalog::Mode;
use meridian_core::ids::KeyspaceId;

use crate::history::OperationHistory;
use crate::rng::{MS, RngStreams};
use crate::run_result::{RunResult, RunStats};
use crate::scenario::{Scenario, Topology};
use crate::trace::TraceWriter;
use crate::violation::{CheckerResult, Violation};
use crate::wan::requests::{KeyspaceSpec, benchmark_delay_ms};
use crate::wan_cluster::WanCluster;
pub use plan::{CatchUpPlan, Outage};
use writer::Writer;

/// The time for elections, the admission of an empty node and the next cut, in addition to the transfer.
const RECOVERY_S: u64 = 25;

/// The time for which the copies must keep up once they have caught up. Cleanup catches up meanwhile.
const STEADY_S: u64 = 20;

/// The time in which a write reaches every copy of an idle cluster, including two cuts.
const SETTLE_MS: u64 = 12_000;

/// Returns the plan of the run with this seed.
pub fn draw_plan(seed: u64) -> CatchUpPlan {
    CatchUpPlan::draw(&mut RngStreams::new(seed).stream("catch-up", 0))
}

/// Runs `plan` with the topology, the mode and the injected bugs of `scenario`.
pub fn run(scenario: &Scenario, plan: CatchUpPlan, mut trace: TraceWriter) -> RunResult {
    trace.record(0, format_args!("{plan:?}"));
    let (stats, violation) = match CatchUpRun::start(scenario, plan) {
        Ok(mut run) => {
            let violation = run.run(&mut trace).err();
            (
                run.stats(),
                run.cluster.script.violation.take().or(violation),
            )
        }
        Err(message) => (
            RunStats::default(),
            Some(Violation::new("catch-up", 0, message)),
        ),
    };

    RunResult {
        stats,
        history: OperationHistory::default(),
        records: Vec::new(),
        promoted: None,
        violation,
        trace,
        arrivals: None,
    }
}

struct CatchUpRun {
    plan: CatchUpPlan,
    topology: Topology,
    cluster: WanCluster,
    keyspace: KeyspaceId,
    writer: Writer,
    /// The number of the cluster's notices that are in the trace.
    traced_notices: usize,
}

impl CatchUpRun {
    /// Starts a cluster whose copies all have the fixed keys.
    fn start(scenario: &Scenario, plan: CatchUpPlan) -> Result<Self, String> {
        let (topology, mode) = (scenario.topology, scenario.policy.mode);
        let mut cluster = WanCluster::with_bounds(
            topology,
            benchmark_delay_ms,
            scenario.injected_bugs,
            plan.bounds,
        );
        let spec = KeyspaceSpec {
            mode,
            home: (mode != Mode::Async).then_some(0),
            shards: plan.shards,
            ..KeyspaceSpec::SYNC
        };
        let keyspace = spec.create(&mut cluster, "data")?;

        let mut writer = Writer::new(keyspace, plan);
        writer.fill(&mut cluster);
        cluster.run(SETTLE_MS);
        Ok(Self {
            plan,
            topology,
            cluster,
            keyspace,
            writer,
            traced_notices: 0,
        })
    }

    fn run(&mut self, trace: &mut TraceWriter) -> CheckerResult {
        self.narrow_links();
        self.run_seconds(2, trace)?;
        self.run_outage(trace)?;
        if let Some((after_s, is_in_last_zone)) = self.plan.restart {
            self.run_seconds(after_s, trace)?;
            let node = if is_in_last_zone {
                self.last_zone().start
            } else {
                0
            };
            self.cluster.start(node);
        }

        // The second half allows for a transfer that a restart has interrupted.
        let allowed_s = 2 * self.plan.transfer_s() + RECOVERY_S;
        let mut steady_s = 0;
        for second in 0.. {
            self.run_seconds(1, trace)?;
            match self.overdue_write()? {
                None if steady_s >= STEADY_S => break,
                None => steady_s += 1,
                Some(_) if second < allowed_s => steady_s = 0,
                Some(write) => {
                    let message =
                        format!("a copy lacks {write:?}, {second} s after the last fault");
                    return Err(self.violation("catch-up", message));
                }
            }
        }
        self.check_cleanup()?;

        self.cluster.run(SETTLE_MS);
        self.check_converged()
    }

    fn last_zone(&self) -> Range<usize> {
        self.topology.nodes_of(usize::from(self.topology.zones) - 1)
    }

    fn narrow_links(&mut self) {
        let (last, bits_per_s) = (
            usize::from(self.topology.zones) - 1,
            8 * self.plan.link_bytes_per_s(),
        );
        for zone in 0..last {
            self.cluster
                .script
                .bandwidth
                .limit(zone, last, bits_per_s, u64::MAX);
        }
    }

    fn run_outage(&mut self, trace: &mut TraceWriter) -> CheckerResult {
        let nodes = self.last_zone();
        match self.plan.outage {
            Outage::Stop => nodes.clone().for_each(|node| self.cluster.stop(node)),
            Outage::Wipe => self.cluster.stop(nodes.start),
            Outage::Partition => {
                let nodes = nodes.clone();
                self.cluster.intercept(move |envelope| {
                    nodes.contains(&envelope.from) != nodes.contains(&envelope.to)
                });
            }
        }

        self.run_seconds(self.plan.outage_s, trace)?;
        trace.record(self.cluster.now_ms * MS, format_args!("the outage ends"));
        match self.plan.outage {
            Outage::Stop => nodes.for_each(|node| self.cluster.start(node)),
            Outage::Wipe => self.cluster.wipe(nodes.start),
            Outage::Partition => {
                self.cluster.intercept(|_| false);
                self.cluster.intercepted.clear();
            }
        }
        Ok(())
    }

    fn run_seconds(&mut self, seconds: u64, trace: &mut TraceWriter) -> CheckerResult {
        for _ in 0..seconds {
            self.writer.run_second(&mut self.cluster);
            for notice in self.cluster.script.notices.iter().skip(self.traced_notices) {
                trace.record(self.cluster.now_ms * MS, format_args!("{notice:?}"));
            }
            self.traced_notices = self.cluster.script.notices.len();

            if self.plan.outage != Outage::Wipe {
                self.check_old_keys()?;
            }
        }
        Ok(())
    }

    fn stats(&self) -> RunStats {
        let count = |is_counted: fn(&OperatorNotice) -> bool| {
            self.cluster
                .script
                .notices
                .iter()
                .map(|notice| u64::from(is_counted(notice)))
                .sum()
        };
        RunStats {
            ok: self.writer.acked.len().saturating_as::<u64>(),
            info: self.writer.unacked,
            snapshots: count(|notice| matches!(notice, OperatorNotice::SnapshotInstalled { .. })),
            anti_entropy_rounds: count(|notice| {
                matches!(notice, OperatorNotice::AntiEntropyStarted { .. })
            }),
            leaders: self.cluster.script.elections,
            simulated_ns: self.cluster.now_ms * MS,
            ..RunStats::default()
        }
    }
}
