//! Versions that a restore brings: they enter as another zone's effects do.

use super::Replicator;
use super::receiver::Delivery;
use crate::api::backup::{Received, Restored};
use crate::catalog::conflicts::Conflicts;
use crate::consensus::Proposer;
use crate::log::command::Op;

impl Replicator {
    /// Lets versions enter as far as they continue what is here, and tells how far that is. Whoever sends them goes on from there.
    ///
    /// Until writers are shown of conflicts what they should be, the floor of op ids counts as 0: so the keyspace does not serve before.
    pub(crate) fn restore(
        &mut self,
        proposer: &mut Proposer<'_>,
        restored: Restored,
        shows: Conflicts,
    ) -> Received {
        let Some(meta) = proposer.shard().map(crate::shard::Shard::meta) else {
            return Received::default();
        };
        let (floor_ms, is_ready) = (meta.op_floor_ms, meta.shows == shows);
        let received = Received {
            through: meta.received.get(restored.incarnation),
            op_floor_ms: if is_ready { floor_ms } else { 0 },
        };
        if restored.op_floor_ms > floor_ms {
            proposer.enqueue(Op::EvictOpIds {
                through_index: 0,
                floor_ms: restored.op_floor_ms,
            });
        }
        self.receiver.merge_new(
            proposer,
            Delivery {
                incarnation: restored.incarnation,
                first: restored.first,
                effects: restored.effects,
            },
        );
        received
    }
}
