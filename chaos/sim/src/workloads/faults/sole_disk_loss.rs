//! A fault that wipes the only disk of a zone, after other zones have received its data. With the feature `rollbacks`, the
//! disk instead returns to its state at the start of the fault, so that its groups need new incarnations.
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

use crate::cluster::Cluster;
use crate::disk::DoomedTail;
use crate::nemesis::FaultKind;
use crate::node::SimNode;
use crate::rng::MS;
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// How long a zone's responses to clients are dropped before its only disk is wiped.
const DROP_RESPONSES_NS: u64 = 300 * MS;

/// Maximum time for which client requests to a zone are dropped while waiting for other zones to
/// receive its data, so that its only disk can be wiped. The disks are checked every `POLL_NS`.
const DROP_REQUESTS_NS: u64 = 2_500 * MS;
const POLL_NS: u64 = 100 * MS;

#[derive(Default)]
pub(in crate::workloads) struct SoleDiskLoss {
    /// The time by which other zones must have the node's data, or else the fault is abandoned.
    deadline: Option<u64>,
    /// The data that a rollback loses, and how many times the node had started when it began.
    tail: Option<(DoomedTail, u64)>,
}

impl SoleDiskLoss {
    /// Wipes `node`'s disk, the only one in its zone, if other zones have all of its data.
    /// Otherwise, schedules another check until `deadline`.
    ///
    /// The first call has no `deadline`, and only starts to drop the node's responses to clients.
    fn lose_only_disk(&mut self, port: &mut Port<'_>, node: usize) {
        let (now, deadline) = (port.now(), self.deadline);
        if port.cluster.is_healing || deadline.is_some_and(|deadline| now >= deadline) {
            return;
        }
        let is_up = port.cluster.nodes.is_up(node);
        let (delay_ns, deadline) = match deadline {
            None => {
                self.tail = begin_tail(port.cluster, node);
                port.cluster
                    .client_responses
                    .block(node, now + DROP_RESPONSES_NS);
                (
                    DROP_RESPONSES_NS,
                    now + DROP_RESPONSES_NS + DROP_REQUESTS_NS,
                )
            }
            Some(_)
                if port.cluster.client_requests.is_blocked(node, now)
                    && is_up
                    && is_replicated_elsewhere(port.cluster, node) =>
            {
                *port
                    .cluster
                    .stats
                    .faults
                    .entry(FaultKind::WipeZone)
                    .or_default() += 1;
                return self.strike(port.cluster, node);
            }
            Some(deadline) => {
                port.cluster.client_requests.block(node, now + 2 * POLL_NS);
                (POLL_NS, deadline)
            }
        };
        self.deadline = Some(deadline);
        port.wake_after(delay_ns, node);
    }

    fn strike(&mut self, cluster: &mut Cluster, node: usize) {
        let machine = cluster.nodes.get_mut(node);
        // A rollback past the collection of a value file would damage the only copy of its values.
        let rollback = self
            .tail
            .take()
            .zip(machine)
            .filter(|((tail, boot), machine)| {
                machine.boot == *boot && machine.disk.has_values_before(tail)
            });
        let Some(((tail, _), machine)) = rollback else {
            return cluster.remove_disk(node);
        };

        let zone = machine.zone;
        machine.disk.doom(tail);
        cluster.stats.tails_lost += 1;
        cluster.crash(node, 20 * MS);
        // The unconfirmed writes of the crash are in the lost tail, so the restart does not recover their entries.
        drop(cluster.nodes.get_mut(node).map(SimNode::take_recovered));
        cluster.losses.wiped.push(node);
        cluster.losses.node_with_lost_tail = Some(node);
        cluster.observer.record_rollback(node, zone);
    }
}

impl Workload for SoleDiskLoss {
    fn start(&mut self, port: &mut Port<'_>) {
        if let Some((node, at_ns)) = port.cluster.scenario.sole_disk_loss {
            port.wake_after(at_ns, node);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, node: usize) -> CheckerResult {
        self.lose_only_disk(port, node);
        Ok(())
    }
}

fn begin_tail(cluster: &Cluster, node: usize) -> Option<(DoomedTail, u64)> {
    // Below this level, a rolled-back group serves reads before it has caught up.
    let has_rollbacks = cluster.scenario.has_feature("rollbacks")
        && cluster.nodes.newest_catalog().level >= FeatureLevel::DISK_FAULTS;
    let machine = cluster
        .nodes
        .get(node)
        .filter(|machine| has_rollbacks && machine.is_up())?;
    Some((machine.disk.begin_tail(machine.id)?, machine.boot))
}

fn is_replicated_elsewhere(cluster: &Cluster, node: usize) -> bool {
    let mut shards = (0..cluster.keyspace().shards()).map(ShardId);
    shards.all(|shard| {
        let own = shard_meta(cluster, node, shard);
        let mut others = (0..cluster.nodes.len()).filter(|other| *other != node);
        own.is_some_and(|own| {
            if own.feature_level < FeatureLevel::FLOOR {
                return false;
            }
            let last_seq = own.received.get(own.incarnation);
            others.any(|other| {
                let other = shard_meta(cluster, other, shard);
                other.is_some_and(|other| other.received.get(own.incarnation) >= last_seq)
            })
        })
    })
}

fn shard_meta(cluster: &Cluster, node: usize, shard: ShardId) -> Option<ShardMeta> {
    let prefix = ShardPrefix {
        keyspace: KeyspaceId::DEFAULT,
        shard,
    };
    let engine = cluster.nodes.get(node)?.disk.engine();
    ShardMetaKey::load_latest(&**engine, prefix).ok().flatten()
}
