//! Scrubs and rebuilds, as `kv-node` performs them, and permanent damage to the values of up to two
//! nodes.
//!
//! Every node verifies its checksums and compares its replicas while the faults go on. A comparison
//! must never find a difference, because no fault changes a record silently. A damaged node is wiped
//! as soon as the core's policy and the control group allow it, so the checkers of durability and
//! liveness cover that policy. If its rebuild stays blocked, it repairs its values in place. In the end, no damage may be left.

use std::collections::BTreeMap;

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::catalog::Catalog;
use meridian_core::scrub::checksums::verify_slice;
use meridian_core::scrub::comparison::{PageComparison, ReplicaSide, read_page};
use meridian_core::scrub::rebuild_policy::{
    NodeReport, NodeReports, RebuildCause, RebuildObstacle, check_rebuild,
};
use meridian_core::scrub::value_repair::{first_damaged_value, read_value, value_sources};
use meridian_storage::{Engine as _, Read as _};
use rand::rngs::SmallRng;

use super::corruption::flip_values;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::node::node_index;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};
use crate::workloads::port::{Call, Port};
use crate::workloads::workload::Workload;

/// Interval between two steps of every node's scrub.
const STEP_NS: u64 = 200 * MS;

/// The timer of the steps.
const STEP_TIMER: usize = usize::MAX;

/// The size of a slice. It is small, so that a pass takes several steps.
const SLICE_BYTES: u64 = 16 << 10;

/// The number of steps for which a rebuild is blocked before the node repairs its values in place.
const VALUE_REPAIR_STEPS: u32 = 75;

/// The number of nodes that are damaged in a run. Three could have all replicas of a shard.
const DAMAGED_NODES_MAX: usize = 2;

/// The scrub of one machine.
#[derive(Debug, Default)]
struct NodeScrub {
    cursor: Vec<u8>,
    /// The comparison in progress, and the other machine.
    comparison: Option<(PageComparison, usize)>,
    /// The boot during which the machine has requested a rebuild, if the request is still open.
    requested_in: Option<u64>,
    /// The number of steps in which the machine's rebuild was blocked.
    blocked_steps: u32,
}

/// The scrubs and the permanent damage of a run.
#[derive(Debug)]
pub(in crate::workloads) struct Scrubs {
    rng: SmallRng,
    nodes: BTreeMap<usize, NodeScrub>,
    /// The node and its start number for each request for a rebuild. The index is also the client and the timer.
    requests: Vec<(usize, u64)>,
    /// The reason why the last rebuild could not start.
    obstacle: String,
}

impl Scrubs {
    pub(in crate::workloads) fn new(scenario: &Scenario) -> Self {
        let streams = RngStreams::new(scenario.seed);
        Self {
            rng: streams.stream("scrub", 0),
            nodes: BTreeMap::new(),
            requests: Vec::new(),
            obstacle: String::new(),
        }
    }

    fn run_scrub_step(&mut self, port: &mut Port<'_>) -> CheckerResult {
        port.wake_after(STEP_NS, STEP_TIMER);
        if port.cluster.scenario.has_rebuilds() && !port.cluster.is_healing && self.rng.chance(0.02)
        {
            self.damage_nodes(port)?;
        }
        for node in 0..port.cluster.nodes.len() {
            self.advance_comparison(port, node)?;
            if port.cluster.damage.is_permanent(node) {
                self.verify_next_slice(port, node);
                self.request_rebuild(port, node);
            }
        }
        Ok(())
    }

    /// Damages one node, or two at the same time.
    fn damage_nodes(&mut self, port: &mut Port<'_>) -> CheckerResult {
        for _ in 0..self.rng.between(1, 4) {
            let node = self.rng.index(port.cluster.nodes.len());
            let damaged = &port.cluster.damage.permanent;
            if damaged.len() < DAMAGED_NODES_MAX && !damaged.contains_key(&node) {
                let flipped = flip_values(port.cluster, node)
                    .map_err(|error| Violation::new("damage", port.now(), error.to_string()))?;
                port.cluster
                    .damage
                    .permanent
                    .extend(flipped.then_some((node, true)));
            }
        }
        Ok(())
    }

    fn verify_next_slice(&mut self, port: &mut Port<'_>, node: usize) {
        let Some(machine) = port
            .cluster
            .nodes
            .get(node)
            .filter(|machine| machine.is_up())
        else {
            return;
        };
        let scrub = self.nodes.entry(node).or_default();
        // A read fails only after an injected write error, which stops the node.
        if let Ok(slice) = verify_slice(&**machine.disk.engine(), &scrub.cursor, SLICE_BYTES) {
            scrub.cursor = slice.next.unwrap_or_default();
        }
    }

    /// Starts a comparison of a random replica on `node`, or takes its next reading.
    fn advance_comparison(&mut self, port: &mut Port<'_>, node: usize) -> CheckerResult {
        let running = self.nodes.entry(node).or_default().comparison.take();
        let Some((mut comparison, peer)) = running.or_else(|| self.new_comparison(port, node))
        else {
            return Ok(());
        };
        let (side, request) = comparison.next_reading();
        let machine = port
            .cluster
            .nodes
            .get(if side == ReplicaSide::Own { node } else { peer });
        let page = machine
            .filter(|machine| machine.is_up())
            .map(|machine| read_page(&**machine.disk.engine(), request));
        let Some(Ok(Some(page))) = page else {
            return Ok(());
        };
        let Some(difference) = comparison.record(page) else {
            self.nodes.entry(node).or_default().comparison = Some((comparison, peer));
            return Ok(());
        };
        port.cluster.stats.pages_compared += 1;
        if difference.is_empty() {
            return Ok(());
        }
        let message = format!(
            "a scrub found that n{} and n{} differ: {:?}",
            node + 1,
            peer + 1,
            comparison.next_reading().1
        );
        Err(Violation::new("scrub", port.now(), message))
    }

    fn new_comparison(
        &mut self,
        port: &mut Port<'_>,
        node: usize,
    ) -> Option<(PageComparison, usize)> {
        if port.cluster.is_healing {
            return None;
        }
        let (catalog, id) = (
            port.cluster.nodes.catalog_of(node)?,
            port.cluster.nodes.id_of(node),
        );
        let groups = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        let own: Vec<_> = groups
            .filter(|group| group.voters.iter().any(|voter| voter.node() == id))
            .collect();
        let rng = &mut self.rng;
        let group = rng.pick(&own)?;
        let peer = rng.pick(&group.voters).filter(|voter| voter.node() != id)?;
        let bug = port.cluster.scenario.injected_bugs.check_at_wrong_index;
        let comparison =
            PageComparison::new(group.id, Vec::new(), rng.between(1, SLICE_BYTES), bug);
        Some((comparison, node_index(peer.node())))
    }

    fn request_rebuild(&mut self, port: &mut Port<'_>, node: usize) {
        let (Some(catalog), Some(machine)) = (
            port.cluster.nodes.catalog_of(node),
            port.cluster.nodes.get(node),
        ) else {
            return;
        };
        let (id, boot, at_ms) = (
            machine.id,
            machine.boot,
            machine.clock.now(port.now()).wall_ms,
        );
        let is_needed = port.cluster.nodes.reporting_damage.contains(&node)
            || catalog.rebuilding_node() == Some(id);
        let scrub = self.nodes.entry(node).or_default();
        if !is_needed {
            scrub.blocked_steps = 0;
        }
        if !is_needed || scrub.requested_in == Some(boot) {
            return;
        }
        let blocked_steps = scrub.blocked_steps;
        if let Err(obstacle) = check_rebuild(
            &catalog,
            id,
            RebuildCause::Damage.when_overdue(blocked_steps >= VALUE_REPAIR_STEPS),
            &node_reports(port.cluster),
            at_ms,
        ) {
            self.obstacle = obstacle.to_string();
            let scrub = self.nodes.entry(node).or_default();
            scrub.blocked_steps += 1;
            let is_withheld = matches!(obstacle, RebuildObstacle::SingleSource(_))
                && port
                    .cluster
                    .scenario
                    .deaths
                    .is_some_and(|plan| plan.withholds_copies);
            if !is_withheld
                && obstacle.calls_for_value_repair(scrub.blocked_steps >= VALUE_REPAIR_STEPS)
            {
                port.cluster.stats.values_repaired +=
                    repair_values(port.cluster, node, &catalog).unwrap_or(0);
            }
            return;
        }
        self.nodes.entry(node).or_default().requested_in = Some(boot);
        let grant = NodeRequest::Rebuild {
            node: id,
            revision: catalog.revision,
            at_ms,
        };
        port.send(Call::new(self.requests.len(), node, grant, 2 * SEC));
        self.requests.push((node, boot));
    }

    /// Handles the response to the request `id` for a rebuild. A node discards its store some time after
    /// the grant.
    fn on_rebuild_response(&mut self, port: &mut Port<'_>, id: CallId, is_granted: bool) {
        if is_granted {
            port.wake_after(self.rng.between(1, 3_000) * MS, id.client());
        } else if let Some(&(node, _)) = self.requests.get(id.client()) {
            self.nodes.entry(node).or_default().requested_in = None;
        }
    }

    /// Describes a node that still stores a damaged value, or that has not used its grant.
    fn pending_rebuild(&mut self, port: &mut Port<'_>) -> Option<String> {
        let is_damaged = |node: &usize| {
            let machine = port
                .cluster
                .nodes
                .get(*node)
                .filter(|_| port.cluster.damage.is_permanent(*node));
            let slice =
                machine.map(|machine| verify_slice(&**machine.disk.engine(), &[], u64::MAX));
            slice.is_some_and(|slice| slice.is_ok_and(|slice| slice.damaged > 0))
        };
        let granted = port
            .cluster
            .latest_catalog
            .rebuilding_node()
            .map(node_index);
        let node = (0..port.cluster.nodes.len()).find(is_damaged).or(granted)?;
        Some(format!(
            "n{} has not been rebuilt: {}{}",
            node + 1,
            self.obstacle,
            describe_damage(port.cluster, node).unwrap_or_default()
        ))
    }
}

impl Workload for Scrubs {
    fn start(&mut self, port: &mut Port<'_>) {
        if port.cluster.scenario.deaths.is_some() {
            port.wake_after(STEP_NS, STEP_TIMER);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, timer: usize) -> CheckerResult {
        let Some(&(node, boot)) = self.requests.get(timer) else {
            return self.run_scrub_step(port);
        };
        discard_store(port.cluster, node, boot);
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if let Some(result) = outcome {
            self.on_rebuild_response(port, id, result.is_ok());
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        self.pending_rebuild(port)
    }
}

/// Returns the reports of all running machines.
fn node_reports(cluster: &Cluster) -> NodeReports {
    let machines = cluster.nodes.iter().enumerate();
    let reports = machines.filter_map(|(node, machine)| {
        let (health, is_damaged) = (
            machine.replica_health()?,
            cluster.nodes.reporting_damage.contains(&node),
        );
        Some((machine.id, NodeReport { health, is_damaged }))
    });
    reports.collect()
}

/// Repairs the damaged values of `node` with copies from running machines, and returns their number.
/// Returns `None` if its own disk has failed, which stops the node.
fn repair_values(cluster: &Cluster, node: usize, catalog: &Catalog) -> Option<u64> {
    let machine = cluster.nodes.get(node)?;
    let (engine, mut repaired) = (machine.disk.engine(), 0);
    for record in engine.damaged_records().ok()? {
        let Some((damaged, request)) = first_damaged_value(&**engine, &record.key).ok()? else {
            continue;
        };
        let sources = value_sources(catalog, machine.id).into_iter();
        let sources = sources.filter_map(|source| cluster.nodes.get(node_index(source)));
        let mut copies = sources
            .filter(|source| source.is_up())
            .filter_map(|source| read_value(&**source.disk.engine(), &request).ok()?);
        if let Some(copy) = copies.find(|copy| damaged.matches(copy)) {
            repaired += u64::from(damaged.repair(&copy).ok()?);
        }
    }
    Some(repaired)
}

/// Restarts `node` with an empty store, unless it has restarted since its grant.
fn discard_store(cluster: &mut Cluster, node: usize, boot: u64) {
    if cluster.nodes.live_cores(node, boot).is_some() {
        cluster.stats.rebuilds += 1;
        cluster.damage.permanent.insert(node, false);
        cluster.wipe(node, 100 * MS);
    }
}

/// Describes the first damaged record of `node`, and lists the machines that store the same key.
fn describe_damage(cluster: &Cluster, node: usize) -> Option<String> {
    let records = cluster
        .nodes
        .get(node)?
        .disk
        .engine()
        .damaged_records()
        .ok()?;
    let key = &records.first()?.key;
    let copies = cluster.nodes.iter().filter_map(|machine| {
        let record = machine.disk.engine().get_partial(key).ok()??;
        Some((machine.id, record.damaged.len()))
    });
    let copies: Vec<_> = copies.collect();
    Some(format!(
        "; record {key:?} is stored as (node, damaged values): {copies:?}"
    ))
}
