//! Determines whether each operation on real nodes was a write, a transaction, a linearizable read
//! or an eventual read, by looking up its start time in the workloads' histories.

use std::collections::BTreeSet;

use super::load::ClientHistory;
use crate::experiments::experiment::ReadConsistency;
use crate::experiments::outcome::OpKind;
use crate::experiments::recorded_op::RecordedOp;
use crate::histories::operation_sample::OperationSample;

/// Determines the kind of an operation from its start time. It stores the start times of the
/// transactions and eventual reads; any other operation is a plain write or a linearizable read.
pub(super) struct OpClassifier {
    transactions: BTreeSet<u64>,
    eventual: BTreeSet<u64>,
    /// The zones whose clients only read from the mirror.
    mirror_zones: Vec<usize>,
}

impl OpClassifier {
    /// Builds a classifier from the clients' history. `reads` is the consistency level of the reads
    /// in `history.registers`. The other single-key clients in zones that accept writes always use
    /// linearizable reads.
    pub(super) fn new(
        history: &ClientHistory,
        reads: ReadConsistency,
        mirror_zones: Vec<usize>,
    ) -> Self {
        let txns = history.txns.iter().flatten().map(|op| op.invoke_ns);
        let banks = history.banks.iter().flatten().map(|op| op.invoke_ns);
        let registers = history.registers.iter().flatten();
        let registers = registers.filter(|_| reads == ReadConsistency::Eventual);
        Self {
            transactions: txns.chain(banks).collect(),
            eventual: registers.map(|op| op.call).collect(),
            mirror_zones,
        }
    }

    /// Returns the operation `sample`, labeled as a write, a transaction, a linearizable read or an
    /// eventual read.
    pub(super) fn classify(&self, sample: OperationSample) -> RecordedOp {
        let is_eventual =
            self.eventual.contains(&sample.call_ns) || self.mirror_zones.contains(&sample.zone);
        let kind = if self.transactions.contains(&sample.call_ns) {
            OpKind::Transactions
        } else if sample.is_write {
            OpKind::Writes
        } else if is_eventual {
            OpKind::Eventual
        } else {
            OpKind::Linearizable
        };
        RecordedOp {
            kind: Some(kind),
            sample,
        }
    }
}
