//! Checks the observations of clients on real nodes against the guarantees.
//!
//! A guarantee whose check needs access to the disks, or to every write that a replica applies, is
//! left to the simulator, and the verdict states this.

use meridian_core::catalog::Mode;
use meridian_sim::serializability;
use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::anomaly::Finding;

use super::RealTrial;
use super::load::ClientHistory;
use crate::experiments::counterexample::format_counterexample;
use crate::experiments::experiment::ReadConsistency;
use crate::experiments::guarantee::Guarantee;
use crate::experiments::guarantee_coverage::{FaultPeriod, GuaranteeAssessment, GuaranteeCoverage};
use crate::experiments::outcome::GuaranteeVerdict;
use crate::experiments::workloads::workload::Findings;
use crate::histories::bank_transfers;
use crate::histories::registers::{self, RecordStatus, RegisterOp, RegisterRecord};

/// Maximum number of counterexample lines that are kept.
const COUNTEREXAMPLE_LINES_MAX: usize = 50;

/// The report's description of the acknowledged writes that are read back after the faults end, to
/// check that none was lost.
const VERIFIED_WRITES: &str = "acknowledged writes (verified after recovery)";

/// The problems found by verifying the cluster after a run, in addition to the clients'
/// observations.
#[derive(Default)]
pub(super) struct FinalStateProblems {
    /// Acknowledged writes that a zone has lost. `mismatched` lists the other discrepancies, such
    /// as replaced versions that a zone still stores.
    pub(super) lost: Vec<String>,
    pub(super) mismatched: Vec<String>,
    /// The error if the zones did not converge.
    pub(super) divergence: Option<String>,
    /// Messages about nodes that exited unexpectedly, panicked or did not recover.
    pub(super) failures: Vec<String>,
    /// Whether one of `failures` has ended the run before anything else was checked.
    pub(super) is_abandoned: bool,
    /// The result of the named workload.
    pub(super) findings: Option<Findings>,
}

/// The violations of one guarantee, and the number of operations that could have revealed one.
struct GuaranteeCheck {
    coverage: GuaranteeCoverage,
    violations: Vec<String>,
}

/// Returns the verdict for each guarantee that is checked for the keyspace under test. Times in
/// counterexamples are relative to `begin_ns`.
pub(super) fn build_verdicts(
    trial: &RealTrial<'_>,
    history: &ClientHistory,
    state: &FinalStateProblems,
    begin_ns: u64,
    period: FaultPeriod,
) -> Vec<GuaranteeVerdict> {
    let (keyspace, load) = (trial.keyspace, trial.experiment.load);
    let observed = RealRunEvidence {
        mode: keyspace.policy.mode,
        reads: load.reads,
        history,
        state,
        period,
    };
    let profile = trial
        .experiment
        .workload
        .as_ref()
        .map(|(_, profile)| profile);
    let of_workload = profile
        .map(|profile| profile.guarantee)
        .zip(state.findings.as_ref());
    let verdict = |guarantee: &Guarantee| {
        if state.is_abandoned && *guarantee != Guarantee::Recovers {
            let reason = "the run stopped when the cluster did not recover".to_owned();
            return GuaranteeAssessment::not_tried(reason)
                .into_verdict(*guarantee, keyspace, false);
        }
        if let Some((_, findings)) = of_workload.filter(|(checked, _)| checked == guarantee) {
            let is_required = keyspace.guarantees.contains(guarantee);
            return assess_workload(findings).into_verdict(*guarantee, keyspace, is_required);
        }

        let result = observed.check(*guarantee);
        // A guarantee that cannot be checked on real nodes is required only if the file lists it.
        let is_required =
            keyspace.has_hold_list || (result.is_some() && keyspace.requires(*guarantee, load));
        let assessment = match result {
            None => GuaranteeAssessment::not_tried(unsupported_reason(*guarantee).to_owned()),
            Some(GuaranteeCheck {
                coverage,
                violations,
            }) if violations.is_empty() => GuaranteeAssessment::from_coverage(period, &coverage),
            Some(GuaranteeCheck {
                coverage,
                violations,
            }) => {
                let reason = format!(
                    "the guarantee was violated (checked: {} {})",
                    coverage.count, coverage.description
                );
                GuaranteeAssessment::broken(
                    reason,
                    format_counterexample(
                        violations.iter().take(COUNTEREXAMPLE_LINES_MAX),
                        begin_ns,
                    ),
                )
            }
        };
        assessment.into_verdict(*guarantee, keyspace, is_required)
    };

    // These are reported even if `hold` omits them.
    let failed = (!state.failures.is_empty()).then_some(Guarantee::Recovers);
    let unlisted = of_workload
        .map(|(checked, _)| checked)
        .into_iter()
        .chain(failed);
    let unlisted: Vec<_> = unlisted
        .filter(|one| !keyspace.guarantees.contains(one))
        .collect();
    keyspace
        .guarantees
        .iter()
        .chain(&unlisted)
        .map(verdict)
        .collect()
}

fn assess_workload(findings: &Findings) -> GuaranteeAssessment {
    let summary = findings.summary.clone();
    if !findings.violations.is_empty() {
        let lines = findings.violations.iter().take(COUNTEREXAMPLE_LINES_MAX);
        GuaranteeAssessment::broken(summary, lines.cloned().collect())
    } else if findings.is_exercised {
        GuaranteeAssessment::held(summary)
    } else {
        GuaranteeAssessment::not_tried(
            "the workload achieved too little to reveal a violation".to_owned(),
        )
    }
}

const fn unsupported_reason(guarantee: Guarantee) -> &'static str {
    if matches!(guarantee, Guarantee::Watches | Guarantee::Fencing) {
        "this guarantee can be checked only by its [workload]"
    } else if matches!(
        guarantee,
        Guarantee::Mirrors | Guarantee::Staleness | Guarantee::AtMostOnce
    ) {
        "this guarantee can be checked only in the simulator (--on sim), or by its [workload]"
    } else {
        "this guarantee can be checked only in the simulator; use --on sim"
    }
}

/// The evidence from a finished run on real nodes, against which the guarantees are checked: the
/// clients' history and the problems found afterward.
struct RealRunEvidence<'a> {
    mode: Mode,
    reads: ReadConsistency,
    history: &'a ClientHistory,
    state: &'a FinalStateProblems,
    period: FaultPeriod,
}

impl RealRunEvidence<'_> {
    fn check(&self, guarantee: Guarantee) -> Option<GuaranteeCheck> {
        let Self { history, state, .. } = self;
        let (count, description, violations) = match guarantee {
            Guarantee::Durable => (
                self.count_verified_writes(),
                VERIFIED_WRITES,
                state.lost.clone(),
            ),
            Guarantee::Siblings => {
                let violations =
                    [history.unexpected.as_slice(), state.mismatched.as_slice()].concat();
                (self.count_verified_writes(), VERIFIED_WRITES, violations)
            }
            Guarantee::Linearizable => {
                let (reads, violations) = self.check_registers();
                (reads, "checked linearizable reads", violations)
            }
            Guarantee::Serializable => (
                self.count_transactions(),
                "committed transactions",
                self.find_anomalies(),
            ),
            Guarantee::Convergence if self.mode == Mode::Snapshot => return None,
            Guarantee::Convergence => {
                let violations = state.divergence.iter().cloned().collect();
                (
                    self.count_successes(true),
                    "acknowledged writes",
                    violations,
                )
            }
            Guarantee::Recovers => {
                let successes = self.count_successes(true) + self.count_successes(false);
                (successes, "successful operations", state.failures.clone())
            }
            Guarantee::Sessions
            | Guarantee::Staleness
            | Guarantee::Mirrors
            | Guarantee::AtMostOnce
            | Guarantee::Receipts
            | Guarantee::Watches
            | Guarantee::Fencing
            | Guarantee::NoResurrection
            | Guarantee::SurvivesModeChange => return None,
        };
        let coverage = GuaranteeCoverage { count, description };
        Some(GuaranteeCheck {
            coverage,
            violations,
        })
    }

    /// Counts the writes that were acknowledged during the fault period and read back after
    /// recovery.
    fn count_verified_writes(&self) -> usize {
        let covers = |call, ack| self.period.covers(call, Some(ack));
        self.history.ledger.count_acknowledged(covers)
    }

    /// Checks the clients' single-key reads and writes for linearizability. Returns the number of
    /// reads that count as evidence that it held, together with the violations. Eventual reads can
    /// disprove linearizability, but never count as evidence for it.
    fn check_registers(&self) -> (usize, Vec<String>) {
        let stores = self.history.registers.iter();
        let results: Vec<RegisterCheck> = stores
            .map(|records| check_store(records, self.period))
            .collect();
        let violations = finding_lines(results.iter().flat_map(|result| &result.findings));
        match self.reads {
            ReadConsistency::Linearizable => {
                (results.iter().map(|result| result.reads).sum(), violations)
            }
            ReadConsistency::Eventual => (0, violations),
        }
    }

    fn count_transactions(&self) -> usize {
        let txns = self.history.txns.iter().flatten();
        let txns = txns.map(|txn| (txn.status, txn.invoke_ns, txn.complete_ns));
        let banks = self.history.banks.iter().flatten();
        let banks = banks.map(|txn| (txn.status, txn.invoke_ns, txn.complete_ns));
        let committed = txns
            .chain(banks)
            .filter(|(status, invoke_ns, complete_ns)| {
                *status == OperationStatus::Ok && self.period.covers(*invoke_ns, *complete_ns)
            });
        committed.count()
    }

    fn find_anomalies(&self) -> Vec<String> {
        let txns = self
            .history
            .txns
            .iter()
            .flat_map(|txns| serializability::find_anomalies(txns));
        let banks = self
            .history
            .banks
            .iter()
            .flat_map(|entries| bank_transfers::check(entries));
        finding_lines(&txns.chain(banks).collect::<Vec<Finding>>())
    }

    fn count_successes(&self, is_write: bool) -> usize {
        self.period
            .count_successes(&self.history.operations, is_write)
    }
}

fn finding_lines<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<String> {
    let findings = findings.into_iter();
    let lines =
        findings.flat_map(|finding| std::iter::once(&finding.message).chain(&finding.details));
    lines.cloned().collect()
}

/// The result of checking one history of single-key reads and writes for linearizability.
struct RegisterCheck {
    /// The number of reads that returned a written value, on keys for which the check was
    /// conclusive.
    reads: usize,
    findings: Vec<Finding>,
}

/// Checks the single-key reads and writes of one zone (of all zones, in `sync` mode) for
/// linearizability.
fn check_store(records: &[RegisterRecord], period: FaultPeriod) -> RegisterCheck {
    let result = registers::check(records);
    let is_evidence = |record: &&RegisterRecord| {
        let is_read = record.op == RegisterOp::Get
            && record.status == RecordStatus::Ok
            && record.found == Some(true);
        is_read
            && period.covers(record.call, record.returned)
            && !result.undecided.contains(&record.key)
    };
    RegisterCheck {
        reads: records.iter().filter(is_evidence).count(),
        findings: result.findings,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::file;

    #[test]
    fn read_that_finds_no_value_is_not_evidence() {
        let read = |found| RegisterRecord {
            client: 0,
            op: RegisterOp::Get,
            key: "r".to_owned(),
            value: None,
            expected: None,
            call: 6_000_000_000,
            returned: Some(6_000_000_001),
            status: RecordStatus::Ok,
            output: None,
            found: Some(found),
        };
        let text = "about = \"\"\nlength = \"30s\"";
        let period = FaultPeriod::new(&file::parse("", text).unwrap(), 0);
        let reads = [true, false].map(|found| check_store(&[read(found)], period).reads);
        assert_eq!(reads, [1, 0]);
    }
}
