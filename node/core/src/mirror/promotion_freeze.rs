//! Freezes a mirror that is being promoted to home zone: it accepts no more cuts, and reports to
//! the control group which one it serves.
//!
//! Invariant: the pointer (the record that names the served snapshot) does not move after the
//! zone's coordinator has sent that report. The report is sent only while no pointer write is
//! pending, and only by a core whose catalog contains the promotion. The same must hold for the
//! zone's other live nodes, because one of them may have coordinated too. A catalog is durable before
//! a core acts on it.

use meridian_causal::ZoneId;

use super::{DueControlReport, MirrorCoordinator, Mirrors};
use crate::catalog::{Catalog, GroupReport, PromotionPoint};
use crate::ids::{GroupId, KeyspaceId};
use crate::node_context::NodeContext;

/// Returns whether the mirror of `keyspace` in `zone` is being promoted to home zone, and therefore
/// accepts no more cuts.
pub(super) fn is_frozen(catalog: &Catalog, keyspace: KeyspaceId, zone: ZoneId) -> bool {
    let promotion = catalog
        .keyspaces
        .get(&keyspace)
        .and_then(|found| found.promotion());
    promotion.is_some_and(|promotion| promotion.zone == zone)
}

impl Mirrors {
    /// Stops snapshot transfers to the mirrors that this core coordinates and that are being
    /// promoted to home zone. Returns the due reports, which give the control group the snapshot
    /// that each mirror has stopped at.
    pub(super) fn tick_freezes(&mut self, node: &NodeContext) -> Vec<DueControlReport> {
        let frozen = node.mirrors_to_freeze();
        self.freeze_reports
            .retain(|keyspace, _| frozen.iter().any(|(id, _)| id == keyspace));
        let coordinated = frozen.into_iter();
        let coordinated = coordinated.filter(|(keyspace, _)| node.is_mirror_coordinator(*keyspace));
        coordinated
            .map(|(keyspace, group)| {
                let report = self.freeze_and_report(node, keyspace)?;
                let last_report = self.freeze_reports.entry(keyspace).or_default();
                let is_due = last_report.try_record(&report, node.now);
                is_due.then_some(((group, report), last_report.attempts))
            })
            .collect()
    }
}

impl NodeContext {
    /// Returns the keyspaces whose mirror in this zone is being promoted to home zone and has not
    /// yet reported to the control group which snapshot it serves. Each comes with the group on
    /// whose behalf the report is sent.
    fn mirrors_to_freeze(&self) -> Vec<(KeyspaceId, GroupId)> {
        let zone = self.zone();
        let promoted = self.catalog.keyspaces.values().filter_map(|keyspace| {
            let alter = keyspace.alter.as_ref()?;
            let promotion = alter.promotion.as_ref()?;
            let unreported = promotion.zone == zone && promotion.point.is_none();
            let successor = self.catalog.keyspaces.get(&alter.successor)?;
            let group = successor.groups.first().filter(|_| unreported)?;
            Some((keyspace.id, group.id))
        });
        promoted.collect()
    }
}

impl Mirrors {
    /// Stops the mirror of `keyspace` from receiving snapshots. Returns a report of the snapshot
    /// that it serves, or `None` while this or another node may still switch to another one.
    fn freeze_and_report(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
    ) -> Option<GroupReport> {
        let coordinator = self.coordinators.entry(keyspace).or_default();
        let abandoned_keys = coordinator.freeze();
        let report = coordinator.freeze_report(node.now.wall_ms, abandoned_keys);
        report.filter(|_| coordinator.are_peers_idle(node, keyspace))
    }
}

impl MirrorCoordinator {
    /// Abandons the cut that is being received, if any. Returns the number of keys that had arrived
    /// for it.
    fn freeze(&mut self) -> u64 {
        let current = self.current_generation_and_view().0;
        let order = self.order.take();
        if let Some(order) = order.filter(|order| order.generation != current) {
            self.abandoned_keys = self.replicas.received(order.cut.view).1;
        }
        self.abandoned_keys
    }

    fn freeze_report(&self, wall_ms: u64, abandoned_keys: u64) -> Option<GroupReport> {
        if self.queued_pointer.is_some() || self.writing_pointer.is_some() {
            return None;
        }
        let Some(pointer) = &self.pointer else {
            return Some(GroupReport::MirrorEmpty);
        };
        Some(GroupReport::MirrorFrozen(PromotionPoint {
            generation: pointer.generation,
            view: pointer.cut.view,
            cut_ms: pointer.cut.time_ms,
            last_contact_ms: self.home_contact_ms,
            stopped_ms: wall_ms,
            missing_keys: abandoned_keys,
        }))
    }
}
