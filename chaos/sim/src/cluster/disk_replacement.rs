//! A simulated operator who replaces all disks one after another, each as soon as the cluster
//! reports that every replica of every shard is complete.
//!
//! The operator relies only on the check that `kv node settle` uses
//! (`meridian_core::api::replica_health`). If any data is lost, that check has violated its
//! guarantee.

use super::Cluster;
use super::event::Event;
use crate::nemesis::FaultKind;
use crate::operator_plan::OperatorAction;
use crate::rng::{MS, RandomDraws};

impl Cluster {
    /// Replaces the next disk if the cluster reports that this is safe, and schedules the next
    /// check.
    pub(crate) fn replace_disk(&mut self) {
        let Some(interval_ns) = self.scenario.disk_poll_ns else {
            return;
        };
        let action = OperatorAction::ReplaceDisk;
        self.queue
            .after(interval_ns, Event::Operate { action, attempt: 0 });
        let node = self.next_disk();
        if !self.nodes.is_fully_replicated() || !self.loss_budget().can_members_lose_disk(node) {
            return;
        }
        *self.stats.faults.entry(FaultKind::Wipe).or_default() += 1;
        let down_ns = self.rng.between(20, 2_000) * MS;
        self.wipe(node, down_ns);
    }

    /// Returns the next node whose disk is to be replaced, in round-robin order.
    fn next_disk(&self) -> usize {
        let after = self.losses.wiped.last().map_or(0, |last| last + 1);
        let count = self.nodes.len();
        let mut candidates = (0..count).map(|offset| (after + offset) % count);
        candidates
            .find(|node| self.nodes.is_member(*node))
            .unwrap_or(0)
    }
}
