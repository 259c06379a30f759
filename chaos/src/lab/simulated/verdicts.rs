//! Derives the verdict for each guarantee from a simulated run: the violation that a checker found,
//! or else the number of operations that could have revealed one.

use meridian_causal::Content;
use meridian_core::api::request::ReadLevel;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::KeyspaceId;

use super::{FOUNDED_NS, Trial, level};
use crate::histories::registers;
use crate::histories::simulated::{REGISTERS, register_records};
use crate::lab::evidence::{During, Said, Shown};
use crate::lab::outcome::Verdict;
use crate::lab::promise::Promise;
use crate::lab::proof::proof;
use crate::lab::tried::Tried;
use crate::serial::Status;
use crate::serial::finding::Finding;
use crate::sim::history::{Action, Operation, Outcome};
use crate::sim::lineage::is_of_first_era;
use crate::sim::node::zone_id;
use crate::sim::run::Report;
use crate::sim::violation::Violation;

/// Returns the verdict for each guarantee. The simulator stops at the first violation, so all other
/// guarantees are then reported as not tried.
pub(super) fn verdicts(trial: &Trial<'_>, report: &Report, samples: &[Tried]) -> Vec<Verdict> {
    let found = report.violation.as_deref();
    let broken = found.map(|violation| Promise::broken_by(violation.check));
    let keyspace = trial.keyspace;
    let load = trial.experiment.load;
    let mut promises = keyspace.promises.clone();
    promises.extend(broken.filter(|broken| !promises.contains(broken)));
    let during = During::of(trial.experiment, FOUNDED_NS);
    let seen = Seen {
        report,
        samples,
        during,
        policy: &keyspace.policy,
        findings: registers::check(&register_records(report, level(load.reads))).findings,
    };
    let verdict = |promise: &Promise| {
        let said = match found {
            Some(violation) if broken == Some(*promise) => by_checker(violation),
            Some(_) => {
                Said::untried("the run stopped when another guarantee was broken".to_owned())
            }
            None => seen.said(*promise),
        };
        said.of(*promise, keyspace, keyspace.asks(*promise, load))
    };
    promises.iter().map(verdict).collect()
}

fn by_checker(violation: &Violation) -> Said {
    let proof = std::iter::once(violation.message.clone());
    let proof = proof.chain(violation.details.iter().cloned());
    let why = format!("detected by the checker `{}`", violation.check);
    Said::broken(why, proof.collect())
}

/// The observations from a run in which none of the simulator's checkers found a violation.
struct Seen<'a> {
    report: &'a Report,
    samples: &'a [Tried],
    during: During,
    policy: &'a Policy,
    findings: Vec<Finding>,
}

impl Seen<'_> {
    /// Assesses one guarantee. Linearizability is checked with the register reads at the
    /// experiment's read level, even if that level is `eventual`.
    fn said(&self, promise: Promise) -> Said {
        match self.findings.first() {
            Some(finding) if promise == Promise::Linearizable => {
                let lines = std::iter::once(&finding.message).chain(&finding.details);
                let why = "the operations on one key are not linearizable".to_owned();
                Said::broken(why, proof(lines, FOUNDED_NS))
            }
            Some(_) | None => Said::held(self.during, &self.shown(promise)),
        }
    }

    /// Counts the operations that could have revealed a violation of `guarantee`.
    fn shown(&self, promise: Promise) -> Shown {
        let (count, what) = match promise {
            Promise::Durable | Promise::Receipts => (self.writes(|_| true), "acknowledged writes"),
            Promise::Siblings => (self.reads(has_found), "reads that returned a value"),
            Promise::Linearizable => (
                self.reads(|one| self.is_of_register(one)),
                "linearizable reads that returned a value",
            ),
            Promise::Serializable => (self.transactions(), "committed transactions"),
            Promise::Sessions => (
                self.reads(is_of_session),
                "reads in a session that had already read or written data",
            ),
            Promise::Staleness => (self.reads(is_bounded), "bounded-staleness reads"),
            Promise::Mirrors => (
                self.reads(|one| self.is_of_mirror(one)),
                "reads from mirrors",
            ),
            Promise::Once => (self.writes(|one| one.attempts > 1), "retried writes"),
            Promise::Deleted => (self.writes(is_delete), "acknowledged deletes"),
            Promise::Moves if self.report.stats.alters.moved == 0 => (
                0,
                "completed change of the keyspace's replication mode or home zone",
            ),
            Promise::Moves | Promise::Equal => (self.ended(true), "acknowledged writes"),
            Promise::Recovers => (
                self.ended(true) + self.ended(false),
                "successful operations",
            ),
        };
        Shown { count, what }
    }

    fn count(&self, outcome: fn(&Outcome) -> bool, wanted: impl Fn(&Operation) -> bool) -> usize {
        let operations = self.report.history.operations.iter();
        let counts = |one: &&Operation| {
            outcome(&one.outcome) && self.during.covers(one.call_ns, one.return_ns) && wanted(one)
        };
        operations.filter(counts).count()
    }

    fn writes(&self, wanted: impl Fn(&Operation) -> bool) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Written(_)), wanted)
    }

    fn reads(&self, wanted: impl Fn(&Operation) -> bool) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Read(_)), wanted)
    }

    fn transactions(&self) -> usize {
        let records = self.report.records.iter();
        let counts = records.filter(|one| {
            one.status == Status::Ok && self.during.covers(one.invoke_ns, one.complete_ns)
        });
        counts.count()
    }

    fn ended(&self, is_write: bool) -> usize {
        self.during.succeeded(self.samples, is_write)
    }

    /// Returns whether `op` is a linearizable read of a register that returned a value.
    ///
    /// The simulator checks every such read, even where a linearizability search would give up.
    /// Reads after a promotion are excluded, because they belong to a different register.
    fn is_of_register(&self, one: &Operation) -> bool {
        let is_register = one.key().is_some_and(|key| key.starts_with(REGISTERS));
        let is_judged = is_of_first_era(one.keyspace, self.report.promoted);
        is_register && is_judged && one.level() == Some(ReadLevel::Linearizable) && has_found(one)
    }

    /// Returns whether a mirror served the read `op`. Until another keyspace replaces the original
    /// one, every zone except the home zone has a mirror.
    fn is_of_mirror(&self, one: &Operation) -> bool {
        let is_mirrored = self.policy.mode == Mode::Snapshot && one.keyspace == KeyspaceId::DEFAULT;
        let is_away = self.policy.home != Some(zone_id(one.zone));
        is_mirrored && is_away && one.level() == Some(ReadLevel::Eventual) && has_found(one)
    }
}

fn has_found(one: &Operation) -> bool {
    one.found().iter().any(|(_, set)| !set.is_empty())
}

/// Returns whether `op` is a read in a session that has already read or written data.
fn is_of_session(one: &Operation) -> bool {
    matches!(&one.action, Action::Visit { level: ReadLevel::Session, after, .. } if !after.is_empty())
}

const fn is_bounded(one: &Operation) -> bool {
    matches!(one.level(), Some(ReadLevel::Bounded { .. }))
}

const fn is_delete(one: &Operation) -> bool {
    matches!(
        one.action,
        Action::Write {
            content: Content::Tombstone,
            ..
        }
    )
}
