//! Resolves a requested write against a key's siblings, to determine the content and expiry to
//! store.
//!
//! A value is stored unchanged unless it replaces a counter, in which case it also records the
//! increments that it cancels (a *reset record*). Increments and TTL changes derive their content
//! from the existing siblings.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::counter::expiry;
use crate::counter::parse_integer;
use crate::version_grouping::NEVER_MS;
use crate::{CausalContext, Content, CounterState, Dot, Sibling, SiblingSet};

/// The reason why an increment, a TTL change or a change of map fields cannot be applied to a key's
/// current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum UpdateError {
    /// The key has a value that is not an integer.
    #[error("the key's value is not an integer, so it cannot be incremented")]
    NotANumber,
    /// The result of an increment overflows `i64`.
    #[error("the result of the increment does not fit in a signed 64-bit integer")]
    OutOfRange,
    /// A TTL change or an increment found conflicting versions of the key, so it is unclear which value to keep.
    #[error(
        "the key has several conflicting versions (siblings); resolve the conflict first: kv resolve KEY"
    )]
    Conflict,
    /// A TTL change found no value in the key.
    #[error("the key does not exist")]
    Absent,
    /// A counter operation was applied to a map, or a map operation to a plain value.
    #[error(
        "wrong type for this operation: the key holds a value, map, set, sorted set or list, and the operation is for another of them"
    )]
    WrongType,
    /// A list has no element with the requested rank.
    #[error("the list has no element with that index")]
    NoSuchRank,
    /// An increment would add two infinite scores with opposite signs.
    #[error("the resulting score is not a number")]
    UndefinedScore,
}

impl SiblingSet {
    /// Returns the content that the write `dot` stores, given its `requested` content and the
    /// context of the siblings that it replaces.
    pub fn resolve_write(
        &self,
        requested: &Content,
        replaced: &CausalContext,
        dot: Dot,
    ) -> Result<Content, UpdateError> {
        let covered = self.siblings().iter();
        let covered = covered.filter(|sibling| replaced.covers(sibling.dot));
        match requested {
            Content::Add(by) | Content::AddAndExpire(by) => {
                if covered.clone().any(is_non_integer) {
                    return Err(UpdateError::NotANumber);
                }
                let sum = CounterState::from_siblings(covered).incremented(*by, dot);
                let sum = sum.ok_or(UpdateError::OutOfRange)?;
                Ok(Content::Counter(Box::new(sum)))
            }
            Content::SetExpiry => {
                let mut live = covered.clone().filter(|sibling| sibling.is_live());
                if live.any(|sibling| matches!(sibling.content, Content::Counter(_))) {
                    return Ok(Content::Counter(Box::new(CounterState::from_siblings(
                        covered,
                    ))));
                }
                let live = covered.clone().filter(|sibling| sibling.is_live());
                let newest = live.max_by_key(|sibling| (sibling.written_at, sibling.dot));
                let value = newest.and_then(|newest| newest.content.value());
                let mut others = covered.clone().filter(|sibling| sibling.is_live());
                if others.any(|other| other.content.value() != value) {
                    return Err(UpdateError::Conflict);
                }
                let value = Content::Value(value.ok_or(UpdateError::Absent)?.clone());
                Ok(value.with_reset_record(reset_record_for(covered)))
            }
            Content::ValueWithReset(value, _) if requested.is_derived() => {
                let content = Content::Value(value.clone());
                let content = content.with_reset_record(reset_record_for(covered));
                Ok(if self.is_resolution(value, replaced) {
                    content
                } else {
                    content.into_derived()
                })
            }
            Content::Value(_)
            | Content::Tombstone
            | Content::Counter(_)
            | Content::CounterExpired(_)
            | Content::ValueWithReset(..)
            | Content::TombstoneWithReset(_)
            | Content::Fields(_)
            | Content::Members(_)
            | Content::TtlChange(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing => Ok(requested
                .clone()
                .with_reset_record(reset_record_for(covered))),
        }
    }

    /// Returns a context that covers the siblings an increment can build on: all except non-integer
    /// values.
    pub fn numeric_context(&self) -> CausalContext {
        let siblings = self.siblings().iter();
        Sibling::context_of(siblings.filter(|sibling| !is_non_integer(sibling)))
    }

    /// Returns the expiry time of the content that `resolve_write` produces, where `given` is the
    /// expiry specified by the write.
    ///
    /// A plain increment keeps the existing expiry time, or the latest one if there are several.
    /// Removing a counter's TTL yields `NEVER_MS`, which overrides any expiry that is set
    /// concurrently.
    pub fn resolve_expiry(
        &self,
        requested: &Content,
        replaced: &CausalContext,
        given: Option<u64>,
    ) -> Option<u64> {
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        let mut covered = live.filter(|sibling| replaced.covers(sibling.dot));
        if let Content::Add(_) = requested {
            let mut covered = covered.peekable();
            if covered.peek().is_none() {
                return given;
            }
            return covered.filter_map(|sibling| sibling.expires_at_ms).max();
        }
        let is_update = requested.is_update();
        if is_update && covered.any(|other| matches!(other.content, Content::Counter(_))) {
            return given.or(Some(NEVER_MS));
        }
        given
    }

    /// Returns the counter siblings that would outlive their key, because one zone incremented the
    /// counter while another set an expiry. Each item is the key's expiry time and the sibling's
    /// dot.
    ///
    /// A counter that has taken over a TTL change is always due, because other zones may lack the change.
    pub fn overdue_counters(&self) -> Vec<(u64, Dot)> {
        let has_change = |one: &&Sibling| one.ttl_change.is_some() && one.content.is_counter();
        let changed = self.siblings().iter().filter(has_change);

        if changed.clone().next().is_some() {
            changed.map(|counter| (1, counter.dot)).collect()
        } else if self.siblings().len() < 2 {
            // A sibling that has seen an expiry already carries it.
            Vec::new()
        } else if expiry::has_lifetimes(self.siblings()) {
            self.overdue_by_lifetime()
        } else {
            self.overdue_legacy_counters()
        }
    }

    /// Returns the counter siblings that have no TTL although their key has expired. Used for
    /// counters written by an earlier release, which record neither their start time nor who set
    /// their expiry.
    fn overdue_legacy_counters(&self) -> Vec<(u64, Dot)> {
        let siblings = self.siblings().iter();
        let expired = siblings.filter(|sibling| sibling.is_expired());
        let Some(expired_ms) = expired.filter_map(|sibling| sibling.expires_at_ms).max() else {
            return Vec::new();
        };
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        if live.clone().any(|sibling| sibling.expires_at_ms.is_some()) {
            return Vec::new();
        }
        let is_overdue = |sibling: &&Sibling| {
            let is_counter = matches!(sibling.content, Content::Counter(_));
            is_counter && sibling.written_at.wall_ms() < expired_ms
        };
        let overdue = live.filter(is_overdue);
        overdue.map(|overdue| (expired_ms, overdue.dot)).collect()
    }
}

/// Returns the record of the counter increments that a write cancels by replacing these siblings
/// (its reset record), or `None` if there are none.
fn reset_record_for<'a>(
    replaced: impl Iterator<Item = &'a Sibling> + Clone,
) -> Option<Box<CounterState>> {
    let mut states = replaced
        .clone()
        .filter_map(|sibling| sibling.content.counter_state());
    states.next()?;
    CounterState::from_siblings(replaced).to_reset_record()
}

/// Returns whether `sibling` has a value that is not an integer and therefore cannot be
/// incremented.
pub(crate) fn is_non_integer(sibling: &Sibling) -> bool {
    let value = sibling.content.value();
    value.is_some_and(|value| parse_integer(value).is_none())
}
