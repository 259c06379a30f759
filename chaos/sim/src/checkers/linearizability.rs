//! Checks per-key linearizability within a zone, or across all zones if one Raft group serves them
//! all. The check needs no search, because the causal context in each response identifies the
//! writes that the read has observed.
//!
//! The linearizable reads of a key in a zone must satisfy these conditions:
//!
//! * Their sets of observed writes form a chain under inclusion.
//! * Each read observes every write that was acknowledged, or observed by a completed read, in that
//!   zone before the read started.
//! * No read returns a version that was known in that zone to be replaced.
//! * No read returns a write that no client had started.
//!
//! Writes whose history ended in a delete may be missing from a context, because the key's record
//! may have been garbage-collected. They still must not reappear. In addition, the dots that a zone
//! assigns to the writes of a key increase in real-time order.

use std::collections::BTreeMap;

use super::bit_set::BitSet;
use super::final_state::FinalClusterState;
use super::key_history::{KeyHistory, KeyRead};
use crate::keyspace_history::{ConsistencyDomain, KeyspaceLineage};
use crate::node::zone_id;
use crate::violation::{CheckerResult, Violation};

/// Checks that every version that was read was written, has the content of its write, and was not
/// read before it was sent. This applies at every read level.
pub(super) fn check_values(key: &KeyHistory<'_>, _: &FinalClusterState) -> CheckerResult {
    for read in &key.reads {
        if let Some(dot) = read.unknown_dot {
            let message = format!(
                "op {} read write {dot} of key {:?}, but no Raft group applied that write",
                read.number, key.name
            );
            return Err(Violation::new("values", read.return_ns, message));
        }
        if let Some(dot) = read.wrong_content {
            let message = format!(
                "op {} read write {dot} of key {:?} with a different value than was written",
                read.number, key.name
            );
            return Err(Violation::new("values", read.return_ns, message));
        }
        let early = read.returned.iter().find(|position| {
            key.writes
                .get(*position)
                .is_some_and(|w| w.call_ns > read.return_ns)
        });
        if let Some(position) = early {
            let message = format!(
                "op {} read write {} of key {:?} before that write was sent",
                read.number,
                key.describe_write(position),
                key.name
            );
            return Err(Violation::new("values", read.return_ns, message));
        }
    }
    Ok(())
}

/// Checks the order of the linearizable operations in each keyspace. If the zones have separate
/// groups, each zone is checked separately.
pub(super) fn check_order(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    let mut domains: BTreeMap<ConsistencyDomain, Vec<&KeyRead>> = BTreeMap::new();
    for read in key.reads.iter().filter(|read| read.is_linearizable) {
        let domain = state.lineage.domain(read.keyspace, zone_id(read.zone));
        domains.entry(domain).or_default().push(read);
    }
    for (domain, reads) in &domains {
        check_chain(key, reads)?;
        check_real_time(key, *domain, &state.lineage, reads)?;
    }
    check_dots(key)
}

fn check_chain(key: &KeyHistory<'_>, reads: &[&KeyRead]) -> CheckerResult {
    let mut sorted: Vec<&KeyRead> = reads.to_vec();
    sorted.sort_by_key(|read| read.covered.len());
    let is_chain = sorted
        .iter()
        .zip(sorted.iter().skip(1))
        .all(|(smaller, greater)| smaller.covered.minus(&greater.covered).first().is_none());
    if is_chain {
        Ok(())
    } else {
        check_pairs(key, reads)
    }
}

/// Checks that of any two reads, one has observed all writes that the other has. Ignores writes
/// that may have been garbage-collected before either read returned.
fn check_pairs(key: &KeyHistory<'_>, reads: &[&KeyRead]) -> CheckerResult {
    let collectable: Vec<BitSet> = reads
        .iter()
        .map(|read| key.collectable(read.return_ns))
        .collect();
    for (position, (one, one_gc)) in reads.iter().zip(&collectable).enumerate() {
        for (other, other_gc) in reads.iter().zip(&collectable).skip(position + 1) {
            let missed = |a: &KeyRead, b: &KeyRead| {
                a.covered.minus(&b.covered).minus(one_gc).minus(other_gc)
            };
            if let (Some(a), Some(_)) = (missed(one, other).first(), missed(other, one).first()) {
                return Err(Violation::new(
                    "linear",
                    one.return_ns.max(other.return_ns),
                    format!(
                        "ops {} and {} read key {:?} in the same zone, and each saw a write that the other missed, such as {}",
                        one.number,
                        other.number,
                        key.name,
                        key.describe_write(a)
                    ),
                ));
            }
        }
    }
    Ok(())
}

/// The start or end of a read, or the acknowledgment of a write. These events are replayed in time
/// order to check a zone's reads.
enum RealTimeEvent<'a> {
    ReadCall(&'a KeyRead),
    ReadReturn(&'a KeyRead),
    WriteAck(usize),
}

fn check_real_time(
    key: &KeyHistory<'_>,
    domain: ConsistencyDomain,
    lineage: &KeyspaceLineage,
    reads: &[&KeyRead],
) -> CheckerResult {
    let mut events: Vec<(u64, u8, RealTimeEvent<'_>)> = Vec::new();
    for read in reads {
        events.push((read.call_ns, 0, RealTimeEvent::ReadCall(read)));
        events.push((read.return_ns, 1, RealTimeEvent::ReadReturn(read)));
    }
    for (position, write) in key.writes.iter().enumerate() {
        let is_local = lineage.domain(write.origin, write.dot.zone()) == domain;
        if let Some(at) = write.acked_ns.filter(|_| is_local) {
            events.push((at, 1, RealTimeEvent::WriteAck(position)));
        }
    }
    events.sort_by_key(|(at, rank, _)| (*at, *rank));
    let (mut known, mut removed) = (key.empty_set(), key.empty_set());
    for (_, _, event) in events {
        match event {
            RealTimeEvent::ReadCall(read) => check_read(key, read, &known, &removed)?,
            RealTimeEvent::ReadReturn(read) => {
                known.union_with(&read.covered);
                removed.union_with(&read.covered.minus(&read.returned));
            }
            RealTimeEvent::WriteAck(position) => {
                known.insert(position);
                if let Some(replaced) = key
                    .writes
                    .get(position)
                    .and_then(|write| write.replaced.as_ref())
                {
                    removed.union_with(replaced);
                }
            }
        }
    }
    Ok(())
}

fn check_read(
    key: &KeyHistory<'_>,
    read: &KeyRead,
    known: &BitSet,
    removed: &BitSet,
) -> CheckerResult {
    let mut missed = known.minus(&read.covered);
    if missed.first().is_some() {
        missed = missed.minus(&key.collectable(read.return_ns));
    }
    if let Some(position) = missed.first() {
        return Err(Violation::new(
            "linear",
            read.return_ns,
            format!(
                "stale read: op {} read key {:?} and missed write {}, which was visible in its zone before the read started",
                read.number,
                key.name,
                key.describe_write(position)
            ),
        ));
    }
    if let Some(position) = read.returned.intersect(removed).first() {
        return Err(Violation::new(
            "tombstones",
            read.return_ns,
            format!(
                "stale read: op {} returned write {} of key {:?}, which was replaced in its zone before the read started",
                read.number,
                key.describe_write(position),
                key.name
            ),
        ));
    }
    Ok(())
}

/// Checks that the sequence numbers that one incarnation assigns to a key's writes follow real
/// time: a write that is sent after another was acknowledged must not get a smaller number.
/// Iterates from the greatest write id down.
fn check_dots(key: &KeyHistory<'_>) -> CheckerResult {
    let mut acked: Option<(u64, meridian_causal::Dot)> = None;
    for write in key.writes.iter().rev() {
        acked = acked.filter(|(_, greater)| greater.incarnation == write.dot.incarnation);
        if let Some((at, greater)) = acked.filter(|(at, _)| write.call_ns > *at) {
            let message = format!(
                "write {} to key {:?} got a lower sequence number than an earlier, already acknowledged write ({greater})",
                write.dot, key.name
            );
            return Err(Violation::new("linear", at, message));
        }
        let own = write.acked_ns.map(|at| (at, write.dot));
        acked = [acked, own].into_iter().flatten().min();
    }
    Ok(())
}
