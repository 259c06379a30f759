//! Rejects operations that are invalid for any collection.

use meridian_causal::{CollectionKind, Content, MemberAction, MemberOp, Score};

use crate::api::write::WriteIntent;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{
    MAP_UPDATE_BYTES_MAX, MAP_UPDATE_FIELDS_MAX, MEMBER_OPERATIONS_MAX, SMALL_UPDATE_FIELDS_MAX,
    VALUE_SIZE_BYTES_MAX,
};

/// Checks the operations of one read, write or comparison.
pub fn check_ops(ops: &[MemberOp]) -> Result<(), Error> {
    let longest = ops
        .iter()
        .flat_map(MemberOp::named_members)
        .map(bytes::Bytes::len)
        .max();
    let limits = [
        (
            "the number of operations on one collection",
            ops.len(),
            MEMBER_OPERATIONS_MAX,
        ),
        (
            "the size of a member in bytes",
            longest.unwrap_or(0),
            VALUE_SIZE_BYTES_MAX,
        ),
        (
            "the size in bytes of the operations on one collection",
            ops.iter().map(MemberOp::size_bytes).sum(),
            MAP_UPDATE_BYTES_MAX,
        ),
    ];
    if let Some((what, found, limit)) = limits.into_iter().find(|(_, found, limit)| found > limit) {
        return Err(Error::too_large(what, found, limit));
    }
    let has_stray_score = |op: &MemberOp| {
        op.kind == CollectionKind::Set
            && matches!(&op.action, MemberAction::Add { members, .. } if members.iter().any(|member| member.score != Score::ZERO))
    };
    let message = match ops
        .iter()
        .find(|op| !op.is_supported() || has_stray_score(op))
    {
        Some(op) => format!(
            "a {} does not support one of the requested operations",
            op.kind.name()
        ),
        None if ops.is_empty() => {
            "a request for a collection must have at least one operation".to_owned()
        }
        None => return Ok(()),
    };
    Err(Error::InvalidArgument { message })
}

/// Checks a write, if it changes members.
pub fn check_change(content: &Content, intent: &WriteIntent) -> Result<(), Error> {
    let Some(change) = content.members() else {
        return Ok(());
    };
    if matches!(intent, WriteIntent::IfValue(_))
        || matches!(intent, WriteIntent::Context(context) if !context.is_empty())
    {
        let message = "a change of members keeps all of them or replaces all of them, so it takes no expected value, and a context only as a condition".to_owned();
        return Err(Error::InvalidArgument { message });
    }
    check_ops(&change.ops)
}

/// Fails if one write cannot change this many fields or members in a log at `level`.
pub(crate) fn check_changed(count: usize, level: FeatureLevel) -> Result<(), Error> {
    let limit = if level >= FeatureLevel::LARGE_WRITES {
        MAP_UPDATE_FIELDS_MAX
    } else {
        SMALL_UPDATE_FIELDS_MAX
    };
    if count > limit {
        let what = "the number of members that one write changes";
        return Err(Error::too_large(what, count, limit));
    }
    Ok(())
}
