//! Divides a core's disk budget for catching up among its groups.
//!
//! A group uses the budget for Raft log entries that a member lacks, and for writes that another zone
//! lacks. Usually only a few groups are busy, so any one of them may use all of it.

use super::groups::Groups;
use crate::consensus::Group;
use crate::ids::GroupId;
use crate::node_context::NodeContext;
use crate::replication::history_retention;

/// Returns the disk space that each group may currently use for members and zones that are behind.
/// A group that uses any stays awake.
pub(crate) fn bytes_per_group(groups: &Groups, awake: &[GroupId], node: &NodeContext) -> u64 {
    if node.is_short_of_space() {
        return 0;
    }

    let usages = groups
        .select(awake)
        .map(|replica| used_bytes(&replica.group, node));
    fair_share(node.config.bounds.catch_up_bytes, usages)
}

/// Returns the part of the budget that a group uses.
pub(super) fn used_bytes(group: &Group, node: &NodeContext) -> u64 {
    let outbox_bytes = group.shard().map_or(0, |shard| shard.meta().outbox_bytes);
    let mut outbox_excess = outbox_bytes.saturating_sub(node.config.bounds.outbox_bytes_max);
    if outbox_excess > 0 {
        let history_bytes =
            history_retention::share_bytes(&node.catalog, &node.config, group.id.keyspace);
        outbox_excess = outbox_excess.saturating_sub(history_bytes);
    }
    outbox_excess.saturating_add(group.log().spilled_bytes())
}

/// Returns the whole `budget` while the `usages` fit into it, and otherwise an equal share for each
/// group that uses any.
fn fair_share(budget: u64, usages: impl Iterator<Item = u64>) -> u64 {
    let (mut total, mut users) = (0_u64, 0_u64);
    for usage in usages.filter(|usage| *usage > 0) {
        total = total.saturating_add(usage);
        users += 1;
    }

    if total <= budget {
        budget
    } else {
        budget / users.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_divided_only_once_it_is_exceeded() {
        let share = |usages: &[u64]| fair_share(90, usages.iter().copied());
        assert_eq!(share(&[]), 90);
        assert_eq!(share(&[80, 10, 0]), 90);
        assert_eq!(share(&[80, 10, 0, 1]), 30);
    }
}
