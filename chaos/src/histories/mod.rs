//! Reads, writes and checks operation histories, in file formats that external checkers also read.
//!
//! * `registers`: single-key operations, one JSON object per line;
//! * `edn`: the subset of EDN (Clojure's data notation) that the Jepsen formats need;
//! * `jepsen_log`: Jepsen's history format, with one line for an invocation and one for its
//!   completion;
//! * `transactions`: transactions on lists and registers, in Jepsen's format;
//! * `bank_transfers` and `set_additions`: the bank and set workloads, in Jepsen's format;
//! * `check`: selects and runs the checker for a history file.
//!
//! Invariant: an operation with an unknown outcome is written as `info` and is never omitted. The
//! client process that invoked it invokes no further operations.

pub mod bank_transfers;
pub mod check;
pub mod check_output;
pub mod edn;
pub mod jepsen_log;
pub mod operation_sample;
pub mod registers;
pub mod set_additions;
pub mod simulator_export;
pub mod transactions;

use std::fmt;

/// An error from parsing a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of what is invalid in the line.
    pub message: String,
}

impl HistoryError {
    pub(crate) fn at(line: usize, message: impl Into<String>) -> Self {
        Self {
            line,
            message: message.into(),
        }
    }
}

impl fmt::Display for HistoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

impl std::error::Error for HistoryError {}
