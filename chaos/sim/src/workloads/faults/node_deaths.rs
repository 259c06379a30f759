//! Outages that outlast the timeout after which the cluster marks a node as dead.
//!
//! A node returns at any stage of its replacement, flaps, is down under a maintenance hold, or never
//! returns. After the faults have ended, the cluster must replace a permanently dead node by itself.
//! Only then does the operator drain and remove it.

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::catalog::node_failures::MaintenanceHold;
use meridian_core::ids::NodeId;
use rand::rngs::SmallRng;

use crate::checkers::find_unreplaced_replica;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::scenario::NodeDeaths;
use crate::scenario::Scenario;
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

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
pub(in crate::workloads) struct DeathFaults {
    rng: SmallRng,
    outage: Option<Outage>,
}

impl DeathFaults {
    pub(in crate::workloads) fn new(scenario: &Scenario) -> Self {
        let streams = RngStreams::new(scenario.seed);
        Self {
            rng: streams.stream("deaths", 0),
            outage: None,
        }
    }

    fn run_death_step(&mut self, port: &mut Port<'_>) -> CheckerResult {
        let Some(plan) = port.cluster.scenario.deaths else {
            return Ok(());
        };
        if let Some(outage) = self.outage {
            self.continue_outage(port, outage)?;
        }
        if port.cluster.is_healing {
            return Ok(());
        }
        port.wake_after(STEP_NS, 0);
        if port.cluster.latest_catalog.failures.dead_after_ms != plan.dead_after_ms {
            let ms = plan.dead_after_ms;
            port.request_setting(NodeRequest::DeadAfter { ms }.into());
        } else if self.outage.is_none() && self.rng.chance(OUTAGE_CHANCE) {
            self.start_outage(port, plan);
        }
        Ok(())
    }

    fn start_outage(&mut self, port: &mut Port<'_>, plan: NodeDeaths) {
        let rng = &mut self.rng;
        let (node, kind) = (rng.index(port.cluster.nodes.len()), rng.index(8));
        let for_ns = (plan.dead_after_ms + rng.between(0, 12_000)) * MS;
        if !port.cluster.nodes.is_member(node) || port.cluster.losses.dead_node == Some(node) {
            return;
        }
        let now = port.now();
        if port.cluster.trace.is_enabled() {
            let event = format_args!("outage {kind} of n{} for {for_ns} ns", node + 1);
            port.cluster.trace.record(now, event);
        }
        match kind {
            0 if port.cluster.scenario.topology.zones > 1 => {
                let zone = port.cluster.scenario.topology.zone_of(node);
                return port
                    .cluster
                    .apply_fault(port.cluster.nemesis.isolate_zone(zone, for_ns));
            }
            1 => request_hold(port, port.cluster.nodes.id_of(node), Some(ENDLESS_HOLD)),
            2..=4 if can_die_permanently(port, plan) => {
                port.cluster.losses.dead_node = Some(node);
                port.cluster.stats.permanent_deaths += 1;
                return port.cluster.power_off(node);
            }
            _ => {}
        }
        port.cluster.power_off(node);
        self.outage = Some(Outage {
            node,
            until_ns: now + for_ns,
            flaps: kind == 5,
        });
    }

    fn continue_outage(&mut self, port: &mut Port<'_>, outage: Outage) -> CheckerResult {
        let is_over = port.cluster.is_healing || port.now() >= outage.until_ns;
        if is_over {
            self.outage = None;
            end_holds(port);
        } else if !(outage.flaps && self.rng.chance(0.2)) {
            port.cluster.power_off(outage.node);
            return Ok(());
        }
        port.cluster.powered_off.remove(&outage.node);
        port.cluster.start_node(outage.node)
    }
}

impl Workload for DeathFaults {
    fn start(&mut self, port: &mut Port<'_>) {
        if port.cluster.scenario.deaths.is_some() {
            port.wake_after(STEP_NS, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        self.run_death_step(port)
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        pending_replacement(port)
    }
}

/// Returns whether every shard survives the permanent loss of any one node.
fn can_die_permanently(port: &Port<'_>, plan: NodeDeaths) -> bool {
    port.cluster.losses.dead_node.is_none()
        && !plan.with_member_changes
        && !plan.with_rebuilds
        && port.cluster.losses.wiped.is_empty()
        && port.cluster.scenario.topology.nodes_per_zone > 2
        && port.cluster.latest_catalog.revision > 0
}

fn end_holds(port: &mut Port<'_>) {
    for node in port
        .cluster
        .latest_catalog
        .failures
        .holds
        .clone()
        .into_keys()
    {
        request_hold(port, node, None);
    }
}

fn request_hold(port: &mut Port<'_>, node: NodeId, hold: Option<MaintenanceHold>) {
    if let Some(record) = port.cluster.latest_catalog.nodes.get(&node) {
        let name = record.name.clone();
        port.request_setting(NodeRequest::Hold { name, hold }.into());
    }
}

/// Describes why the cluster has not recovered from the outages yet, and sends the operator's
/// next request. Returns `None` once no node is dead or held.
fn pending_replacement(port: &mut Port<'_>) -> Option<String> {
    port.cluster.scenario.deaths?;
    if !port.cluster.latest_catalog.failures.holds.is_empty() {
        end_holds(port);
        return Some("a maintenance hold has not ended".to_owned());
    }
    let Some(node) = port
        .cluster
        .losses
        .dead_node
        .filter(|node| port.cluster.nodes.is_member(*node))
    else {
        let dead = port.cluster.latest_catalog.failures.dead.first()?;
        return Some(format!("node {dead} is back, but is still marked as dead"));
    };
    let (id, catalog) = (port.cluster.nodes.id_of(node), &port.cluster.latest_catalog);
    if !port.cluster.losses.is_removing_dead_node {
        if !catalog.is_dead(id) {
            return Some(format!("the dead node {id} is not marked as dead"));
        }
        if let Some(problem) = find_unreplaced_replica(catalog, id) {
            return Some(problem);
        }
    }
    port.cluster.losses.is_removing_dead_node = true;
    let name = catalog.nodes.get(&id)?.name.clone();
    let change = if catalog.members.draining.contains(&id) {
        NodeRequest::Remove { name }
    } else {
        NodeRequest::Drain { name }
    };
    port.request_setting(change.into());
    Some(format!("the dead node {id} has not been removed"))
}
