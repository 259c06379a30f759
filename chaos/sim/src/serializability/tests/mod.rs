//! Tests of the serializability checker: a small explicit history for each anomaly, and random
//! histories that must pass or must fail.

mod lists;
mod random_histories;
mod registers;

use super::anomaly::Finding;
use super::history_model::{MicroOp, OperationStatus, Txn};

fn append(key: u64, value: u64) -> MicroOp {
    MicroOp::Append { key, value }
}

fn list(key: u64, values: &[u64]) -> MicroOp {
    let list = Some(values.to_vec());
    MicroOp::ReadList { key, list }
}

fn write(key: u64, value: u64) -> MicroOp {
    MicroOp::Write { key, value }
}

fn read(key: u64, value: impl Into<Option<u64>>) -> MicroOp {
    let value = Some(value.into());
    MicroOp::ReadRegister { key, value }
}

/// A placeholder process number. `check_history` replaces it with a number that no other
/// transaction has.
const OWN_PROCESS: u64 = u64::MAX;

/// Returns an acknowledged transaction that runs in its own process during `interval`.
fn ok(interval: std::ops::Range<u64>, ops: &[MicroOp]) -> Txn {
    Txn {
        process: OWN_PROCESS,
        invoke_ns: interval.start,
        complete_ns: Some(interval.end),
        status: OperationStatus::Ok,
        ops: ops.to_vec(),
    }
}

/// Returns `txn` with the outcome `status`.
fn with_status(status: OperationStatus, txn: Txn) -> Txn {
    Txn { status, ..txn }
}

/// Returns `txn` assigned to `process`.
fn with_process(process: u64, txn: Txn) -> Txn {
    Txn { process, ..txn }
}

/// Returns the anomalies in `txns`, after giving each transaction whose process is `OWN_PROCESS` a
/// distinct process number.
fn check_history(txns: &[Txn]) -> Vec<Finding> {
    let numbered = (1000..).zip(txns).map(|(number, txn)| match txn.process {
        OWN_PROCESS => with_process(number, txn.clone()),
        process => with_process(process, txn.clone()),
    });
    super::find_anomalies(&numbered.collect::<Vec<Txn>>())
}

/// Returns the names of the anomalies in `txns`, in the order of the findings.
fn anomalies(txns: &[Txn]) -> Vec<&'static str> {
    check_history(txns)
        .iter()
        .map(|finding| finding.anomaly.name())
        .collect()
}

/// Returns the finding with the anomaly name `name`. Panics if there is none.
fn finding_named(name: &str, txns: &[Txn]) -> Finding {
    let findings = check_history(txns);
    let named = findings
        .iter()
        .find(|finding| finding.anomaly.name() == name);
    named
        .unwrap_or_else(|| panic!("no {name} in {findings:?}"))
        .clone()
}
