//! Checks the read levels `session`, `bounded` and `zones:N`.
//!
//! A read in a session is never older than its session token (invariant 5), at any level. A bounded
//! read is never older than the age that it reports. A multi-zone read observes the writes that
//! were acknowledged as stored in enough zones.
//!
//! The check uses only the clients' requests and responses. A response *observes* a write if its
//! causal context covers the write's id: it contains the write, or has seen a write that superseded
//! it. An absent key has no context, so in that case a client must have deleted the key.
//!
//! * Session: the read observes every version of the key that the session has read or written
//!   before.
//! * Bounded: the reported age is within the bound. The read observes every write to the key, from
//!   any client and zone, that was acknowledged more than that age before the read was sent. Some
//!   slack allows for the drift of the nodes' clocks.
//! * Zones: a read of r zones observes every write that w zones acknowledged before the read was
//!   sent, if w + r exceeds the number of zones of the keyspace. It also observes every write that
//!   was acknowledged before a change of the keyspace's mode.
//!
//! In a keyspace created by promoting a mirror, the last two checks do not require writes from
//! before the promotion, because the mirror may not have had them. The session check does require
//! them: a session read must wait or be rejected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, Dot, SiblingSet};
use meridian_core::api::read_levels::AnnotatedRead;
use meridian_core::api::request::{ReadLevel, ReadResult};
use meridian_core::ids::KeyspaceId;

use super::causal_history::{describe_action, describe_outcome};
use crate::history::{ClientAction, Operation, OperationHistory, OperationOutcome};
use crate::key_prefixes::TTL_PREFIX;
use crate::keyspace_history::KeyspaceLineage;
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

/// The tolerance for rounding in the age that a bounded-staleness read reports. One hundredth of
/// the age is allowed in addition, for clock drift.
const SLACK_NS: u64 = 2 * MS;
const DRIFT_DIVISOR: u64 = 100;

/// A completed read with a read level and a session token, and its index in the history.
struct SessionRead<'a> {
    number: usize,
    operation: &'a Operation,
    key: &'a Bytes,
    response: &'a AnnotatedRead,
    set: &'a SiblingSet,
}

pub(super) fn check(history: &OperationHistory, lineage: &KeyspaceLineage) -> CheckerResult {
    let mut by_key: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some(key) = operation.key() {
            by_key.entry(key).or_default().push(number);
        }
    }
    for read in session_reads(history) {
        let key_ops = by_key.get(read.key).map(Vec::as_slice).unwrap_or_default();
        let required = required_writes(history, &read, key_ops, lineage)?;
        for (number, dot) in required {
            if !is_observed(history, &read, key_ops, dot) {
                report_missed_write(history, &read, number, dot)?;
            }
        }
    }
    Ok(())
}

fn session_reads(history: &OperationHistory) -> impl Iterator<Item = SessionRead<'_>> {
    let operations = history.operations.iter().enumerate();
    operations.filter_map(
        |(number, operation)| match (&operation.action, &operation.outcome) {
            (
                ClientAction::Visit { key, .. },
                OperationOutcome::Read(ReadResult::Annotated(response)),
            ) => {
                let ReadResult::Key(set) = &response.result else {
                    return None;
                };
                Some(SessionRead {
                    number,
                    operation,
                    key,
                    response,
                    set,
                })
            }
            (
                ClientAction::Visit { .. }
                | ClientAction::Write { .. }
                | ClientAction::Get { .. }
                | ClientAction::Scan { .. },
                _,
            ) => None,
        },
    )
}

/// Returns the writes that a read must observe, as pairs of operation number and write id.
fn required_writes(
    history: &OperationHistory,
    read: &SessionRead<'_>,
    key_ops: &[usize],
    lineage: &KeyspaceLineage,
) -> Result<Vec<(usize, Dot)>, Box<Violation>> {
    let ClientAction::Visit { level, since, .. } = &read.operation.action else {
        return Ok(Vec::new());
    };
    let earlier = key_ops.iter().filter_map(|number| {
        let operation = history.operations.get(*number)?;
        Some((*number, operation))
    });
    let own = earlier.clone().filter(|(number, operation)| {
        let before = *since..read.number;
        operation.client == read.operation.client && before.contains(number)
    });
    let own = own.flat_map(|(number, operation)| {
        revealed_dots(operation)
            .into_iter()
            .map(move |dot| (number, dot))
    });
    let mut required: Vec<(usize, Dot)> = own.collect();
    required.extend(match level {
        ReadLevel::Bounded { max_age_ms } => {
            let age_ms = reported_age(read, *max_age_ms)?;
            let age_ns = age_ms.saturating_mul(MS);
            let slack = SLACK_NS + age_ns / DRIFT_DIVISOR;
            let before = read.operation.attempt_ns.saturating_sub(age_ns + slack);
            let era = lineage.era(read.operation.keyspace);
            acked_writes(earlier, before, |origin, _| lineage.era(origin) == era)
        }
        ReadLevel::Zones { count } => {
            let keyspace = read.operation.keyspace;
            let min_zones = (lineage.zones_max(keyspace) + 1).saturating_sub(usize::from(*count));
            // Writes from before an alter are present in every zone.
            acked_writes(earlier, read.operation.attempt_ns, |origin, holders| {
                let moved = origin < keyspace && lineage.era(origin) == lineage.era(keyspace);
                moved || (origin == keyspace && holders >= min_zones)
            })
        }
        ReadLevel::Session
        | ReadLevel::Linearizable
        | ReadLevel::Eventual
        | ReadLevel::View { .. }
        | ReadLevel::Mirror { .. } => Vec::new(),
    });
    Ok(required)
}

/// Returns the age that a bounded read reported, or a violation if the age is missing or exceeds
/// the bound.
fn reported_age(read: &SessionRead<'_>, max_age_ms: u64) -> Result<u64, Box<Violation>> {
    let reported = read.response.age_ms;
    reported
        .filter(|age_ms| *age_ms <= max_age_ms)
        .ok_or_else(|| {
            let message = format!(
                "a read with a staleness bound of {max_age_ms} ms returned data with age {reported:?}"
            );
            let at_ns = read.operation.return_ns.unwrap_or_default();
            Violation::new("staleness", at_ns, message)
        })
}

/// Returns the writes that were acknowledged before `before_ns` and satisfy `predicate`, which
/// receives a write's keyspace and the number of zones that acknowledged it.
fn acked_writes<'a>(
    operations: impl Iterator<Item = (usize, &'a Operation)>,
    before_ns: u64,
    predicate: impl Fn(KeyspaceId, usize) -> bool,
) -> Vec<(usize, Dot)> {
    operations
        .filter(|(_, operation)| operation.return_ns.is_some_and(|at| at < before_ns))
        .filter_map(|(number, operation)| {
            let receipt = operation.receipt()?;
            predicate(operation.keyspace, receipt.zones.len()).then_some((number, receipt.dot))
        })
        .collect()
}

/// Returns the ids of the writes that a client learned of from an operation's response: its own
/// write, or the siblings that it read.
fn revealed_dots(operation: &Operation) -> Vec<Dot> {
    let sibling_dots =
        |set: &SiblingSet| set.siblings().iter().map(|sibling| sibling.dot).collect();
    match &operation.outcome {
        OperationOutcome::Written(receipt) => vec![receipt.dot],
        OperationOutcome::Read(ReadResult::Key(set)) => sibling_dots(set),
        OperationOutcome::Read(ReadResult::Annotated(response)) => {
            if let ReadResult::Key(set) = &response.result {
                sibling_dots(set)
            } else {
                Vec::new()
            }
        }
        OperationOutcome::Read(
            ReadResult::Page { .. }
            | ReadResult::Digest(_)
            | ReadResult::DigestPage(..)
            | ReadResult::Count(_)
            | ReadResult::Invalidation(_)
            | ReadResult::Changes(_)
            | ReadResult::StampedKey { .. }
            | ReadResult::Range { .. }
            | ReadResult::Validated(_)
            | ReadResult::Mirrored(..)
            | ReadResult::Leases(_)
            | ReadResult::LeasePage(_)
            | ReadResult::BackupDelta(_)
            | ReadResult::RecoveredWrites { .. },
        )
        | OperationOutcome::Info
        | OperationOutcome::Fail(_) => Vec::new(),
    }
}

/// Returns whether a read observed the write with the id `dot`, or a delete or expiry explains why
/// it did not.
fn is_observed(
    history: &OperationHistory,
    read: &SessionRead<'_>,
    key_ops: &[usize],
    dot: Dot,
) -> bool {
    if read.set.context().covers(dot) {
        return true;
    }
    let until_ns = read.operation.return_ns.unwrap_or(u64::MAX);
    let deletes = |number: &usize| {
        history.operations.get(*number).is_some_and(|operation| {
            let deletes = matches!(
                operation.action,
                ClientAction::Write {
                    content: Content::Tombstone,
                    ..
                }
            );
            deletes && operation.call_ns <= until_ns
        })
    };
    if read.set.is_empty() {
        return read.key.starts_with(TTL_PREFIX) || key_ops.iter().any(deletes);
    }
    key_ops
        .iter()
        .any(|number| deletes(number) && is_collected_before(history, read, key_ops, *number, dot))
}

/// Returns whether garbage collection may explain why `read` has no trace of the write with the id
/// `dot`: `delete` removed that write, and was itself collected in every zone before the key was
/// written again.
///
/// This requires that the delete may have seen the write, that all siblings that the read returned
/// were written after the delete, and that the delete had seen none of them.
fn is_collected_before(
    history: &OperationHistory,
    read: &SessionRead<'_>,
    key_ops: &[usize],
    delete: usize,
    dot: Dot,
) -> bool {
    let may_have_seen = may_have_seen(history, key_ops, delete, dot);
    let Some(delete) = history.operations.get(delete) else {
        return false;
    };
    // If the client never learned the outcome of the delete, the versions that the delete had seen
    // are unknown.
    let receipt = delete.receipt();
    let seen = |other: Dot| receipt.map(|receipt| receipt.context.covers(other));
    let later = |returned: Dot| {
        let writes = key_ops
            .iter()
            .filter_map(|number| history.operations.get(*number));
        let mut known = writes.filter(|write| write.receipt().is_some_and(|by| by.dot == returned));
        let began = known
            .next()
            .is_none_or(|write| write.call_ns > delete.call_ns);
        began && seen(returned) != Some(true)
    };
    may_have_seen
        && read
            .set
            .siblings()
            .iter()
            .all(|returned| later(returned.dot))
}

/// Returns whether the operation `write` may have seen the write with the id `dot`, directly or
/// through other writes that it had seen.
fn may_have_seen(history: &OperationHistory, key_ops: &[usize], write: usize, dot: Dot) -> bool {
    let receipt = |number: &usize| history.operations.get(*number)?.receipt();
    let (mut pending, mut visited) = (vec![write], BTreeSet::new());
    while let Some(number) = pending.pop() {
        let Some(by) = receipt(&number) else {
            return true;
        };
        if by.context.covers(dot) {
            return true;
        }
        if visited.insert(number) {
            let seen = key_ops
                .iter()
                .filter(|other| receipt(other).is_some_and(|other| by.context.covers(other.dot)));
            pending.extend(seen);
        }
    }
    false
}

fn report_missed_write(
    history: &OperationHistory,
    read: &SessionRead<'_>,
    number: usize,
    dot: Dot,
) -> CheckerResult {
    let key = String::from_utf8_lossy(read.key);
    let (check, level) = match read.operation.level() {
        Some(ReadLevel::Bounded { .. }) => ("staleness", "bounded staleness"),
        Some(ReadLevel::Zones { .. }) => ("zones", "multi-zone"),
        Some(_) | None => ("session", "session"),
    };
    let at_ns = read.operation.return_ns.unwrap_or_default();
    let read_number = read.number;
    let message =
        format!("a {level} read of key {key} (op {read_number}) missed write {dot} (op {number})");
    let involved = [number, read_number].into_iter();
    let details = involved.filter_map(|number| {
        let operation = history.operations.get(number)?;
        Some(format!(
            "op {number}: at {} ms, client {} sent {}; result: {}",
            operation.attempt_ns / MS,
            operation.client,
            describe_action(&operation.action),
            describe_outcome(operation)
        ))
    });
    Err(Violation::new(check, at_ns, message).with_details(details.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{CausalContext, Hlc, Incarnation, OpId, Sibling, VersionVector, ZoneId};
    use meridian_core::api::request::Receipt;
    use meridian_core::api::write::WriteIntent;
    use meridian_core::catalog::Policy;
    use meridian_core::ids::NodeId;

    fn dot(counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(1), 1), counter)
    }

    fn write(client: usize, at_ms: u64, counter: u64, zones: u16) -> Operation {
        let op_id = OpId {
            stamp_ms: 0,
            id: u128::from(counter),
        };
        Operation {
            client,
            zone: 0,
            call_ns: at_ms * MS,
            attempt_ns: at_ms * MS,
            return_ns: Some((at_ms + 1) * MS),
            attempts: 1,
            keyspace: KeyspaceId::DEFAULT,
            action: ClientAction::Write {
                key: Bytes::from_static(b"k"),
                content: Content::Value(Bytes::from_static(b"v")),
                intent: WriteIntent::Blind,
                op_id,
                ttl_ms: None,
            },
            outcome: OperationOutcome::Written(Receipt {
                results: Vec::new(),
                dot: dot(counter),
                context: CausalContext::from_dot(dot(counter)),
                zones: (1..=zones).map(ZoneId).collect(),
                op_id,
                repeated: false,
                degraded: false,
                number: None,
            }),
        }
    }

    fn session_read(client: usize, at_ms: u64, level: ReadLevel, seen: &[u64]) -> Operation {
        let mut set = SiblingSet::new();
        for counter in seen {
            let sibling = Sibling {
                dot: dot(*counter),
                content: Content::Value(Bytes::from_static(b"v")),
                written_at: Hlc::default(),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        Operation {
            action: ClientAction::Visit {
                key: Bytes::from_static(b"k"),
                zone: 1,
                level,
                after: VersionVector::new(),
                since: 0,
            },
            outcome: OperationOutcome::Read(ReadResult::Annotated(Box::new(AnnotatedRead {
                result: ReadResult::Key(set),
                served_by: NodeId(1),
                seen: VersionVector::new(),
                age_ms: Some(100),
                zones: Vec::new(),
                sibling_zones: Vec::new(),
                mirrors: Vec::new(),
            }))),
            ..write(client, at_ms, 99, 1)
        }
    }

    fn failed_check(operations: Vec<Operation>) -> Option<&'static str> {
        let policy = Policy {
            zones: (1..=3).map(ZoneId).collect(),
            ..Policy::default()
        };
        check(
            &OperationHistory { operations },
            &KeyspaceLineage::new(policy),
        )
        .err()
        .map(|violation| violation.check)
    }

    #[test]
    fn session_must_see_its_own_write_but_other_clients_need_not() {
        let read = |client, seen: &[u64]| {
            failed_check(vec![
                write(1, 0, 1, 1),
                session_read(client, 5, ReadLevel::Session, seen),
            ])
        };
        assert_eq!(read(1, &[1]), None);
        assert_eq!(read(1, &[]), Some("session"));
        assert_eq!(read(2, &[]), None);
        let eventual = session_read(1, 5, ReadLevel::Eventual, &[]);
        let violation = failed_check(vec![write(1, 0, 1, 1), eventual]);
        assert_eq!(violation, Some("session"), "its level is no excuse");
    }

    /// Returns a write that replaces exactly the writes with the sequence numbers in `seen`.
    fn replacing(at_ms: u64, counter: u64, seen: &[u64], content: Content) -> Operation {
        let mut context = CausalContext::from_dot(dot(counter));
        for seen in seen {
            context.insert(dot(*seen));
        }
        let mut operation = write(3, at_ms, counter, 1);
        if let OperationOutcome::Written(receipt) = &mut operation.outcome {
            receipt.context = context;
        }
        if let ClientAction::Write {
            content: written, ..
        } = &mut operation.action
        {
            *written = content;
        }
        operation
    }

    #[test]
    fn write_may_be_missing_if_its_replacement_was_deleted_and_collected() {
        let value = || Content::Value(Bytes::from_static(b"v"));
        let read = |deletes: &[u64]| {
            failed_check(vec![
                write(1, 0, 1, 1),
                replacing(2, 3, &[1], value()),
                replacing(4, 5, deletes, Content::Tombstone),
                replacing(6, 9, &[], value()),
                session_read(1, 9, ReadLevel::Session, &[9]),
            ])
        };
        assert_eq!(read(&[3]), None);
        assert_eq!(
            read(&[]),
            Some("session"),
            "the delete was of something else"
        );
    }

    #[test]
    fn bounded_read_may_miss_a_recent_write_but_not_an_old_one() {
        let read = |at_ms, max_age_ms| {
            let level = ReadLevel::Bounded { max_age_ms };
            failed_check(vec![write(1, 0, 1, 1), session_read(2, at_ms, level, &[])])
        };
        assert_eq!(read(500, 200), Some("staleness"));
        assert_eq!(read(50, 200), None);
        assert_eq!(read(50, 99), Some("staleness"), "it states 100 ms");
    }

    #[test]
    fn read_of_two_of_three_zones_observes_a_write_acknowledged_by_two() {
        let read = |zones, seen: &[u64]| {
            let level = ReadLevel::Zones { count: 2 };
            failed_check(vec![write(1, 0, 1, zones), session_read(2, 9, level, seen)])
        };
        assert_eq!(read(2, &[]), Some("zones"));
        assert_eq!(read(2, &[1]), None);
        assert_eq!(read(1, &[]), None);
    }
}
