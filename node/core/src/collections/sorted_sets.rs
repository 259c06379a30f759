//! Operations on the scores of a sorted set.

use std::cmp::Ordering;

use bytes::Bytes;
use meridian_causal::{
    AddCondition, ListEnd, Member, MemberFailure, MemberResult, Score, ScoreState, StoredMember,
    member_suffix,
};

use super::{Draft, MemberSource, failed, returned};
use crate::error::Error;

/// Returns whether `condition` skips a member whose score would change from `old` to `new`.
pub(super) fn is_skipped(condition: AddCondition, old: Option<Score>, new: Score) -> bool {
    match old.map(|old| new.cmp(&old)) {
        None => condition.skips_new,
        Some(Ordering::Greater) => condition.skips_raised,
        Some(Ordering::Less) => condition.skips_lowered,
        Some(Ordering::Equal) => condition.skips_unchanged,
    }
}

impl<S: MemberSource> Draft<S> {
    pub(super) fn member_rank(
        &mut self,
        member: &Bytes,
        end: ListEnd,
    ) -> Result<MemberResult, Error> {
        let Some(found) = self.get(&member_suffix(member))? else {
            return Ok(MemberResult::default());
        };
        let score = found.to_member().score.to_sortable();
        let rank = self.rank_of_content(&score, member, false)?;
        Ok(MemberResult {
            count: self.ranks_from(end, rank..rank + 1).start,
            ..returned(&[found])
        })
    }

    pub(super) fn increment(
        &mut self,
        member: &Member,
        condition: AddCondition,
    ) -> Result<MemberResult, Error> {
        let suffix = member_suffix(&member.value);
        let existing = self.get(&suffix)?;
        let old = existing
            .as_ref()
            .and_then(|existing| existing.score.clone());
        let old_score = old.as_ref().map(ScoreState::score);
        // Zones that create a member by incrementing it share the origin 0, so their increments are summed.
        let old = old.unwrap_or(ScoreState::assigned(Score::ZERO, 0));
        let Some(new) = old.incremented(member.score, self.writer.dot) else {
            let skips_existing = condition.skips_raised && condition.skips_lowered;
            return Ok(if skips_existing {
                MemberResult::default()
            } else {
                failed(MemberFailure::NotANumber)
            });
        };
        if is_skipped(condition, old_score, new.score()) {
            return Ok(MemberResult::default());
        }
        let stored = StoredMember {
            suffix,
            value: member.value.clone(),
            score: Some(new),
        };
        let result = returned(std::slice::from_ref(&stored));
        self.put(stored, existing.map(|existing| existing.sort_key()))
            .map(|()| result)
    }
}
