//! The types that represent a history for the checkers: transactions with their requests, results
//! and times.

use std::fmt;

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OperationStatus {
    /// The transaction took effect.
    Ok,
    /// The transaction certainly had no effect.
    Fail,
    /// The outcome is unknown: the transaction may have taken effect, or may still do so.
    Info,
}

/// One step of a transaction. A key is either a list or a register for the entire history, and no
/// value is written to the same key twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MicroOp {
    /// Appends a value to a list.
    Append {
        /// The key of the list.
        key: u64,
        /// The value to append.
        value: u64,
    },
    /// Reads a list.
    ReadList {
        /// The key of the list.
        key: u64,
        /// The contents that were read, or `None` if the result is unknown.
        list: Option<Vec<u64>>,
    },
    /// Overwrites a register.
    Write {
        /// The key of the register.
        key: u64,
        /// The value to write.
        value: u64,
    },
    /// Reads a register.
    ReadRegister {
        /// The key of the register.
        key: u64,
        /// The value that was read: `Some(None)` if the register was absent, and `None` if the
        /// result is unknown.
        value: Option<Option<u64>>,
    },
}

impl MicroOp {
    /// Returns the key that the operation accesses.
    pub const fn key(&self) -> u64 {
        match self {
            Self::Append { key, .. }
            | Self::ReadList { key, .. }
            | Self::Write { key, .. }
            | Self::ReadRegister { key, .. } => *key,
        }
    }

    /// Returns the value that the operation writes, or `None` for a read.
    pub const fn written(&self) -> Option<u64> {
        match self {
            Self::Append { value, .. } | Self::Write { value, .. } => Some(*value),
            Self::ReadList { .. } | Self::ReadRegister { .. } => None,
        }
    }

    /// Returns the operation as it was requested, without the result of a read.
    #[must_use]
    pub const fn without_result(&self) -> Self {
        match self {
            Self::Append { key, value } => Self::Append {
                key: *key,
                value: *value,
            },
            Self::Write { key, value } => Self::Write {
                key: *key,
                value: *value,
            },
            Self::ReadList { key, .. } => Self::ReadList {
                key: *key,
                list: None,
            },
            Self::ReadRegister { key, .. } => Self::ReadRegister {
                key: *key,
                value: None,
            },
        }
    }
}

/// Formats the operation in Jepsen's notation: `[:append 5 1]`, `[:r 5 [1 2]]`, `[:w 5 1]`,
/// `[:r 5 nil]`.
impl fmt::Display for MicroOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append { key, value } => write!(f, "[:append {key} {value}]"),
            Self::Write { key, value } => write!(f, "[:w {key} {value}]"),
            Self::ReadList { key, list: None }
            | Self::ReadRegister {
                key,
                value: None | Some(None),
            } => write!(f, "[:r {key} nil]"),
            Self::ReadList {
                key,
                list: Some(list),
            } => {
                let values: Vec<String> = list.iter().map(u64::to_string).collect();
                write!(f, "[:r {key} [{}]]", values.join(" "))
            }
            Self::ReadRegister {
                key,
                value: Some(Some(value)),
            } => write!(f, "[:r {key} {value}]"),
        }
    }
}

/// One transaction, which is identified by its index in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Txn {
    /// The client process that ran the transaction. A process runs one transaction at a time, and
    /// none after an unknown outcome.
    pub process: u64,
    /// When the transaction started.
    pub invoke_ns: u64,
    /// When the response arrived, or `None` if it never did.
    pub complete_ns: Option<u64>,
    /// The outcome of the transaction.
    pub status: OperationStatus,
    /// The transaction's reads and writes, in order.
    pub ops: Vec<MicroOp>,
}

impl Txn {
    /// Returns the time by which the transaction had certainly taken effect, or `None` if it was
    /// not acknowledged. A transaction with an unknown outcome may take effect at any later time.
    pub const fn ended_ns(&self) -> Option<u64> {
        match self.status {
            OperationStatus::Ok => self.complete_ns,
            OperationStatus::Fail | OperationStatus::Info => None,
        }
    }
}

/// Formats the transaction's client process, its outcome, and its reads and writes in order.
impl fmt::Display for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ops: Vec<String> = self.ops.iter().map(MicroOp::to_string).collect();
        let status = match self.status {
            OperationStatus::Ok => "ok",
            OperationStatus::Fail => "fail",
            OperationStatus::Info => "info",
        };
        write!(f, "process {} {status} [{}]", self.process, ops.join(" "))
    }
}
