//! A fault that wipes the only disk of a zone, after other zones have received its data.
//!
//! Before the wipe, the zone's responses to clients are dropped briefly, and then their requests
//! are dropped. Clients therefore retry writes on the new disk that they had already sent to the
//! old one.
//!
//! The fault inspects the disks to verify that other zones have the data. Without this, the zone's
//! most recent acknowledged writes would be lost with the disk, which is permitted. A cluster that
//! still has nodes of the previous release would apply the retried operations twice, so it is
//! exempt from the fault.

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::store::keys::{ShardMetaKey, ShardPrefix};
use meridian_core::store::meta::ShardMeta;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use crate::nemesis::FaultKind;
use crate::rng::MS;

/// How long a zone's responses to clients are dropped before its only disk is wiped.
const DROP_RESPONSES_NS: u64 = 300 * MS;

/// Maximum time for which client requests to a zone are dropped while waiting for other zones to
/// receive its data, so that its only disk can be wiped. The disks are checked every `POLL_NS`.
const DROP_REQUESTS_NS: u64 = 2_500 * MS;
const POLL_NS: u64 = 100 * MS;

impl Cluster {
    /// Schedules the loss of a zone's only disk, if the scenario includes that fault.
    pub(crate) fn schedule_zone_disk_loss(&mut self) {
        if let Some((node, at)) = self.scenario.sole_disk_loss {
            let step = FaultStep::LoseOnlyDisk {
                node,
                deadline: None,
            };
            self.queue.at(at, Event::Fault(step));
        }
    }

    /// Wipes `node`'s disk, the only one in its zone, if other zones have all of its data.
    /// Otherwise, schedules another check until `deadline`.
    ///
    /// The first call has no `deadline`, and only starts to drop the node's responses to clients.
    pub(crate) fn lose_only_disk(&mut self, node: usize, deadline: Option<u64>) {
        let now = self.queue.now();
        if self.is_healing || deadline.is_some_and(|deadline| now >= deadline) {
            return;
        }
        let is_up = self.nodes.is_up(node);
        let (delay_ns, deadline) = match deadline {
            None => {
                self.block_responses(node, now + DROP_RESPONSES_NS);
                (
                    DROP_RESPONSES_NS,
                    now + DROP_RESPONSES_NS + DROP_REQUESTS_NS,
                )
            }
            Some(_)
                if self.is_dropping_requests(node)
                    && is_up
                    && self.is_replicated_elsewhere(node) =>
            {
                *self.stats.faults.entry(FaultKind::WipeZone).or_default() += 1;
                self.remove_disk(node);
                return;
            }
            Some(deadline) => {
                self.block_requests(node, now + 2 * POLL_NS);
                (POLL_NS, deadline)
            }
        };
        let deadline = Some(deadline);
        let step = FaultStep::LoseOnlyDisk { node, deadline };
        self.queue.after(delay_ns, Event::Fault(step));
    }

    fn is_replicated_elsewhere(&self, node: usize) -> bool {
        let mut shards = (0..self.keyspace().shards()).map(ShardId);
        shards.all(|shard| {
            let own = self.shard_meta(node, shard);
            let mut others = (0..self.nodes.len()).filter(|other| *other != node);
            own.is_some_and(|own| {
                if own.feature_level < FeatureLevel::FLOOR {
                    return false;
                }
                let last_seq = own.received.get(own.incarnation);
                others.any(|other| {
                    let other = self.shard_meta(other, shard);
                    other.is_some_and(|other| other.received.get(own.incarnation) >= last_seq)
                })
            })
        })
    }

    fn shard_meta(&self, node: usize, shard: ShardId) -> Option<ShardMeta> {
        let prefix = ShardPrefix {
            keyspace: KeyspaceId::DEFAULT,
            shard,
        };
        let engine = self.nodes.get(node)?.disk.engine();
        ShardMetaKey::load_latest(&**engine, prefix).ok().flatten()
    }
}
