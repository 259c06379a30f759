//! Scrubs and rebuilds, as `kv-node` performs them, and permanent damage to the values of up to two
//! nodes.
//!
//! Every node verifies its checksums and compares its replicas while the faults go on. A comparison
//! must never find a difference, because no fault changes a record silently. A damaged node is wiped
//! as soon as the core's policy and the control group allow it, so the checkers of durability and
//! liveness cover that policy. If its rebuild stays blocked, it repairs its values in place. In the end, no damage may be left.

use std::collections::BTreeMap;

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::request::Request;
use meridian_core::catalog::Catalog;
use meridian_core::scrub::checksums::verify_slice;
use meridian_core::scrub::comparison::{PageComparison, ReplicaSide, read_page};
use meridian_core::scrub::rebuild_policy::{
    NodeReport, NodeReports, RebuildCause, RebuildObstacle, check_rebuild,
};
use meridian_core::scrub::value_repair::{first_damaged_value, read_value, value_sources};
use meridian_storage::{Engine as _, Read as _};
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use super::request_ids::REBUILDS;
use crate::node::node_index;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::{CheckerResult, Violation};

/// Interval between two steps of every node's scrub.
const STEP_NS: u64 = 200 * MS;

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
pub(crate) struct ScrubState {
    rng: SmallRng,
    nodes: BTreeMap<usize, NodeScrub>,
    /// The machines that have been damaged, each with whether it still has that disk.
    damaged: BTreeMap<usize, bool>,
    /// The reason why the last rebuild could not start.
    obstacle: String,
}

impl ScrubState {
    pub(crate) fn new(streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("scrub", 0),
            nodes: BTreeMap::new(),
            damaged: BTreeMap::new(),
            obstacle: String::new(),
        }
    }

    /// Returns whether the disk of `node` has been damaged permanently.
    pub(crate) fn has_damaged(&self, node: usize) -> bool {
        self.damaged.get(&node) == Some(&true)
    }
}

impl Cluster {
    pub(crate) fn schedule_scrub_step(&mut self) {
        if self.scenario.deaths.is_some() {
            self.queue.after(STEP_NS, Event::Fault(FaultStep::Scrub));
        }
    }

    pub(crate) fn run_scrub_step(&mut self) -> CheckerResult {
        self.schedule_scrub_step();
        if self.scenario.has_rebuilds() && !self.is_healing && self.scrub.rng.chance(0.02) {
            self.damage_nodes()?;
        }
        for node in 0..self.nodes.len() {
            self.advance_comparison(node)?;
            if self.scrub.has_damaged(node) {
                self.verify_next_slice(node);
                self.request_rebuild(node);
            }
        }
        Ok(())
    }

    /// Damages one node, or two at the same time.
    fn damage_nodes(&mut self) -> CheckerResult {
        for _ in 0..self.scrub.rng.between(1, 4) {
            let node = self.scrub.rng.index(self.nodes.len());
            let damaged = &self.scrub.damaged;
            if damaged.len() < DAMAGED_NODES_MAX && !damaged.contains_key(&node) {
                let flipped = self.flip_values(node).map_err(|error| {
                    Violation::new("damage", self.queue.now(), error.to_string())
                })?;
                self.scrub.damaged.extend(flipped.then_some((node, true)));
            }
        }
        Ok(())
    }

    fn verify_next_slice(&mut self, node: usize) {
        let Some(machine) = self.nodes.get(node).filter(|machine| machine.is_up()) else {
            return;
        };
        let scrub = self.scrub.nodes.entry(node).or_default();
        // A read fails only after an injected write error, which stops the node.
        if let Ok(slice) = verify_slice(&**machine.disk.engine(), &scrub.cursor, SLICE_BYTES) {
            scrub.cursor = slice.next.unwrap_or_default();
        }
    }

    /// Starts a comparison of a random replica on `node`, or takes its next reading.
    fn advance_comparison(&mut self, node: usize) -> CheckerResult {
        let running = self.scrub.nodes.entry(node).or_default().comparison.take();
        let Some((mut comparison, peer)) = running.or_else(|| self.new_comparison(node)) else {
            return Ok(());
        };
        let (side, request) = comparison.next_reading();
        let machine = self
            .nodes
            .get(if side == ReplicaSide::Own { node } else { peer });
        let page = machine
            .filter(|machine| machine.is_up())
            .map(|machine| read_page(&**machine.disk.engine(), request));
        let Some(Ok(Some(page))) = page else {
            return Ok(());
        };
        let Some(difference) = comparison.record(page) else {
            self.scrub.nodes.entry(node).or_default().comparison = Some((comparison, peer));
            return Ok(());
        };
        self.stats.pages_compared += 1;
        if difference.is_empty() {
            return Ok(());
        }
        let message = format!(
            "a scrub found that n{} and n{} differ: {:?}",
            node + 1,
            peer + 1,
            comparison.next_reading().1
        );
        Err(Violation::new("scrub", self.queue.now(), message))
    }

    fn new_comparison(&mut self, node: usize) -> Option<(PageComparison, usize)> {
        if self.is_healing {
            return None;
        }
        let (catalog, id) = (self.nodes.catalog_of(node)?, self.nodes.id_of(node));
        let groups = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        let own: Vec<_> = groups
            .filter(|group| group.voters.iter().any(|voter| voter.node() == id))
            .collect();
        let rng = &mut self.scrub.rng;
        let group = rng.pick(&own)?;
        let peer = rng.pick(&group.voters).filter(|voter| voter.node() != id)?;
        let bug = self.scenario.injected_bugs.check_at_wrong_index;
        let comparison =
            PageComparison::new(group.id, Vec::new(), rng.between(1, SLICE_BYTES), bug);
        Some((comparison, node_index(peer.node())))
    }

    /// Returns the reports of all running machines.
    fn node_reports(&self) -> NodeReports {
        let machines = self.nodes.iter().enumerate();
        let reports = machines.filter_map(|(node, machine)| {
            let (health, is_damaged) = (
                machine.replica_health()?,
                self.nodes.reporting_damage.contains(&node),
            );
            Some((machine.id, NodeReport { health, is_damaged }))
        });
        reports.collect()
    }

    fn request_rebuild(&mut self, node: usize) {
        let (Some(catalog), Some(machine)) = (self.nodes.catalog_of(node), self.nodes.get(node))
        else {
            return;
        };
        let (id, boot, at_ms) = (
            machine.id,
            machine.boot,
            machine.clock.now(self.queue.now()).wall_ms,
        );
        let is_needed =
            self.nodes.reporting_damage.contains(&node) || catalog.rebuilding_node() == Some(id);
        let scrub = self.scrub.nodes.entry(node).or_default();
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
            &self.node_reports(),
            at_ms,
        ) {
            self.scrub.obstacle = obstacle.to_string();
            let scrub = self.scrub.nodes.entry(node).or_default();
            scrub.blocked_steps += 1;
            let is_withheld = matches!(obstacle, RebuildObstacle::SingleSource(_))
                && self
                    .scenario
                    .deaths
                    .is_some_and(|plan| plan.withholds_copies);
            if !is_withheld
                && obstacle.calls_for_value_repair(scrub.blocked_steps >= VALUE_REPAIR_STEPS)
            {
                self.stats.values_repaired += self.repair_values(node, &catalog).unwrap_or(0);
            }
            return;
        }
        self.scrub.nodes.entry(node).or_default().requested_in = Some(boot);
        let grant = NodeRequest::Rebuild {
            node: id,
            revision: catalog.revision,
            at_ms,
        };
        let event = Event::Request {
            node,
            id: (REBUILDS << 32) | boot << 16 | u64::try_from(node).unwrap_or(0),
            timeout_ns: 2 * SEC,
            request: Box::new(Request::from(grant)),
        };
        self.queue.after(MS, event);
    }

    /// Repairs the damaged values of `node` with copies from running machines, and returns their number.
    /// Returns `None` if its own disk has failed, which stops the node.
    fn repair_values(&self, node: usize, catalog: &Catalog) -> Option<u64> {
        let machine = self.nodes.get(node)?;
        let (engine, mut repaired) = (machine.disk.engine(), 0);
        for record in engine.damaged_records().ok()? {
            let Some((damaged, request)) = first_damaged_value(&**engine, &record.key).ok()? else {
                continue;
            };
            let sources = value_sources(catalog, machine.id).into_iter();
            let sources = sources.filter_map(|source| self.nodes.get(node_index(source)));
            let mut copies = sources
                .filter(|source| source.is_up())
                .filter_map(|source| read_value(&**source.disk.engine(), &request).ok()?);
            if let Some(copy) = copies.find(|copy| damaged.matches(copy)) {
                repaired += u64::from(damaged.repair(&copy).ok()?);
            }
        }
        Some(repaired)
    }

    /// Handles the response to the request `id` for a rebuild. A node discards its store some time after
    /// the grant.
    pub(crate) fn on_rebuild_response(&mut self, id: u64, is_granted: bool) {
        let (node, boot) = (usize::try_from(id & 0xffff).unwrap_or(0), id >> 16 & 0xffff);
        if is_granted {
            let delay_ns = self.scrub.rng.between(1, 3_000) * MS;
            self.queue.after(
                delay_ns,
                Event::Fault(FaultStep::DiscardStore { node, boot }),
            );
        } else {
            self.scrub.nodes.entry(node).or_default().requested_in = None;
        }
    }

    /// Restarts `node` with an empty store, unless it has restarted since its grant.
    pub(crate) fn discard_store(&mut self, node: usize, boot: u64) {
        if self.nodes.live_cores(node, boot).is_some() {
            self.stats.rebuilds += 1;
            self.scrub.damaged.insert(node, false);
            self.wipe(node, 100 * MS);
        }
    }

    /// Describes a node that still stores a damaged value, or that has not used its grant.
    pub(crate) fn pending_rebuild(&mut self) -> Option<String> {
        let is_damaged = |node: &usize| {
            let machine = self
                .nodes
                .get(*node)
                .filter(|_| self.scrub.has_damaged(*node));
            let slice =
                machine.map(|machine| verify_slice(&**machine.disk.engine(), &[], u64::MAX));
            slice.is_some_and(|slice| slice.is_ok_and(|slice| slice.damaged > 0))
        };
        let granted = self.latest_catalog.rebuilding_node().map(node_index);
        let node = (0..self.nodes.len()).find(is_damaged).or(granted)?;
        Some(format!(
            "n{} has not been rebuilt: {}{}",
            node + 1,
            self.scrub.obstacle,
            self.describe_damage(node).unwrap_or_default()
        ))
    }

    /// Describes the first damaged record of `node`, and lists the machines that store the same key.
    fn describe_damage(&self, node: usize) -> Option<String> {
        let records = self.nodes.get(node)?.disk.engine().damaged_records().ok()?;
        let key = &records.first()?.key;
        let copies = self.nodes.iter().filter_map(|machine| {
            let record = machine.disk.engine().get_partial(key).ok()??;
            Some((machine.id, record.damaged.len()))
        });
        let copies: Vec<_> = copies.collect();
        Some(format!(
            "; record {key:?} is stored as (node, damaged values): {copies:?}"
        ))
    }
}
