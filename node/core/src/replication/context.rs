//! The core's state that replication borrows for one call, and the messages that it receives and
//! sends.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_storage::Engine;
use rand::rngs::StdRng;

use crate::api::inputs_outputs::Outputs;
use crate::api::link_delays::LinkDelays;
use crate::api::message_relay::PeerRoutes;
use crate::api::peer_message::{PeerMessage, ReplicationMessage};
use crate::catalog::shard_split::KeyFilter;
use crate::catalog::{Catalog, GroupRecord};
use crate::config::CoreConfig;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::replication::work_share::WorkShare;
use crate::time::Now;
use crate::time::op_id_clock::OpIdClockReading;

/// The parts of the core that replication uses during one call.
pub(crate) struct ReplicationContext<'a> {
    pub(crate) now: Now,
    /// Whether a majority of the nodes has agreed on the wall-clock time in `now`.
    pub(crate) is_clock_certain: bool,
    pub(crate) stamped: OpIdClockReading,
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) routes: &'a PeerRoutes,
    pub(crate) link_delays: &'a LinkDelays,
    /// The nodes to which planned operations must not copy data.
    pub(crate) short_of_space: BTreeSet<NodeId>,
    pub(crate) engine: &'a dyn Engine,
    pub(crate) rng: &'a mut StdRng,
    /// The log index that every mirror of the shard has passed. Tombstones that were written later
    /// must be kept.
    pub(crate) tombstones_through: u64,
    /// The number of storage views that the core may still open for other zones' anti-entropy
    /// rounds.
    pub(crate) views_left: usize,
    /// The number of tombstones that may still be examined in this tick.
    pub(crate) cleanup_budget: usize,
    /// The disk space by which the outbox may exceed its limit.
    pub(crate) catch_up_bytes: u64,
    pub(crate) anti_entropy_share: WorkShare,
    /// The core's outputs, to which messages are added.
    pub(crate) out: &'a mut Outputs,
}

/// A received replication message, with its source and the node to reply to.
pub(crate) struct InboundMessage {
    pub(crate) from: ReplicationEndpoint,
    pub(crate) reply_to: NodeId,
    pub(crate) body: ReplicationMessage,
}

impl ReplicationContext<'_> {
    /// Returns how long the bulk messages from a peer are currently queued.
    pub(super) fn inbound_delay_ms(&self, from: ZoneId) -> u64 {
        if from == ZoneId::GLOBAL {
            self.link_delays.longest_ms()
        } else {
            self.link_delays.inbound_ms(from)
        }
    }

    /// Returns how long the bulk messages to `node` are currently queued.
    pub(super) fn outbound_delay_ms(&self, node: NodeId) -> u64 {
        self.catalog
            .nodes
            .get(&node)
            .map_or(0, |record| self.link_delays.outbound_ms(record.zone))
    }

    /// Returns whether no message reaches any replica of `peer`.
    pub(super) fn is_down(&self, peer: &GroupRecord) -> bool {
        let mut nodes = peer.voters.iter().map(|voter| voter.node());
        nodes.all(|node| self.routes.down.contains(&node))
    }

    /// Returns whether an alter or a restore must stop filling the group for lack of disk space.
    pub(super) fn is_filling_paused(&self, id: GroupId) -> bool {
        self.catalog.is_filling_paused(id, &self.short_of_space)
    }

    /// Returns whether this node's compactions are behind, or may be because the engine cannot tell.
    pub(super) fn is_compaction_behind(&mut self) -> bool {
        match self.engine.stats() {
            Ok(stats) => stats.is_compaction_behind,
            Err(error) => {
                self.out.report_read_error(&error.into());
                true
            }
        }
    }

    /// Returns the keys that the group `from` sends to its peer `to`.
    pub(super) fn key_filter(&self, from: GroupId, to: ReplicationEndpoint) -> KeyFilter {
        let children = self.catalog.sharding_of(to.keyspace);
        let mut children =
            children.filter(|_| self.catalog.is_split_of(to.keyspace, from.keyspace));
        if let Some(sharding) = &mut children {
            sharding.has_hash_tags &= !self.config.injected_bugs.split_ignores_tag.is_on();
        }
        children.map_or(KeyFilter::All, |sharding| KeyFilter::Child {
            shard: to.shard,
            sharding,
            ignores_subkeys: self.config.injected_bugs.split_fields_by_name.is_on(),
            ignores_transactions: self
                .config
                .injected_bugs
                .op_id_filter_drops_transactions
                .is_on(),
        })
    }

    /// Sends `body` from the group `from` to `node`, a node of the peer `to`.
    pub(super) fn send(
        &mut self,
        from: GroupId,
        to: ReplicationEndpoint,
        node: NodeId,
        body: ReplicationMessage,
    ) {
        let message = PeerMessage::Replication {
            from: from.into(),
            to,
            reply_to: self.config.node,
            forwarded: false,
            body,
        };
        self.out.messages.push((node, message));
    }
}
