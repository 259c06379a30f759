//! Which end holds for a count: one that a zone has given holds for what others add to the same count, until somebody who knew it gives
//! another. Of several that were given at once, the last one holds. A number that was put without a time stays, unless an end is given
//! after that: one that another zone's first add has brought with it does not take the number along.
//!
//! What is live of a key is one count. What is over was the same count, too, if what is live began before that, or goes on from lines
//! that it had: a zone that was cut off adds to a count that has ended elsewhere. What began later is another one, and old ends do not
//! touch it.
//!
//! Of counts that a release before has written the beginning is not known, nor who gave an end: there the last end holds
//! (`over`, [`SiblingSet::outlived`]).

use crate::count::number_of;
use crate::life::{Ends, Life};
use crate::over::is_text;
use crate::version::NEVER_MS;
use crate::{CausalContext, Content, Dot, Hlc, Sibling, SiblingSet, Tally};

/// A write that counts are to remember.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Which write.
    pub dot: Dot,
    /// When it is made, in milliseconds since 1970.
    pub at_ms: u64,
    /// The same by the clock that orders writes: whoever has seen a write is not before it.
    pub written_ms: u64,
    /// The end that it gives.
    pub ends_ms: Option<u64>,
}

/// Counts that have outlived their end, as one that has it.
#[derive(Clone, Debug)]
pub struct Overdue {
    /// What they say.
    pub content: Content,
    /// They, and nothing else.
    pub replaced: CausalContext,
    /// When the last of them was written.
    pub written_at: Hlc,
    /// Their end.
    pub expires_at_ms: u64,
}

/// Whether siblings tell how long their counts live.
pub(crate) fn are_known<'a>(siblings: impl IntoIterator<Item = &'a Sibling>) -> bool {
    let mut tallies = siblings.into_iter().filter_map(|one| one.content.tally());
    tallies.any(|tally| tally.life.is_known())
}

fn began_ms(live: &Sibling) -> u64 {
    let known = live.content.tally().map(|tally| tally.life.began_ms);
    let known = known.filter(|began| *began > 0);
    known.unwrap_or_else(|| live.written_at.wall_ms())
}

/// Whether it is a number that somebody has put without a time. A 0 has nothing that could be lost: who sets a count back so leaves it
/// the end that it had.
fn is_to_stay(sibling: &Sibling) -> bool {
    let number = sibling.content.value().and_then(|value| number_of(value));
    sibling.expires_at_ms.is_none() && number.is_some_and(|number| number != 0)
}

/// The ends that a sibling was given itself.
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

/// What a write remembers of the ends of counts that it has replaced.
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

/// Whether `count` has lines that `other` has, too, or has ended; or older ones of the same groups.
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

/// Whether `count` was there before something that was over at `over_ms`, or goes on from it.
fn is_same(count: &Sibling, other: &Sibling, over_ms: Option<u64>) -> bool {
    over_ms > Some(began_ms(count)) || goes_on_from(count, other)
}

/// The ends of the key that hold for a live count of it.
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

/// The ends of all that is live.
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

/// Whether a count whose own time is over has been given a longer one elsewhere: then it still counts.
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
    /// What [`SiblingSet::left_by`] says a write leaves, with how long it lives, and when it expires.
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
                // A number that stays was given another end.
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

    /// Live counts that others have given an end before their own, if they have any, each with that end.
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

    /// These counts, with the end that holds for them; none where that is not known.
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

/// Of a count: who adds keeps the ends that are there, all others replace them.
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

/// Of counts that a write ends: what others add to them has the same end. A count that was told to stay leaves none.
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
