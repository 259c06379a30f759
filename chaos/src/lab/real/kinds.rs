//! Determines the kind of each operation on real nodes, by looking up its call time in the
//! workloads' histories.

use std::collections::BTreeSet;

use super::load::Told;
use crate::histories::samples::Sample;
use crate::lab::experiment::Reads;
use crate::lab::outcome::Kind;
use crate::lab::tried::Tried;

/// Classifies operations by their call time. It stores the call times of the operations that are
/// neither plain writes nor linearizable reads.
pub(super) struct Kinds {
    transactions: BTreeSet<u64>,
    eventual: BTreeSet<u64>,
    /// The zones whose clients only read from the mirror.
    mirrors: Vec<usize>,
}

impl Kinds {
    /// Builds a classifier from the clients' history. Register reads use the experiment's read
    /// level, `reads`; the write-chain clients always use linearizable reads.
    pub(super) fn of(told: &Told, reads: Reads, mirrors: Vec<usize>) -> Self {
        let txns = told.txns.iter().flatten().map(|one| one.invoke_ns);
        let banks = told.banks.iter().flatten().map(|one| one.invoke_ns);
        let registers = told.registers.iter().flatten();
        let registers = registers.filter(|_| reads == Reads::Eventual);
        Self {
            transactions: txns.chain(banks).collect(),
            eventual: registers.map(|one| one.call).collect(),
            mirrors,
        }
    }

    /// Returns `sample` together with its kind.
    pub(super) fn tried(&self, sample: Sample) -> Tried {
        let is_eventual =
            self.eventual.contains(&sample.call_ns) || self.mirrors.contains(&sample.zone);
        let kind = if self.transactions.contains(&sample.call_ns) {
            Kind::Transactions
        } else if sample.is_write {
            Kind::Writes
        } else if is_eventual {
            Kind::Eventual
        } else {
            Kind::Linearizable
        };
        Tried {
            kind: Some(kind),
            sample,
        }
    }
}
