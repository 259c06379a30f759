//! Rejects the client writes that would add to a keyspace that has reached its size quota.
//!
//! The leader measures the net effect of a write or a transaction before it proposes it (`api::growth`). The
//! coordinator of a transaction over several shards first adds up the effects of its parts. Replication, repair, alters and restores take other
//! paths, so zones converge whatever the quota.

use meridian_causal::{Content, Sibling, SiblingSet};

use crate::api::growth::{Growth, PartGrowth};
use crate::api::request::Write;
use crate::api::transaction::{TransactionAction, TransactionPart};
use crate::api::write::WriteIntent;
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::GroupId;
use crate::node_context::NodeContext;
use crate::shard::records::versions;

pub(super) fn check_write(group: &Group, node: &NodeContext, write: &Write) -> Result<(), Error> {
    if exceeded_quota(node, group.id).is_none() {
        return Ok(());
    }

    let action = TransactionAction::Write {
        key: write.key.clone(),
        content: write.content.clone(),
        intent: write.intent.clone(),
        expires_at_ms: write.expires_at_ms,
    };
    let part = TransactionPart {
        then: vec![action],
        ..TransactionPart::default()
    };
    check_part(group, node, &part)
}

/// Checks one shard's part of a transaction as if there were no other.
pub(crate) fn check_part(
    group: &Group,
    node: &NodeContext,
    part: &TransactionPart,
) -> Result<(), Error> {
    if exceeded_quota(node, group.id).is_none()
        || (is_exempt(node, group.id, &part.then)? && is_exempt(node, group.id, &part.otherwise)?)
    {
        return Ok(());
    }
    judge(
        node,
        group.id,
        measure(group, node, part)?,
        part.otherwise.is_empty(),
    )
}

/// Returns whether the coordinator must measure the `parts` of a transaction before it prepares them.
pub(crate) fn needs_measuring<'a>(
    node: &NodeContext,
    anchor: GroupId,
    parts: impl Iterator<Item = &'a TransactionPart>,
) -> bool {
    let mut actions = parts.flat_map(|part| part.then.iter().chain(&part.otherwise));
    exceeded_quota(node, anchor).is_some() && !actions.all(never_grows)
}

/// Returns the effect that `part` would have on the state that the group has applied.
pub(crate) fn measure(
    group: &Group,
    node: &NodeContext,
    part: &TransactionPart,
) -> Result<PartGrowth, Error> {
    let shard = group.shard().ok_or(Error::NotLeader { leader: None })?;
    let mut growth = shard.measure_part(&*node.engine, part, node.agreed_time_ms())?;

    for (measured, branch) in growth
        .branches
        .iter_mut()
        .zip([&part.then, &part.otherwise])
    {
        if measured.is_none_or(Growth::adds_data) && is_exempt(node, group.id, branch)? {
            *measured = Some(Growth::default());
        }
    }
    Ok(growth)
}

/// Rejects a transaction with this `growth` if it adds data. `must_hold` is set if it has no `otherwise` branch.
pub(crate) fn judge(
    node: &NodeContext,
    group: GroupId,
    growth: PartGrowth,
    must_hold: bool,
) -> Result<(), Error> {
    let Some(exceeded) = exceeded_quota(node, group).filter(|_| growth.may_add_data()) else {
        return Ok(());
    };
    if growth.holds || !must_hold {
        return Err(exceeded);
    }

    // A move seems to add data if another client has taken its source. Its next attempt reads again.
    Err(Error::Conflict {
        what: "a key or range that the transaction read or compared has changed".to_owned(),
    })
}

/// Returns whether every write of `branch` is admitted without being measured.
fn is_exempt(
    node: &NodeContext,
    group: GroupId,
    branch: &[TransactionAction],
) -> Result<bool, Error> {
    for action in branch.iter().filter(|action| !never_grows(action)) {
        if let TransactionAction::Write {
            key,
            content,
            intent,
            ..
        } = action
        {
            let stored = versions::load_tolerant(&*node.engine, group.into(), key)?;
            if !fits_in_place(&stored, content, intent) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn exceeded_quota(node: &NodeContext, group: GroupId) -> Option<Error> {
    if node.keyspace_bytes.is_empty() {
        return None;
    }

    let keyspace = node.catalog.keyspaces.get(&group.keyspace)?;
    let bytes = *node.keyspace_bytes.get(&keyspace.lineage)?;
    let max_bytes = node.catalog.max_bytes(keyspace)?;
    (bytes >= max_bytes).then(|| Error::QuotaExceeded {
        keyspace: keyspace.name.clone(),
        bytes,
        max_bytes,
    })
}

fn never_grows(action: &TransactionAction) -> bool {
    let TransactionAction::Write {
        content, intent, ..
    } = action
    else {
        return true;
    };
    let is_shorter_swap = matches!((content.put_value(), intent), (Some(new), WriteIntent::IfValue(old)) if new.len() <= old.len());
    let only_sets_ttl = *content == Content::SetExpiry
        || content
            .fields()
            .is_some_and(|change| change.fields.is_empty());
    content.is_delete_only() || only_sets_ttl || is_shorter_swap
}

/// Returns whether a write changes an existing counter, or replaces values that are at least as large.
fn fits_in_place(stored: &SiblingSet, content: &Content, intent: &WriteIntent) -> bool {
    let Some(value) = content.put_value() else {
        return matches!(content, Content::Add(_) | Content::AddAndExpire(_)) && stored.has_live();
    };

    let is_replaced = |sibling: &&Sibling| match intent {
        WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
            context.covers(sibling.dot)
        }
        WriteIntent::Overwrite | WriteIntent::OverwriteAfter(_) => true,
        WriteIntent::Blind | WriteIntent::BlindAfter(_) | WriteIntent::IfWithin(_) => {
            stored.siblings().len() == 1
        }
        WriteIntent::IfAbsent | WriteIntent::IfValue(_) => false,
    };
    let live = stored.siblings().iter().filter(|sibling| sibling.is_live());
    let sizes = live
        .filter(is_replaced)
        .map(|sibling| sibling.content.size_bytes());
    sizes
        .reduce(|sum, size| sum + size)
        .is_some_and(|freed| value.len() <= freed)
}
