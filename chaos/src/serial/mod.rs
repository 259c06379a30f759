//! Checks whether a history of transactions is strictly serializable, and names and explains the
//! anomalies if it is not.
//!
//! [`find_anomalies`] implements Elle's dependency inference for lists and registers. Special
//! workloads have their own checkers, one per file: `bank`, `write_skew`, `long_fork`, `sets`, and
//! `linearizability` for single registers. Only `linearizability` searches through possible orders.
//! For the other checkers, a clean result means that no anomaly can be *inferred*, which for lists
//! is almost as strong.
//!
//! Invariants:
//!
//! * The checks are pure functions. Apart from sorting, they take linear time in the number of
//!   micro-operations and values read.
//! * Every edge of the dependency graph holds in every strictly serializable execution that could
//!   have produced the history, so there are no false positives.
//!
//! Sources: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations" (VLDB 2020); Adya, "Weak Consistency" (1999) for the anomaly names.
//!
//! Suggested reading order: `model` (the history), `write_index` (the writer of each value),
//! `lists` and `registers` (edges inferred from values), `time_order` (edges inferred from time),
//! `cycles` (cycle search) and `explain` (the report).

pub mod bank;
mod components;
mod cycles;
mod explain;
pub mod finding;
pub mod fork;
mod graph;
mod known;
pub mod linear;
mod lists;
pub mod model;
mod orders;
mod registers;
pub mod sets;
pub mod skew;
#[cfg(test)]
mod tests;

pub use finding::{Anomaly, Finding, checked};
pub use model::{MicroOp, Status, Txn};

use graph::Builder;
use known::Known;
use lists::Lists;
use registers::Registers;

/// Returns the anomalies in a history of transactions. The result is empty if the history may be
/// strictly serializable.
pub fn findings(txns: &[Txn]) -> Vec<Finding> {
    let (mut known, mut wrong) = Known::new(txns);
    if !wrong.is_empty() {
        return wrong;
    }
    let (lists, within) = Lists::new(txns, &known);
    wrong.extend(within);
    let (registers, within) = Registers::new(txns, &known);
    wrong.extend(within);
    lists.see(&mut known);
    registers.see(&mut known);
    wrong.extend(lists.check(&known));
    wrong.extend(registers.check(&known));
    let mut graph = Builder::new(txns.len());
    lists.link(&known, &mut graph);
    registers.link(&known, &mut graph);
    orders::link_processes(&known, &mut graph);
    orders::link_real_time(&known, &mut graph);
    let cycles = cycles::cycles(&graph.build());
    wrong.extend(cycles.iter().map(|cycle| explain::explain(cycle, &known)));
    wrong
}

/// Checks a history of transactions, and returns any anomalies as the violation of a simulated run.
pub fn check(txns: &[Txn]) -> crate::sim::violation::Checked {
    checked(findings(txns))
}
