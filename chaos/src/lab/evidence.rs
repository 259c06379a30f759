//! Decides whether a run exercised a guarantee. A guarantee is reported as held only if operations
//! that test it succeeded during the fault period.
//!
//! A run in which every operation was rejected finds no violation, but it is no evidence that a
//! guarantee holds either.

use super::experiment::{Experiment, Keyspace};
use super::outcome::{Held, Verdict};
use super::promise::Promise;
use super::tried::Tried;

/// The period in which operations count as evidence: from the start of the first fault to the end
/// of the last. Without faults, it is the entire run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct During {
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
    is_calm: bool,
}

impl During {
    /// Returns the fault period of an experiment whose load started at `begin_ns`.
    pub(super) fn of(experiment: &Experiment, begin_ns: u64) -> Self {
        let (from_ms, to_ms) = experiment.faulty_ms();
        Self {
            from_ns: begin_ns + from_ms * 1_000_000,
            to_ns: begin_ns + to_ms * 1_000_000,
            is_calm: experiment.faults.is_empty(),
        }
    }

    /// Returns whether an operation both started and completed within the period.
    pub(super) fn covers(self, call_ns: u64, return_ns: Option<u64>) -> bool {
        call_ns >= self.from_ns && return_ns.is_some_and(|at| at <= self.to_ns)
    }

    /// Counts the operations and transactions that succeeded within the period: the writes if
    /// `is_write` is true, otherwise the reads.
    pub(super) fn succeeded(self, operations: &[Tried], is_write: bool) -> usize {
        let samples = operations.iter().map(|one| &one.sample);
        let counts = samples.filter(|one| {
            let is_meant = one.is_write == is_write && one.error.is_none();
            is_meant && self.covers(one.call_ns, Some(one.return_ns))
        });
        counts.count()
    }

    const fn told(self) -> &'static str {
        if self.is_calm {
            "during the run, which had no faults"
        } else {
            "during the fault period"
        }
    }
}

/// The number and kind of operations that could have revealed a violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Shown {
    pub(super) count: usize,
    /// A description of the operations for the report, such as "acknowledged writes".
    pub(super) what: &'static str,
}

/// The status of one guarantee in a run, with the reason and any counterexample.
#[derive(Debug)]
pub(super) struct Said {
    held: Held,
    why: String,
    proof: Vec<String>,
}

impl Said {
    /// Assesses a guarantee for which no violation was found: it held if at least one operation
    /// exercised it, and was not tried otherwise.
    pub(super) fn held(during: During, shown: &Shown) -> Self {
        let Shown { count, what } = shown;
        let (held, number) = match count {
            0 => (Held::NotTried, "no".to_owned()),
            _ => (Held::Held, count.to_string()),
        };
        Self {
            held,
            why: format!("{number} {what} {}", during.told()),
            proof: Vec::new(),
        }
    }

    pub(super) const fn untried(why: String) -> Self {
        Self {
            held: Held::NotTried,
            why,
            proof: Vec::new(),
        }
    }

    pub(super) const fn broken(why: String, proof: Vec<String>) -> Self {
        Self {
            held: Held::Broken,
            why,
            proof,
        }
    }

    /// Converts the assessment to a verdict for the report. `is_required` means that the exit code
    /// depends on this guarantee being exercised.
    pub(super) fn of(self, promise: Promise, keyspace: &Keyspace, asked: bool) -> Verdict {
        Verdict {
            promise: promise.name().to_owned(),
            says: promise.says(keyspace.policy.mode).to_owned(),
            verdict: self.held,
            asked: Some(asked),
            why: self.why,
            proof: self.proof,
            repeat: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::file::read;

    fn during(faults: &str) -> During {
        let text = format!("about = \"\"\nlength = \"30s\"\n{faults}");
        During::of(&read("", &text).unwrap(), 0)
    }

    const CUT: &str = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"5s\"\n";
    const CLOCK: &str = "[[fault]]\nat = \"8s\"\nclock = \"a1\"\nby = \"+1h\"\n";

    #[test]
    fn what_was_asked_before_the_first_fault_or_answered_after_the_last_shows_nothing() {
        let second = 1_000_000_000;
        let cut = during(CUT);
        assert!(cut.covers(5 * second, Some(10 * second)));
        assert!(!cut.covers(5 * second - 1, Some(6 * second)));
        assert!(!cut.covers(9 * second, Some(10 * second + 1)));
        assert!(!cut.covers(6 * second, None));
    }

    #[test]
    fn a_wrong_clock_lasts_as_long_as_the_load_and_so_does_a_load_without_faults() {
        let second = 1_000_000_000;
        let both = during(&format!("{CUT}{CLOCK}"));
        assert_eq!((both.from_ns, both.to_ns), (5 * second, 30 * second));
        let none = during("");
        assert_eq!((none.from_ns, none.to_ns), (0, 30 * second));
        let shown = Shown {
            count: 2,
            what: "reads",
        };
        let said = Said::held(none, &shown);
        assert_eq!(said.why, "2 reads during the run, which had no faults");
    }
}
