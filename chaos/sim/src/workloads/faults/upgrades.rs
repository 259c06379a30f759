//! Rolling upgrades: all nodes start with the previous release, are upgraded one at a time during
//! the run, and are occasionally downgraded again.
//!
//! An old node supports the feature levels up to the floor, and treats data of
//! a later level as corruption. A node is downgraded only while another member is still old. After
//! that, the cluster may raise its feature level, which cannot be undone.

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::shard::load_meta;

use crate::cluster::client_events::Signal;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// Fraction of upgrades that are temporarily rolled back.
const DOWNGRADE_SHARE: f64 = 0.4;

pub(in crate::workloads) struct Upgrades;

impl Workload for Upgrades {
    fn start(&mut self, port: &mut Port<'_>) {
        let scenario = &port.cluster.scenario;
        let mut rng = RngStreams::new(scenario.seed).stream("releases", 0);
        let last_ns = scenario.duration_ns.saturating_sub(5 * SEC).max(4 * SEC);
        let old = port
            .cluster
            .nodes
            .members()
            .filter(|_| scenario.mixed_versions);
        for node in old.collect::<Vec<_>>() {
            port.wake_after(rng.between(3 * SEC, last_ns), node);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, node: usize) -> CheckerResult {
        switch_release(port, node);
        Ok(())
    }

    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if signal == Signal::Heal {
            finish_upgrades(port);
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        pending_upgrade(port)
    }
}

/// Restarts `node` to upgrade it if it runs the previous release, or to downgrade it
/// temporarily if it runs the current one.
fn switch_release(port: &mut Port<'_>, node: usize) {
    if port.cluster.is_healing {
        return;
    }
    let is_old = |machine: &SimNode| machine.feature_level() < FeatureLevel::NEWEST;
    let others = port.cluster.nodes.iter().enumerate();
    let another_is_old = others
        .filter(|(other, _)| *other != node && port.cluster.nodes.is_member(*other))
        .any(|(_, machine)| is_old(machine));
    let Some(machine) = port.cluster.nodes.get(node) else {
        return;
    };
    let is_upgrade = is_old(machine);
    if !is_upgrade && !another_is_old {
        return;
    }

    record_level_before_upgrade(port);
    let down_ns = port.cluster.rng.between(20, 2_000) * MS;
    port.cluster.crash(node, down_ns);
    if let Some(machine) = port.cluster.nodes.get_mut(node) {
        machine.set_feature_level(if is_upgrade {
            FeatureLevel::NEWEST
        } else {
            FeatureLevel::FLOOR
        });
    }
    if !is_upgrade || port.cluster.rng.chance(DOWNGRADE_SHARE) {
        let delay_ns = port.cluster.rng.between(1_000, 10_000) * MS;
        port.wake_after(delay_ns, node);
    }
}

/// Restarts every remaining old node with the new release.
fn finish_upgrades(port: &mut Port<'_>) {
    for node in 0..port.cluster.nodes.len() {
        let old = port.cluster.nodes.get(node);
        if old.is_some_and(|machine| machine.feature_level() < FeatureLevel::NEWEST) {
            record_level_before_upgrade(port);
            port.cluster.crash(node, MS);
            if let Some(machine) = port.cluster.nodes.get_mut(node) {
                machine.set_feature_level(FeatureLevel::NEWEST);
            }
        }
    }
}

/// Records the cluster's feature level at a time when some node still runs the previous release.
fn record_level_before_upgrade(port: &mut Port<'_>) {
    let catalogs = port.cluster.nodes.iter().filter_map(SimNode::catalog);
    let level = catalogs.map(|catalog| catalog.level).max();
    port.cluster.stats.upgraded_from = port.cluster.stats.upgraded_from.max(level);
}

/// Describes a node or Raft group that has not reached the newest feature level, if there is
/// one. Called after all nodes have been upgraded.
fn pending_upgrade(port: &Port<'_>) -> Option<String> {
    let machines = port.cluster.nodes.iter().enumerate();
    for (node, machine) in machines.filter(|(node, _)| port.cluster.nodes.is_member(*node)) {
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
