//! Checks the read levels `session`, `bounded` and `zones:N`.
//!
//! A read in a session is never older than its session token (invariant 5), at any level. A bounded
//! read is never older than the age that it reports. A multi-zone read observes the writes that
//! were acknowledged as stored in enough zones.
//!
//! The check uses only the clients' requests and responses. A response *observes* a write if its
//! context covers the write's dot: it contains the write, or has seen a write that superseded it.
//! An absent key has no context, so in that case a client must have deleted the key.
//!
//! * Session: the read observes every dot of the key that the session has read or written before.
//! * Bounded: the reported age is within the bound. The read observes every write to the key, from
//!   any client and zone, that was acknowledged more than that age before the read was sent. Some
//!   slack allows for the drift of the nodes' clocks.
//! * Zones: a read of r zones observes every write that w zones acknowledged before the read was
//!   sent, if w + r exceeds the number of zones of the keyspace. It also observes every write that
//!   a predecessor of the keyspace acknowledged.
//!
//! In a keyspace created by promoting a mirror, the last two checks do not require writes from
//! before the promotion, because the mirror may not have had them. The session check does require
//! them: a session read must wait or be rejected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, Dot, SiblingSet};
use meridian_core::api::levels::Shown;
use meridian_core::api::request::{Answer, ReadLevel};
use meridian_core::ids::KeyspaceId;

use super::evidence::{describe_action, describe_outcome};
use crate::sim::history::{Action, History, Operation, Outcome};
use crate::sim::keys::EXPIRING;
use crate::sim::lineage::Lineage;
use crate::sim::rng::MS;
use crate::sim::violation::{Checked, Violation};

/// The slack allowed for a reported age: `SLACK_NS` for rounding, plus one hundredth of the age for
/// clock drift.
const SLACK_NS: u64 = 2 * MS;
const DRIFT_SHARE: u64 = 100;

/// A completed read with a read level and a session token, and its index in the history.
struct Visit<'a> {
    number: usize,
    operation: &'a Operation,
    key: &'a Bytes,
    shown: &'a Shown,
    set: &'a SiblingSet,
}

pub(super) fn check(history: &History, lineage: &Lineage) -> Checked {
    let mut by_key: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some(key) = operation.key() {
            by_key.entry(key).or_default().push(number);
        }
    }
    for visit in visits(history) {
        let of_key = by_key.get(visit.key).map(Vec::as_slice).unwrap_or_default();
        let must = must_show(history, &visit, of_key, lineage)?;
        for (number, dot) in must {
            if !is_shown(history, &visit, of_key, dot) {
                missing(history, &visit, number, dot)?;
            }
        }
    }
    Ok(())
}

fn visits(history: &History) -> impl Iterator<Item = Visit<'_>> {
    let operations = history.operations.iter().enumerate();
    operations.filter_map(
        |(number, operation)| match (&operation.action, &operation.outcome) {
            (Action::Visit { key, .. }, Outcome::Read(Answer::Shown(shown))) => {
                let Answer::Key(set) = &shown.answer else {
                    return None;
                };
                Some(Visit {
                    number,
                    operation,
                    key,
                    shown,
                    set,
                })
            }
            (
                Action::Visit { .. }
                | Action::Write { .. }
                | Action::Get { .. }
                | Action::Scan { .. },
                _,
            ) => None,
        },
    )
}

/// Returns the writes that a read must observe, as pairs of operation number and dot.
fn must_show(
    history: &History,
    visit: &Visit<'_>,
    of_key: &[usize],
    lineage: &Lineage,
) -> Result<Vec<(usize, Dot)>, Box<Violation>> {
    let Action::Visit { level, since, .. } = &visit.operation.action else {
        return Ok(Vec::new());
    };
    let earlier = of_key.iter().filter_map(|number| {
        let operation = history.operations.get(*number)?;
        Some((*number, operation))
    });
    let own = earlier.clone().filter(|(number, operation)| {
        let before = *since..visit.number;
        operation.client == visit.operation.client && before.contains(number)
    });
    let own = own.flat_map(|(number, operation)| {
        dots_of(operation).into_iter().map(move |dot| (number, dot))
    });
    let mut must: Vec<(usize, Dot)> = own.collect();
    must.extend(match level {
        ReadLevel::Bounded { max_age_ms } => {
            let age_ms = stated_age(visit, *max_age_ms)?;
            let age_ns = age_ms.saturating_mul(MS);
            let slack = SLACK_NS + age_ns / DRIFT_SHARE;
            let before = visit.operation.attempt_ns.saturating_sub(age_ns + slack);
            let era = lineage.era(visit.operation.keyspace);
            acknowledged(earlier, before, |of, _| lineage.era(of) == era)
        }
        ReadLevel::Zones { count } => {
            let keyspace = visit.operation.keyspace;
            let enough = (lineage.zones_max(keyspace) + 1).saturating_sub(usize::from(*count));
            // Writes from before an alter are present in every zone.
            acknowledged(earlier, visit.operation.attempt_ns, |of, holders| {
                let moved = of < keyspace && lineage.era(of) == lineage.era(keyspace);
                moved || (of == keyspace && holders >= enough)
            })
        }
        ReadLevel::Session
        | ReadLevel::Linearizable
        | ReadLevel::Eventual
        | ReadLevel::View { .. }
        | ReadLevel::Mirror { .. } => Vec::new(),
    });
    Ok(must)
}

/// Returns the age that a bounded read reported, or a violation if the age is missing or exceeds
/// the bound.
fn stated_age(visit: &Visit<'_>, max_age_ms: u64) -> Result<u64, Box<Violation>> {
    let stated = visit.shown.age_ms;
    stated
        .filter(|age_ms| *age_ms <= max_age_ms)
        .ok_or_else(|| {
            let message = format!(
                "a read with a staleness bound of {max_age_ms} ms returned data with age {stated:?}"
            );
            let at_ns = visit.operation.return_ns.unwrap_or_default();
            Violation::new("staleness", at_ns, message)
        })
}

/// Returns the writes that were acknowledged before `before_ns` and satisfy `predicate`, which
/// receives a write's keyspace and the number of zones in its receipt.
fn acknowledged<'a>(
    operations: impl Iterator<Item = (usize, &'a Operation)>,
    before_ns: u64,
    such: impl Fn(KeyspaceId, usize) -> bool,
) -> Vec<(usize, Dot)> {
    operations
        .filter(|(_, operation)| operation.return_ns.is_some_and(|at| at < before_ns))
        .filter_map(|(number, operation)| {
            let receipt = operation.receipt()?;
            such(operation.keyspace, receipt.zones.len()).then_some((number, receipt.dot))
        })
        .collect()
}

/// Returns the dots of the key that an operation's response revealed to its client.
fn dots_of(operation: &Operation) -> Vec<Dot> {
    let of_set = |set: &SiblingSet| set.siblings().iter().map(|one| one.dot).collect();
    match &operation.outcome {
        Outcome::Written(receipt) => vec![receipt.dot],
        Outcome::Read(Answer::Key(set)) => of_set(set),
        Outcome::Read(Answer::Shown(shown)) => {
            if let Answer::Key(set) = &shown.answer {
                of_set(set)
            } else {
                Vec::new()
            }
        }
        Outcome::Read(
            Answer::Page { .. }
            | Answer::Digest(_)
            | Answer::Count(_)
            | Answer::Touched(_)
            | Answer::Examined { .. }
            | Answer::Range { .. }
            | Answer::Holds(_)
            | Answer::Mirrored(..)
            | Answer::Leases(_)
            | Answer::Changed(_)
            | Answer::Returned { .. },
        )
        | Outcome::Info
        | Outcome::Fail(_) => Vec::new(),
    }
}

/// Returns whether a read observed the write `dot`, or a delete or expiry explains why it did not.
fn is_shown(history: &History, visit: &Visit<'_>, of_key: &[usize], dot: Dot) -> bool {
    if visit.set.context().covers(dot) {
        return true;
    }
    let until_ns = visit.operation.return_ns.unwrap_or(u64::MAX);
    let deletes = |number: &usize| {
        history.operations.get(*number).is_some_and(|operation| {
            let deletes = matches!(
                operation.action,
                Action::Write {
                    content: Content::Tombstone,
                    ..
                }
            );
            deletes && operation.call_ns <= until_ns
        })
    };
    if visit.set.is_empty() {
        return visit.key.starts_with(EXPIRING) || of_key.iter().any(deletes);
    }
    of_key
        .iter()
        .any(|number| deletes(number) && is_dropped_before(history, visit, of_key, *number, dot))
}

/// Returns whether a delete that had seen the write `dot` may have been garbage-collected in every
/// zone before any of the returned siblings was written, by clients that had read less.
///
/// In that case the returned siblings were written after the delete, and the delete had seen none
/// of them.
fn is_dropped_before(
    history: &History,
    visit: &Visit<'_>,
    of_key: &[usize],
    delete: usize,
    dot: Dot,
) -> bool {
    let may_have_seen = may_have_seen(history, of_key, delete, dot);
    let Some(delete) = history.operations.get(delete) else {
        return false;
    };
    // If the client never learned the outcome of the delete, the versions that the delete had seen
    // are unknown.
    let receipt = delete.receipt();
    let seen = |of: Dot| receipt.map(|receipt| receipt.context.covers(of));
    let later = |shown: Dot| {
        let writes = of_key
            .iter()
            .filter_map(|number| history.operations.get(*number));
        let mut known = writes.filter(|write| write.receipt().is_some_and(|by| by.dot == shown));
        let began = known
            .next()
            .is_none_or(|write| write.call_ns > delete.call_ns);
        began && seen(shown) != Some(true)
    };
    may_have_seen && visit.set.siblings().iter().all(|shown| later(shown.dot))
}

/// Returns whether a write had seen or may have seen `dot`, directly or through the writes that it
/// had seen.
fn may_have_seen(history: &History, of_key: &[usize], write: usize, dot: Dot) -> bool {
    let receipt = |number: &usize| history.operations.get(*number)?.receipt();
    let (mut open, mut done) = (vec![write], BTreeSet::new());
    while let Some(number) = open.pop() {
        let Some(by) = receipt(&number) else {
            return true;
        };
        if by.context.covers(dot) {
            return true;
        }
        if done.insert(number) {
            let seen = of_key
                .iter()
                .filter(|other| receipt(other).is_some_and(|other| by.context.covers(other.dot)));
            open.extend(seen);
        }
    }
    false
}

fn missing(history: &History, visit: &Visit<'_>, number: usize, dot: Dot) -> Checked {
    let key = String::from_utf8_lossy(visit.key);
    let (check, level) = match visit.operation.level() {
        Some(ReadLevel::Bounded { .. }) => ("staleness", "bounded staleness"),
        Some(ReadLevel::Zones { .. }) => ("zones", "multi-zone"),
        Some(_) | None => ("session", "session"),
    };
    let at_ns = visit.operation.return_ns.unwrap_or_default();
    let place = visit.number;
    let message =
        format!("a {level} read of key {key} (op {place}) missed write {dot} (op {number})");
    let concerned = [number, place].into_iter();
    let details = concerned.filter_map(|number| {
        let operation = history.operations.get(number)?;
        Some(format!(
            "op {number}: at {} ms, client {} sent {}; result: {}",
            operation.attempt_ns / MS,
            operation.client,
            describe_action(&operation.action),
            describe_outcome(operation)
        ))
    });
    Err(Violation::new(check, at_ns, message).with(details.collect()))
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
            action: Action::Write {
                key: Bytes::from_static(b"k"),
                content: Content::Value(Bytes::from_static(b"v")),
                intent: WriteIntent::Blind,
                op_id,
                ttl_ms: None,
            },
            outcome: Outcome::Written(Receipt {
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

    fn visit(client: usize, at_ms: u64, level: ReadLevel, seen: &[u64]) -> Operation {
        let mut set = SiblingSet::new();
        for counter in seen {
            let sibling = Sibling {
                dot: dot(*counter),
                content: Content::Value(Bytes::from_static(b"v")),
                written_at: Hlc::default(),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        Operation {
            action: Action::Visit {
                key: Bytes::from_static(b"k"),
                zone: 1,
                level,
                after: VersionVector::new(),
                since: 0,
            },
            outcome: Outcome::Read(Answer::Shown(Box::new(Shown {
                answer: Answer::Key(set),
                by: NodeId(1),
                seen: VersionVector::new(),
                age_ms: Some(100),
                zones: Vec::new(),
                held: Vec::new(),
                mirrors: Vec::new(),
            }))),
            ..write(client, at_ms, 99, 1)
        }
    }

    fn verdict(operations: Vec<Operation>) -> Option<&'static str> {
        let policy = Policy {
            zones: (1..=3).map(ZoneId).collect(),
            ..Policy::default()
        };
        check(&History { operations }, &Lineage::new(policy))
            .err()
            .map(|found| found.check)
    }

    #[test]
    fn a_session_that_does_not_see_its_own_write_is_found_and_another_client_need_not() {
        let read = |client, seen: &[u64]| {
            verdict(vec![
                write(1, 0, 1, 1),
                visit(client, 5, ReadLevel::Session, seen),
            ])
        };
        assert_eq!(read(1, &[1]), None);
        assert_eq!(read(1, &[]), Some("session"));
        assert_eq!(read(2, &[]), None);
        let eventual = visit(1, 5, ReadLevel::Eventual, &[]);
        let found = verdict(vec![write(1, 0, 1, 1), eventual]);
        assert_eq!(found, Some("session"), "its level is no excuse");
    }

    /// Returns a write that replaces exactly the dots with the sequence numbers in `seen`.
    fn replacing(at_ms: u64, counter: u64, seen: &[u64], content: Content) -> Operation {
        let mut context = CausalContext::from_dot(dot(counter));
        for seen in seen {
            context.insert(dot(*seen));
        }
        let mut operation = write(3, at_ms, counter, 1);
        if let Outcome::Written(receipt) = &mut operation.outcome {
            receipt.context = context;
        }
        if let Action::Write { content: says, .. } = &mut operation.action {
            *says = content;
        }
        operation
    }

    #[test]
    fn what_was_replaced_by_what_was_deleted_and_dropped_is_not_missed() {
        let value = || Content::Value(Bytes::from_static(b"v"));
        let read = |deletes: &[u64]| {
            verdict(vec![
                write(1, 0, 1, 1),
                replacing(2, 3, &[1], value()),
                replacing(4, 5, deletes, Content::Tombstone),
                replacing(6, 9, &[], value()),
                visit(1, 9, ReadLevel::Session, &[9]),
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
    fn a_bounded_read_that_lacks_an_old_write_is_found_and_one_that_lacks_a_new_one_is_not() {
        let read = |at_ms, max_age_ms| {
            let level = ReadLevel::Bounded { max_age_ms };
            verdict(vec![write(1, 0, 1, 1), visit(2, at_ms, level, &[])])
        };
        assert_eq!(read(500, 200), Some("staleness"));
        assert_eq!(read(50, 200), None);
        assert_eq!(read(50, 99), Some("staleness"), "it states 100 ms");
    }

    #[test]
    fn a_read_of_two_zones_of_three_shows_what_two_zones_have_acknowledged() {
        let read = |zones, seen: &[u64]| {
            let level = ReadLevel::Zones { count: 2 };
            verdict(vec![write(1, 0, 1, zones), visit(2, 9, level, seen)])
        };
        assert_eq!(read(2, &[]), Some("zones"));
        assert_eq!(read(2, &[1]), None);
        assert_eq!(read(1, &[]), None);
    }
}
