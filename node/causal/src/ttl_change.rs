//! Changes the TTL of a plain value in place, so that the change is not a write of that value.
//!
//! A copy of the value under a new dot would be concurrent with another zone's delete or overwrite,
//! and would outlive it. A TTL change therefore keeps the dots of the versions that it saw. Each
//! version records its last change, and of two copies of a version, the one with the later change wins.
//!
//! An increment replaces an integer with a counter that continues it. A change that the increment had
//! not seen *passes* to that counter. Zones may disagree on that, because a delete can remove the
//! integer before the counter arrives. A counter with a change is therefore rewritten by an ordinary
//! write ([`SiblingSet::overdue_counters`]), which every zone receives.
//!
//! Invariant: a change never adds a version that this replica has seen replaced.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{CanonicalReader, DecodeError, put_incarnation, put_varint};
use crate::counter::expiry::own_expiries;
use crate::{CausalContext, Content, Dot, Hlc, NEVER_MS, Sibling, SiblingSet};

/// The last change of a version's TTL. Later changes sort after earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TtlChange {
    /// The time of the change, which is later than that of every change that it has seen.
    pub changed_at: Hlc,
    /// The write that made the change.
    pub dot: Dot,
    /// The new expiry time in Unix milliseconds, or `None` if the TTL was removed.
    pub expires_at_ms: Option<u64>,
}

impl TtlChange {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.changed_at.0.to_be_bytes());
        put_incarnation(out, self.dot.incarnation);
        put_varint(out, self.dot.counter);
        // No expiry time is 0, which therefore stands for a removed TTL.
        put_varint(out, self.expires_at_ms.unwrap_or(0));
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let changed_at = Hlc(u64::from_be_bytes(reader.array()?));
        let (incarnation, counter) = (reader.incarnation()?, reader.varint()?);
        if counter == 0 {
            return Err(DecodeError::Malformed(
                "a TTL change has the invalid sequence number 0",
            ));
        }

        Ok(Self {
            changed_at,
            dot: Dot::new(incarnation, counter),
            expires_at_ms: Some(reader.varint()?).filter(|at_ms| *at_ms > 0),
        })
    }
}

/// The versions whose TTL a replicated write changes. Another zone may have expired them, or may not
/// have received them yet, so the write carries them completely.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TtlTargets {
    /// The value that the versions have in common.
    pub value: Bytes,
    /// The versions in their expired form, which omits the value.
    pub versions: Vec<Sibling>,
}

/// An upper bound on the encoded size of a version without its content.
const VERSION_BYTES: usize = 120;

impl TtlTargets {
    /// Returns the approximate encoded size in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        let versions = self.versions.iter();
        let bytes = versions.map(|version| VERSION_BYTES + version.content.size_bytes());
        self.value.len() + bytes.sum::<usize>()
    }

    /// Returns the live versions with `change` applied.
    pub(crate) fn with_change(&self, change: TtlChange) -> impl Iterator<Item = Sibling> {
        self.versions.iter().map(move |version| Sibling {
            content: Content::Value(self.value.clone())
                .with_reset_record(version.content.counter_state().cloned().map(Box::new)),
            expires_at_ms: change.expires_at_ms,
            ttl_change: Some(Box::new(change)),
            ..version.clone()
        })
    }
}

/// The replicated write that changes the TTL of a plain value.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TtlWrite {
    /// The [`Content::TtlChange`].
    pub content: Content,
    /// The context that covers the versions and, if they are the only ones, the writes that they replaced.
    pub replaced: CausalContext,
    /// The timestamp of the write.
    pub written_at: Hlc,
}

impl SiblingSet {
    /// Returns the write that changes the TTL of the live siblings that `seen` covers, at `now` or later.
    /// Returns `None` unless they are plain values that are all equal.
    pub fn plan_ttl_change(&self, seen: &CausalContext, now: Hlc) -> Option<TtlWrite> {
        let is_target = |sibling: &&Sibling| sibling.is_live() && seen.covers(sibling.dot);
        let targets: Vec<&Sibling> = self.siblings().iter().filter(is_target).collect();
        let first = &targets.first()?.content;
        let value = first.value()?.clone();
        if !targets.iter().all(|one| one.content.has_same_value(first)) {
            return None;
        }

        let replaced = if targets.len() == self.siblings().len() {
            self.read_context()
        } else {
            Sibling::context_of(targets.iter().copied())
        };
        let changes = targets.iter().filter_map(|one| one.ttl_change.as_deref());
        let earliest = changes.map(|change| change.changed_at.tick(0));
        let versions = targets.iter().map(|&version| Sibling {
            content: version.content.clone().into_expired(),
            ttl_change: None,
            ..version.clone()
        });
        let versions = versions.collect();
        Some(TtlWrite {
            content: Content::TtlChange(Box::new(TtlTargets { value, versions })),
            replaced,
            written_at: earliest.fold(now, Hlc::max),
        })
    }
}

/// A TTL change that a counter must take over, if the counter continues the integer `base`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassedChange {
    base: Dot,
    change: TtlChange,
}

impl PassedChange {
    /// Returns the change of `sibling`, if it has one for which `is_unseen` returns true.
    pub(crate) fn of(sibling: &Sibling, is_unseen: impl Fn(Dot) -> bool) -> Option<Self> {
        let change = *sibling.ttl_change.as_deref()?;
        is_unseen(change.dot).then(|| Self {
            base: counter_base(sibling).unwrap_or(sibling.dot),
            change,
        })
    }

    /// Applies the change to the counters among `siblings` that continue its integer.
    pub(crate) fn apply(self, siblings: &mut [Sibling]) {
        let is_affected = |sibling: &&mut Sibling| {
            counter_base(sibling) == Some(self.base)
                && sibling.ttl_change.as_deref() < Some(&self.change)
        };

        for counter in siblings.iter_mut().filter(is_affected) {
            let before_ms = counter.expires_at_ms.unwrap_or(NEVER_MS);
            counter.ttl_change = Some(Box::new(self.change));
            counter.expires_at_ms = own_expiries(counter).latest_ms();

            if let Content::CounterExpired(state) = &counter.content
                && counter.expires_at_ms > Some(before_ms)
            {
                counter.content = Content::Counter(state.clone());
            }
        }
    }
}

/// Returns the write of the integer that `sibling` continues, if it is a counter.
fn counter_base(sibling: &Sibling) -> Option<Dot> {
    let state = sibling.content.counter_state()?;
    let base = state.base.filter(|_| sibling.content.is_counter())?;
    Some(base.dot)
}
