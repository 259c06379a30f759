//! Outages that outlast the timeout after which the cluster marks a node as dead.
//!
//! A node returns at any stage of its replacement, flaps, is down under a maintenance hold, or never
//! returns. After the faults have ended, the cluster must replace a permanently dead node by itself.
//! Only then does the operator drain and remove it.

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::Request;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::node_failures::MaintenanceHold;
use meridian_core::ids::NodeId;
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use crate::checkers::{find_lowered_replica_count, find_mark_under_hold, find_unreplaced_replica};
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::scenario::NodeDeaths;
use crate::violation::{CheckerResult, Violation};

/// Interval between two steps, each of which may start, continue or end an outage.
const STEP_NS: u64 = 500 * MS;

/// The probability that a step starts an outage, if none is in progress.
const OUTAGE_CHANCE: f64 = 0.15;

/// A hold that only the operator ends, however many hours the clocks skip.
const ENDLESS_HOLD: MaintenanceHold = MaintenanceHold {
    until_ms: u64::MAX,
    ends_after_restart: false,
};

/// A temporary outage of one node.
#[derive(Clone, Copy, Debug)]
struct Outage {
    node: usize,
    until_ns: u64,
    /// Whether the node keeps starting and crashing.
    flaps: bool,
}

/// The state of the long outages of a run.
#[derive(Debug)]
pub(crate) struct DeathFaults {
    rng: SmallRng,
    outage: Option<Outage>,
}

impl DeathFaults {
    pub(crate) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("deaths", 0),
            outage: None,
        }
    }
}

impl Cluster {
    pub(crate) fn schedule_death_step(&mut self) {
        if self.scenario.deaths.is_some() {
            self.queue.after(STEP_NS, Event::Fault(FaultStep::Death));
        }
    }

    pub(crate) fn run_death_step(&mut self) -> CheckerResult {
        let Some(plan) = self.scenario.deaths else {
            return Ok(());
        };
        if let Some(outage) = self.deaths.outage {
            self.continue_outage(outage)?;
        }
        if self.is_healing {
            return Ok(());
        }
        self.schedule_death_step();
        if self.latest_catalog.failures.dead_after_ms != plan.dead_after_ms {
            let ms = plan.dead_after_ms;
            self.request_node_change(NodeRequest::DeadAfter { ms });
        } else if self.deaths.outage.is_none() && self.deaths.rng.chance(OUTAGE_CHANCE) {
            self.start_outage(plan);
        }
        Ok(())
    }

    fn start_outage(&mut self, plan: NodeDeaths) {
        let rng = &mut self.deaths.rng;
        let (node, kind) = (rng.index(self.nodes.len()), rng.index(8));
        let for_ns = (plan.dead_after_ms + rng.between(0, 12_000)) * MS;
        if !self.nodes.is_member(node) || self.losses.dead_node == Some(node) {
            return;
        }
        let now = self.queue.now();
        if self.trace.is_enabled() {
            let event = format_args!("outage {kind} of n{} for {for_ns} ns", node + 1);
            self.trace.record(now, event);
        }
        match kind {
            0 if self.scenario.topology.zones > 1 => {
                let zone = self.scenario.topology.zone_of(node);
                return self.apply_fault(self.nemesis.isolate_zone(zone, for_ns));
            }
            1 => self.request_hold(self.nodes.id_of(node), Some(ENDLESS_HOLD)),
            2..=4 if self.can_die_permanently(plan) => {
                self.losses.dead_node = Some(node);
                self.stats.permanent_deaths += 1;
                return self.power_off(node);
            }
            _ => {}
        }
        self.power_off(node);
        self.deaths.outage = Some(Outage {
            node,
            until_ns: now + for_ns,
            flaps: kind == 5,
        });
    }

    /// Returns whether every shard survives the permanent loss of any one node.
    fn can_die_permanently(&self, plan: NodeDeaths) -> bool {
        self.losses.dead_node.is_none()
            && !plan.with_member_changes
            && !plan.with_rebuilds
            && self.losses.wiped.is_empty()
            && self.scenario.topology.nodes_per_zone > 2
            && self.latest_catalog.revision > 0
    }

    fn power_off(&mut self, node: usize) {
        self.powered_off.insert(node);
        self.crash(node, 0);
    }

    fn continue_outage(&mut self, outage: Outage) -> CheckerResult {
        let is_over = self.is_healing || self.queue.now() >= outage.until_ns;
        if is_over {
            self.deaths.outage = None;
            self.end_holds();
        } else if !(outage.flaps && self.deaths.rng.chance(0.2)) {
            self.power_off(outage.node);
            return Ok(());
        }
        self.powered_off.remove(&outage.node);
        self.start_node(outage.node)
    }

    fn end_holds(&mut self) {
        for node in self.latest_catalog.failures.holds.clone().into_keys() {
            self.request_hold(node, None);
        }
    }

    fn request_hold(&mut self, node: NodeId, hold: Option<MaintenanceHold>) {
        if let Some(record) = self.latest_catalog.nodes.get(&node) {
            let name = record.name.clone();
            self.request_node_change(NodeRequest::Hold { name, hold });
        }
    }

    fn request_node_change(&mut self, change: NodeRequest) {
        self.request_setting(Request::from(change));
    }

    /// Checks the change from the newest known catalog to `catalog`.
    pub(crate) fn check_replacements(&mut self, catalog: &Catalog) -> CheckerResult {
        let Some(plan) = self.scenario.deaths else {
            return Ok(());
        };
        let before = &self.latest_catalog;
        let marked = catalog.failures.dead.difference(&before.failures.dead);
        self.stats.nodes_marked_dead += u64::try_from(marked.count()).unwrap_or(0);
        let may_shrink = plan.with_member_changes || self.losses.is_removing_dead_node;
        let lowered = find_lowered_replica_count(before, catalog).filter(|_| !may_shrink);
        match lowered.or_else(|| find_mark_under_hold(before, catalog)) {
            Some(message) => Err(Violation::new("replacement", self.queue.now(), message)),
            None => Ok(()),
        }
    }

    /// Describes why the cluster has not recovered from the outages yet, and sends the operator's
    /// next request. Returns `None` once no node is dead or held.
    pub(crate) fn pending_replacement(&mut self) -> Option<String> {
        self.scenario.deaths?;
        if !self.latest_catalog.failures.holds.is_empty() {
            self.end_holds();
            return Some("a maintenance hold has not ended".to_owned());
        }
        let Some(node) = self
            .losses
            .dead_node
            .filter(|node| self.nodes.is_member(*node))
        else {
            let dead = self.latest_catalog.failures.dead.first()?;
            return Some(format!("node {dead} is back, but is still marked as dead"));
        };
        let (id, catalog) = (self.nodes.id_of(node), &self.latest_catalog);
        if !self.losses.is_removing_dead_node {
            if !catalog.is_dead(id) {
                return Some(format!("the dead node {id} is not marked as dead"));
            }
            if let Some(problem) = find_unreplaced_replica(catalog, id) {
                return Some(problem);
            }
        }
        self.losses.is_removing_dead_node = true;
        let name = catalog.nodes.get(&id)?.name.clone();
        self.request_node_change(if catalog.members.draining.contains(&id) {
            NodeRequest::Remove { name }
        } else {
            NodeRequest::Drain { name }
        });
        Some(format!("the dead node {id} has not been removed"))
    }
}
