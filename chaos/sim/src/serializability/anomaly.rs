//! The anomalies that the checkers detect in a history, and the findings that report them.

use std::fmt;

use crate::violation::{CheckerResult, Violation};

/// A kind of consistency violation that a checker can find in a history. The names follow Adya
/// ("Weak Consistency", 1999) and Jepsen's checker Elle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// The same value was written to a key twice, so nothing can be inferred from the history.
    ReusedValue,
    /// A read returned a value that no transaction wrote.
    GarbageRead,
    /// A list contains the same value twice.
    DuplicateElement,
    /// Neither of two reads of a list is a prefix of the other.
    IncompatibleOrder,
    /// A transaction's read contradicts its own earlier reads and writes.
    Internal,
    /// Aborted read: a read returned a value written by a failed transaction.
    G1a,
    /// Intermediate read: a read returned a value that its writer replaced within the same
    /// transaction.
    G1b,
    /// A transaction that took effect updated a value written by a failed transaction.
    DirtyUpdate,
    /// Two transactions read the same version and both replaced it.
    LostUpdate,
    /// The dependencies between transactions form a cycle.
    Cycle(CycleKind, CycleOrder),
    /// The total balance of a bank's accounts changed.
    TotalChanged,
    /// An account had a negative balance.
    NegativeBalance,
    /// An acknowledged bank transfer is missing from the final state, a failed one is present, or
    /// the final balances do not match the recorded transfers.
    TransferLost,
    /// Two transactions each preserved an invariant, but together violated it.
    WriteSkew,
    /// Two reads observed two writes in opposite orders.
    LongFork,
    /// An element whose addition to a set was acknowledged is missing.
    LostElement,
    /// A set contains an element that no client added.
    UnexpectedElement,
    /// The history of a register is not linearizable.
    NotLinearizable,
    /// A node exited unexpectedly or failed to restart, or the cluster stopped serving requests.
    NodeLost,
}

/// The classification of a cycle by the kinds of dependencies that it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CycleKind {
    /// The cycle contains only write-write dependencies.
    G0,
    /// The cycle contains at least one write-read dependency, and no read-write dependency.
    G1c,
    /// The cycle contains exactly one read-write dependency (anti-dependency).
    GSingle,
    /// The cycle contains several read-write dependencies.
    G2,
}

/// The ordering constraint, if any, without which the read and write dependencies between some
/// transactions would not form a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CycleOrder {
    /// The data dependencies alone form the cycle.
    Dependencies,
    /// The cycle needs process order: the transactions of one process take effect in the order in
    /// which it ran them.
    Process,
    /// The cycle needs real-time order: a transaction that completed before another started
    /// precedes it.
    Realtime,
}

impl Anomaly {
    /// Returns the name under which the anomaly is reported.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReusedValue => "reused-value",
            Self::GarbageRead => "garbage-read",
            Self::DuplicateElement => "duplicate-element",
            Self::IncompatibleOrder => "incompatible-order",
            Self::Internal => "internal",
            Self::G1a => "G1a",
            Self::G1b => "G1b",
            Self::DirtyUpdate => "dirty-update",
            Self::LostUpdate => "lost-update",
            Self::Cycle(kind, order) => kind.name(order),
            Self::TotalChanged => "total-changed",
            Self::NegativeBalance => "negative-balance",
            Self::TransferLost => "transfer-lost",
            Self::WriteSkew => "write-skew",
            Self::LongFork => "long-fork",
            Self::LostElement => "lost-element",
            Self::UnexpectedElement => "unexpected-element",
            Self::NotLinearizable => "not-linearizable",
            Self::NodeLost => "node-lost",
        }
    }
}

impl CycleKind {
    const fn name(self, order: CycleOrder) -> &'static str {
        match (self, order) {
            (Self::G0, CycleOrder::Dependencies) => "G0",
            (Self::G0, CycleOrder::Process) => "G0-process",
            (Self::G0, CycleOrder::Realtime) => "G0-realtime",
            (Self::G1c, CycleOrder::Dependencies) => "G1c",
            (Self::G1c, CycleOrder::Process) => "G1c-process",
            (Self::G1c, CycleOrder::Realtime) => "G1c-realtime",
            (Self::GSingle, CycleOrder::Dependencies) => "G-single",
            (Self::GSingle, CycleOrder::Process) => "G-single-process",
            (Self::GSingle, CycleOrder::Realtime) => "G-single-realtime",
            (Self::G2, CycleOrder::Dependencies) => "G2",
            (Self::G2, CycleOrder::Process) => "G2-process",
            (Self::G2, CycleOrder::Realtime) => "G2-realtime",
        }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One occurrence of an anomaly in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of anomaly.
    pub anomaly: Anomaly,
    /// A one-line description of the problem.
    pub message: String,
    /// When the last of the transactions involved completed.
    pub at_ns: u64,
    /// The transactions involved and the reasons why they contradict each other, one per line.
    pub details: Vec<String>,
}

impl Finding {
    /// Creates a finding without details.
    pub const fn new(anomaly: Anomaly, at_ns: u64, message: String) -> Self {
        Self {
            anomaly,
            message,
            at_ns,
            details: Vec::new(),
        }
    }

    /// Appends `details` to the finding.
    pub(crate) fn with_details(mut self, details: Vec<String>) -> Self {
        self.details.extend(details);
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.anomaly, self.message)?;
        self.details
            .iter()
            .try_for_each(|line| write!(f, "\n  {line}"))
    }
}

/// Converts the anomalies that a checker found into the simulator's result type, which holds at
/// most one violation. The first finding becomes that violation, and the others are summarized in
/// its details.
pub fn findings_to_result(findings: Vec<Finding>) -> CheckerResult {
    let mut findings = findings.into_iter();
    let Some(first) = findings.next() else {
        return Ok(());
    };
    let others = findings.map(|finding| format!("also {}: {}", finding.anomaly, finding.message));
    Err(
        Violation::new(first.anomaly.name(), first.at_ns, first.message)
            .with_details(first.details)
            .with_details(others.collect()),
    )
}
