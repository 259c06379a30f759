//! A simulated operator who replaces all disks one after another, each as soon as the cluster
//! reports that every replica of every shard is complete.
//!
//! The operator relies only on the check that `kv node settle` uses
//! (`meridian_core::api::replica_health`). If any data is lost, that check has violated its
//! guarantee.

use crate::cluster::Cluster;
use crate::nemesis::FaultKind;
use crate::operator_plan::FIRST_ACTION_NS;
use crate::rng::{MS, RandomDraws};
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

pub(in crate::workloads) struct DiskReplacement;

impl Workload for DiskReplacement {
    fn start(&mut self, port: &mut Port<'_>) {
        if port.cluster.scenario.script.is_empty() {
            port.wake_after(FIRST_ACTION_NS, 0);
        }
    }

    /// Replaces the next disk if the cluster reports that this is safe, and schedules the next check.
    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        let Some(interval_ns) = port
            .cluster
            .scenario
            .disk_poll_ns
            .filter(|_| !port.cluster.is_healing)
        else {
            return Ok(());
        };
        port.wake_after(interval_ns, 0);

        let node = next_disk(port.cluster);
        if !port.cluster.nodes.is_fully_replicated()
            || !port.cluster.loss_budget().can_members_lose_disk(node)
        {
            return Ok(());
        }
        *port
            .cluster
            .stats
            .faults
            .entry(FaultKind::Wipe)
            .or_default() += 1;
        let down_ns = port.cluster.rng.between(20, 2_000) * MS;
        port.cluster.wipe(node, down_ns);
        Ok(())
    }
}

/// Returns the next node whose disk is to be replaced, in round-robin order.
fn next_disk(cluster: &Cluster) -> usize {
    let after = cluster.losses.wiped.last().map_or(0, |last| last + 1);
    let count = cluster.nodes.len();
    let mut candidates = (0..count).map(|offset| (after + offset) % count);
    candidates
        .find(|node| cluster.nodes.is_member(*node))
        .unwrap_or(0)
}
