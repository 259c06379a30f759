//! Tests of the serializability checker: a small explicit history for each anomaly, and random
//! histories that must pass or must fail.

mod lists;
mod random;
mod registers;

use super::finding::Finding;
use super::model::{MicroOp, Status, Txn};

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

/// A placeholder for a process that runs no other transaction.
const ANY: u64 = u64::MAX;

/// Returns an acknowledged transaction that runs in its own process during `interval`.
fn ok(moments: std::ops::Range<u64>, ops: &[MicroOp]) -> Txn {
    Txn {
        process: ANY,
        invoke_ns: moments.start,
        complete_ns: Some(moments.end),
        status: Status::Ok,
        ops: ops.to_vec(),
    }
}

/// Returns `txn` with the outcome `status`.
fn ended(status: Status, txn: Txn) -> Txn {
    Txn { status, ..txn }
}

/// Returns `txn` assigned to `process`.
fn by(process: u64, txn: Txn) -> Txn {
    Txn { process, ..txn }
}

/// Assigns a distinct process to each placeholder and returns the findings for the history.
fn judged(txns: &[Txn]) -> Vec<Finding> {
    let numbered = (1000..).zip(txns).map(|(number, txn)| match txn.process {
        ANY => by(number, txn.clone()),
        process => by(process, txn.clone()),
    });
    super::findings(&numbered.collect::<Vec<Txn>>())
}

/// Returns the names of the anomalies in `txns`, in the order of the findings.
fn names(txns: &[Txn]) -> Vec<&'static str> {
    judged(txns)
        .iter()
        .map(|finding| finding.anomaly.name())
        .collect()
}

/// Returns the finding with the anomaly name `name`. Panics if there is none.
fn found(name: &str, txns: &[Txn]) -> Finding {
    let found = judged(txns);
    let named = found.iter().find(|finding| finding.anomaly.name() == name);
    named
        .unwrap_or_else(|| panic!("no {name} in {found:?}"))
        .clone()
}
