//! Moves replicas when nodes are added or removed: the parts played by the control group's leader
//! and by each group's leader.
//!
//! The control group's leader plans the placement of groups (`control::balance`). Each group's
//! leader changes its Raft configuration to match (`consensus::conf_change`) and reports when it
//! has. The catalog then drops the replicas that have left, and their nodes erase them.

use rand::Rng;

use crate::api::node::NodeAsk;
use crate::api::request::{Request, Response};
use crate::catalog::{AlterReport, Catalog};
use crate::consensus::members::Wanted;
use crate::consensus::{Group, Proposer};
use crate::control::{ControlOp, next_mirrors, next_moves, spread_control_voters};
use crate::core::Core;
use crate::desk::Routed;
use crate::error::Error;
use crate::ids::{GroupId, ReplicaId};
use crate::membership::Members;
use crate::node::Node;

impl Core {
    /// Handles a request to change the nodes or zones on the control group's leader.
    pub(crate) fn change_nodes(&mut self, routed: &Routed, ask: Box<NodeAsk>) {
        let op = match *ask {
            NodeAsk::Admit {
                node,
                store,
                wiped,
                generation,
            } => {
                let record = self.node.catalog.nodes.get(&node);
                if record.is_none_or(|record| record.generation != generation) {
                    let answer = Ok(Response::NodeChanged(node));
                    return self.desk.answer(routed.origin, answer);
                }
                let nonce = self.rng.random();
                ControlOp::Admit {
                    node,
                    store,
                    wiped,
                    nonce,
                }
            }
            NodeAsk::ZoneRetire { ref name, force } if !force => {
                if let Err(refused) = self.members.check_lost(&self.node, name) {
                    return self.desk.answer(routed.origin, Err(refused));
                }
                ControlOp::Nodes(ask)
            }
            NodeAsk::Add(_)
            | NodeAsk::Address { .. }
            | NodeAsk::Drain { .. }
            | NodeAsk::Resume { .. }
            | NodeAsk::Remove { .. }
            | NodeAsk::ZoneAdd { .. }
            | NodeAsk::ZoneRemove { .. }
            | NodeAsk::WitnessAdd { .. }
            | NodeAsk::ZoneRetire { .. } => ControlOp::Nodes(ask),
        };
        self.control(routed, op);
    }

    /// Forwards the unregistered stores from received hellos to the control group's leader, unless
    /// this node is that leader.
    pub(crate) fn pass_on_stores(&mut self) {
        if self.groups.leads(GroupId::CONTROL) {
            return;
        }
        for ask in self.members.stores_to_pass_on(&self.node) {
            self.ask_control(0, Request::Nodes(Box::new(ask)));
        }
    }
}

impl Members {
    /// Rejects a request that needs a higher feature level than the cluster has, because some node
    /// may not support it yet.
    pub(crate) fn check_level_of(&self, node: &Node, request: &Request) -> Result<(), Error> {
        if matches!(request, Request::UpgradeFinish) {
            // Check here, because a node of an older release would not understand the request.
            let refusal = self.refuse_rise(node, node.config.announcement.level);
            return refusal.map_or(Ok(()), Err);
        }
        let level = request.level();
        if node.catalog.level >= level {
            return Ok(());
        }
        if node.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }
        let finish = || {
            Error::InvalidArgument {
            message: "this operation is not available until the cluster upgrade is finished: kv upgrade finish"
                .to_owned(),
        }
        };
        Err(self.refuse_rise(node, level).unwrap_or_else(finish))
    }

    fn stores_to_pass_on(&mut self, node: &Node) -> Vec<NodeAsk> {
        let Some(admission) = &mut self.admission else {
            return Vec::new();
        };
        if !node.catalog.has_members() || !admission.may_pass_on(node.now) {
            return Vec::new();
        }
        let said = admission.unregistered(&node.config, &node.catalog);
        let asks = said.into_iter().map(|said| NodeAsk::Admit {
            node: said.node,
            store: said.store,
            wiped: said.wiped,
            generation: said.generation,
        });
        asks.collect()
    }

    /// Returns the commands for the group and mirror moves that should start now. Called on the
    /// control group's leader.
    pub(crate) fn moves_due(&mut self, catalog: &Catalog) -> Vec<ControlOp> {
        // Planning visits every shard, and the same catalog always gives the same plan, so an empty
        // result is cached.
        if self.level_at == Some(catalog.revision) {
            return Vec::new();
        }
        let place = next_moves(catalog).into_iter();
        let place = place.map(|plan| ControlOp::Place {
            group: plan.group,
            was: plan.was,
            nodes: plan.nodes,
        });
        let mirror = next_mirrors(catalog).into_iter();
        let moves: Vec<ControlOp> = place.chain(mirror.map(ControlOp::Mirror)).collect();
        if moves.is_empty() {
            self.level_at = Some(catalog.revision);
        }
        moves
    }
}

/// Returns the command that takes the majority of the control group's voters out of a single zone,
/// if one is needed. Called on the control group's leader.
///
/// The command is correct only as the direct successor of the state it was computed from, so it
/// waits until the whole log is applied.
pub(crate) fn voter_correction(group: &Group, catalog: &Catalog) -> Option<ControlOp> {
    let is_idle = !group.has_work() && group.machine.applied() == group.log().last();
    is_idle.then(|| spread_control_voters(catalog))?
}

/// Returns the report for the control group's leader if this group is being moved and its Raft
/// configuration now matches the catalog.
pub(super) fn settled_report(
    proposer: &mut Proposer<'_>,
    catalog: &Catalog,
) -> Option<AlterReport> {
    if !catalog.members.moving.contains_key(&proposer.id()) || !proposer.is_current() {
        return None;
    }
    let wanted = wanted_members(catalog, proposer.id());
    proposer
        .has_settled(&wanted)
        .then_some(AlterReport::Settled {
            voters: wanted.voters,
            revision: wanted.revision,
        })
}

/// Returns the members that a group should have according to the catalog.
pub(crate) fn wanted_members(catalog: &Catalog, id: GroupId) -> Wanted {
    let wanted = Wanted {
        revision: catalog.revision,
        is_moving: catalog.members.moving.contains_key(&id),
        ..Wanted::default()
    };
    if id != GroupId::CONTROL {
        let record = catalog.group_of(id.keyspace, id.shard, id.zone);
        let record = record.filter(|record| record.id == id);
        return Wanted {
            voters: record.map_or_else(Vec::new, |record| record.voters.clone()),
            founders: record.map_or_else(Vec::new, |record| record.founders.clone()),
            ..wanted
        };
    }
    let voters = catalog.control_voters.clone();
    let nodes = catalog.nodes.iter();
    let come = nodes.filter(|(_, record)| !record.is_awaited());
    let all = come.map(|(node, record)| ReplicaId::new(*node, record.generation));
    let learners = all.filter(|replica| !voters.contains(replica)).collect();
    Wanted {
        voters,
        learners,
        ..wanted
    }
}
