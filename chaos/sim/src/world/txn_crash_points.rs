//! Crashes nodes at specific stages of a transaction. The node crashes in the same step in which it
//! reaches the stage, before any output of that step is sent.

use meridian_core::Outputs;
use meridian_core::api::inputs_outputs::{CrashPoint, Observation};

use super::World;
use crate::rng::{MS, RandomDraws};

/// Returns the factor by which the crash probability at `stage` is multiplied. Rare stages have a
/// higher factor, so that a swarm (a batch of seeds) crashes at every stage a few hundred times.
const fn crash_weight(stage: CrashPoint) -> f64 {
    match stage {
        CrashPoint::OutcomeQueried | CrashPoint::Aborted => 6.0,
        CrashPoint::Pinned | CrashPoint::AllPinned | CrashPoint::DecisionDeleted => 2.0,
        CrashPoint::MirrorPage | CrashPoint::MirrorSwitched => 1.0,
        CrashPoint::Began
        | CrashPoint::Prepared
        | CrashPoint::Voted
        | CrashPoint::Deciding
        | CrashPoint::Decided
        | CrashPoint::DecisionAnnounced
        | CrashPoint::Resolved
        | CrashPoint::ResolvedEverywhere => 1.0,
    }
}

impl World {
    /// Randomly decides whether `node` crashes at one of the transaction stages (such as prepared
    /// or decided) that its outputs `out` report. Also counts those stages in the run's statistics.
    pub(super) fn should_crash_at_stage(&mut self, node: usize, out: &Outputs) -> bool {
        let stages = out
            .observations
            .iter()
            .filter_map(|observation| match observation {
                Observation::CrashPointReached { stage, .. } => Some(*stage),
                Observation::Applied { .. }
                | Observation::Committed { .. }
                | Observation::VersionExpired { .. }
                | Observation::WriteChecked { .. }
                | Observation::WriteResult { .. }
                | Observation::Effect { .. }
                | Observation::Durable { .. }
                | Observation::WitnessDiscarded { .. }
                | Observation::SyncRead { .. }
                | Observation::Stored { .. }
                | Observation::Pinned { .. }
                | Observation::BecameLeader { .. } => None,
            });
        for stage in stages {
            let probability = self.scenario.faults.stage_crash_rate * crash_weight(stage);
            let crashes = !self.is_healing && self.stage_rng.chance(probability);
            let (reached, crashed) = self.stats.stages.entry(stage).or_default();
            *reached += 1;
            if crashes {
                *crashed += 1;
                if self.trace.is_enabled() {
                    let now = self.queue.now();
                    self.trace
                        .record(now, format_args!("n{} dies at {stage:?}", node + 1));
                }
                return true;
            }
        }
        false
    }

    /// Crashes `node` in the middle of a transaction, and restarts it after a random time. The
    /// messages and responses that it has just produced are never sent.
    pub(super) fn crash_at_stage(&mut self, node: usize) {
        let down_ns = self.stage_rng.between(50 * MS, 4_000 * MS);
        self.crash(node, down_ns);
    }
}
