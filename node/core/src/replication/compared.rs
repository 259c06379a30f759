//! With which groups of its shard a leader has compared. Volatile: another leader compares anew.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::ids::Side;

/// By which revision of the catalog each comparison began.
#[derive(Default)]
pub(super) struct Compared {
    done: BTreeMap<Side, u64>,
    /// That of the one under way.
    began_at: u64,
}

impl Compared {
    pub(super) const fn begins(&mut self, catalog: &Catalog) {
        self.began_at = catalog.revision;
    }

    pub(super) fn ends(&mut self, side: Side) {
        self.done.insert(side, self.began_at);
    }

    /// Whether this group has compared with another one, and began with that no sooner than at a revision of the catalog.
    pub(super) fn has_compared(&self, side: Side, since: u64) -> bool {
        let began = self.done.get(&side);
        began.is_some_and(|began| *began >= since)
    }
}
