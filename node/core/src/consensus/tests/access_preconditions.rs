//! Tests which reason a group reports when it has several reasons to reject a read or write at the
//! same time.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, OpId};

use super::*;
use crate::api::node_condition::NodeCondition;
use crate::api::write::WriteIntent;
use crate::consensus::access_preconditions::{AccessKind, RejectReason};
use crate::core::Core;
use crate::requests::validate_write::check_writable;

const BLIND: AccessKind = AccessKind::Write {
    needs_space: true,
    depends_on_prior_state: false,
};
const DELETE: AccessKind = AccessKind::Write {
    needs_space: false,
    depends_on_prior_state: false,
};
const TRANSACTION: AccessKind = AccessKind::Write {
    needs_space: true,
    depends_on_prior_state: true,
};
const PROBE: AccessKind = AccessKind::StatusProbe { throttled: true };

impl TestReplica {
    /// Creates a replica that is the only voter and the leader of its group.
    fn only_voter() -> Self {
        let mut replica = Self::new(1, voters(&[1]), &[]);
        replica.group.campaign(&mut replica.rng);
        replica.run_turns();
        assert!(replica.group.has_committed_in_term());
        replica
    }

    fn run_turns(&mut self) {
        for _ in 0..4 {
            self.turn();
        }
    }

    fn commit_op(&mut self, op: Op) {
        self.group.enqueue(op);
        self.run_turns();
    }

    /// Marks the replica's disk as having space for deletes only.
    fn fill_disk(&mut self) {
        let ineligible = BTreeMap::from([(self.group.replica.node(), NodeCondition::DiskLow)]);
        self.group.ineligible_nodes = Arc::new(ineligible);
    }

    fn assert_reason(&self, access: &[AccessKind], reason: impl Into<Option<RejectReason>>) {
        let reason = reason.into();
        for access in access {
            assert_eq!(self.group.reject_reason(*access), reason, "{access:?}");
        }
    }
}

#[test]
fn broadest_reason_is_reported_first_and_then_transient_ones() {
    let mut replica = TestReplica::only_voter();
    replica.commit_op(Op::MarkOpIdsLost { before_ms: 1 });
    replica.commit_op(Op::Seal { round: 1 });
    replica.fill_disk();
    replica.group.disk_lost = true;
    replica.group.rollback_detector.is_rolled_back = true;
    let state_dependent = [
        AccessKind::LinearizableRead,
        TRANSACTION,
        AccessKind::Lease,
        PROBE,
    ];
    replica.assert_reason(&[AccessKind::LocalRead], RejectReason::DiskLost);
    replica.assert_reason(&state_dependent, RejectReason::DiskLost);
    replica.assert_reason(&[BLIND, DELETE], RejectReason::Sealed);

    replica.group.disk_lost = false;
    replica.assert_reason(&[AccessKind::LocalRead], None);
    replica.assert_reason(&state_dependent, RejectReason::Sealed);

    replica.commit_op(Op::Unseal { revision: 2 });
    replica.assert_reason(&[AccessKind::LocalRead], None);
    replica.assert_reason(&state_dependent, RejectReason::Quarantined);
    replica.assert_reason(&[BLIND, DELETE], RejectReason::Quarantined);

    replica.group.rollback_detector.is_rolled_back = false;
    replica.assert_reason(
        &[BLIND, TRANSACTION, AccessKind::Lease],
        RejectReason::DiskFull,
    );
    replica.assert_reason(&[PROBE], RejectReason::Throttled);
    replica.assert_reason(
        &[AccessKind::StatusProbe { throttled: false }],
        RejectReason::DiskFull,
    );
    replica.assert_reason(
        &[AccessKind::LocalRead, AccessKind::LinearizableRead, DELETE],
        None,
    );
}

#[test]
fn transferring_leader_redirects_writes_unless_no_leader_would_accept_them() {
    let mut replica = TestReplica::new(1, voters(&[1, 2, 3]), &[]);
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    replica.receive_and_turn(2, MessageType::MsgRequestPreVoteResponse);
    replica.receive_and_turn(2, MessageType::MsgRequestVoteResponse);
    replica.receive_and_turn(2, MessageType::MsgAppendResponse);
    replica.assert_reason(
        &[
            BLIND,
            TRANSACTION,
            AccessKind::Lease,
            AccessKind::LinearizableRead,
        ],
        None,
    );

    replica.fill_disk();
    replica.assert_reason(
        &[BLIND, DELETE, TRANSACTION, AccessKind::Lease],
        RejectReason::LeaderTransfer,
    );
    replica.assert_reason(
        &[AccessKind::StatusProbe { throttled: false }],
        RejectReason::DiskFull,
    );
    replica.assert_reason(&[AccessKind::LinearizableRead], None);

    replica.group.rollback_detector.is_rolled_back = true;
    replica.assert_reason(
        &[BLIND, DELETE, TRANSACTION, AccessKind::Lease],
        RejectReason::Quarantined,
    );
}

/// Returns the error with which a core rejects a write of `key` to `group`, or `None` if it accepts
/// the write.
fn write_error(group: &Group, key: &'static str) -> Option<Error> {
    let engine = Arc::new(MemoryEngine::new());
    let core = Core::open(config(), engine, Now::default()).unwrap();
    let write = crate::api::request::Write {
        keyspace: GROUP.keyspace,
        key: Bytes::from_static(key.as_bytes()),
        content: Content::Value(Bytes::from_static(b"v")),
        intent: WriteIntent::Blind,
        op_id: OpId { stamp_ms: 0, id: 1 },
        expires_at_ms: None,
    };
    check_writable(group, &core.node, &write).err()
}

#[test]
fn invalid_argument_is_reported_before_the_group_preconditions() {
    let full = || {
        let mut replica = TestReplica::only_voter();
        replica.fill_disk();
        replica.group
    };
    assert_eq!(write_error(&full(), "k"), Some(Error::DiskFull));
    let error = write_error(&full(), "");
    assert!(
        matches!(error, Some(Error::InvalidArgument { .. })),
        "{error:?}"
    );
    assert_eq!(write_error(&TestReplica::only_voter().group, "k"), None);
}

#[test]
fn proposal_dropped_during_a_leadership_transfer_is_not_reported_as_overload() {
    let mut replica = TestReplica::new(1, voters(&[1, 2, 3]), &[]);
    let error = |replica: &TestReplica| replica.group.dropped_proposal_error().reason();
    assert_eq!(error(&replica), "NOT_LEADER");
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    replica.receive_and_turn(2, MessageType::MsgRequestPreVoteResponse);
    replica.receive_and_turn(2, MessageType::MsgRequestVoteResponse);
    assert_eq!(error(&replica), "OVERLOADED");
    let own = replica.group.replica;
    let other = replica.group.voters().find(|voter| *voter != own).unwrap();
    replica.group.raft.transfer_leader(other.0);
    assert_eq!(error(&replica), "NOT_LEADER");
}
