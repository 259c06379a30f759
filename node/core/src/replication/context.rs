//! The core's state that replication borrows for one call, and the messages that it receives and
//! sends.

use meridian_storage::Engine;
use rand::rngs::StdRng;

use crate::api::message::{PeerMessage, Replication};
use crate::api::output::Outputs;
use crate::catalog::Catalog;
use crate::config::CoreConfig;
use crate::ids::{GroupId, NodeId, Side};
use crate::time::Now;
use crate::time::stamps::Stamped;

/// What replication needs of the core around it.
pub(crate) struct ReplicationContext<'a> {
    pub(crate) now: Now,
    /// Most nodes have agreed on the wall clock of `now`.
    pub(crate) is_certain: bool,
    pub(crate) stamped: Stamped,
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) engine: &'a dyn Engine,
    pub(crate) rng: &'a mut StdRng,
    /// See [`Settled::through`](crate::shard::garbage::Settled).
    pub(crate) tombstones_through: u64,
    /// Views the core may still open, where a message asks for one.
    pub(crate) views_left: usize,
    /// Tombstones that may still be looked at in this tick.
    pub(crate) clears_left: usize,
    /// Where messages go.
    pub(crate) out: &'a mut Outputs,
}

/// A replication message as it came in.
pub(crate) struct Arrived {
    pub(crate) from: Side,
    pub(crate) reply_to: NodeId,
    pub(crate) body: Replication,
}

impl ReplicationContext<'_> {
    /// Sends `body` from the group `from` to a node of another zone's group.
    pub(super) fn send(&mut self, from: GroupId, to: Side, node: NodeId, body: Replication) {
        let message = PeerMessage::Replication {
            shard: from.shard,
            from: from.into(),
            to,
            reply_to: self.config.node,
            passed: false,
            body,
        };
        self.out.messages.push((node, message));
    }
}
