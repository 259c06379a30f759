//! Checks whether a history of transactions is strictly serializable, and names and explains the
//! anomalies if it is not.
//!
//! [`find_anomalies`] infers dependencies between transactions on lists and registers, as Jepsen's
//! checker Elle does. Special workloads have their own checkers, one per file: `bank`,
//! `write_skew`, `long_fork`, `sets`, and `linearizability` for single registers. Only
//! `linearizability` searches through possible orders. For the other checkers, a clean result means
//! that no anomaly can be *inferred*, which for lists is almost as strong.
//!
//! Invariants:
//!
//! * The checks are pure functions. Apart from sorting, they take linear time in the number of
//!   micro-operations (the reads and writes within transactions) and values read.
//! * Every edge of the dependency graph holds in every strictly serializable execution that could
//!   have produced the history, so there are no false positives.
//!
//! Sources: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations" (VLDB 2020); Adya, "Weak Consistency" (1999) for the anomaly names.
//!
//! Suggested reading order: `history_model` (the history), `write_index` (the writer of each
//! value), `lists` and `registers` (edges inferred from values), `time_order` (edges inferred from
//! time), `cycles` (cycle search) and `cycle_explanation` (the report).

pub mod anomaly;
pub mod bank;
mod cycle_explanation;
mod cycles;
mod dependency_graph;
pub mod history_model;
pub mod linearizability;
mod lists;
pub mod long_fork;
mod registers;
pub mod sets;
mod strongly_connected;
#[cfg(test)]
mod tests;
mod time_order;
mod write_index;
pub mod write_skew;

pub use anomaly::{Anomaly, Finding, findings_to_result};
pub use history_model::{MicroOp, OperationStatus, Txn};

use dependency_graph::GraphBuilder;
use lists::ListHistories;
use registers::RegisterHistories;
use write_index::WriteIndex;

/// Returns the anomalies in a history of transactions. The result is empty if the history may be
/// strictly serializable.
pub fn find_anomalies(txns: &[Txn]) -> Vec<Finding> {
    let (mut index, mut findings) = WriteIndex::new(txns);
    if !findings.is_empty() {
        return findings;
    }
    let (lists, internal) = ListHistories::new(txns, &index);
    findings.extend(internal);
    let (registers, internal) = RegisterHistories::new(txns, &index);
    findings.extend(internal);
    lists.record_reads(&mut index);
    registers.record_reads(&mut index);
    findings.extend(lists.check(&index));
    findings.extend(registers.check(&index));
    let mut graph = GraphBuilder::new(txns.len());
    lists.add_edges(&index, &mut graph);
    registers.add_edges(&index, &mut graph);
    time_order::add_process_edges(&index, &mut graph);
    time_order::add_real_time_edges(&index, &mut graph);
    let cycles = cycles::find_cycles(&graph.build());
    findings.extend(
        cycles
            .iter()
            .map(|cycle| cycle_explanation::explain(cycle, &index)),
    );
    findings
}

/// Checks a history of transactions for strict serializability, and returns any anomalies in the
/// form in which the simulator reports a violated guarantee.
pub fn check(txns: &[Txn]) -> crate::violation::CheckerResult {
    findings_to_result(find_anomalies(txns))
}
