//! A simulated operator who replaces all disks one after another, each as soon as the cluster
//! reports that every replica of every shard is complete.
//!
//! The operator relies only on the check that `kv node settle` uses
//! (`meridian_core::api::replica_health`). If any data is lost, that check has violated its
//! guarantee.

use std::collections::BTreeMap;

use meridian_core::api::replica_health::{ReplicaHealth, is_fully_replicated};
use meridian_core::ids::NodeId;

use super::World;
use super::event::Event;
use crate::nemesis::FaultKind;
use crate::operator_plan::OperatorAction;
use crate::rng::{MS, RandomDraws};

impl World {
    /// Replaces the next disk if the cluster reports that this is safe, and schedules the next
    /// check.
    pub(super) fn replace_disk(&mut self) {
        let Some(interval_ns) = self.scenario.disk_poll_ns else {
            return;
        };
        let action = OperatorAction::ReplaceDisk;
        self.queue
            .after(interval_ns, Event::Operate { action, attempt: 0 });
        let node = self.next_disk();
        if !self.is_fully_replicated() || !self.can_members_lose_disk(node) {
            return;
        }
        *self.stats.faults.entry(FaultKind::Wipe).or_default() += 1;
        let down_ns = self.rng.between(20, 2_000) * MS;
        self.wipe(node, down_ns);
    }

    /// Returns the next node whose disk is to be replaced, in round-robin order.
    fn next_disk(&self) -> usize {
        let after = self.wiped.last().map_or(0, |last| last + 1);
        let count = self.nodes.len();
        let mut candidates = (0..count).map(|offset| (after + offset) % count);
        candidates.find(|node| self.is_member(*node)).unwrap_or(0)
    }

    /// Returns whether the health reports of all nodes together show that every replica is
    /// complete.
    pub(super) fn is_fully_replicated(&self) -> bool {
        let machines = (0..self.nodes.len()).filter(|node| self.is_member(*node));
        let machines: Vec<_> = machines.filter_map(|node| self.nodes.get(node)).collect();
        let newest = self.newest_running_catalog();
        let reports = machines
            .iter()
            .filter_map(|machine| Some((machine.id, machine.replica_health()?)));
        let reports: BTreeMap<NodeId, ReplicaHealth> = reports.collect();
        newest.revision > 0 && is_fully_replicated(&newest, &reports)
    }
}
