//! Checks the linearizability of registers, which are keys that a single zone overwrites and reads.
//! The check does not use causal contexts.
//!
//! Written values are unique, so the test of Gibbons and Korach applies ("Testing Shared Memories",
//! 1997, section 4). Group each write with the reads of its value, and take the interval between
//! the group's first return and its last call. The paper calls this interval a *zone*; the code
//! calls it a span.
//!
//! * If the first return precedes the last call, the register certainly had the value throughout
//!   the interval. This is a forward span.
//! * Otherwise all operations of the value overlap one another. This is a backward span.
//!
//! The history is linearizable if and only if no two forward spans overlap and no backward span
//! lies within a forward span.
//!
//! A write with an unknown outcome is treated as never returning, and is ignored if no read
//! returned its value. After a mirror is promoted, the old and the new keyspace each have their own
//! register, and the new one receives the values of both. Therefore only reads from before the
//! first promotion (the first era) are checked, and a write from a later era counts as having an
//! unknown outcome.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::api::request::ReadLevel;
use meridian_core::api::write::WriteIntent;

use crate::history::{ClientAction, Operation, OperationHistory};
use crate::keyspace_history::KeyspaceLineage;
use crate::violation::{CheckerResult, Violation};

/// The operations on one value of a register: its write, and the reads that returned it. Gibbons
/// and Korach call this a cluster.
#[derive(Clone, Debug, Default)]
struct ValueOperations {
    first_return: Option<u64>,
    last_call: u64,
    write_call: Option<u64>,
    first_read_return: Option<u64>,
    operations: Vec<usize>,
}

impl ValueOperations {
    fn add(&mut self, number: usize, call_ns: u64, return_ns: Option<u64>) {
        self.last_call = self.last_call.max(call_ns);
        self.first_return = [self.first_return, return_ns].into_iter().flatten().min();
        self.operations.push(number);
    }
}

/// The operations on each register (a key that is overwritten and read), grouped by the value that
/// they wrote or read. The empty value represents an absent key.
type RegisterHistories<'a> = BTreeMap<&'a Bytes, BTreeMap<Bytes, ValueOperations>>;

/// Checks that every register is linearizable, except those of `wiped_zones`, which lost their only
/// disk.
pub(super) fn check(
    history: &OperationHistory,
    lineage: &KeyspaceLineage,
    wiped_zones: &BTreeSet<usize>,
) -> CheckerResult {
    let prefixes = wiped_zones.iter().map(|zone| format!("r/{zone}/"));
    let skipped: Vec<String> = prefixes.collect();
    let is_checked = |key: &&Bytes| {
        let is_skipped = skipped.iter().any(|zone| key.starts_with(zone.as_bytes()));
        key.starts_with(b"r/") && !is_skipped
    };
    let mut registers = RegisterHistories::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some(key) = operation.key().filter(is_checked) {
            let first_era = lineage.era(operation.keyspace) == 0;
            add_operation(
                registers.entry(key).or_default(),
                number,
                operation,
                first_era,
            )?;
        }
    }
    for (key, clusters) in &registers {
        check_register(key, clusters)?;
    }
    Ok(())
}

fn add_operation(
    clusters: &mut BTreeMap<Bytes, ValueOperations>,
    number: usize,
    operation: &Operation,
    first_era: bool,
) -> CheckerResult {
    match &operation.action {
        ClientAction::Write {
            content: Content::Value(value),
            intent: WriteIntent::Overwrite,
            ..
        } => {
            let cluster = clusters.entry(value.clone()).or_default();
            cluster.write_call = Some(operation.call_ns);
            let acked = operation
                .return_ns
                .filter(|_| first_era && operation.receipt().is_some());
            cluster.add(number, operation.call_ns, acked);
            Ok(())
        }
        ClientAction::Get {
            level: ReadLevel::Linearizable,
            ..
        } if first_era => add_read(clusters, number, operation),
        ClientAction::Write { .. }
        | ClientAction::Get { .. }
        | ClientAction::Scan { .. }
        | ClientAction::Visit { .. } => Ok(()),
    }
}

fn add_read(
    clusters: &mut BTreeMap<Bytes, ValueOperations>,
    number: usize,
    operation: &Operation,
) -> CheckerResult {
    let Some(return_ns) = operation.return_ns else {
        return Ok(());
    };
    for (key, set) in operation.keys_read() {
        let values: Vec<&Bytes> = set
            .siblings()
            .iter()
            .filter_map(|sibling| sibling.content.value())
            .collect();
        let value = match values.as_slice() {
            [] => Bytes::new(),
            [only] => (*only).clone(),
            _ => {
                let message = format!(
                    "op {number} read {} conflicting values of key {key:?}, but conflicts are impossible because only one \
                     zone writes that key",
                    values.len()
                );
                return Err(Violation::new("registers", return_ns, message));
            }
        };
        let cluster = clusters.entry(value).or_default();
        cluster.first_read_return = [cluster.first_read_return, Some(return_ns)]
            .into_iter()
            .flatten()
            .min();
        cluster.add(number, operation.attempt_ns, Some(return_ns));
    }
    Ok(())
}

/// The interval between the earliest return and the latest call among the operations on one
/// register value. It is *forward* if that return comes first. Gibbons and Korach call this
/// interval a zone.
struct ValueSpan<'a> {
    from: u64,
    to: u64,
    is_forward: bool,
    cluster: &'a ValueOperations,
}

fn check_register(key: &Bytes, clusters: &BTreeMap<Bytes, ValueOperations>) -> CheckerResult {
    let mut spans: Vec<ValueSpan<'_>> = Vec::new();
    for (value, cluster) in clusters {
        let absent = value.is_empty();
        if let Some(read) = cluster.first_read_return
            && !absent
            && cluster.write_call.is_none_or(|call| call > read)
        {
            let message = format!(
                "ops {:?} read a value of key {key:?} that no client had written",
                cluster.operations
            );
            return Err(Violation::new("registers", read, message));
        }
        let Some(first_return) = cluster.first_return else {
            continue;
        };
        // The register starts out absent, as if that state had been written at time 0.
        let first_return = if absent { 0 } else { first_return };
        let is_forward = first_return < cluster.last_call;
        let (from, to) = if is_forward {
            (first_return, cluster.last_call)
        } else {
            (cluster.last_call, first_return)
        };
        spans.push(ValueSpan {
            from,
            to,
            is_forward,
            cluster,
        });
    }
    spans.sort_by_key(|span| (span.from, span.to));
    check_spans(key, &spans)
}

fn check_spans(key: &Bytes, spans: &[ValueSpan<'_>]) -> CheckerResult {
    for (position, span) in spans.iter().enumerate() {
        for other in spans.iter().skip(position + 1) {
            let overlap = span.is_forward && other.is_forward && other.from < span.to;
            let within = |inner: &ValueSpan<'_>, outer: &ValueSpan<'_>| {
                outer.is_forward
                    && !inner.is_forward
                    && outer.from < inner.from
                    && inner.to < outer.to
            };
            if overlap || within(other, span) || within(span, other) {
                return Err(Violation::new(
                    "registers",
                    other.from,
                    format!(
                        "register {key:?} is not linearizable: ops {:?} would have to take effect both before and after ops {:?}",
                        span.cluster.operations, other.cluster.operations
                    ),
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(first_return: u64, last_call: u64) -> ValueOperations {
        ValueOperations {
            first_return: Some(first_return),
            last_call,
            write_call: Some(0),
            first_read_return: None,
            operations: Vec::new(),
        }
    }

    fn check_clusters(clusters: &[(&'static str, ValueOperations)]) -> CheckerResult {
        let clusters = clusters
            .iter()
            .map(|(value, cluster)| (Bytes::from_static(value.as_bytes()), cluster.clone()));
        check_register(&Bytes::from_static(b"r/0/0"), &clusters.collect())
    }

    #[test]
    fn successive_values_pass() {
        assert!(check_clusters(&[("a", cluster(10, 20)), ("b", cluster(30, 40))]).is_ok());
    }

    #[test]
    fn overlapping_forward_spans_are_detected() {
        assert!(check_clusters(&[("a", cluster(10, 30)), ("b", cluster(20, 40))]).is_err());
    }

    #[test]
    fn backward_span_inside_a_forward_span_is_detected() {
        assert!(check_clusters(&[("a", cluster(10, 50)), ("b", cluster(30, 20))]).is_err());
        assert!(check_clusters(&[("a", cluster(10, 50)), ("b", cluster(60, 20))]).is_ok());
    }

    #[test]
    fn read_of_an_absent_register_after_a_write_is_detected() {
        assert!(check_clusters(&[("a", cluster(10, 20)), ("", cluster(60, 50))]).is_err());
    }
}
