//! Determines the effective expiry time of a counter that several zones write.
//!
//! An expiry set in one zone also applies to other zones' increments of the same counter, until a
//! write that has seen this expiry replaces it. Among concurrently set expiry times, the latest
//! wins. An integer that was put without a TTL is persistent unless an expiry is set afterwards. In
//! particular, a TTL that came with another zone's first increment does not apply to it.
//!
//! All live siblings of a key form one counter. An expired or deleted sibling belongs to the same
//! counter if the live counter started before that sibling ended, or continues one of its actor
//! totals. This happens when a partitioned zone increments a counter that has already expired
//! elsewhere. A counter that started later is a new counter, and the old expiry times do not affect
//! it.
//!
//! Counters written by an earlier release record neither their start time nor which actor set an
//! expiry. For them, the latest expiry time wins (see `resolve_write` and
//! [`SiblingSet::overdue_counters`]).

use crate::count::number_of;
use crate::life::{Ends, Life};
use crate::over::is_text;
use crate::version::NEVER_MS;
use crate::{CausalContext, Content, Dot, Hlc, Sibling, SiblingSet, Tally};

/// The properties of a write that are recorded in a counter's lifetime.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The write's dot.
    pub dot: Dot,
    /// The time of the write, in Unix milliseconds.
    pub at_ms: u64,
    /// The time of the write according to the clock that orders writes. It is never earlier than
    /// that of a write which this write has seen.
    pub written_ms: u64,
    /// The expiry time that the write sets, if any.
    pub ends_ms: Option<u64>,
}

/// A write that replaces counter siblings which have outlived their effective expiry with one
/// sibling that carries this expiry.
#[derive(Clone, Debug)]
pub struct Overdue {
    /// The merged state of the overdue siblings.
    pub content: Content,
    /// A context that covers exactly the overdue siblings.
    pub replaced: CausalContext,
    /// The timestamp of the newest overdue sibling.
    pub written_at: Hlc,
    /// The effective expiry time of the overdue siblings.
    pub expires_at_ms: u64,
}

/// Returns whether any of `siblings` records a counter lifetime.
pub(crate) fn are_known<'a>(siblings: impl IntoIterator<Item = &'a Sibling>) -> bool {
    let mut tallies = siblings.into_iter().filter_map(|one| one.content.tally());
    tallies.any(|tally| tally.life.is_known())
}

fn began_ms(live: &Sibling) -> u64 {
    let known = live.content.tally().map(|tally| tally.life.began_ms);
    let known = known.filter(|began| *began > 0);
    known.unwrap_or_else(|| live.written_at.wall_ms())
}

/// Returns whether `sibling` is a non-zero integer that was put without a TTL.
///
/// Zero is excluded because it has no value to lose. Resetting a counter to 0 therefore keeps the
/// counter's expiry.
fn is_to_stay(sibling: &Sibling) -> bool {
    let number = sibling.content.value().and_then(|value| number_of(value));
    sibling.expires_at_ms.is_none() && number.is_some_and(|number| number != 0)
}

/// Returns the expiry times recorded in `sibling` itself, ignoring the key's other siblings.
fn own(sibling: &Sibling) -> Ends {
    let written_ms = sibling.written_at.wall_ms();
    if is_to_stay(sibling) {
        return Ends::stays_since(written_ms);
    }
    match &sibling.content {
        Content::Count(count) | Content::CountEnded(count) if count.life.is_known() => {
            count.life.ends.clone()
        }
        Content::Value(_)
        | Content::Tombstone
        | Content::Count(_)
        | Content::CountEnded(_)
        | Content::ValueOver(..)
        | Content::TombstoneOver(_)
        | Content::Add(_)
        | Content::AddAndExpire(_)
        | Content::Same
        | Content::Fields(_)
        | Content::Map(_)
        | Content::Nothing => Ends::given_by(sibling.dot, written_ms, sibling.expires_at_ms),
    }
}

/// Returns the reset record of `sibling`, which includes the expiry times of the counters that it
/// replaced.
fn remembered(sibling: &Sibling) -> Option<&Tally> {
    match &sibling.content {
        Content::ValueOver(_, seen) | Content::TombstoneOver(seen) => Some(seen),
        Content::Value(_)
        | Content::Tombstone
        | Content::Count(_)
        | Content::CountEnded(_)
        | Content::Add(_)
        | Content::AddAndExpire(_)
        | Content::Same
        | Content::Fields(_)
        | Content::Map(_)
        | Content::Nothing => None,
    }
}

/// Returns whether `counter` has an actor total that `other` also has or has reset, or that
/// predates the same actor's total or reset point in `other`.
fn goes_on_from(count: &Sibling, other: &Sibling) -> bool {
    let (Some(count), Some(other)) = (count.content.tally(), other.content.tally()) else {
        return false;
    };
    count.lines.iter().any(|(group, line)| {
        let line_there = other.lines.get(group).map(|other| other.since);
        let end_there = other.ended.get(group).map(|other| other.since);
        let mut there = line_there.into_iter().chain(end_there);
        there.any(|since| since == line.since || since > line.upto)
    })
}

/// Returns whether `counter` and `other`, which ended at `ended_ms`, are the same counter. They are
/// if `counter` started before that time or continues `other`.
fn is_same(count: &Sibling, other: &Sibling, over_ms: Option<u64>) -> bool {
    over_ms > Some(began_ms(count)) || goes_on_from(count, other)
}

/// Joins the expiry times among `siblings` that apply to the live sibling `counter`.
fn ends_of<'a>(count: &Sibling, siblings: impl IntoIterator<Item = &'a Sibling>) -> Ends {
    let mut ends = Ends::default();
    for other in siblings.into_iter().filter(|other| !is_text(other)) {
        if other.is_live() || is_same(count, other, other.expires_at_ms) {
            ends.join(&own(other));
        }
        if let Some(seen) = remembered(other).map(|seen| &seen.life.ends) {
            let over_ms = seen.last_ms().min(Some(other.written_at.wall_ms()));
            if is_same(count, other, over_ms) {
                ends.join(seen);
            }
        }
    }
    ends
}

/// Joins the expiry times that apply to the live counters and integers among `siblings`.
pub(crate) fn ends_of_live<'a>(siblings: impl IntoIterator<Item = &'a Sibling> + Clone) -> Ends {
    let mut ends = Ends::default();
    let live = siblings.clone().into_iter().filter(|one| one.is_live());
    for one in live.filter(|one| !is_text(one)) {
        ends.join(&match one.content {
            Content::Count(_) => ends_of(one, siblings.clone()),
            Content::Value(_)
            | Content::Tombstone
            | Content::CountEnded(_)
            | Content::ValueOver(..)
            | Content::TombstoneOver(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::Same
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing => own(one),
        });
    }
    ends
}

/// Returns whether the expired counter sibling `expired` was given a later expiry in another zone.
/// If so, its increments still count.
pub(crate) fn lives_on<'a>(
    ended: &Sibling,
    siblings: impl IntoIterator<Item = &'a Sibling> + Clone,
) -> bool {
    let mut live = siblings.clone().into_iter();
    ended.expires_at_ms.is_some()
        && live.any(|one| {
            matches!(one.content, Content::Count(_))
                && is_same(one, ended, ended.expires_at_ms)
                && ends_of(one, siblings.clone()).last_ms() > ended.expires_at_ms
        })
}

impl SiblingSet {
    /// Adds lifetime information to `resolved`, which is the result of
    /// [`SiblingSet::resolve_write`]. Returns the final content and its expiry time.
    pub fn living(
        &self,
        asked: &Content,
        replaced: &CausalContext,
        left: Content,
        write: Moment,
    ) -> (Content, Option<u64>) {
        let covered = self.siblings().iter();
        let covered = covered.filter(|sibling| replaced.covers(sibling.dot));
        match left {
            Content::Count(mut count) => {
                count.life = life_left_by(asked, covered, write);
                let was_given = !count.life.ends.given.is_empty();
                let expires_at_ms = count.life.ends.last_ms().filter(|_| was_given);
                (Content::Count(count), expires_at_ms)
            }
            Content::ValueOver(value, mut seen) => {
                // `SetExpiry` keeps the integer and replaces its expiry, so the expiry times of
                // live siblings are not recorded.
                let stays = *asked == Content::Same;
                seen.life.ends = ends_ended(covered.filter(|one| !stays || !one.is_live()));
                (Content::ValueOver(value, seen), write.ends_ms)
            }
            Content::TombstoneOver(mut seen) => {
                seen.life.ends = ends_ended(covered);
                (Content::TombstoneOver(seen), write.ends_ms)
            }
            other @ (Content::Value(_)
            | Content::Tombstone
            | Content::CountEnded(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::Same
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing) => (other, write.ends_ms),
        }
    }

    /// Returns the effective expiry time and the dot of each live counter sibling that other
    /// siblings cause to expire before its own expiry time.
    pub(crate) fn overdue(&self) -> Vec<(u64, Dot)> {
        let live = self.siblings().iter();
        let counts = live.filter(|one| matches!(one.content, Content::Count(_)));
        let ends = counts.filter_map(|count| {
            let last_ms = ends_of(count, self.siblings()).last_ms()?;
            let own_ms = count.expires_at_ms.unwrap_or(NEVER_MS);
            (last_ms < own_ms).then_some((last_ms, count.dot))
        });
        ends.collect()
    }

    /// Merges the counter siblings `dots` into one write that carries their effective expiry time.
    /// Returns `None` if that time is unknown.
    pub fn with_their_end(&self, dots: &[Dot]) -> Option<Overdue> {
        let counts = self.siblings().iter();
        let counts = counts.filter(|one| dots.contains(&one.dot));
        let written_at = counts.clone().map(|one| one.written_at).max()?;
        let (mut ends, mut replaced) = (Ends::default(), CausalContext::new());
        for count in counts.clone() {
            ends.join(&ends_of(count, self.siblings()));
            replaced.insert(count.dot);
        }
        let mut tally = Tally::of(counts.clone());
        let began_ms = counts.map(began_ms).min()?;
        let expires_at_ms = ends.last_ms().filter(|_| are_known(self.siblings()))?;
        tally.life = Life { began_ms, ends };
        Some(Overdue {
            content: Content::Count(Box::new(tally)),
            replaced,
            written_at,
            expires_at_ms,
        })
    }
}

/// Computes a counter's lifetime after a write. A plain increment keeps the existing expiry times,
/// and any other write replaces them.
fn life_left_by<'a>(
    asked: &Content,
    covered: impl Iterator<Item = &'a Sibling> + Clone,
    write: Moment,
) -> Life {
    let live = covered.clone().filter(|one| one.is_live() && !is_text(one));
    let began_ms = live.clone().map(began_ms).min();
    let known = ends_of_live(covered);
    let ends = match asked {
        Content::Add(_) if began_ms.is_some() => known,
        Content::Add(_) => Ends::given_by(write.dot, 0, write.ends_ms),
        Content::Value(_)
        | Content::Tombstone
        | Content::Count(_)
        | Content::CountEnded(_)
        | Content::ValueOver(..)
        | Content::TombstoneOver(_)
        | Content::AddAndExpire(_)
        | Content::Same
        | Content::Fields(_)
        | Content::Map(_)
        | Content::Nothing => {
            let mut counts = live.filter(|one| matches!(one.content, Content::Count(_)));
            let stays = counts.next().map(|_| NEVER_MS);
            known.replaced_by(write.dot, write.written_ms, write.ends_ms.or(stays))
        }
    };
    Life {
        began_ms: began_ms.unwrap_or(write.at_ms).max(1),
        ends,
    }
}

/// Returns the expiry times of the counters that a write resets, so that concurrent increments
/// inherit them. The result is empty if the counter was persistent.
fn ends_ended<'a>(covered: impl Iterator<Item = &'a Sibling>) -> Ends {
    let mut ends = Ends::default();
    for one in covered.filter(|one| !is_text(one)) {
        ends.join(&own(one));
        if let Some(seen) = remembered(one) {
            ends.join(&seen.life.ends);
        }
    }
    if ends.last_ms().is_none_or(|last| last == NEVER_MS) {
        return Ends::default();
    }
    ends
}
