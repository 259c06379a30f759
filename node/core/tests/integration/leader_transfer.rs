//! Tests for a leader that must give up its leadership, in one zone of three nodes.

use meridian_core::Input;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::catalog::Policy;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::scripted::Envelope;
use raft::eraftpb::MessageType;

use crate::cores::{MessageFilter, TestScript, node_id};

/// Returns whether `envelope` asks the node that is `distance` places after its sender to campaign.
fn is_transfer(envelope: &Envelope, distance: usize) -> bool {
    let PeerMessage::Raft { message, .. } = &envelope.message else {
        return false;
    };
    message.get_msg_type() == MessageType::MsgTimeoutNow
        && envelope.to == (envelope.from + distance) % 3
}

#[test]
fn leader_chooses_another_successor_if_the_first_never_campaigns() {
    let refusals: [MessageFilter; 2] = [
        |_, envelope| is_transfer(envelope, 1),
        |_, envelope| is_transfer(envelope, 2),
    ];
    for (distance, refusal) in [2, 1].into_iter().zip(refusals) {
        let mut cluster = TestScript::new(1, 3, 1, Policy::default()).bootstrap(5_000, 10_000);
        let old = cluster.leader(0, KeyspaceId::DEFAULT, ShardId(0)).unwrap();
        cluster.script.delay_if = Some(refusal);

        let (node, condition) = (node_id(old), NodeCondition::Stopping);
        for to in 0..3 {
            cluster.input(to, Input::NodeCondition { node, condition });
        }
        cluster.run(15_000);
        let new = cluster.leader(old, KeyspaceId::DEFAULT, ShardId(0));
        assert_eq!(new, Some((old + distance) % 3));
    }
}
