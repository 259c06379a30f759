//! Tests the decisions of a leader during membership changes.

use std::sync::Arc;

use raft::eraftpb::{ConfState, MessageType};

use super::{TestReplica, voters};
use crate::api::node_condition::NodeCondition;
use crate::catalog::feature_level::FeatureLevel;
use crate::consensus::conf_change::TargetMembers;
use crate::ids::ReplicaId;
use crate::log::command::Op;

/// Returns replica 1 as the leader of `conf`, at a feature level with joint consensus. Only
/// `followers` have responded to it.
fn leader(conf: ConfState, followers: &[u64]) -> TestReplica {
    let mut replica = TestReplica::new(1, conf, &[]);
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    for kind in [
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVoteResponse,
    ] {
        for follower in followers {
            replica.receive_and_turn(*follower, kind);
        }
    }

    replica.group.enqueue(Op::RaiseLevel {
        level: FeatureLevel::FLOOR,
    });
    replica.turn();
    for follower in followers {
        replica.receive_and_turn(*follower, MessageType::MsgAppendResponse);
    }
    assert!(replica.group.has_applied_in_term());
    replica
}

fn target(voters: &[u64]) -> TargetMembers {
    TargetMembers {
        voters: voters.iter().copied().map(ReplicaId).collect(),
        revision: 1,

        ..TargetMembers::default()
    }
}

#[test]
fn leadership_transfers_to_a_draining_node_only_if_the_leader_is_leaving() {
    let mut replica = leader(voters(&[1, 2, 3]), &[2, 3]);
    let draining = [1, 2, 3].map(|id| (ReplicaId(id).node(), NodeCondition::Stopping));
    replica.group.ineligible_nodes = Arc::new(draining.into());

    replica.group.reconcile_members(&target(&[1, 2, 3]));
    assert_eq!(replica.group.transfer_target(), None);

    replica.group.reconcile_members(&target(&[2, 3]));
    assert_eq!(replica.group.transfer_target(), Some(ReplicaId(2)));
}

/// The leader cannot end a joint configuration that removes it, so it must hand over even so.
#[test]
fn departing_leader_that_is_added_back_during_joint_consensus_still_transfers_leadership() {
    let joint = ConfState {
        voters_outgoing: vec![1, 2, 3],
        ..voters(&[2, 3])
    };
    let mut replica = leader(joint, &[2, 3]);

    replica.group.reconcile_members(&target(&[1, 2, 3]));

    assert!(!replica.group.raft.raft.has_pending_conf());
    assert_eq!(replica.group.transfer_target(), Some(ReplicaId(2)));
}

/// Otherwise the removed voters could be erased while a remaining one can still forget their removal.
#[test]
fn members_are_confirmed_only_after_a_quorum_has_stored_a_later_entry() {
    let mut replica = leader(voters(&[1, 2, 3]), &[2, 3]);
    let target = target(&[1, 2, 3]);

    assert!(!replica.group.confirm_members(&target));
    replica.turn();
    assert!(!replica.group.confirm_members(&target));

    replica.receive_and_turn(2, MessageType::MsgAppendResponse);
    assert!(replica.group.confirm_members(&target));
}

#[test]
fn only_replica_of_a_shard_is_not_left_on_a_node_that_is_down() {
    let mut replica = leader(voters(&[1, 2, 3]), &[2]);

    replica.group.reconcile_members(&target(&[3]));
    assert!(!replica.group.raft.raft.has_pending_conf());

    replica.receive_and_turn(3, MessageType::MsgAppendResponse);
    replica.group.reconcile_members(&target(&[3]));
    assert!(replica.group.raft.raft.has_pending_conf());
}
