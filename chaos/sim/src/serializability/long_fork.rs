//! Checks the long-fork workload, in which each writer writes one key once and each reader reads an
//! entire group of keys.
//!
//! The reads of a group must be totally ordered: of any two reads, one has observed every write
//! that the other has. If each has observed a write that the other has not, they form a long fork,
//! which parallel snapshot isolation allows but serializability does not. In addition, a read that
//! starts after another has completed must observe every write that the earlier read observed.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};

/// One read of a group of keys that are each written at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGroupRead {
    /// When the read started.
    pub invoke_ns: u64,
    /// When the response arrived.
    pub complete_ns: u64,
    /// The number of the key group.
    pub group: u64,
    /// The keys that the read found written.
    pub written: BTreeSet<u64>,
}

/// Returns an anomaly for each group of keys whose reads disagree about the order of the writes, or
/// in which a read misses a write that an earlier read observed.
pub fn find_anomalies(reads: &[KeyGroupRead]) -> Vec<Finding> {
    let mut groups: BTreeMap<u64, Vec<&KeyGroupRead>> = BTreeMap::new();
    for read in reads {
        groups.entry(read.group).or_default().push(read);
    }
    groups.into_values().filter_map(check_group).collect()
}

fn check_group(mut reads: Vec<&KeyGroupRead>) -> Option<Finding> {
    reads.sort_by_key(|read| (read.written.len(), read.complete_ns));
    for (smaller, greater) in reads.iter().zip(reads.iter().skip(1)) {
        if !smaller.written.is_subset(&greater.written) {
            return Some(long_fork_finding(
                smaller,
                greater,
                "each read saw a write that the other read missed",
            ));
        }
    }
    check_real_time(&reads)
}

/// Checks that a read does not observe fewer writes than a read that completed before it started.
/// `sorted` is in ascending order of the number of observed writes, and is traversed from its end.
fn check_real_time(sorted: &[&KeyGroupRead]) -> Option<Finding> {
    let mut greater: Option<&KeyGroupRead> = None;
    for equal in sorted
        .chunk_by(|one, other| one.written.len() == other.written.len())
        .rev()
    {
        let first = greater;
        for read in equal {
            if let Some(earlier) = first.filter(|earlier| earlier.complete_ns < read.invoke_ns) {
                return Some(long_fork_finding(
                    earlier,
                    read,
                    "the later read missed a write that the earlier one saw",
                ));
            }
            greater = [greater, Some(read)]
                .into_iter()
                .flatten()
                .min_by_key(|read| read.complete_ns);
        }
    }
    None
}

fn long_fork_finding(one: &KeyGroupRead, other: &KeyGroupRead, reason: &str) -> Finding {
    let describe = |read: &KeyGroupRead| {
        format!(
            "a multi-key read of key set {} (started at {} ns, finished at {} ns) saw {:?}",
            read.group, read.invoke_ns, read.complete_ns, read.written
        )
    };
    let at_ns = one.complete_ns.max(other.complete_ns);
    let message = format!(
        "two reads of the same keys (set {}) are inconsistent: {reason}",
        one.group
    );
    Finding::new(Anomaly::LongFork, at_ns, message)
        .with_details(vec![describe(one), describe(other)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(invoke_ns: u64, complete_ns: u64, written: &[u64]) -> KeyGroupRead {
        KeyGroupRead {
            invoke_ns,
            complete_ns,
            group: 1,
            written: written.iter().copied().collect(),
        }
    }

    #[test]
    fn reads_that_observe_growing_sets_of_writes_pass() {
        assert!(
            find_anomalies(&[read(0, 9, &[]), read(1, 5, &[1]), read(2, 4, &[1, 2])]).is_empty()
        );
    }

    #[test]
    fn reads_that_each_miss_a_write_seen_by_the_other_are_a_long_fork() {
        let found = find_anomalies(&[read(0, 9, &[1]), read(0, 9, &[2])]);
        assert_eq!(found.first().unwrap().anomaly, Anomaly::LongFork);
    }

    #[test]
    fn later_read_that_observes_fewer_writes_is_detected() {
        assert_eq!(
            find_anomalies(&[read(0, 1, &[1]), read(2, 3, &[])]).len(),
            1
        );
        assert!(find_anomalies(&[read(0, 1, &[]), read(2, 3, &[1])]).is_empty());
    }
}
