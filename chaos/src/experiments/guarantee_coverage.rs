//! Decides whether a run exercised a guarantee. A guarantee is reported as held only if operations
//! that test it succeeded during the fault period.
//!
//! A run in which every operation was rejected finds no violation, but it is no evidence that a
//! guarantee holds either.

use super::experiment::{Experiment, ExperimentKeyspace};
use super::guarantee::Guarantee;
use super::outcome::{GuaranteeStatus, GuaranteeVerdict};
use super::recorded_op::RecordedOp;

/// The period from the start of the first fault to the end of the last, or the entire run if there
/// are no faults. Only operations within it count as evidence that a guarantee held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FaultPeriod {
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
    is_fault_free: bool,
}

impl FaultPeriod {
    /// Returns the fault period of an experiment whose load started at `begin_ns`.
    pub(super) fn new(experiment: &Experiment, begin_ns: u64) -> Self {
        let (from_ms, to_ms) = experiment.fault_period_ms();
        Self {
            from_ns: begin_ns + from_ms * 1_000_000,
            to_ns: begin_ns + to_ms * 1_000_000,
            is_fault_free: experiment.faults.is_empty(),
        }
    }

    /// Returns whether an operation both started and completed within the period.
    pub(super) fn covers(self, call_ns: u64, return_ns: Option<u64>) -> bool {
        call_ns >= self.from_ns && return_ns.is_some_and(|at| at <= self.to_ns)
    }

    /// Counts the operations and transactions that succeeded within the period: the writes if
    /// `is_write` is true, otherwise the reads.
    pub(super) fn count_successes(self, operations: &[RecordedOp], is_write: bool) -> usize {
        let samples = operations.iter().map(|op| &op.sample);
        let matching = samples.filter(|op| {
            let is_match = op.is_write == is_write && op.error.is_none();
            is_match && self.covers(op.call_ns, Some(op.return_ns))
        });
        matching.count()
    }

    const fn describe(self) -> &'static str {
        if self.is_fault_free {
            "during the run, which had no faults"
        } else {
            "during the fault period"
        }
    }
}

/// The number and kind of operations that could have revealed a violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GuaranteeCoverage {
    pub(super) count: usize,
    /// A description of the counted operations for the report, such as "acknowledged writes".
    pub(super) description: &'static str,
}

/// The status of one guarantee in a run, with the reason and any counterexample.
#[derive(Debug)]
pub(super) struct GuaranteeAssessment {
    status: GuaranteeStatus,
    reason: String,
    counterexample: Vec<String>,
}

impl GuaranteeAssessment {
    /// Assesses a guarantee for which no violation was found: it held if at least one operation
    /// exercised it, and was not tried otherwise.
    pub(super) fn from_coverage(period: FaultPeriod, coverage: &GuaranteeCoverage) -> Self {
        let GuaranteeCoverage { count, description } = coverage;
        let (status, number) = match count {
            0 => (GuaranteeStatus::NotTried, "no".to_owned()),
            _ => (GuaranteeStatus::Held, count.to_string()),
        };
        Self {
            status,
            reason: format!("{number} {description} {}", period.describe()),
            counterexample: Vec::new(),
        }
    }

    pub(super) const fn held(reason: String) -> Self {
        Self {
            status: GuaranteeStatus::Held,
            reason,
            counterexample: Vec::new(),
        }
    }

    pub(super) const fn not_tried(reason: String) -> Self {
        Self {
            status: GuaranteeStatus::NotTried,
            reason,
            counterexample: Vec::new(),
        }
    }

    pub(super) const fn broken(reason: String, counterexample: Vec<String>) -> Self {
        Self {
            status: GuaranteeStatus::Broken,
            reason,
            counterexample,
        }
    }

    /// Converts the assessment to a verdict for the report. `is_required` means that the exit code
    /// depends on this guarantee being exercised.
    pub(super) fn into_verdict(
        self,
        guarantee: Guarantee,
        keyspace: &ExperimentKeyspace,
        is_required: bool,
    ) -> GuaranteeVerdict {
        GuaranteeVerdict {
            promise: guarantee.name().to_owned(),
            says: guarantee.statement(keyspace.policy.mode).to_owned(),
            verdict: self.status,
            asked: Some(is_required),
            why: self.reason,
            proof: self.counterexample,
            repeat: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::file::parse;

    fn fault_period(faults: &str) -> FaultPeriod {
        let text = format!("about = \"\"\nlength = \"30s\"\n{faults}");
        FaultPeriod::new(&parse("", &text).unwrap(), 0)
    }

    const CUT: &str = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"5s\"\n";
    const CLOCK: &str = "[[fault]]\nat = \"8s\"\nclock = \"a1\"\nby = \"+1h\"\n";

    #[test]
    fn period_covers_only_operations_that_start_and_end_within_it() {
        let second = 1_000_000_000;
        let cut = fault_period(CUT);
        assert!(cut.covers(5 * second, Some(10 * second)));
        assert!(!cut.covers(5 * second - 1, Some(6 * second)));
        assert!(!cut.covers(9 * second, Some(10 * second + 1)));
        assert!(!cut.covers(6 * second, None));
    }

    #[test]
    fn period_lasts_until_the_end_after_a_clock_fault_or_without_faults() {
        let second = 1_000_000_000;
        let both = fault_period(&format!("{CUT}{CLOCK}"));
        assert_eq!((both.from_ns, both.to_ns), (5 * second, 30 * second));
        let none = fault_period("");
        assert_eq!((none.from_ns, none.to_ns), (0, 30 * second));
        let coverage = GuaranteeCoverage {
            count: 2,
            description: "reads",
        };
        let assessment = GuaranteeAssessment::from_coverage(none, &coverage);
        assert_eq!(
            assessment.reason,
            "2 reads during the run, which had no faults"
        );
    }
}
