//! What a write leaves: a value as it is, unless there is something to add to, to keep, or to remember.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::count::number_of;
use crate::ends;
use crate::version::NEVER_MS;
use crate::{CausalContext, Content, Dot, Sibling, SiblingSet, Tally};

/// Why nothing can be made of what is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum NotCounted {
    /// Something is there that is no number.
    #[error("the key's value is not an integer, so it cannot be incremented")]
    NotANumber,
    /// 64 bits do not hold the sum.
    #[error("the result of the increment does not fit in a signed 64-bit integer")]
    OutOfRange,
    /// Several versions are there: which is to stay?
    #[error(
        "the key has several conflicting versions (siblings); resolve the conflict first: kv resolve KEY"
    )]
    Conflict,
    /// Nothing is there that could stay.
    #[error("the key does not exist")]
    Absent,
    /// A map is there and a number is wanted, or a value and fields are.
    #[error(
        "wrong type for this operation: map operations work only on maps, and value and counter operations do not work on maps"
    )]
    OtherKind,
}

impl SiblingSet {
    /// What the write `dot` leaves that says `asked` and replaces what `replaced` covers.
    pub fn left_by(
        &self,
        asked: &Content,
        replaced: &CausalContext,
        dot: Dot,
    ) -> Result<Content, NotCounted> {
        let covered = self.siblings().iter();
        let covered = covered.filter(|sibling| replaced.covers(sibling.dot));
        match asked {
            Content::Add(by) | Content::AddAndExpire(by) => {
                if covered.clone().any(is_text) {
                    return Err(NotCounted::NotANumber);
                }
                let sum = Tally::of(covered).plus(*by, dot);
                let sum = sum.ok_or(NotCounted::OutOfRange)?;
                Ok(Content::Count(Box::new(sum)))
            }
            Content::Same => {
                let mut live = covered.clone().filter(|sibling| sibling.is_live());
                if live.any(|sibling| matches!(sibling.content, Content::Count(_))) {
                    return Ok(Content::Count(Box::new(Tally::of(covered))));
                }
                let live = covered.clone().filter(|sibling| sibling.is_live());
                let newest = live.max_by_key(|sibling| (sibling.written_at, sibling.dot));
                let value = newest.and_then(|newest| newest.content.value());
                let mut others = covered.clone().filter(|sibling| sibling.is_live());
                if others.any(|other| other.content.value() != value) {
                    return Err(NotCounted::Conflict);
                }
                let value = Content::Value(value.ok_or(NotCounted::Absent)?.clone());
                Ok(value.over(seen(covered)))
            }
            Content::Value(_)
            | Content::Tombstone
            | Content::Count(_)
            | Content::CountEnded(_)
            | Content::ValueOver(..)
            | Content::TombstoneOver(_)
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing => Ok(asked.clone().over(seen(covered))),
        }
    }

    /// The siblings that a number goes on from: all but texts.
    pub fn numbers(&self) -> CausalContext {
        let mut context = CausalContext::new();
        for sibling in self.siblings().iter().filter(|sibling| !is_text(sibling)) {
            context.insert(sibling.dot);
        }
        context
    }

    /// When what such a write leaves expires, where the write itself says `given`. Who adds keeps the time that is there, the longest
    /// of several; who tells a count to stay outlives whoever gives it a time meanwhile.
    pub fn expiry_left_by(
        &self,
        asked: &Content,
        replaced: &CausalContext,
        given: Option<u64>,
    ) -> Option<u64> {
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        let mut covered = live.filter(|sibling| replaced.covers(sibling.dot));
        if let Content::Add(_) = asked {
            let mut covered = covered.peekable();
            if covered.peek().is_none() {
                return given;
            }
            return covered.filter_map(|sibling| sibling.expires_at_ms).max();
        }
        let stays = asked.goes_on();
        if stays && covered.any(|one| matches!(one.content, Content::Count(_))) {
            return given.or(Some(NEVER_MS));
        }
        given
    }

    /// Counts that live longer than their key: what was added in one zone while another gave it an end. Each with that end.
    pub fn outlived(&self) -> Vec<(u64, Dot)> {
        if self.siblings().len() < 2 {
            // Whoever knows of an end has it.
            Vec::new()
        } else if ends::are_known(self.siblings()) {
            self.overdue()
        } else {
            self.untimed()
        }
    }

    /// Of a release before: counts that nobody gave a time, though their key's time has passed.
    fn untimed(&self) -> Vec<(u64, Dot)> {
        let siblings = self.siblings().iter();
        let expired = siblings.filter(|sibling| sibling.is_expired());
        let Some(passed_ms) = expired.filter_map(|sibling| sibling.expires_at_ms).max() else {
            return Vec::new();
        };
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        if live.clone().any(|sibling| sibling.expires_at_ms.is_some()) {
            return Vec::new();
        }
        let is_left = |sibling: &&Sibling| {
            let counts = matches!(sibling.content, Content::Count(_));
            counts && sibling.written_at.wall_ms() < passed_ms
        };
        let left = live.filter(is_left);
        left.map(|left| (passed_ms, left.dot)).collect()
    }
}

/// What a write remembers that replaces these siblings.
fn seen<'a>(replaced: impl Iterator<Item = &'a Sibling> + Clone) -> Option<Box<Tally>> {
    let mut known = replaced
        .clone()
        .filter_map(|sibling| sibling.content.tally());
    known.next()?;
    Tally::of(replaced).seen()
}

/// Whether it is a value that nothing can be added to.
pub(crate) fn is_text(sibling: &Sibling) -> bool {
    let value = sibling.content.value();
    value.is_some_and(|value| number_of(value).is_none())
}
