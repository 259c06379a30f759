//! What a write had seen of other writes: surely what the group that made it had applied by then, and at most what had taken effect
//! anywhere. Between the two, key states may have been joined.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::ids::GroupId;

/// Operations, by their ids.
type Ids = BTreeSet<u128>;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Sight {
    /// Which have taken effect where, by the group that applied them.
    applied: BTreeMap<GroupId, Ids>,
    /// In the order in which they first took effect anywhere.
    order: BTreeMap<u128, usize>,
    surely: BTreeMap<u128, Ids>,
    /// For operations that ran a second time: how many operations had taken effect by then.
    reruns: BTreeMap<u128, usize>,
}

impl Sight {
    /// A replica of a group has applied the effect of an operation. `replaces`: what it has seen matters.
    pub(super) fn effect(&mut self, group: GroupId, id: u128, replaces: bool) {
        let (applied, next) = (self.applied.entry(group).or_default(), self.order.len());
        if *self.order.entry(id).or_insert(next) == next && replaces {
            self.surely.insert(id, applied.clone());
        }
        applied.insert(id);
    }

    /// Records that an operation has run again. It may have seen everything that has taken effect so far.
    pub(super) fn rerun(&mut self, id: u128) {
        self.reruns.insert(id, self.order.len());
    }

    pub(super) fn took_effect(&self, id: u128) -> bool {
        self.order.contains_key(&id)
    }

    pub(super) fn has_surely_seen(&self, later: u128, id: u128) -> bool {
        self.surely
            .get(&later)
            .is_some_and(|seen| seen.contains(&id))
    }

    pub(super) fn may_have_seen(&self, later: u128, id: u128) -> bool {
        let places = self
            .order
            .get(&id)
            .zip(self.reruns.get(&later).or(self.order.get(&later)));
        places.is_some_and(|(earlier, later)| earlier < later)
    }
}
