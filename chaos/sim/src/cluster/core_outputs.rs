//! Routes the outputs of a core: messages to the network, responses to clients, and reports of
//! internal events (observations) to the checkers.

use meridian_causal::ZoneId;
use meridian_core::api::core_routing;
use meridian_core::api::fast_path::LogPosition;
use meridian_core::api::inputs_outputs::{Observation, OperatorNotice};
use meridian_core::api::request::Response;
use meridian_core::error::Error;
use meridian_core::ids::{NodeId, RequestId};
use meridian_core::marks::MarkSet;
use meridian_core::{Input, Outputs};

use super::Cluster;
use super::aimed_faults::Stage;
use super::client_events::{CallId, ClientEvent};
use super::event::Event;
use super::node_disks::node_disks;
use super::reads::ReadTask;
use super::stale_disks::response_in;
use crate::checkers::WriteAck;
use crate::node::{SimNode, node_index, zone_id};
use crate::rng::RandomDraws;
use crate::violation::{CheckerResult, Violation};

/// The prefix of the message of [`Error::Corruption`].
const CORRUPTION_PREFIX: &str = "stored data is damaged: ";

/// Returns the writes to `sync` keyspaces that a node acknowledges in `out`, either to a client or
/// to the node that forwarded the request.
fn acknowledgements(own: NodeId, out: &Outputs) -> Vec<WriteAck> {
    let replies = out.replies.iter().map(|(_, result)| result);
    let messages = out.messages.iter();
    let forwarded = messages.filter_map(|(_, message)| response_in(message, own));
    let written = replies.chain(forwarded).filter_map(|result| match result {
        Ok(Response::Written(receipt)) if !receipt.repeated => Some(receipt),
        Ok(_) | Err(_) => None,
    });
    let multi_zone = written.filter(|receipt| receipt.dot.zone() == ZoneId::GLOBAL);
    multi_zone
        .map(|receipt| WriteAck {
            dot: receipt.dot,
            zones: receipt.zones.clone(),
        })
        .collect()
}

impl Cluster {
    /// Drains `self.out` and routes each output to its destination.
    pub(crate) fn route_outputs(&mut self, node: usize, core: usize) -> CheckerResult {
        let (mut out, now) = (std::mem::take(&mut self.out), self.now());
        if !self.survives_strike(node, &mut out)? {
            return Ok(());
        }

        if let Some(machine) = self
            .nodes
            .get(node)
            .filter(|machine| machine.clock.is_certain())
        {
            let time_ms = machine.clock.now(self.queue.now()).wall_ms;
            self.highest_cluster_time_ms = self.highest_cluster_time_ms.max(time_ms);
        }
        out.reads.append(&mut out.peer_reads);
        let acked = acknowledgements(self.nodes.id_of(node), &out);
        self.stale_disks.check(&self.nodes, now, node, &out)?;
        if self.scenario.is_witness(node) && !out.reads.is_empty() {
            let message = format!("the witness n{} has served a read", node + 1);
            return Err(Violation::new("witness", self.queue.now(), message));
        }
        for (to, message) in out.messages.drain(..) {
            self.send_message(node, core, node_index(to), message);
        }
        let drops_responses = self.client_responses.is_blocked(node, now);
        for (id, result) in out.replies.drain(..).filter(|_| !drops_responses) {
            self.lost_zones.screen(self.observer.check_response(
                now,
                id.0,
                result.as_ref().err(),
            ))?;
            self.send_response(id, result);
        }
        for read in out.reads.drain(..) {
            let boot = self.nodes.get(node).map_or(0, |machine| machine.boot);
            ReadTask {
                node,
                boot,
                core,
                read,
            }
            .schedule(self)?;
        }
        self.record_observations(node, &mut out.observations)?;
        for acked in &acked {
            let (now, topology) = (self.queue.now(), self.scenario.topology);
            let zone_of = |node| zone_id(topology.zone_of(node));
            self.lost_zones
                .screen(self.observer.check_ack(now, node, acked, zone_of))?;
        }
        for notice in out.notices.drain(..) {
            self.on_notice(node, &notice)?;
        }
        self.share_with_cores(node, core, &mut out)?;
        // The simulation has no watchers to notify.
        out.changed.clear();
        out.read_responders.clear();
        out.waits.clear();
        // Reuse the allocations of the vectors.
        if self.out.messages.is_empty()
            && self.out.replies.is_empty()
            && self.out.observations.is_empty()
        {
            self.out = out;
        }
        Ok(())
    }

    /// Injects the faults that are aimed at the marks that `node` has just reached. Returns `false` if they stop it.
    fn survives_strike(&mut self, node: usize, out: &mut Outputs) -> Result<bool, Box<Violation>> {
        let reached = MarkSet::take_recent();
        if !self.scenario.faults.is_aimed || !self.has_new_faults() {
            return Ok(true);
        }
        let mut stage = Stage {
            scenario: &mut self.scenario,
            queue: &mut self.queue,
            nemesis: &self.nemesis,
            keys: &self.keys,
            trace: &mut self.trace,
        };
        let faults = self.aimed.strike_at_marks(&mut stage, node, reached);
        if faults.is_empty() {
            return Ok(true);
        }

        // The checkers see what the node has applied, even if it crashes before it sends anything.
        self.record_observations(node, &mut out.observations)?;
        for (kind, fault) in faults {
            self.inject_if_safe(kind, fault);
        }
        Ok(self.nodes.is_up(node))
    }

    /// Passes the changes that concern the whole node to its other cores.
    fn share_with_cores(&mut self, node: usize, core: usize, out: &mut Outputs) -> CheckerResult {
        if std::mem::take(&mut out.is_rolled_back) {
            self.broadcast_to_cores(node, core, &Input::StoreRolledBack)?;
        }
        if let Some(validity) = out.store_validity.take() {
            self.broadcast_to_cores(node, core, &Input::StoreValidity(validity))?;
        }
        if let Some(routes) = out.peer_routes.take() {
            self.stability.check_settled(
                self.queue.now(),
                format_args!("n{} changed its routes to {routes:?}", node + 1),
            )?;
            self.broadcast_to_cores(node, core, &Input::PeerRoutes(routes))?;
        }
        if let Some(catalog) = out.catalog.take() {
            self.observe_catalog(node, &catalog)?;
            self.broadcast_to_cores(node, core, &Input::Catalog(catalog))?;
        }
        Ok(())
    }

    fn send_message(
        &mut self,
        from: usize,
        core: usize,
        to: usize,
        message: meridian_core::api::peer_message::PeerMessage,
    ) {
        if self.trace.is_enabled() {
            let text = self.trace.format_message(&message);
            self.trace.record(
                self.queue.now(),
                format_args!("send n{}->n{} core {core} {text}", from + 1, to + 1),
            );
        }
        let index = u64::try_from(core).unwrap_or(0);
        let message = core_routing::outgoing(message, index);
        if from == to {
            // Messages between two cores of one node bypass the network.
            let message = Box::new(message);
            self.queue
                .after(20_000, Event::Deliver { from, to, message });
            return;
        }
        let now = self.queue.now();
        let Some(queued_ns) = self.wan.bandwidth.enqueue(now, from, to, &message) else {
            return;
        };
        let arrivals = self.network.send(now, from, to);
        let late = arrivals.first.and_then(|_| self.wan.late_duplicate(now));
        if let Some(at) = arrivals.second.or(late) {
            self.queue.at(
                at + queued_ns,
                Event::Deliver {
                    from,
                    to,
                    message: Box::new(message.clone()),
                },
            );
        }
        if let Some(at) = arrivals.first {
            self.queue.at(
                at + queued_ns,
                Event::Deliver {
                    from,
                    to,
                    message: Box::new(message),
                },
            );
        }
    }

    /// Sends a response to a client after a short delay. The link to a client never fails.
    pub(crate) fn send_response(&mut self, id: RequestId, result: Result<Response, Error>) {
        self.stats.disk_full_errors += u64::from(result == Err(Error::DiskFull));
        let delay_ns = self.rng.between(50_000, 300_000);
        let outcome = ClientEvent::Outcome(CallId(id), Box::new(Some(result)));
        self.queue.after(delay_ns, Event::Client(outcome));
    }

    /// Passes the observations (internal events, such as an applied log entry) that `node` reported
    /// to the checkers, the statistics and the trace.
    pub(crate) fn record_observations(
        &mut self,
        node: usize,
        observations: &mut Vec<Observation>,
    ) -> CheckerResult {
        let now = self.queue.now();
        for observation in observations.drain(..) {
            self.note(format_args!("observe n{} {observation:?}", node + 1));
            match &observation {
                Observation::BecameLeader { group, .. } => {
                    self.stats.leaders += 1;
                    self.stability
                        .check_leader_settled(self.queue.now(), node, *group)?;
                }
                Observation::Effect { group, dot, .. } => {
                    let zone = self.scenario.topology.zone_of(node);
                    if let Some(arrivals) = &mut self.arrivals {
                        arrivals.record(now, zone, *group, *dot);
                    }
                }
                Observation::WitnessDiscarded { group, index, term } => {
                    let topology = self.scenario.topology;
                    let entry = LogPosition {
                        term: *term,
                        index: *index,
                    };
                    self.observer
                        .check_witness_discard(now, (node, *group), entry, |node| {
                            zone_id(topology.zone_of(node))
                        })?;
                }
                Observation::Applied { .. }
                | Observation::Committed { .. }
                | Observation::VersionExpired { .. }
                | Observation::WriteChecked { .. }
                | Observation::WriteResult { .. }
                | Observation::Stored { .. }
                | Observation::Pinned { .. }
                | Observation::Durable { .. }
                | Observation::SyncRead { .. } => {}
            }
            if self.lost_zones.is_active() {
                self.lost_zones
                    .checker
                    .observe(now, node, observation.clone())?;
            }
            if self.lost_zones.is_checked(node, &observation) {
                self.lost_zones
                    .screen(self.observer.observe(now, node, observation))?;
            }
        }
        Ok(())
    }

    fn on_notice(&mut self, node: usize, notice: &OperatorNotice) -> CheckerResult {
        self.note(format_args!("notice n{} {notice:?}", node + 1));
        match notice {
            OperatorNotice::AntiEntropyStarted { group } => {
                self.stats.anti_entropy_rounds += 1;
                self.observer.record_anti_entropy(*group, false);
            }
            OperatorNotice::AntiEntropyFinished { group } => {
                self.observer.record_anti_entropy(*group, true);
            }
            OperatorNotice::SnapshotInstalled { group, index } => {
                self.stats.snapshots += 1;
                self.observer.record_snapshot(node, *group, *index);
                // It may contain writes that only unchecked nodes have reported, so each sequence may jump once.
                if self.lost_zones.has_second_history {
                    self.observer.record_anti_entropy(*group, true);
                }
            }
            OperatorNotice::CopyRestarted { .. } => {}
            // Expected in a retired zone: other zones attribute more writes to it than it ever
            // made.
            OperatorNotice::Damaged { .. }
                if self.scenario.is_in_lost_zone(node) || self.lost_zones.is_lost(node) => {}
            // Its peers may remember a progress that it has lost.
            OperatorNotice::Damaged { detail }
                if self.losses.node_with_lost_tail == Some(node)
                    && detail.contains("outdated copy") => {}
            OperatorNotice::Damaged { detail }
                if self.damage.affected.contains(&node)
                    && detail.starts_with(CORRUPTION_PREFIX) =>
            {
                self.stats.damage_found += 1;
            }
            OperatorNotice::Damaged { detail } => {
                let message = format!(
                    "n{} reported data corruption, but none was injected: {detail}",
                    node + 1
                );
                return Err(Violation::new("damage", self.queue.now(), message));
            }
            OperatorNotice::StoreFailed
                if self.nodes.get(node).is_some_and(SimNode::has_failed) => {}
            OperatorNotice::StoreFailed => {
                let message = format!(
                    "n{} reported a storage failure, but none was injected",
                    node + 1
                );
                return Err(Violation::new("damage", self.queue.now(), message));
            }
            OperatorNotice::Wiped if self.losses.wiped.contains(&node) => {}
            OperatorNotice::Wiped => {
                let message = format!(
                    "n{} reported that its disk was wiped, but it was not",
                    node + 1
                );
                return Err(Violation::new("damage", self.queue.now(), message));
            }
            OperatorNotice::Leader { .. }
            | OperatorNotice::Admitted
            | OperatorNotice::ClusterFileDiffers { .. } => {}
        }
        Ok(())
    }

    /// Shows the checkers a catalog that `node` has applied.
    pub(crate) fn observe_catalog(
        &mut self,
        node: usize,
        catalog: &std::sync::Arc<meridian_core::catalog::Catalog>,
    ) -> CheckerResult {
        self.observer.observe_catalog(self.queue.now(), catalog)?;
        let copies =
            self.zone_copies
                .observe_catalog(self.queue.now(), catalog, &node_disks(&self.nodes));
        self.lost_zones.screen(copies)?;
        self.stability
            .check_placement_settled(self.queue.now(), catalog)?;
        self.keys.shards = self.keyspace().shards();
        self.track_catalog(node, catalog)
    }

    fn broadcast_to_cores(&mut self, node: usize, core: usize, input: &Input) -> CheckerResult {
        let cores = self.nodes.get(node).map_or(0, SimNode::core_count);
        for other in (0..cores).filter(|other| core == 0 && *other != 0) {
            self.push_input(node, other, input.clone())?;
        }
        Ok(())
    }
}
