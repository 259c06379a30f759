//! Extracts the operations of a simulated run, as their clients observed them.

use std::collections::BTreeSet;

use meridian_causal::SiblingSet;
use meridian_core::api::request::{Answer, ReadLevel};
use meridian_core::catalog::Mode;

use super::OPERATION_NS;
use crate::histories::samples::Sample;
use crate::lab::outcome::Kind;
use crate::lab::tried::Tried;
use crate::serial::Status;
use crate::sim::history::{Action, Operation, Outcome};
use crate::sim::run::Report;
use crate::sim::transact::judge::Record;

/// Returns all operations and transactions that the clients observed.
pub(super) fn samples(report: &Report, mode: Mode) -> Vec<Tried> {
    let operation = |one: &Operation| {
        let error = match &one.outcome {
            Outcome::Written(_) | Outcome::Read(_) => None,
            Outcome::Fail(error) => Some(error.reason().to_owned()),
            Outcome::Info => Some("OUTCOME_UNKNOWN".to_owned()),
        };
        let conflict = match &one.outcome {
            Outcome::Read(Answer::Key(set)) => set.live_versions() > 1,
            Outcome::Written(_) | Outcome::Read(_) | Outcome::Fail(_) | Outcome::Info => false,
        };
        let sample = Sample {
            zone: one.action.zone_of_visit().unwrap_or(one.zone),
            is_write: matches!(one.action, Action::Write { .. }),
            call_ns: one.call_ns,
            return_ns: one.return_ns?,
            error,
            conflict,
        };
        let kind = kind(one, mode);
        Some(Tried { kind, sample })
    };
    let transaction = |one: &Record| {
        let error = match one.status {
            Status::Ok => None,
            Status::Fail => Some("ABORTED".to_owned()),
            Status::Info => Some("OUTCOME_UNKNOWN".to_owned()),
        };
        let sample = Sample {
            zone: one.ran_in,
            is_write: one.program.writes(),
            call_ns: one.invoke_ns,
            // Without a response, the client gave up when the operation timed out.
            return_ns: one.complete_ns.unwrap_or(one.invoke_ns + OPERATION_NS),
            error,
            conflict: false,
        };
        let kind = Some(Kind::Transactions);
        Tried { kind, sample }
    };
    let operations = report.history.operations.iter().filter_map(operation);
    let transactions = report.records.iter().map(transaction);
    operations.chain(transactions).collect()
}

/// In an `async` keyspace, one in this many writes requests two zones. The op id selects these
/// writes (see `sim::world::names`).
const AT_LEVELS_EVERY: u128 = 8;

/// Returns the kind under which outages count an operation, or `None` if they ignore it.
///
/// Operations that depend on other zones exercise guarantees, but do not indicate an outage of
/// their own zone. These are writes that must reach two zones, and reads by a client that visits
/// another zone, which may have to wait for data that its session saw elsewhere.
fn kind(one: &Operation, mode: Mode) -> Option<Kind> {
    let is_for_two = match &one.action {
        Action::Write { op_id, .. } => {
            mode == Mode::Async && op_id.id.is_multiple_of(AT_LEVELS_EVERY)
        }
        Action::Get { .. } | Action::Scan { .. } | Action::Visit { .. } => false,
    };
    if is_for_two || one.action.zone_of_visit().is_some() {
        return None;
    }
    match one.level() {
        None => Some(Kind::Writes),
        Some(ReadLevel::Linearizable) => Some(Kind::Linearizable),
        Some(ReadLevel::Eventual) => Some(Kind::Eventual),
        Some(
            ReadLevel::View { .. }
            | ReadLevel::Session
            | ReadLevel::Bounded { .. }
            | ReadLevel::Zones { .. }
            | ReadLevel::Mirror { .. },
        ) => None,
    }
}

/// Counts the keys for which a read returned live versions written in different zones. Returns
/// `None` if there were no reads.
pub(super) fn keys_in_conflict(report: &Report) -> Option<u64> {
    let operations = report.history.operations.iter();
    let found = operations.flat_map(Operation::found).collect::<Vec<_>>();
    let apart = found.iter().filter(|(_, set)| is_of_several_zones(set));
    let keys: BTreeSet<_> = apart.map(|(key, _)| *key).collect();
    let count = u64::try_from(keys.len()).ok();
    count.filter(|_| !found.is_empty())
}

fn is_of_several_zones(set: &SiblingSet) -> bool {
    let live = set.siblings().iter().filter(|one| one.is_live());
    let zones: BTreeSet<_> = live.map(|one| one.dot.zone()).collect();
    zones.len() > 1 && set.live_versions() > 1
}
