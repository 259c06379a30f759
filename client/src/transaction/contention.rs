//! What the attempts of one transaction share: its op id, and its turns at the keys for which it has lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::read_set::ReadSet;
use super::write_set::WriteSet;
use crate::keys::reservation::Reservation;
use crate::values::tokens_and_op_ids::OpId;

/// The most keys that an attempt reserves. It holds each while it waits for the next.
const RESERVED_KEYS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Contention {
    pub(super) op_id: Option<OpId>,
    /// The keys that this attempt reads with a reservation.
    pub(super) keys: BTreeSet<Bytes>,
    pub(super) turns: BTreeMap<Bytes, Reservation>,
}

impl Contention {
    /// Returns the state for the attempt after one that has lost. The keys that it has read and written are the likely
    /// cause. If it has none, any key may be: a commit on several shards also loses to the lock on a key that it only writes.
    pub(super) fn after_loss(&self, reads: &ReadSet, writes: &WriteSet) -> Self {
        let has_updates = reads.keys().any(|key| writes.contains(key));
        let keys = reads
            .keys()
            .filter(|key| !has_updates || writes.contains(key))
            .chain(writes.keys().filter(|_| !has_updates));
        Self {
            op_id: self.op_id,
            keys: keys.take(RESERVED_KEYS_MAX).cloned().collect(),
            turns: BTreeMap::new(),
        }
    }

    /// Returns the keys that the attempt writes without having taken its turn.
    pub(super) fn unreserved(&self, writes: &WriteSet) -> Vec<Bytes> {
        self.keys
            .iter()
            .filter(|key| writes.contains(key))
            .cloned()
            .collect()
    }

    /// Ends all turns. Those of a commit that is sent end at the leader.
    pub(super) fn end_turns(&mut self, is_commit_sent: bool) {
        let turns = std::mem::take(&mut self.turns).into_values();
        turns
            .filter(|_| is_commit_sent)
            .for_each(Reservation::mark_used);
    }
}
