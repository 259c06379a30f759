//! Wire conversions for sets, sorted sets and lists: operations in requests, and members in responses.

use std::mem::take;
use std::ops::Bound;

use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Content, ListEnd, Member, MemberAction, MemberChange, MemberOp,
    MemberRange, MemberResult, RangeBounds, Score, StoredMember, results_digest,
};
use meridian_core::Error;
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::pop_policy::PopPolicy;
use meridian_core::collections::{check_change, check_ops};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;

use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message.into())
}

impl RequestScope<'_> {
    /// Validates and converts the operations of a read or a comparison.
    pub(super) fn member_ops_from_wire(
        &self,
        ops: Vec<kv::MemberOp>,
    ) -> Result<Vec<MemberOp>, ApiError> {
        let ops: Vec<MemberOp> = ops
            .into_iter()
            .map(ordered_op_from_wire)
            .collect::<Result<_, _>>()?;
        check_ops(&ops).map_err(ApiError::from_core)?;
        let pops = |op: &MemberOp| {
            matches!(
                op.action.unwrapped(),
                MemberAction::Pop(..) | MemberAction::PopRandom { .. }
            )
        };
        if ops.iter().any(pops) && !self.catalog.allows_pops(self.keyspace, self.zone) {
            let zone = match self.catalog.pop_policy(self.keyspace) {
                PopPolicy::Zone(zone) => Some(self.zone_name(zone)),
                PopPolicy::Reject | PopPolicy::Anywhere => None,
            };
            return Err(ApiError::pop_not_allowed(
                &self.keyspace.name,
                zone,
                &self.zone_name(self.zone),
            ));
        }
        Ok(ops)
    }

    /// Validates the operations and the intent of a write, and converts the operations to its content.
    pub(super) fn member_content_from_wire(
        &self,
        change: &mut kv::ChangeMembers,
    ) -> Result<(Content, WriteIntent), ApiError> {
        let ops = self.member_ops_from_wire(take(&mut change.ops))?;
        let content = Content::Members(Box::new(MemberChange {
            ops,
            renews: change.renews,
        }));
        let intent =
            self.intent_from_wire(&change.key, change.intent, &change.context, &Bytes::new())?;
        check_change(&content, &intent).map_err(ApiError::from_core)?;
        Ok((content, intent))
    }
}

pub(super) const fn kind_to_wire(kind: CollectionKind) -> kv::CollectionType {
    match kind {
        CollectionKind::Set => kv::CollectionType::Set,
        CollectionKind::SortedSet => kv::CollectionType::SortedSet,
        CollectionKind::List => kv::CollectionType::List,
    }
}

/// Converts one operation, which orders long members by their whole content.
pub fn ordered_op_from_wire(op: kv::MemberOp) -> Result<MemberOp, ApiError> {
    op_from_wire(op).map(MemberOp::in_content_order)
}

/// Converts one operation. Each field is reset when it is used, so that a field that remains is an error.
fn op_from_wire(mut op: kv::MemberOp) -> Result<MemberOp, ApiError> {
    let collection = kv::CollectionType::try_from(op.r#type)
        .map_err(|unknown| ApiError::operation_unsupported("type", unknown.0))?;
    let requested = Action::try_from(op.action)
        .map_err(|unknown| ApiError::operation_unsupported("action", unknown.0))?;
    let kind = match collection {
        kv::CollectionType::Set => CollectionKind::Set,
        kv::CollectionType::SortedSet => CollectionKind::SortedSet,
        kv::CollectionType::List => CollectionKind::List,
        kv::CollectionType::Unspecified => return Err(ApiError::missing("collection type")),
    };
    let action = take_action(requested, &mut op)?;
    if op != kv::MemberOp::new(collection, requested) {
        return Err(invalid(format!(
            "the operation has an argument that the action {} does not use",
            requested.as_str_name()
        )));
    }
    Ok(MemberOp { kind, action })
}

fn take_action(action: Action, op: &mut kv::MemberOp) -> Result<MemberAction, ApiError> {
    Ok(match action {
        Action::Unspecified => return Err(ApiError::missing("collection action")),
        Action::Count => MemberAction::Count(take_range(op)?),
        Action::Read => MemberAction::Read(take_range(op)?),
        Action::RemoveRange => MemberAction::RemoveRange(take_range(op)?),
        Action::Find => MemberAction::Find(take_values(op)?),
        Action::Remove => MemberAction::Remove(take_values(op)?),
        Action::Rank => MemberAction::Rank(only(take_values(op)?)?, take_end(op)),
        Action::Sample => MemberAction::Sample {
            count: take(&mut op.count),
            seed: take(&mut op.seed),
            allows_repeats: take(&mut op.allows_repeats),
        },
        Action::PopRandom => MemberAction::PopRandom {
            count: take(&mut op.count),
            seed: take(&mut op.seed),
        },
        Action::Add => MemberAction::Add {
            members: take_members(op)?,
            condition: take_condition(op),
            counts_updates: take(&mut op.counts_updates),
        },
        Action::Increment => MemberAction::Increment(only(take_members(op)?)?, take_condition(op)),
        Action::Pop => MemberAction::Pop(take_end(op), take(&mut op.count)),
        Action::Push => MemberAction::Push {
            end: take_end(op),
            elements: take_values(op)?,
            requires_list: take(&mut op.only_existing),
        },
        Action::Place => {
            let index = u32::try_from(take(&mut op.index))
                .map_err(|_range| invalid("the index of an element to place is out of range"))?;
            MemberAction::Place(index, take_values(op)?)
        }
        Action::Replace => MemberAction::Replace(take(&mut op.index), only(take_values(op)?)?),
        Action::RemoveEqual => {
            MemberAction::RemoveEqual(only(take_values(op)?)?, take_end(op), take(&mut op.count))
        }
        Action::Trim => match take_range(op)? {
            range @ MemberRange {
                bounds: RangeBounds::Rank(start, stop),
                ..
            } if range == MemberRange::ranks(start, stop) => MemberAction::Trim(start, stop),
            MemberRange { .. } => {
                return Err(invalid("a trim takes only the ranks `start` and `stop`"));
            }
        },
    })
}

fn only<T>(items: Vec<T>) -> Result<T, ApiError> {
    let [item] = <[T; 1]>::try_from(items)
        .map_err(|items| invalid(format!("the action takes one member, not {}", items.len())))?;
    Ok(item)
}

fn score_from_wire(number: f64) -> Result<Score, ApiError> {
    Score::new(number).ok_or_else(|| invalid("a score must not be NaN"))
}

fn take_members(op: &mut kv::MemberOp) -> Result<Vec<Member>, ApiError> {
    let convert = |member: kv::Member| {
        Ok(Member {
            value: member.value,
            score: score_from_wire(member.score)?,
        })
    };
    take(&mut op.members).into_iter().map(convert).collect()
}

fn take_values(op: &mut kv::MemberOp) -> Result<Vec<Bytes>, ApiError> {
    let value = |member: Member| {
        (member.score == Score::ZERO)
            .then_some(member.value)
            .ok_or_else(|| invalid("the action takes no scores"))
    };
    take_members(op)?.into_iter().map(value).collect()
}

fn take_end(op: &mut kv::MemberOp) -> ListEnd {
    if take(&mut op.from_back) {
        ListEnd::Back
    } else {
        ListEnd::Front
    }
}

fn take_condition(op: &mut kv::MemberOp) -> AddCondition {
    let (only_new, only_raise, only_lower) = (
        take(&mut op.only_new),
        take(&mut op.only_raise),
        take(&mut op.only_lower),
    );
    AddCondition {
        skips_new: take(&mut op.only_existing),
        skips_raised: only_new || only_lower,
        skips_lowered: only_new || only_raise,
        skips_unchanged: only_new || only_raise || only_lower,
    }
}

fn take_range(op: &mut kv::MemberOp) -> Result<MemberRange, ApiError> {
    fn bound<T>(value: Option<T>, is_excluded: bool) -> Bound<T> {
        value.map_or(
            Bound::Unbounded,
            if is_excluded {
                Bound::Excluded
            } else {
                Bound::Included
            },
        )
    }
    let range = op.range.take().unwrap_or_default();
    let has_ranks = range.start.or(range.stop).is_some();
    let has_scores = range.min_score.or(range.max_score).is_some();
    let has_members = range.min_member.is_some() || range.max_member.is_some();
    let bounds = match (has_ranks, has_scores, has_members) {
        (_, false, false) if !range.excludes_min && !range.excludes_max => {
            RangeBounds::Rank(range.start.unwrap_or(0), range.stop.unwrap_or(-1))
        }
        (false, true, false) => {
            let [min, max] = [range.min_score, range.max_score]
                .map(|score| score.map(score_from_wire).transpose());
            RangeBounds::Score(
                bound(min?, range.excludes_min),
                bound(max?, range.excludes_max),
            )
        }
        (false, false, true) => RangeBounds::Member(
            bound(range.min_member, range.excludes_min),
            bound(range.max_member, range.excludes_max),
        ),
        _ => {
            return Err(invalid(
                "a range has bounds of one kind only: inclusive ranks, scores or members",
            ));
        }
    };
    Ok(MemberRange {
        bounds,
        is_reversed: take(&mut op.from_back),
        offset: range.offset,
        limit: range.limit.unwrap_or(u64::MAX),
    })
}

fn member_to_wire(member: &Member) -> kv::Member {
    kv::Member {
        value: member.value.clone(),
        score: member.score.get(),
    }
}

/// Converts a result. `digest` covers the earlier results of the request, and is extended by this one.
pub fn result_to_wire(result: &MemberResult, digest: &mut u128) -> kv::MemberResult {
    *digest = results_digest(*digest, result);
    kv::MemberResult {
        count: result.count,
        members: result.members.iter().map(member_to_wire).collect(),
        size: result.size,
        failure: result
            .failure
            .map_or("", |failure| Error::from(failure).reason())
            .to_owned(),
        digest: Bytes::copy_from_slice(&digest.to_be_bytes()),
    }
}

pub(crate) fn results_to_wire(results: &[MemberResult]) -> Vec<kv::MemberResult> {
    let mut digest = 0;
    results
        .iter()
        .map(|result| result_to_wire(result, &mut digest))
        .collect()
}

/// Converts `content`, if it is a set, a sorted set or a list.
pub(super) fn collection_to_wire(content: &Content) -> Option<kv::Collection> {
    let map = content.map()?;
    let (kind, size) = map.member_count()?;

    let mut members = map.members();
    if kind == CollectionKind::SortedSet {
        members.sort_by_cached_key(StoredMember::content_order);
    }

    Some(kv::Collection {
        r#type: kind_to_wire(kind).into(),
        members: members
            .iter()
            .map(|member| member_to_wire(&member.to_member()))
            .collect(),
        size,
        next: map.extent().and_then(|extent| extent.next.clone()),
        hidden: map
            .extent()
            .map_or(map.fields().len() as u64, |extent| extent.fields)
            .saturating_sub(size),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_without_bounds_selects_all_members() {
        let op = op_from_wire(kv::MemberOp::new(kv::CollectionType::List, Action::Read)).unwrap();
        assert_eq!(op.action, MemberAction::Read(MemberRange::ranks(0, -1)));
    }

    #[test]
    fn ambiguous_operations_are_rejected() {
        let op = |action| kv::MemberOp::new(kv::CollectionType::SortedSet, action);
        let member = |score| {
            vec![kv::Member {
                value: "m".into(),
                score,
            }]
        };
        for bad in [
            kv::MemberOp::default(),
            op(Action::Unspecified),
            op(Action::Rank),
            kv::MemberOp {
                count: 3,
                ..op(Action::Read)
            },
            kv::MemberOp {
                members: member(f64::NAN),
                ..op(Action::Add)
            },
            kv::MemberOp {
                members: member(1.0),
                ..op(Action::Remove)
            },
            op(Action::Read).with_range(kv::MemberRange {
                min_score: Some(1.0),
                ..kv::MemberRange::ranks(0, 1)
            }),
            op(Action::Trim).with_range(kv::MemberRange {
                limit: Some(1),
                ..kv::MemberRange::ranks(0, 1)
            }),
        ] {
            assert!(op_from_wire(bad.clone()).is_err(), "{bad:?}");
        }
    }
}
