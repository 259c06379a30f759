//! Determines the kind of each operation on real nodes, by looking up its call time in the
//! workloads' histories.

use std::collections::BTreeSet;

use super::load::ClientHistory;
use crate::experiments::experiment::ReadConsistency;
use crate::experiments::operation::RecordedOp;
use crate::experiments::outcome::OpKind;
use crate::histories::samples::Sample;

/// Classifies operations by their call time. It stores the call times of the operations that are
/// neither plain writes nor linearizable reads.
pub(super) struct OpClassifier {
    transactions: BTreeSet<u64>,
    eventual: BTreeSet<u64>,
    /// The zones whose clients only read from the mirror.
    mirror_zones: Vec<usize>,
}

impl OpClassifier {
    /// Builds a classifier from the clients' history. Register reads use the experiment's read
    /// level, `reads`; the write-chain clients always use linearizable reads.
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

    /// Returns `sample` together with its kind.
    pub(super) fn classify(&self, sample: Sample) -> RecordedOp {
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
