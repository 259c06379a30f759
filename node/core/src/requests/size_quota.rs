//! Rejects the client writes that would add to a keyspace that has reached its size quota.
//!
//! The leader checks a write before it proposes it. Replication, repair, alters and restores take other
//! paths, so zones converge whatever the quota.

use bytes::Bytes;
use meridian_causal::{Content, Sibling, SiblingSet};

use crate::api::write::WriteIntent;
use crate::error::Error;
use crate::ids::GroupId;
use crate::node_context::NodeContext;
use crate::shard::records::versions;

/// Checks one write. A key of another shard passes, because that shard checks its own part of a transaction.
pub(super) fn check(
    node: &NodeContext,
    group: GroupId,
    key: &Bytes,
    content: &Content,
    intent: &WriteIntent,
) -> Result<(), Error> {
    let Some(exceeded) = exceeded_quota(node, group) else {
        return Ok(());
    };
    let is_own_key = node.sharding(group.keyspace).shard_of(key) == group.shard;
    if !is_own_key || never_grows(content, intent) {
        return Ok(());
    }

    let stored = versions::load_tolerant(&*node.engine, group.into(), key)?;
    if fits_in_place(&stored, content, intent) {
        Ok(())
    } else {
        Err(exceeded)
    }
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

fn never_grows(content: &Content, intent: &WriteIntent) -> bool {
    let is_shorter_swap = matches!((content, intent), (Content::Value(new), WriteIntent::IfValue(old)) if new.len() <= old.len());
    let only_sets_ttl = *content == Content::SetExpiry
        || content
            .fields()
            .is_some_and(|change| change.fields.is_empty());
    content.is_delete_only() || only_sets_ttl || is_shorter_swap
}

/// Returns whether a write changes an existing counter, or replaces values that are at least as large.
fn fits_in_place(stored: &SiblingSet, content: &Content, intent: &WriteIntent) -> bool {
    let Content::Value(value) = content else {
        return matches!(content, Content::Add(_) | Content::AddAndExpire(_)) && stored.has_live();
    };

    let is_replaced = |sibling: &&Sibling| match intent {
        WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
            context.covers(sibling.dot)
        }
        WriteIntent::Overwrite => true,
        WriteIntent::Blind => stored.siblings().len() == 1,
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
