//! Serves requests at the leader of the control group, which stores the catalog. Most become one
//! entry of its log.

use rand::Rng;

use crate::api::request::{ControlRequest, KeyspaceAction, KeyspaceChange};
use crate::control::{ControlCommand, ControlOp};
use crate::core::Core;
use crate::ids::GroupId;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::WaitReason;

impl Core {
    pub(super) fn handle_control_request(
        &mut self,
        routed: &RoutedRequest,
        request: ControlRequest,
    ) {
        let op = match request {
            ControlRequest::Keyspace(change) => return self.change_keyspace(routed, change),
            ControlRequest::Nodes(request) => return self.handle_node_request(routed, request),
            ControlRequest::UpgradeFinish => return self.finish_upgrade(routed),
            ControlRequest::GroupReport { group, report, .. } => {
                return self.handle_group_report(routed, group, report);
            }
            ControlRequest::KeyspaceDelete { name } => ControlOp::KeyspaceDelete { name },
            ControlRequest::RestoreEnd { keyspace, abort } => {
                ControlOp::RestoreEnd { keyspace, abort }
            }
            ControlRequest::Users(request) => ControlOp::Users(request),
            ControlRequest::SetQuota(change) => ControlOp::SetQuota(change),
            ControlRequest::Leaders(change) => ControlOp::Leaders(change),
            ControlRequest::Wan(change) => ControlOp::Wan {
                change,
                nonce: self.rng.random(),
            },
            ControlRequest::Reincarnate {
                group, incarnation, ..
            } => ControlOp::Reincarnate {
                group,
                old: incarnation,
                nonce: self.rng.random(),
            },
        };
        self.propose_control_op(routed, op);
    }

    /// Makes the checks and choices that depend on this node, and so cannot be left to the replicas.
    fn change_keyspace(&mut self, routed: &RoutedRequest, mut change: Box<KeyspaceChange>) {
        match &mut change.action {
            Some(KeyspaceAction::Alter(alter)) => {
                if let Err(error) = self.members.check_alter(&self.node, alter) {
                    return self.tracker.respond(routed.origin, Err(error));
                }
            }
            Some(
                KeyspaceAction::Create(create)
                | KeyspaceAction::Restore(create)
                | KeyspaceAction::CreateWithHashTags(create)
                | KeyspaceAction::RestoreWithHashTags(create),
            ) => {
                create.shards.get_or_insert(self.node.config.default_shards);
            }
            None => {}
        }

        let nonce = self.rng.random();
        self.propose_control_op(routed, ControlOp::Keyspace { change, nonce });
    }

    /// Proposes a change to the catalog at the leader of the control group, which stores it.
    pub(crate) fn propose_control_op(&mut self, routed: &RoutedRequest, op: ControlOp) {
        self.with_proposer(GroupId::CONTROL, |proposer, node, tracker| {
            if let Some(ticket) = tracker.register_request(routed, WaitReason::Control) {
                let waiter = node.proposal_waiter(ticket);
                proposer.enqueue_control(ControlCommand { waiter, op });
            }
        });
    }
}
