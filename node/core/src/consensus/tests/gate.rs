//! Tests which reason is reported when several preconditions fail at the same time.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, OpId};

use super::*;
use crate::api::fitness::Fitness;
use crate::api::write::WriteIntent;
use crate::calls::writable::check_writable;
use crate::consensus::gate::{Asked, Refusal};
use crate::core::Core;

const BLIND: Asked = Asked::Write {
    takes_room: true,
    heeds_past: false,
};
const DELETE: Asked = Asked::Write {
    takes_room: false,
    heeds_past: false,
};
const TRANSACTION: Asked = Asked::Write {
    takes_room: true,
    heeds_past: true,
};
const FORETOLD: Asked = Asked::Foretold { held_back: true };

impl Replica {
    /// Creates a replica that is the only voter and the leader of its group.
    fn alone() -> Self {
        let mut replica = Self::new(1, voters(&[1]), &[]);
        replica.group.campaign(&mut replica.rng);
        replica.turns();
        assert!(replica.group.established());
        replica
    }

    fn turns(&mut self) {
        for _ in 0..4 {
            self.turn();
        }
    }

    fn logs(&mut self, op: Op) {
        self.group.enqueue(op);
        self.turns();
    }

    /// Marks the replica's disk as having space for deletes only.
    fn runs_full(&mut self) {
        let unfit = BTreeMap::from([(self.group.replica.node(), Fitness::Low)]);
        self.group.unfit = Arc::new(unfit);
    }

    fn refuses(&self, asked: &[Asked], reason: impl Into<Option<Refusal>>) {
        let reason = reason.into();
        for asked in asked {
            assert_eq!(self.group.refusal(*asked), reason, "{asked:?}");
        }
    }
}

#[test]
fn what_refuses_most_is_told_first_and_then_what_passes_by_itself() {
    let mut replica = Replica::alone();
    replica.logs(Op::Seal { round: 1 });
    replica.runs_full();
    replica.group.disk_lost = true;
    replica.group.history.contradicted = true;
    let heeding = [Asked::Newest, TRANSACTION, Asked::Lease, FORETOLD];
    replica.refuses(&[Asked::Held], Refusal::DiskLost);
    replica.refuses(&heeding, Refusal::DiskLost);
    replica.refuses(&[BLIND, DELETE], Refusal::Sealed);

    replica.group.disk_lost = false;
    replica.refuses(&[Asked::Held], None);
    replica.refuses(&heeding, Refusal::Sealed);

    replica.logs(Op::Unseal { revision: 2 });
    replica.refuses(&[Asked::Held, Asked::Newest], None);
    let new = [BLIND, DELETE, TRANSACTION, Asked::Lease, FORETOLD];
    replica.refuses(&new, Refusal::Quarantined);

    replica.group.history.contradicted = false;
    replica.refuses(&[BLIND, TRANSACTION, Asked::Lease], Refusal::NoRoom);
    replica.refuses(&[FORETOLD], Refusal::HeldBack);
    replica.refuses(&[Asked::Foretold { held_back: false }], Refusal::NoRoom);
    replica.refuses(&[Asked::Held, Asked::Newest, DELETE], None);
}

#[test]
fn a_leader_that_gives_way_sends_writes_on_unless_no_leader_would_take_them() {
    let mut replica = Replica::new(1, voters(&[1, 2, 3]), &[]);
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    replica.hear(2, MessageType::MsgRequestPreVoteResponse);
    replica.hear(2, MessageType::MsgRequestVoteResponse);
    replica.hear(2, MessageType::MsgAppendResponse);
    replica.refuses(&[BLIND, TRANSACTION, Asked::Lease, Asked::Newest], None);

    replica.runs_full();
    replica.refuses(
        &[BLIND, DELETE, TRANSACTION, Asked::Lease],
        Refusal::GivesWay,
    );
    replica.refuses(&[Asked::Foretold { held_back: false }], Refusal::NoRoom);
    replica.refuses(&[Asked::Newest], None);

    replica.group.history.contradicted = true;
    replica.refuses(
        &[BLIND, DELETE, TRANSACTION, Asked::Lease],
        Refusal::Quarantined,
    );
}

/// Returns the error with which a core rejects a write of `key` to `group`, or `None` if it accepts
/// the write.
fn said(group: &Group, key: &'static str) -> Option<Error> {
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
fn a_write_that_makes_no_sense_is_told_so_whatever_its_group_refuses() {
    let full = || {
        let mut replica = Replica::alone();
        replica.runs_full();
        replica.group
    };
    assert_eq!(said(&full(), "k"), Some(Error::DiskFull));
    let refused = said(&full(), "");
    assert!(
        matches!(refused, Some(Error::InvalidArgument { .. })),
        "{refused:?}"
    );
    assert_eq!(said(&Replica::alone().group, "k"), None);
}
