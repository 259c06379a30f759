//! Rolling upgrades: all nodes start with the previous release, are upgraded one at a time during
//! the run, and are occasionally downgraded again.
//!
//! An old node supports the feature levels up to the floor, and treats data of
//! a later level as corruption. A node is downgraded only while another member is still old. After
//! that, the cluster may raise its feature level, which cannot be undone.

use meridian_core::Input;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::shard::load_meta;

use super::Cluster;
use super::event::Event;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::CheckerResult;

/// Fraction of upgrades that are temporarily rolled back.
const DOWNGRADE_SHARE: f64 = 0.4;

impl Cluster {
    /// Starts the nodes with the previous release, and schedules their upgrades.
    pub(crate) fn schedule_upgrades(&mut self) {
        if !self.scenario.mixed_versions {
            return;
        }
        let mut rng = RngStreams::new(self.scenario.seed).stream("releases", 0);
        let last = self.scenario.duration_ns.saturating_sub(5 * SEC);

        for node in self.nodes.members().collect::<Vec<_>>() {
            if let Some(machine) = self.nodes.get_mut(node) {
                machine.set_feature_level(FeatureLevel::FLOOR);
            }
            let at = rng.between(3 * SEC, last.max(4 * SEC));
            self.queue.at(at, Event::SwitchRelease { node });
        }
    }

    /// Restarts `node` to upgrade it if it runs the previous release, or to downgrade it
    /// temporarily if it runs the current one.
    pub(crate) fn switch_release(&mut self, node: usize) {
        if self.is_healing {
            return;
        }
        let is_old = |machine: &SimNode| machine.feature_level() < FeatureLevel::NEWEST;
        let others = self.nodes.iter().enumerate();
        let another_is_old = others
            .filter(|(other, _)| *other != node && self.nodes.is_member(*other))
            .any(|(_, machine)| is_old(machine));
        let Some(machine) = self.nodes.get(node) else {
            return;
        };
        let is_upgrade = is_old(machine);
        if !is_upgrade && !another_is_old {
            return;
        }

        self.record_level_before_upgrade();
        let down_ns = self.rng.between(20, 2_000) * MS;
        self.crash(node, down_ns);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.set_feature_level(if is_upgrade {
                FeatureLevel::NEWEST
            } else {
                FeatureLevel::FLOOR
            });
        }
        if !is_upgrade || self.rng.chance(DOWNGRADE_SHARE) {
            let delay_ns = self.rng.between(1_000, 10_000) * MS;
            self.queue.after(delay_ns, Event::SwitchRelease { node });
        }
    }

    /// Restarts every remaining old node with the new release.
    pub(crate) fn finish_upgrades(&mut self) {
        for node in 0..self.nodes.len() {
            let old = self.nodes.get(node);
            if old.is_some_and(|machine| machine.feature_level() < FeatureLevel::NEWEST) {
                self.record_level_before_upgrade();
                self.crash(node, MS);
                if let Some(machine) = self.nodes.get_mut(node) {
                    machine.set_feature_level(FeatureLevel::NEWEST);
                }
            }
        }
    }

    /// Records the cluster's feature level at a time when some node still runs the previous release.
    fn record_level_before_upgrade(&mut self) {
        let catalogs = self.nodes.iter().filter_map(SimNode::catalog);
        let level = catalogs.map(|catalog| catalog.level).max();
        self.stats.upgraded_from = self.stats.upgraded_from.max(level);
    }

    /// Simulates the connection of a newly started node to its peers: both ends of each link
    /// announce the feature level that they support.
    pub(crate) fn connect_peers(&mut self, node: usize) -> CheckerResult {
        for other in 0..self.nodes.len() {
            let is_up = self.nodes.is_up(other);
            if other != node && is_up {
                self.announce_release(other, node)?;
                self.announce_release(node, other)?;
            }
        }
        Ok(())
    }

    fn announce_release(&mut self, to: usize, from: usize) -> CheckerResult {
        let level = self.nodes.get(from).map(SimNode::feature_level);
        let announcement = level.map(|level| VersionAnnouncement {
            level,
            ..VersionAnnouncement::default()
        });
        let node = self.nodes.id_of(from);
        self.push_input(to, 0, Input::VersionAnnounced { node, announcement })
    }

    /// Describes a node or Raft group that has not reached the newest feature level, if there is
    /// one. Called after all nodes have been upgraded.
    pub(crate) fn pending_upgrade(&self) -> Option<String> {
        let machines = self.nodes.iter().enumerate();
        for (node, machine) in machines.filter(|(node, _)| self.nodes.is_member(*node)) {
            let catalog = machine.catalog()?;
            if catalog.level < FeatureLevel::NEWEST {
                let level = catalog.level;
                return Some(format!(
                    "n{} has not finished upgrading: it is still at cluster version {level}",
                    node + 1
                ));
            }
            let groups = catalog
                .open_keyspaces()
                .flat_map(|keyspace| &keyspace.groups);
            for group in groups {
                let meta = load_meta(machine.disk.engine().as_ref(), group.id);
                let meta = meta.ok().flatten();
                if let Some(meta) = meta.filter(|meta| meta.feature_level < FeatureLevel::NEWEST) {
                    let (id, level) = (group.id, meta.feature_level);
                    return Some(format!(
                        "n{}: Raft group {id} has not finished upgrading: it is still at cluster version {level}",
                        node + 1
                    ));
                }
            }
        }
        None
    }
}
