//! Nodes that come and go: what the leader of a group and that of the control group do about it.
//!
//! The leader of the control group plans which groups stand where (`control::balance`); the leader of each brings its members there
//! (`consensus::members`) and says when it has; then the catalog forgets the replicas that have left, and their nodes erase them.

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
    /// What is asked of the leader of the control group.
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

    /// Passes on to the leader of the control group what nodes have said of their stores, where this node does not lead it.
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
    /// Refuses what some node does not know yet.
    pub(crate) fn check_level_of(&self, node: &Node, request: &Request) -> Result<(), Error> {
        if matches!(request, Request::UpgradeFinish) {
            // An old node would not understand the question.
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

    /// Of the control group's leader: the groups that are to stand elsewhere.
    pub(crate) fn moves_due(&mut self, catalog: &Catalog) -> Vec<ControlOp> {
        // A plan looks at every shard there is, and the same catalog gives the same plan.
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

/// On the control leader: the command that takes the majority of the control group's voters out of a single zone, if one is needed.
///
/// The command is correct only as the direct successor of the state it was computed from, so it waits until the whole log is applied.
pub(crate) fn voter_correction(group: &Group, catalog: &Catalog) -> Option<ControlOp> {
    let is_idle = !group.has_work() && group.machine.applied() == group.log().last();
    is_idle.then(|| spread_control_voters(catalog))?
}

/// Of a group whose members change: that they are as wanted, if they are.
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

/// The replicas a group should have.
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
