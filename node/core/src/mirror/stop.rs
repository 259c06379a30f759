//! Freezes a mirror that is being promoted: the zone's coordinator accepts no more cuts, and
//! reports the current generation to the control group.
//!
//! Invariant: the pointer does not move after the coordinator has sent that report. The report is
//! sent only while no pointer write is pending, and only by a core whose catalog contains the
//! promotion. A catalog is durable before a core acts on it.

use meridian_causal::ZoneId;

use super::{Due, Mirrors, Zone};
use crate::catalog::{AlterReport, Catalog, Shown};
use crate::ids::{GroupId, KeyspaceId};
use crate::node::Node;
use crate::time::Now;

/// Returns whether the mirror of `keyspace` in `zone` is being promoted, and therefore accepts no
/// more cuts.
pub(super) fn is_stopped(catalog: &Catalog, keyspace: KeyspaceId, zone: ZoneId) -> bool {
    let promotion = catalog
        .keyspaces
        .get(&keyspace)
        .and_then(|found| found.promotion());
    promotion.is_some_and(|promotion| promotion.zone == zone)
}

impl Mirrors {
    /// Freezes the mirrors that this core coordinates and that are being promoted. Returns the
    /// reports of their generations that are due.
    pub(super) fn tick_stops(&mut self, node: &Node) -> Vec<Due> {
        let stopped = node.mirrors_to_stop();
        self.stop_said
            .retain(|keyspace, _| stopped.iter().any(|(of, _)| of == keyspace));
        let held = stopped.into_iter();
        let held = held.filter(|(keyspace, _)| node.holds_pointer(*keyspace));
        held.map(|(keyspace, group)| {
            let report = self.stop_at(node.now, keyspace)?;
            let said = self.stop_said.entry(keyspace).or_default();
            let is_due = said.is_due(&report, node.now);
            is_due.then_some(((group, report), said.attempts))
        })
        .collect()
    }
}

impl Node {
    /// Returns the keyspaces whose mirror in this zone is being promoted and has not yet reported
    /// its generation. Each comes with the group on whose behalf the report is sent.
    fn mirrors_to_stop(&self) -> Vec<(KeyspaceId, GroupId)> {
        let zone = self.zone();
        let promoted = self.catalog.keyspaces.values().filter_map(|keyspace| {
            let alter = keyspace.alter.as_ref()?;
            let promotion = alter.promotion.as_ref()?;
            let silent = promotion.zone == zone && promotion.shown.is_none();
            let successor = self.catalog.keyspaces.get(&alter.successor)?;
            let group = successor.groups.first().filter(|_| silent)?;
            Some((keyspace.id, group.id))
        });
        promoted.collect()
    }
}

impl Mirrors {
    /// Freezes the mirror of `keyspace`. Returns the report of its current generation, or `None`
    /// while a pointer write is pending.
    fn stop_at(&mut self, now: Now, keyspace: KeyspaceId) -> Option<AlterReport> {
        let Some(zone) = self.zones.get_mut(&keyspace) else {
            return Some(AlterReport::NothingShown);
        };
        let lacking_keys = zone.stop();
        zone.stands(now.wall_ms, lacking_keys)
    }
}

impl Zone {
    /// Abandons the cut that is being received, if any. Returns the number of keys that had arrived
    /// for it.
    fn stop(&mut self) -> u64 {
        let shown = self.shown().0;
        let order = self.order.take();
        if let Some(order) = order.filter(|order| order.generation != shown) {
            let view = order.cut.view;
            let parts = self.parts.values();
            let come = parts.filter(|part| {
                part.have.1 == view || part.receiving.is_some_and(|(_, of)| of == view)
            });
            self.lacking_keys = come.map(|part| part.received.1).sum();
        }
        self.lacking_keys
    }

    fn stands(&self, wall_ms: u64, lacking_keys: u64) -> Option<AlterReport> {
        if self.to_write.is_some() || self.writing.is_some() {
            return None;
        }
        let Some(pointer) = &self.pointer else {
            return Some(AlterReport::NothingShown);
        };
        Some(AlterReport::Shown(Shown {
            generation: pointer.generation,
            view: pointer.cut.view,
            cut_ms: pointer.cut.time_ms,
            heard_ms: self.heard_ms,
            stopped_ms: wall_ms,
            lacking_keys,
        }))
    }
}
