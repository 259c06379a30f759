//! Checks the observations of clients on real nodes against the guarantees.
//!
//! A guarantee whose check needs access to the disks or to every single effect is left to the
//! simulator, and the verdict states this.

use meridian_core::catalog::Mode;

use super::Trial;
use super::load::Told;
use crate::histories::money;
use crate::histories::registers::{self, Ended, Record, Verb};
use crate::lab::evidence::{During, Said, Shown};
use crate::lab::experiment::Reads;
use crate::lab::outcome::Verdict;
use crate::lab::promise::Promise;
use crate::lab::proof::proof;
use crate::serial;
use crate::serial::Status;
use crate::serial::finding::Finding;

/// Maximum number of counterexample lines that are kept.
const PROOF_MAX: usize = 50;

/// The report's description of the write-chain operations that are checked.
const READ_AGAIN: &str = "acknowledged writes (verified after recovery)";

/// The problems found by verifying the cluster after a run, in addition to the clients'
/// observations.
#[derive(Default)]
pub(super) struct End {
    /// Acknowledged writes that a zone has lost. `mismatched` lists the other discrepancies, such
    /// as replaced versions that a zone still stores.
    pub(super) lost: Vec<String>,
    pub(super) unlike: Vec<String>,
    /// The error if the zones did not converge.
    pub(super) apart: Option<String>,
    /// Messages about nodes that exited unexpectedly, panicked or did not recover.
    pub(super) gone: Vec<String>,
}

/// The violations of one guarantee, and the number of operations that could have revealed one.
struct Judged {
    shown: Shown,
    wrong: Vec<String>,
}

/// Returns the verdict for each guarantee of the trial's keyspace. Times in counterexamples are
/// relative to `begin_ns`.
pub(super) fn verdicts(
    trial: &Trial<'_>,
    told: &Told,
    end: &End,
    begin_ns: u64,
    during: During,
) -> Vec<Verdict> {
    let (keyspace, load) = (trial.keyspace, trial.experiment.load);
    let seen = Seen {
        mode: keyspace.policy.mode,
        reads: load.reads,
        told,
        end,
        during,
    };
    let verdict = |promise: &Promise| {
        let judged = seen.judged(*promise);
        // A guarantee that cannot be checked on real nodes is required only if the file lists it.
        let asked = keyspace.is_named || (judged.is_some() && keyspace.asks(*promise, load));
        let said = match judged {
            None => Said::untried(elsewhere(*promise).to_owned()),
            Some(Judged { shown, wrong }) if wrong.is_empty() => Said::held(during, &shown),
            Some(Judged { shown, wrong }) => {
                let why = format!(
                    "the guarantee was violated (checked: {} {})",
                    shown.count, shown.what
                );
                Said::broken(why, proof(wrong.iter().take(PROOF_MAX), begin_ns))
            }
        };
        said.of(*promise, keyspace, asked)
    };
    keyspace.promises.iter().map(verdict).collect()
}

const fn elsewhere(promise: Promise) -> &'static str {
    if matches!(promise, Promise::Mirrors) {
        "this guarantee can be checked only in the simulator (--on sim) or with `kv-chaos mirrors`"
    } else {
        "this guarantee can be checked only in the simulator; use --on sim"
    }
}

/// The observations from a finished run.
struct Seen<'a> {
    mode: Mode,
    reads: Reads,
    told: &'a Told,
    end: &'a End,
    during: During,
}

impl Seen<'_> {
    fn judged(&self, promise: Promise) -> Option<Judged> {
        let Self { told, end, .. } = self;
        let (count, what, wrong) = match promise {
            Promise::Durable => (self.chained(), READ_AGAIN, end.lost.clone()),
            Promise::Siblings => {
                let wrong = [told.strange.as_slice(), end.unlike.as_slice()].concat();
                (self.chained(), READ_AGAIN, wrong)
            }
            Promise::Linearizable => {
                let (reads, wrong) = self.registers();
                (reads, "checked linearizable reads", wrong)
            }
            Promise::Serializable => (
                self.transactions(),
                "committed transactions",
                self.anomalies(),
            ),
            Promise::Equal if self.mode == Mode::Snapshot => return None,
            Promise::Equal => {
                let wrong = end.apart.iter().cloned().collect();
                (self.ended(true), "acknowledged writes", wrong)
            }
            Promise::Recovers => {
                let answered = self.ended(true) + self.ended(false);
                (answered, "successful operations", end.gone.clone())
            }
            Promise::Sessions
            | Promise::Staleness
            | Promise::Mirrors
            | Promise::Once
            | Promise::Receipts
            | Promise::Deleted
            | Promise::Moves => return None,
        };
        let shown = Shown { count, what };
        Some(Judged { shown, wrong })
    }

    /// Counts the writes that were acknowledged during the fault period and read back after
    /// recovery.
    fn chained(&self) -> usize {
        let covers = |call, told| self.during.covers(call, Some(told));
        self.told.ledger.acknowledged_when(covers)
    }

    /// Checks the register histories, and returns the number of reads that count as evidence,
    /// together with the violations. Eventual reads can disprove linearizability, but never count
    /// as evidence for it.
    fn registers(&self) -> (usize, Vec<String>) {
        let stores = self.told.registers.iter();
        let judged: Vec<Registers> = stores.map(|records| judge(records, self.during)).collect();
        let wrong = lines(judged.iter().flat_map(|one| &one.findings));
        match self.reads {
            Reads::Linearizable => (judged.iter().map(|one| one.reads).sum(), wrong),
            Reads::Eventual => (0, wrong),
        }
    }

    fn transactions(&self) -> usize {
        let txns = self.told.txns.iter().flatten();
        let txns = txns.map(|one| (one.status, one.invoke_ns, one.complete_ns));
        let banks = self.told.banks.iter().flatten();
        let banks = banks.map(|one| (one.status, one.invoke_ns, one.complete_ns));
        let counts = txns
            .chain(banks)
            .filter(|(status, invoke_ns, complete_ns)| {
                *status == Status::Ok && self.during.covers(*invoke_ns, *complete_ns)
            });
        counts.count()
    }

    fn anomalies(&self) -> Vec<String> {
        let txns = self
            .told
            .txns
            .iter()
            .flat_map(|txns| serial::findings(txns));
        let banks = self
            .told
            .banks
            .iter()
            .flat_map(|entries| money::check(entries));
        lines(&txns.chain(banks).collect::<Vec<Finding>>())
    }

    fn ended(&self, is_write: bool) -> usize {
        self.during.succeeded(&self.told.tried, is_write)
    }
}

fn lines<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<String> {
    let findings = findings.into_iter();
    let told = findings.flat_map(|one| std::iter::once(&one.message).chain(&one.details));
    told.cloned().collect()
}

/// The result of the linearizability check of one store's registers.
struct Registers {
    /// The number of reads that returned a written value, on keys for which the check was
    /// conclusive.
    reads: usize,
    findings: Vec<Finding>,
}

/// Checks the registers of one store for linearizability.
fn judge(records: &[Record], during: During) -> Registers {
    let judged = registers::check(records);
    let shows = |one: &&Record| {
        let is_read = one.op == Verb::Get && one.status == Ended::Ok && one.found == Some(true);
        is_read && during.covers(one.call, one.returned) && !judged.undecided.contains(&one.key)
    };
    Registers {
        reads: records.iter().filter(shows).count(),
        findings: judged.findings,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::file;

    #[test]
    fn a_read_that_found_nothing_shows_nothing_of_what_was_written() {
        let read = |found| Record {
            client: 0,
            op: Verb::Get,
            key: "r".to_owned(),
            value: None,
            expected: None,
            call: 6_000_000_000,
            returned: Some(6_000_000_001),
            status: Ended::Ok,
            output: None,
            found: Some(found),
        };
        let text = "about = \"\"\nlength = \"30s\"";
        let during = During::of(&file::read("", text).unwrap(), 0);
        let reads = [true, false].map(|found| judge(&[read(found)], during).reads);
        assert_eq!(reads, [1, 0]);
    }
}
