//! Checks the write-skew workload, which uses pairs of numbers x and y whose sum must never be
//! negative.
//!
//! A transaction reads both numbers and subtracts as much as their sum allows from one of them.
//! Under snapshot isolation, two concurrent transactions can subtract from x and from y, and each
//! is valid by itself. Serializability forbids this. It is therefore enough to check the sums that
//! were read.

use super::finding::{Anomaly, Finding};

/// One acknowledged read of a pair, either within a transaction or standalone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairRead {
    /// When the response arrived.
    pub complete_ns: u64,
    /// The number of the pair.
    pub pair: u64,
    /// The first value of the pair.
    pub x: i64,
    /// The second value of the pair.
    pub y: i64,
}

/// Returns a finding for the first read with a negative sum, if there is one.
pub fn findings(reads: &[PairRead]) -> Vec<Finding> {
    let broken = reads.iter().find(|read| read.x.saturating_add(read.y) < 0);
    let broken = broken.map(
        |PairRead {
             complete_ns,
             pair,
             x,
             y,
         }| {
            let message = format!("write skew: the two keys of pair {pair} were read as {x} and {y}, but their sum must never be negative");
            Finding::new(Anomaly::WriteSkew, *complete_ns, message)
        },
    );
    broken.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(x: i64, y: i64) -> usize {
        let read = PairRead {
            complete_ns: 1,
            pair: 7,
            x,
            y,
        };
        findings(&[read]).len()
    }

    #[test]
    fn a_sum_of_zero_is_kept_and_one_below_is_write_skew() {
        assert_eq!(found(-5, 5), 0);
        assert_eq!(found(-5, 4), 1);
    }
}
