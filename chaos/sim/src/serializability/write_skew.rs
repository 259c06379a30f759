//! Checks the write-skew workload, which uses pairs of numbers x and y whose sum must never be
//! negative.
//!
//! A transaction reads both numbers and subtracts as much as their sum allows from one of them.
//! Under snapshot isolation, two concurrent transactions can subtract from x and from y, and each
//! is valid by itself. Serializability forbids this. It is therefore enough to check the sums that
//! were read.

use super::anomaly::{Anomaly, Finding};

/// One acknowledged read of a pair of keys whose sum must never be negative, either within a
/// transaction or standalone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairRead {
    /// When the response arrived.
    pub complete_ns: u64,
    /// The number that identifies the pair of keys.
    pub pair: u64,
    /// The first value of the pair.
    pub x: i64,
    /// The second value of the pair.
    pub y: i64,
}

/// Returns a finding for the first read with a negative sum, if there is one.
pub fn find_anomalies(reads: &[PairRead]) -> Vec<Finding> {
    let negative = reads.iter().find(|read| read.x.saturating_add(read.y) < 0);
    let negative = negative.map(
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
    negative.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_findings(x: i64, y: i64) -> usize {
        let read = PairRead {
            complete_ns: 1,
            pair: 7,
            x,
            y,
        };
        find_anomalies(&[read]).len()
    }

    #[test]
    fn zero_sum_passes_and_negative_sum_is_write_skew() {
        assert_eq!(count_findings(-5, 5), 0);
        assert_eq!(count_findings(-5, 4), 1);
    }
}
