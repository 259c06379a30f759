//! Derives the verdict for each guarantee from a simulated run: the violation that a checker found,
//! or else the number of operations that could have revealed one.

use meridian_causal::Content;
use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::KeyspaceId;
use meridian_sim::history::{ClientAction, Operation, OperationOutcome};
use meridian_sim::keyspace_history::is_in_first_era;
use meridian_sim::node::zone_id;
use meridian_sim::run::RunReport;
use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::anomaly::Finding;
use meridian_sim::violation::Violation;

use super::{BOOTSTRAP_NS, SimulatedTrial, to_read_level};
use crate::experiments::counterexample::format_counterexample;
use crate::experiments::guarantee::Guarantee;
use crate::experiments::guarantee_coverage::{FaultPeriod, GuaranteeAssessment, GuaranteeCoverage};
use crate::experiments::outcome::GuaranteeVerdict;
use crate::experiments::recorded_op::RecordedOp;
use crate::histories::registers;
use crate::histories::simulator_export::{REGISTER_PREFIX, register_records};

/// Returns the verdict for each guarantee. The simulator stops at the first violation, so all other
/// guarantees are then reported as not tried.
pub(super) fn build_verdicts(
    trial: &SimulatedTrial<'_>,
    report: &RunReport,
    samples: &[RecordedOp],
) -> Vec<GuaranteeVerdict> {
    let found = report.violation.as_deref();
    let broken = found.map(|violation| Guarantee::from_checker(violation.check));
    let keyspace = trial.keyspace;
    let load = trial.experiment.load;
    let mut guarantees = keyspace.guarantees.clone();
    guarantees.extend(broken.filter(|broken| !guarantees.contains(broken)));
    let period = FaultPeriod::new(trial.experiment, BOOTSTRAP_NS);
    let observed = SimulatedRunEvidence {
        report,
        samples,
        period,
        policy: &keyspace.policy,
        findings: registers::check(&register_records(report, to_read_level(load.reads))).findings,
    };
    let verdict = |guarantee: &Guarantee| {
        let assessment = match found {
            Some(violation) if broken == Some(*guarantee) => assess_violation(violation),
            Some(_) => GuaranteeAssessment::not_tried(
                "the run stopped when another guarantee was broken".to_owned(),
            ),
            None => observed.assess(*guarantee),
        };
        assessment.into_verdict(*guarantee, keyspace, keyspace.requires(*guarantee, load))
    };
    guarantees.iter().map(verdict).collect()
}

fn assess_violation(violation: &Violation) -> GuaranteeAssessment {
    let lines = std::iter::once(violation.message.clone());
    let lines = lines.chain(violation.details.iter().cloned());
    let reason = format!("detected by the checker `{}`", violation.check);
    GuaranteeAssessment::broken(reason, lines.collect())
}

/// The evidence for assessing each guarantee, from a simulated run in which none of the simulator's
/// checkers found a violation.
struct SimulatedRunEvidence<'a> {
    report: &'a RunReport,
    samples: &'a [RecordedOp],
    period: FaultPeriod,
    policy: &'a Policy,
    findings: Vec<Finding>,
}

impl SimulatedRunEvidence<'_> {
    /// Determines whether one guarantee held, was broken or was not exercised. Linearizability is
    /// checked with the reads at the experiment's read level, even if that level is `eventual`.
    fn assess(&self, guarantee: Guarantee) -> GuaranteeAssessment {
        match self.findings.first() {
            Some(finding) if guarantee == Guarantee::Linearizable => {
                let lines = std::iter::once(&finding.message).chain(&finding.details);
                let reason = "the operations on one key are not linearizable".to_owned();
                GuaranteeAssessment::broken(reason, format_counterexample(lines, BOOTSTRAP_NS))
            }
            Some(_) | None => {
                GuaranteeAssessment::from_coverage(self.period, &self.coverage(guarantee))
            }
        }
    }

    /// Counts the operations that could have revealed a violation of `guarantee`.
    fn coverage(&self, guarantee: Guarantee) -> GuaranteeCoverage {
        let (count, description) = match guarantee {
            Guarantee::Durable | Guarantee::Receipts => {
                (self.count_writes(|_| true), "acknowledged writes")
            }
            Guarantee::Siblings => (self.count_reads(has_value), "reads that returned a value"),
            Guarantee::Linearizable => (
                self.count_reads(|op| self.is_register_read(op)),
                "linearizable reads that returned a value",
            ),
            Guarantee::Serializable => (self.count_transactions(), "committed transactions"),
            Guarantee::Sessions => (
                self.count_reads(is_session_read),
                "reads in a session that had already read or written data",
            ),
            Guarantee::Staleness => (self.count_reads(is_bounded), "bounded-staleness reads"),
            Guarantee::Mirrors => (
                self.count_reads(|op| self.is_mirror_read(op)),
                "reads from mirrors",
            ),
            Guarantee::AtMostOnce => (self.count_writes(|op| op.attempts > 1), "retried writes"),
            Guarantee::Watches | Guarantee::Fencing => (0, "operations of its workload"),
            Guarantee::NoResurrection => (self.count_writes(is_delete), "acknowledged deletes"),
            Guarantee::SurvivesModeChange if self.report.stats.alters.completed == 0 => (
                0,
                "completed change of the keyspace's replication mode or home zone",
            ),
            Guarantee::SurvivesModeChange | Guarantee::Convergence => {
                (self.count_successes(true), "acknowledged writes")
            }
            Guarantee::Recovers => (
                self.count_successes(true) + self.count_successes(false),
                "successful operations",
            ),
        };
        GuaranteeCoverage { count, description }
    }

    fn count_operations(
        &self,
        has_outcome: fn(&OperationOutcome) -> bool,
        predicate: impl Fn(&Operation) -> bool,
    ) -> usize {
        let operations = self.report.history.operations.iter();
        let is_counted = |op: &&Operation| {
            has_outcome(&op.outcome)
                && self.period.covers(op.call_ns, op.return_ns)
                && predicate(op)
        };
        operations.filter(is_counted).count()
    }

    fn count_writes(&self, predicate: impl Fn(&Operation) -> bool) -> usize {
        self.count_operations(
            |outcome| matches!(outcome, OperationOutcome::Written(_)),
            predicate,
        )
    }

    fn count_reads(&self, predicate: impl Fn(&Operation) -> bool) -> usize {
        self.count_operations(
            |outcome| matches!(outcome, OperationOutcome::Read(_)),
            predicate,
        )
    }

    fn count_transactions(&self) -> usize {
        let records = self.report.records.iter();
        let committed = records.filter(|txn| {
            txn.status == OperationStatus::Ok && self.period.covers(txn.invoke_ns, txn.complete_ns)
        });
        committed.count()
    }

    fn count_successes(&self, is_write: bool) -> usize {
        self.period.count_successes(self.samples, is_write)
    }

    /// Returns whether `op` is a linearizable read that returned a value from a register (a key
    /// that is overwritten and read to test linearizability).
    ///
    /// The simulator checks every such read, even where a linearizability search would give up.
    /// Reads after a failover to a mirror are excluded, because they belong to a different
    /// register.
    fn is_register_read(&self, op: &Operation) -> bool {
        let is_register = op.key().is_some_and(|key| key.starts_with(REGISTER_PREFIX));
        let is_checked = is_in_first_era(op.keyspace, self.report.first_promoted);
        is_register && is_checked && op.level() == Some(ReadLevel::Linearizable) && has_value(op)
    }

    /// Returns whether a read-only mirror served the read `op`. In `snapshot` mode, every zone
    /// except the home zone has a mirror, until a mode change or a failover replaces the original
    /// keyspace.
    fn is_mirror_read(&self, op: &Operation) -> bool {
        let is_mirrored = self.policy.mode == Mode::Snapshot && op.keyspace == KeyspaceId::DEFAULT;
        let is_outside_home = self.policy.home != Some(zone_id(op.zone));
        is_mirrored && is_outside_home && op.level() == Some(ReadLevel::Eventual) && has_value(op)
    }
}

fn has_value(op: &Operation) -> bool {
    op.keys_read().iter().any(|(_, set)| !set.is_empty())
}

/// Returns whether `op` is a read in a session that has already read or written data.
fn is_session_read(op: &Operation) -> bool {
    matches!(&op.action, ClientAction::Visit { level: ReadLevel::Session, after, .. } if !after.is_empty())
}

const fn is_bounded(op: &Operation) -> bool {
    matches!(op.level(), Some(ReadLevel::Bounded { .. }))
}

const fn is_delete(op: &Operation) -> bool {
    matches!(
        op.action,
        ClientAction::Write {
            content: Content::Tombstone,
            ..
        }
    )
}
