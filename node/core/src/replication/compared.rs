//! Records the peers with which a leader has completed an anti-entropy round. The record is
//! volatile, so a new leader repeats the rounds.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::ids::Side;

/// For each peer, the catalog revision at which the last completed round with it started.
#[derive(Default)]
pub(super) struct Compared {
    done: BTreeMap<Side, u64>,
    /// The catalog revision at which the current round started.
    began_at: u64,
}

impl Compared {
    pub(super) const fn begins(&mut self, catalog: &Catalog) {
        self.began_at = catalog.revision;
    }

    pub(super) fn ends(&mut self, side: Side) {
        self.done.insert(side, self.began_at);
    }

    /// Returns whether a round with `side` has completed that started at catalog revision `since`
    /// or later.
    pub(super) fn has_compared(&self, side: Side, since: u64) -> bool {
        let began = self.done.get(&side);
        began.is_some_and(|began| *began >= since)
    }
}
