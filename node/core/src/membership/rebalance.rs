//! Moves replicas when nodes are added, are removed or die: the parts played by the control group's leader
//! and by each group's leader.
//!
//! The control group's leader plans the placement of groups (`control::replica_balancing`). Each group's
//! leader changes its Raft configuration to match (`consensus::conf_change`) and reports when it
//! has. The catalog then drops the replicas that have left, and their nodes erase them.

use std::collections::BTreeSet;

use rand::Rng;

use crate::api::node_condition::NodeCondition;
use crate::api::node_requests::NodeRequest;
use crate::api::request::{ControlRequest, Request, Response};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, GroupReport};
use crate::consensus::conf_change::TargetMembers;
use crate::consensus::{Group, Proposer};
use crate::control::{
    AbsentNodes, ControlOp, FailureVerdict, next_mirrors, next_moves, next_replacements,
    spread_control_voters,
};
use crate::core::Core;
use crate::error::{Error, UPGRADE_UNFINISHED};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::membership::Membership;
use crate::membership::failure_detector::NodeAvailability;
use crate::node_context::NodeContext;
use crate::tracker::RoutedRequest;

impl Core {
    /// On the control group's leader, handles a request to add, change or remove a node or a zone.
    pub(crate) fn handle_node_request(
        &mut self,
        routed: &RoutedRequest,
        request: Box<NodeRequest>,
    ) {
        let op = match *request {
            NodeRequest::Admit {
                node,
                store,
                wiped,
                generation,
            } => {
                let record = self.node.catalog.nodes.get(&node);
                if record.is_none_or(|record| record.generation != generation) {
                    let response = Ok(Response::NodeChanged(node));
                    return self.tracker.respond(routed.origin, response);
                }
                let nonce = self.rng.random();
                ControlOp::Admit {
                    node,
                    store,
                    wiped,
                    nonce,
                }
            }
            NodeRequest::ZoneRetire { ref name, force } if !force => {
                if let Err(error) = self.members.check_zone_is_lost(&self.node, name) {
                    return self.tracker.respond(routed.origin, Err(error));
                }
                ControlOp::Nodes(request)
            }
            NodeRequest::Add(_)
            | NodeRequest::Address { .. }
            | NodeRequest::Drain { .. }
            | NodeRequest::Resume { .. }
            | NodeRequest::Remove { .. }
            | NodeRequest::ZoneAdd { .. }
            | NodeRequest::ZoneRemove { .. }
            | NodeRequest::WitnessAdd { .. }
            | NodeRequest::Hold { .. }
            | NodeRequest::Rebuild { .. }
            | NodeRequest::DeadAfter { .. }
            | NodeRequest::ZoneRetire { .. } => ControlOp::Nodes(request),
        };
        self.propose_control_op(routed, op);
    }

    /// Asks the control group's leader to register the stores that other nodes have announced in
    /// their heartbeats (hellos) but that the catalog does not list. Does nothing on that leader.
    pub(crate) fn forward_unregistered_stores(&mut self) {
        if self.groups.is_leader(GroupId::CONTROL) {
            return;
        }
        for request in self.members.admit_requests_due(&self.node) {
            self.send_to_control_group(0, Request::from(request));
        }
    }
}

impl Membership {
    /// Rejects a request that needs a higher feature level than the cluster has, because some node
    /// may not support it yet.
    pub(crate) fn check_feature_level(
        &self,
        node: &NodeContext,
        request: &Request,
    ) -> Result<(), Error> {
        if matches!(request, Request::Control(ControlRequest::UpgradeFinish)) {
            // Check here, because a leader of the previous release would see nothing to raise.
            let rejection = self.level_raise_error(node, node.next_level());
            return rejection.map_or(Ok(()), Err);
        }
        let level = request.required_level();
        if node.catalog.level >= level {
            return Ok(());
        }
        if node.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }

        let unfinished = || Error::InvalidArgument {
            message: UPGRADE_UNFINISHED.to_owned(),
        };
        Err(self
            .level_raise_error(node, level)
            .unwrap_or_else(unfinished))
    }

    fn admit_requests_due(&mut self, node: &NodeContext) -> Vec<NodeRequest> {
        let Some(bootstrap) = &mut self.bootstrap else {
            return Vec::new();
        };
        if node.catalog.level < FeatureLevel::FLOOR || !bootstrap.poll_forward_timer(node.now) {
            return Vec::new();
        }
        let unregistered = bootstrap.unregistered_stores(&node.config, &node.catalog);
        let requests = unregistered
            .into_iter()
            .map(|unregistered| NodeRequest::Admit {
                node: unregistered.node,
                store: unregistered.store,
                wiped: unregistered.wiped,
                generation: unregistered.generation,
            });
        requests.collect()
    }

    fn nodes_in(&self, conditions: &[NodeCondition]) -> BTreeSet<NodeId> {
        let nodes = self.ineligible.iter();
        let found = nodes.filter(|(_, condition)| conditions.contains(condition));
        found.map(|(node, _)| *node).collect()
    }

    /// Passes the result of a reachability check to the failure detector.
    pub(super) fn observe_failures(&mut self, node: &NodeContext) {
        let silent = self.reachability.silent_nodes(node.now);
        let silent = silent.filter(|other| !self.is_reached_indirectly(node, *other));
        let nodes = NodeAvailability {
            silent: silent.collect(),
            stopping: self.nodes_in(&[NodeCondition::Stopping]),
        };
        let bug = node.config.injected_bugs.dead_during_partition;
        self.failure_detector
            .observe(node.now, &node.catalog, &nodes, bug);
    }

    /// Returns whether other nodes provide evidence that `other` is up.
    ///
    /// If this node reaches the zone of `other` only through relays, it gets no reports from there,
    /// and `other` may be reachable only from inside that zone. The control group's messages are
    /// then the evidence. Only that group's leader gets them from every node, so any other node
    /// treats the zone as partitioned.
    fn is_reached_indirectly(&self, node: &NodeContext, other: NodeId) -> bool {
        let (nodes, reachability) = (&node.catalog.nodes, &self.reachability);
        let zone = nodes.get(&other).map(|record| record.zone);
        let reaches_zone = nodes.iter().any(|(peer, record)| {
            let is_connected = *peer == node.config.node || reachability.is_reachable(*peer);
            Some(record.zone) == zone && is_connected
        });
        let is_relayed = !reaches_zone && node.routes.relays.contains_key(&other);

        let mut peers = nodes.keys();
        peers.any(|peer| reachability.can_peer_reach(*peer, other))
            || is_relayed && reachability.has_relayed(other)
    }

    /// Returns the catalog commands that should now mark nodes as dead or alive, or end their holds.
    /// Called on the control group's leader.
    pub(crate) fn failure_verdicts(&self, node: &NodeContext) -> Vec<ControlOp> {
        let command = |verdict: FailureVerdict| {
            if let FailureVerdict::Dead { node: dead, .. } = verdict
                && node.config.injected_bugs.dead_as_draining.is_on()
                && !node.catalog.members.draining.contains(&dead)
                && let Some(record) = node.catalog.nodes.get(&dead)
            {
                let name = record.name.clone();
                return ControlOp::Nodes(Box::new(NodeRequest::Drain { name }));
            }
            ControlOp::Verdict(verdict)
        };
        let verdicts = self.failure_detector.verdicts(node.now, &node.catalog);
        verdicts.into_iter().map(command).collect()
    }

    /// Returns the catalog commands that should now start moving replicas and mirrors to other
    /// nodes, to repair or rebalance the cluster. Called on the control group's leader.
    pub(crate) fn plan_moves(&mut self, node: &NodeContext) -> Vec<ControlOp> {
        let catalog = &node.catalog;
        // A route through two relays exists whether or not its destination is up.
        let relayed = node.routes.relays.keys().copied();
        let dead = relayed
            .filter(|other| catalog.is_dead(*other) && self.failure_detector.is_silent(*other));
        // Writes that need all zones fail on a slow node too.
        let reported = self.nodes_in(&[NodeCondition::Stopping, NodeCondition::Slow]);
        // Only a direct link tells that these conditions have ended, so those of a node that runs
        // behind a relay would block its zone for as long as the link is down.
        let (outdated, stopping): (BTreeSet<NodeId>, _) = reported.into_iter().partition(|other| {
            node.routes.relays.contains_key(other) && self.reachability.has_relayed(*other)
        });
        let ineligible = self.ineligible.keys().copied();

        let absent = AbsentNodes {
            stopping,
            unhealthy: ineligible
                .filter(|other| !outdated.contains(other))
                .collect(),
            short_of_space: node.nodes_short_of_space(),
            down: node.routes.down.iter().copied().chain(dead).collect(),
        };
        let inputs = (catalog.revision, absent);
        // Planning visits every shard, and the same inputs always give the same plan, so an empty
        // result is cached.
        if self.balanced_for.as_ref() == Some(&inputs) {
            return Vec::new();
        }
        let replacements = next_replacements(catalog, &inputs.1, node.config.injected_bugs);
        if !replacements.is_empty() {
            return replacements
                .into_iter()
                .map(ControlOp::ReplaceReplica)
                .collect();
        }
        let group_moves = next_moves(catalog, &inputs.1).into_iter();
        let group_moves = group_moves.map(|plan| ControlOp::MoveGroup {
            group: plan.group,
            expected: plan.expected,
            nodes: plan.nodes,
        });
        let mirror_moves = next_mirrors(catalog, &inputs.1).into_iter();
        let moves: Vec<ControlOp> = group_moves
            .chain(mirror_moves.map(ControlOp::MoveMirror))
            .collect();
        if moves.is_empty() {
            self.balanced_for = Some(inputs);
        }
        moves
    }
}

/// If one zone holds a majority of the control group's voters, returns the command that spreads
/// them over more zones, if one is needed. Called on the control group's leader.
///
/// The command is correct only as the direct successor of the state it was computed from, so it
/// waits until the whole log is applied.
pub(crate) fn voter_correction(group: &Group, catalog: &Catalog) -> Option<ControlOp> {
    let is_idle = !group.has_work() && group.machine.applied() == group.log().last_entry_index();
    let request = spread_control_voters(catalog).filter(|_| is_idle)?;
    Some(ControlOp::Nodes(Box::new(request)))
}

/// If this group's replicas are being moved and its Raft configuration now matches the catalog,
/// returns the report to the control group's leader that the move is done.
pub(super) fn move_done_report(
    proposer: &mut Proposer<'_>,
    catalog: &Catalog,
) -> Option<GroupReport> {
    if !catalog
        .members
        .reconfigurations
        .contains_key(&proposer.id())
        || !proposer.has_applied_in_term()
    {
        return None;
    }
    let target = target_members(catalog, proposer.id());
    proposer
        .confirm_members(&target)
        .then_some(GroupReport::MembersSettled {
            voters: target.voters,
            revision: target.revision,
        })
}

/// Returns the members that a group should have according to the catalog.
pub(crate) fn target_members(catalog: &Catalog, id: GroupId) -> TargetMembers {
    let target = TargetMembers {
        revision: catalog.revision,

        ..TargetMembers::default()
    };
    if id != GroupId::CONTROL {
        let record = catalog.group_of(id.keyspace, id.shard, id.zone);
        let record = record.filter(|record| record.id == id);
        return TargetMembers {
            voters: record.map_or_else(Vec::new, |record| record.voters.clone()),
            initial_voters: record.map_or_else(Vec::new, |record| record.initial_voters.clone()),
            ..target
        };
    }
    let voters = catalog.control_voters.clone();
    let nodes = catalog.nodes.iter();
    let joined = nodes.filter(|(_, record)| !record.is_pending_join());
    let all = joined.map(|(node, record)| ReplicaId::new(*node, record.generation));
    let learners = all.filter(|replica| !voters.contains(replica)).collect();
    TargetMembers {
        voters,
        learners,
        ..target
    }
}
