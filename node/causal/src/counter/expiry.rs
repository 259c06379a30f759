//! Determines the effective expiry time of a counter that several zones write.
//!
//! An expiry set in one zone also applies to other zones' increments of the same counter, until a
//! write that has seen this expiry replaces it. Among concurrently set expiry times, the latest
//! wins. An integer that was put without a TTL is persistent unless an expiry is set afterwards. In
//! particular, a TTL that came with another zone's first increment does not apply to it.
//!
//! All live siblings of a key form one counter. An expired or deleted sibling belongs to the same
//! counter if the live counter started before that sibling ended, or continues one of its
//! per-writer running totals. This happens when a partitioned zone increments a counter that has
//! already expired elsewhere. A counter that started later is a new counter, and the old expiry
//! times do not affect it.
//!
//! Counters written by an earlier release record neither their start time nor which writer set an
//! expiry. For them, the latest expiry time wins (see `resolve_write` and
//! [`SiblingSet::overdue_counters`]).

use crate::counter::lifetime::{CounterLifetime, ExpiryByActor};
use crate::counter::parse_integer;
use crate::resolve_write::is_non_integer;
use crate::version_grouping::NEVER_MS;
use crate::{CausalContext, Content, CounterState, Dot, Hlc, Sibling, SiblingSet};

/// The id and the times of a write, which are needed to update a counter's start time and expiry
/// times.
#[derive(Clone, Copy, Debug)]
pub struct CounterWrite {
    /// The write's unique id.
    pub dot: Dot,
    /// The time of the write, in Unix milliseconds.
    pub at_ms: u64,
    /// The time of the write according to the hybrid logical clock, in milliseconds. It is never
    /// earlier than that of a write which this write has seen.
    pub written_ms: u64,
    /// The expiry time that the write sets, if any.
    pub expires_at_ms: Option<u64>,
}

/// An internal write that makes counter siblings expire when they are *overdue*: still live
/// although an expiry that was set in another zone has passed. It replaces them with one sibling
/// that carries that expiry.
#[derive(Clone, Debug)]
pub struct OverdueCounterMerge {
    /// The merged counter state of the siblings that should have expired.
    pub content: Content,
    /// A causal context that covers exactly the siblings that should have expired.
    pub replaced: CausalContext,
    /// The timestamp of the newest of the siblings that should have expired.
    pub written_at: Hlc,
    /// The time at which the siblings should have expired, taking expiry times set in other zones
    /// into account.
    pub expires_at_ms: u64,
}

/// Returns whether any of `siblings` records a counter's start time or per-writer expiry times.
/// Counters written by an earlier release do not.
pub(crate) fn has_lifetimes<'a>(siblings: impl IntoIterator<Item = &'a Sibling>) -> bool {
    let mut states = siblings
        .into_iter()
        .filter_map(|sibling| sibling.content.counter_state());
    states.any(|state| state.lifetime.is_known())
}

fn start_time_ms(live: &Sibling) -> u64 {
    let known = live
        .content
        .counter_state()
        .map(|state| state.lifetime.started_ms);
    let known = known.filter(|started| *started > 0);
    known.unwrap_or_else(|| live.written_at.wall_ms())
}

/// Returns whether `sibling` is a non-zero integer that was put without a TTL.
///
/// Zero is excluded because it has no value to lose. Resetting a counter to 0 therefore keeps the
/// counter's expiry.
fn is_persistent_integer(sibling: &Sibling) -> bool {
    let number = sibling
        .content
        .value()
        .and_then(|value| parse_integer(value));
    sibling.expires_at_ms.is_none() && number.is_some_and(|number| number != 0)
}

/// Returns the expiry times recorded in `sibling` itself, ignoring the key's other siblings.
pub(crate) fn own_expiries(sibling: &Sibling) -> ExpiryByActor {
    let change = sibling.ttl_change.as_deref();
    let (dot, written_at) = change.map_or((sibling.dot, sibling.written_at), |change| {
        (change.dot, change.changed_at)
    });
    let written_ms = written_at.wall_ms();
    if is_persistent_integer(sibling) {
        return ExpiryByActor::persisted_at(written_ms);
    }
    match &sibling.content {
        Content::Counter(counter) | Content::CounterExpired(counter)
            if counter.lifetime.is_known() =>
        {
            let passed_ms = change.map(|change| change.expires_at_ms.unwrap_or(NEVER_MS));
            let mut expiries = ExpiryByActor::from_write(dot, written_ms, passed_ms);
            expiries.join(&counter.lifetime.expiries);
            expiries
        }
        Content::Value(_)
        | Content::Tombstone
        | Content::Counter(_)
        | Content::CounterExpired(_)
        | Content::ValueWithReset(..)
        | Content::TombstoneWithReset(_)
        | Content::Add(_)
        | Content::AddAndExpire(_)
        | Content::SetExpiry
        | Content::Fields(_)
        | Content::Members(_)
        | Content::TtlChange(_)
        | Content::Map(_)
        | Content::Clear(_)
        | Content::Nothing => ExpiryByActor::from_write(dot, written_ms, sibling.expires_at_ms),
    }
}

/// Returns the record that a value or tombstone keeps of the counters that it replaced, if any:
/// their cancelled increments and their expiry times.
fn reset_record(sibling: &Sibling) -> Option<&CounterState> {
    match &sibling.content {
        Content::ValueWithReset(_, record) | Content::TombstoneWithReset(record) => Some(record),
        Content::Value(_)
        | Content::Tombstone
        | Content::Counter(_)
        | Content::CounterExpired(_)
        | Content::Add(_)
        | Content::AddAndExpire(_)
        | Content::SetExpiry
        | Content::Fields(_)
        | Content::Members(_)
        | Content::TtlChange(_)
        | Content::Map(_)
        | Content::Clear(_)
        | Content::Nothing => None,
    }
}

/// Returns whether `counter` contains increments that belong to the counter in `other`. It does if,
/// for some writer, its running total starts at the same write as the total that `other` has or has
/// cancelled, or ends before that total starts.
fn continues_totals(counter: &Sibling, other: &Sibling) -> bool {
    let (Some(counter), Some(other)) = (
        counter.content.counter_state(),
        other.content.counter_state(),
    ) else {
        return false;
    };
    counter.totals.iter().any(|(actor, entry)| {
        let total_start = other.totals.get(actor).map(|other| other.first_seq);
        let reset_start = other.resets.get(actor).map(|other| other.first_seq);
        let mut starts = total_start.into_iter().chain(reset_start);
        starts.any(|first_seq| first_seq == entry.first_seq || first_seq > entry.last_seq)
    })
}

/// Returns whether the live sibling `counter` belongs to the same counter as `other`, which expired
/// or was deleted at `ended_ms`. It does if it started before that time, or continues a writer's
/// running total from `other`.
fn is_same_counter(counter: &Sibling, other: &Sibling, ended_ms: Option<u64>) -> bool {
    ended_ms > Some(start_time_ms(counter)) || continues_totals(counter, other)
}

/// Joins the expiry times among `siblings` that apply to the live sibling `counter`.
fn effective_expiries<'a>(
    counter: &Sibling,
    siblings: impl IntoIterator<Item = &'a Sibling>,
) -> ExpiryByActor {
    let mut expiries = ExpiryByActor::default();
    for other in siblings.into_iter().filter(|other| !is_non_integer(other)) {
        if other.is_live() || is_same_counter(counter, other, other.expires_at_ms) {
            expiries.join(&own_expiries(other));
        }
        if let Some(recorded) = reset_record(other).map(|recorded| &recorded.lifetime.expiries) {
            let ended_ms = recorded.latest_ms().min(Some(other.written_at.wall_ms()));
            if is_same_counter(counter, other, ended_ms) {
                expiries.join(recorded);
            }
        }
    }
    expiries
}

/// Joins the expiry times that apply to the live counters and integers among `siblings`.
pub(crate) fn live_expiries<'a>(
    siblings: impl IntoIterator<Item = &'a Sibling> + Clone,
) -> ExpiryByActor {
    let mut expiries = ExpiryByActor::default();
    let live = siblings
        .clone()
        .into_iter()
        .filter(|sibling| sibling.is_live());
    for sibling in live.filter(|sibling| !is_non_integer(sibling)) {
        expiries.join(&match sibling.content {
            Content::Counter(_) => effective_expiries(sibling, siblings.clone()),
            Content::Value(_)
            | Content::Tombstone
            | Content::CounterExpired(_)
            | Content::ValueWithReset(..)
            | Content::TombstoneWithReset(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::Fields(_)
            | Content::Members(_)
            | Content::TtlChange(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing => own_expiries(sibling),
        });
    }
    expiries
}

/// Returns whether the expired counter sibling `expired` was given a later expiry in another zone.
/// If so, its increments still count.
pub(crate) fn is_extended<'a>(
    expired: &Sibling,
    siblings: impl IntoIterator<Item = &'a Sibling> + Clone,
) -> bool {
    let mut live = siblings.clone().into_iter();
    expired.expires_at_ms.is_some()
        && live.any(|sibling| {
            matches!(sibling.content, Content::Counter(_))
                && is_same_counter(sibling, expired, expired.expires_at_ms)
                && effective_expiries(sibling, siblings.clone()).latest_ms() > expired.expires_at_ms
        })
}

impl Sibling {
    /// Returns the writes that have set the sibling's expiry time. An increment keeps that of earlier writes.
    pub fn expiry_writes(&self) -> Vec<Dot> {
        let entries = own_expiries(self).entries.into_iter();
        let current = entries.filter(|(_, entry)| entry.expires_at_ms > 0);
        current
            .map(|(actor, entry)| Dot::new(actor, entry.seq))
            .collect()
    }
}

impl SiblingSet {
    /// Records the counter's start time and expiry times in `resolved`, which is the result of
    /// [`SiblingSet::resolve_write`]. Returns the final content and its expiry time.
    pub fn resolve_lifetime(
        &self,
        requested: &Content,
        replaced: &CausalContext,
        resolved: Content,
        write: CounterWrite,
    ) -> (Content, Option<u64>) {
        let covered = self.siblings().iter();
        let covered = covered.filter(|sibling| replaced.covers(sibling.dot));
        match resolved {
            Content::Counter(mut counter) => {
                counter.lifetime = lifetime_after_write(requested, covered, write);
                let has_expiry = !counter.lifetime.expiries.entries.is_empty();
                let expires_at_ms = counter.lifetime.expiries.latest_ms().filter(|_| has_expiry);
                (Content::Counter(counter), expires_at_ms)
            }
            Content::ValueWithReset(value, mut record) if !record.resets.is_empty() => {
                // `SetExpiry` keeps the integer and replaces its expiry, so the expiry times of
                // live siblings are not recorded.
                let keeps_value = *requested == Content::SetExpiry;
                record.lifetime.expiries = expiries_of_replaced(
                    covered.filter(|candidate| !keeps_value || !candidate.is_live()),
                );
                (Content::ValueWithReset(value, record), write.expires_at_ms)
            }
            Content::TombstoneWithReset(mut record) => {
                record.lifetime.expiries = expiries_of_replaced(covered);
                (Content::TombstoneWithReset(record), write.expires_at_ms)
            }
            other @ (Content::Value(_)
            | Content::ValueWithReset(..)
            | Content::Tombstone
            | Content::CounterExpired(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::Fields(_)
            | Content::Members(_)
            | Content::TtlChange(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing) => (other, write.expires_at_ms),
        }
    }

    /// Finds the live counter siblings that must expire before their own expiry time, because of an
    /// expiry recorded in another sibling. Returns that earlier time and the write id of each.
    pub(crate) fn overdue_by_lifetime(&self) -> Vec<(u64, Dot)> {
        let live = self.siblings().iter();
        let counters = live.filter(|sibling| matches!(sibling.content, Content::Counter(_)));
        let expiries = counters.filter_map(|counter| {
            let last_ms = effective_expiries(counter, self.siblings()).latest_ms()?;
            let own_ms = counter.expires_at_ms.unwrap_or(NEVER_MS);
            (last_ms < own_ms).then_some((last_ms, counter.dot))
        });
        expiries.collect()
    }

    /// Merges the counter siblings with the write ids `dots` into one write that carries the expiry
    /// time that applies to them, taking all siblings into account. Returns `None` if that time is
    /// unknown.
    pub fn merge_overdue(&self, dots: &[Dot]) -> Option<OverdueCounterMerge> {
        let counters = self.siblings().iter();
        let counters = counters.filter(|sibling| dots.contains(&sibling.dot));
        let written_at = counters.clone().map(|sibling| sibling.written_at).max()?;
        let replaced = Sibling::context_of(counters.clone());
        let mut expiries = ExpiryByActor::default();
        for counter in counters.clone() {
            expiries.join(&own_expiries(counter));
            expiries.join(&effective_expiries(counter, self.siblings()));
        }
        let mut state = CounterState::from_siblings(counters.clone());
        let began_ms = counters.map(start_time_ms).min()?;
        let expires_at_ms = expiries
            .latest_ms()
            .filter(|_| has_lifetimes(self.siblings()))?;
        state.lifetime = CounterLifetime {
            started_ms: began_ms,
            expiries,
        };
        Some(OverdueCounterMerge {
            content: Content::Counter(Box::new(state)),
            replaced,
            written_at,
            expires_at_ms,
        })
    }
}

/// Computes a counter's start time and expiry times after a write. A plain increment keeps the
/// existing expiry times, and any other write replaces them.
fn lifetime_after_write<'a>(
    requested: &Content,
    covered: impl Iterator<Item = &'a Sibling> + Clone,
    write: CounterWrite,
) -> CounterLifetime {
    let live = covered
        .clone()
        .filter(|sibling| sibling.is_live() && !is_non_integer(sibling));
    let began_ms = live.clone().map(start_time_ms).min();
    let existing = live_expiries(covered);
    let expiries = match requested {
        Content::Add(_) if began_ms.is_some() => existing,
        Content::Add(_) => ExpiryByActor::from_write(write.dot, 0, write.expires_at_ms),
        Content::Value(_)
        | Content::Tombstone
        | Content::Counter(_)
        | Content::CounterExpired(_)
        | Content::ValueWithReset(..)
        | Content::TombstoneWithReset(_)
        | Content::AddAndExpire(_)
        | Content::SetExpiry
        | Content::Fields(_)
        | Content::Members(_)
        | Content::TtlChange(_)
        | Content::Map(_)
        | Content::Clear(_)
        | Content::Nothing => {
            let mut counters =
                live.filter(|sibling| matches!(sibling.content, Content::Counter(_)));
            let persistent = counters.next().map(|_| NEVER_MS);
            existing.replaced_by(
                write.dot,
                write.written_ms,
                write.expires_at_ms.or(persistent),
            )
        }
    };
    CounterLifetime {
        started_ms: began_ms.unwrap_or(write.at_ms).max(1),
        expiries,
    }
}

/// Returns the expiry times of the counters that a write resets, so that concurrent increments
/// inherit them. The result is empty if the counter was persistent.
fn expiries_of_replaced<'a>(covered: impl Iterator<Item = &'a Sibling>) -> ExpiryByActor {
    let mut expiries = ExpiryByActor::default();
    for sibling in covered.filter(|sibling| !is_non_integer(sibling)) {
        expiries.join(&own_expiries(sibling));
        if let Some(record) = reset_record(sibling) {
            expiries.join(&record.lifetime.expiries);
        }
    }
    if expiries.latest_ms().is_none_or(|last| last == NEVER_MS) {
        return ExpiryByActor::default();
    }
    expiries
}
