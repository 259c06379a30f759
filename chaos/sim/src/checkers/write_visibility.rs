//! Computes which earlier writes a counter or map update had seen when it was applied, as a lower
//! and an upper bound.
//!
//! An update had certainly seen the writes that its Raft group had applied by then. At most, it had
//! seen the writes that had taken effect anywhere. The writes in between are uncertain, because
//! anti-entropy may have merged key states.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::ids::GroupId;

/// A set of client operations, identified by their op ids.
type OpIdSet = BTreeSet<u128>;

/// Tracks where and in which order operations took effect, to determine which of them each
/// operation had certainly or possibly seen.
#[derive(Debug, Default)]
pub(super) struct WriteVisibility {
    /// The operations that each group has applied.
    applied: BTreeMap<GroupId, OpIdSet>,
    /// The position of each operation in the order in which operations first took effect anywhere.
    order: BTreeMap<u128, usize>,
    certainly_seen: BTreeMap<u128, OpIdSet>,
    /// For each operation that ran a second time, the number of operations that had taken effect by
    /// then.
    reruns: BTreeMap<u128, usize>,
}

impl WriteVisibility {
    /// Records that a replica of `group` has applied the operation `id`. `replaces` indicates that
    /// the operation replaces the writes that it has seen, so that those must be recorded.
    pub(super) fn record_effect(&mut self, group: GroupId, id: u128, replaces: bool) {
        let (applied, next) = (self.applied.entry(group).or_default(), self.order.len());
        if *self.order.entry(id).or_insert(next) == next && replaces {
            self.certainly_seen.insert(id, applied.clone());
        }
        applied.insert(id);
    }

    /// Records that an operation has run again. It may have seen everything that has taken effect
    /// so far.
    pub(super) fn record_rerun(&mut self, id: u128) {
        self.reruns.insert(id, self.order.len());
    }

    pub(super) fn took_effect(&self, id: u128) -> bool {
        self.order.contains_key(&id)
    }

    pub(super) fn has_certainly_seen(&self, later: u128, id: u128) -> bool {
        self.certainly_seen
            .get(&later)
            .is_some_and(|seen| seen.contains(&id))
    }

    pub(super) fn may_have_seen(&self, later: u128, id: u128) -> bool {
        let positions = self
            .order
            .get(&id)
            .zip(self.reruns.get(&later).or(self.order.get(&later)));
        positions.is_some_and(|(earlier, later)| earlier < later)
    }
}
