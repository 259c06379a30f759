//! Extracts the operations of a simulated run, as their clients observed them.

use std::collections::BTreeSet;

use meridian_causal::SiblingSet;
use meridian_core::api::request::{ReadLevel, ReadResult};
use meridian_core::catalog::Mode;
use meridian_sim::history::{ClientAction, Operation, OperationOutcome};
use meridian_sim::run::RunReport;
use meridian_sim::serializability::OperationStatus;
use meridian_sim::transact::anomaly_checks::TxnRecord;

use super::OPERATION_TIMEOUT_NS;
use crate::experiments::outcome::OpKind;
use crate::experiments::recorded_op::RecordedOp;
use crate::histories::operation_sample::OperationSample;

/// Returns all operations and transactions that the clients observed.
pub(super) fn collect_operations(report: &RunReport, mode: Mode) -> Vec<RecordedOp> {
    let operation = |op: &Operation| {
        let error = match &op.outcome {
            OperationOutcome::Written(_) | OperationOutcome::Read(_) => None,
            OperationOutcome::Fail(error) => Some(error.reason().to_owned()),
            OperationOutcome::Info => Some("OUTCOME_UNKNOWN".to_owned()),
        };
        let conflict = match &op.outcome {
            OperationOutcome::Read(ReadResult::Key(set)) => set.live_versions() > 1,
            OperationOutcome::Written(_)
            | OperationOutcome::Read(_)
            | OperationOutcome::Fail(_)
            | OperationOutcome::Info => false,
        };
        let sample = OperationSample {
            zone: op.action.visited_zone().unwrap_or(op.zone),
            is_write: matches!(op.action, ClientAction::Write { .. }),
            call_ns: op.call_ns,
            return_ns: op.return_ns?,
            error,
            conflict,
        };
        let kind = classify(op, mode);
        Some(RecordedOp { kind, sample })
    };
    let transaction = |op: &TxnRecord| {
        let error = match op.status {
            OperationStatus::Ok => None,
            OperationStatus::Fail => Some("ABORTED".to_owned()),
            OperationStatus::Info => Some("OUTCOME_UNKNOWN".to_owned()),
        };
        let sample = OperationSample {
            zone: op.client_zone,
            is_write: op.program.has_writes(),
            call_ns: op.invoke_ns,
            // Without a response, the client gave up when the operation timed out.
            return_ns: op
                .complete_ns
                .unwrap_or(op.invoke_ns + OPERATION_TIMEOUT_NS),
            error,
            conflict: false,
        };
        let kind = Some(OpKind::Transactions);
        RecordedOp { kind, sample }
    };
    let operations = report.history.operations.iter().filter_map(operation);
    let transactions = report.records.iter().map(transaction);
    operations.chain(transactions).collect()
}

/// In an `async` keyspace, one in this many simulated writes asks to be durable in two zones before
/// it is acknowledged. These writes are selected by their op id (see
/// `sim::cluster::request_translation`).
const TWO_ZONE_WRITE_EVERY: u128 = 8;

/// Returns the kind of an operation for measuring outages per kind, or `None` if it does not
/// indicate its zone's availability.
///
/// Operations that depend on other zones exercise guarantees, but do not indicate an outage of
/// their own zone. These are writes that must reach two zones, and reads by a client that visits
/// another zone, which may have to wait for data that its session saw elsewhere.
fn classify(op: &Operation, mode: Mode) -> Option<OpKind> {
    let needs_two_zones = match &op.action {
        ClientAction::Write { op_id, .. } => {
            mode == Mode::Async && op_id.id.is_multiple_of(TWO_ZONE_WRITE_EVERY)
        }
        ClientAction::Get { .. } | ClientAction::Scan { .. } | ClientAction::Visit { .. } => false,
    };
    if needs_two_zones || op.action.visited_zone().is_some() {
        return None;
    }
    match op.level() {
        None => Some(OpKind::Writes),
        Some(ReadLevel::Linearizable) => Some(OpKind::Linearizable),
        Some(ReadLevel::Eventual) => Some(OpKind::Eventual),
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
pub(super) fn count_keys_in_conflict(report: &RunReport) -> Option<u64> {
    let operations = report.history.operations.iter();
    let read_results = operations
        .flat_map(Operation::keys_read)
        .collect::<Vec<_>>();
    let conflicting = read_results
        .iter()
        .filter(|(_, set)| spans_several_zones(set));
    let keys: BTreeSet<_> = conflicting.map(|(key, _)| *key).collect();
    let count = u64::try_from(keys.len()).ok();
    count.filter(|_| !read_results.is_empty())
}

fn spans_several_zones(set: &SiblingSet) -> bool {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let zones: BTreeSet<_> = live.map(|sibling| sibling.dot.zone()).collect();
    zones.len() > 1 && set.live_versions() > 1
}
