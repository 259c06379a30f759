//! Decides when an outbox gives up on a zone that is behind.
//!
//! Such a zone needs anti-entropy, which reads the whole shard, and more writes accumulate during the
//! round. If they were dropped too, rounds would follow each other without end. A zone that is
//! receiving its backlog therefore keeps it for as long as the disk budget allows.

use super::ReplicationContext;
use crate::config::ConfigurableLimits;
use crate::consensus::Group;
use crate::ids::ReplicaId;
use crate::limits::OUTBOX_TIGHT_BYTES;

/// The zones whose backlog an outbox has no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutboxOverflow {
    None,
    /// The zones that are not connected.
    AbsentZones,
    AllZones,
}

impl OutboxOverflow {
    /// Compares the outbox of `group`, which has `bytes`, with its limits.
    pub(super) fn of(group: &Group, bytes: u64, context: &ReplicationContext<'_>) -> Self {
        let mut nodes = group.voters().map(ReplicaId::node);
        let has_space = !nodes.any(|node| context.short_of_space.contains(&node));
        let spare_bytes = has_space.then_some(context.catch_up_bytes);
        Self::for_size(bytes, &context.config.bounds, spare_bytes)
    }

    /// `spare_bytes` is the group's share of the disk budget, or `None` if a disk is short of space.
    fn for_size(bytes: u64, bounds: &ConfigurableLimits, spare_bytes: Option<u64>) -> Self {
        let mut limit = bounds.outbox_bytes_max;
        if bounds.is_outbox_elastic && spare_bytes.is_none() {
            limit = limit.min(OUTBOX_TIGHT_BYTES.max(bounds.watch_bytes.saturating_mul(2)));
        }

        if bytes > limit.saturating_add(spare_bytes.unwrap_or(0)) {
            Self::AllZones
        } else if bytes > limit && !bounds.is_outbox_elastic {
            Self::AbsentZones
        } else {
            Self::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OutboxOverflow::{AbsentZones, AllZones};
    use super::*;

    fn overflows(is_outbox_elastic: bool, spare_mib: Option<u64>) -> [OutboxOverflow; 3] {
        let bounds = ConfigurableLimits {
            is_outbox_elastic,
            ..ConfigurableLimits::default()
        };
        let spare_bytes = spare_mib.map(|mib| mib << 20);
        [100, 300, 400].map(|mib| OutboxOverflow::for_size(mib << 20, &bounds, spare_bytes))
    }

    #[test]
    fn configured_limit_is_exceeded_only_for_connected_zones() {
        let none = OutboxOverflow::None;
        assert_eq!(overflows(false, Some(100)), [none, AbsentZones, AllZones]);
        assert_eq!(overflows(false, None), [none, AllZones, AllZones]);
    }

    #[test]
    fn elastic_limit_grows_with_the_budget_and_shrinks_on_a_tight_disk() {
        let none = OutboxOverflow::None;
        assert_eq!(overflows(true, Some(100)), [none, none, AllZones]);
        assert_eq!(overflows(true, None), [AllZones; 3]);
    }
}
