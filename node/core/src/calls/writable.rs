//! Whether the write of a key may be proposed: it makes sense, and its group takes it.

use meridian_causal::{Content, MapChange};

use crate::api::fields::{check_fields, check_unreserved};
use crate::api::lease::LeaseRef;
use crate::api::request::Write;
use crate::api::write::WriteIntent;
use crate::catalog::Mode;
use crate::consensus::gate::Asked;
use crate::consensus::{Group, Proposer};
use crate::desk::pending::What;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::lease_requests::check_name;
use crate::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
use crate::log::command::{Op, WriteOp};
use crate::node::Node;
use crate::shard::versions;

/// Validates and queues a write whose response waits until the requested number of zones store it.
/// Returns `true` if it was queued; otherwise the client has received an error.
pub(super) fn write(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    write: Write,
    zones: u16,
) -> bool {
    if let Err(error) = check_writable(proposer.group(), node, &write) {
        desk.answer(routed.origin, Err(error));
        return false;
    }
    let what = What::Write(proposer.id(), write.op_id, zones);
    let Some(ticket) = desk.ticket(routed, what) else {
        return false;
    };
    proposer.enqueue(Op::Write(WriteOp::of(write, node.proposer(ticket))));
    true
}

/// A put that vanishes with a lease.
pub(super) fn leased_write(
    proposer: &mut Proposer<'_>,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    lease: LeaseRef,
    write: Write,
) {
    let checked =
        check_name(&lease.name).and_then(|()| check_writable(proposer.group(), node, &write));
    if let Err(error) = checked {
        desk.answer(routed.origin, Err(error));
        return;
    }
    let keyspace = node.catalog.keyspaces.get(&write.keyspace);
    let home = keyspace.is_some_and(|found| found.shard_of(&lease.name) == proposer.id().shard);
    if let Some(ticket) = desk.ticket(routed, What::Write(proposer.id(), write.op_id, 1)) {
        let write = WriteOp::of(write, node.proposer(ticket));
        proposer.enqueue(Op::LeasedWrite { lease, home, write });
    }
}

/// Whether a write may be proposed.
pub(crate) fn check_writable(group: &Group, node: &Node, write: &Write) -> Result<(), Error> {
    Node::check_write(write)?;
    let heeds_past = node.heeds_past(write);
    let passes = |takes_room| {
        let asked = Asked::Write {
            takes_room,
            heeds_past,
        };
        group.gate(node, asked)
    };
    let puts = !write.content.only_deletes();
    match passes(puts) {
        Err(Error::DiskFull) if puts && node.resolves_with_less(group.id, write) => passes(false),
        checked => checked,
    }
}

/// Whether a transaction, or a part of one, may be proposed. If not, that is answered.
pub(crate) fn may_begin(
    group: &Group,
    node: &Node,
    desk: &mut Desk,
    routed: &Routed,
    takes_room: bool,
) -> bool {
    let asked = Asked::Write {
        takes_room,
        heeds_past: true,
    };
    let passed = group.gate(node, asked);
    let may_begin = passed.is_ok();
    if let Err(error) = passed {
        desk.answer(routed.origin, Err(error));
    }
    may_begin
}

impl Node {
    /// Whether a write needs what its group had. One that asks for nothing of that becomes a sibling of it, once it has come back from
    /// another zone; to a home zone it does not come.
    fn heeds_past(&self, write: &Write) -> bool {
        let keyspace = self.catalog.keyspaces.get(&write.keyspace);
        let is_home = keyspace.is_some_and(|keyspace| keyspace.policy.mode == Mode::Snapshot);
        let of_fields = write
            .content
            .fields()
            .is_some_and(MapChange::is_conditional);
        is_home || of_fields || write.intent.is_conditional()
    }

    /// Whether a put replaces several versions by less than they hold: it frees room like a delete.
    fn resolves_with_less(&self, group: GroupId, write: &Write) -> bool {
        let (WriteIntent::Context(context) | WriteIntent::IfContext(context)) = &write.intent
        else {
            return false;
        };
        let set = versions::load_tolerant(&*self.engine, group.into(), &write.key);
        let Some(set) = self.reported(set) else {
            return false;
        };
        let bytes = Content::size_bytes;
        let covered = set.siblings().iter();
        let covered = covered.filter(|sibling| context.covers(sibling.dot));
        let replaced: Vec<usize> = covered.map(|sibling| bytes(&sibling.content)).collect();
        replaced.len() > 1 && bytes(&write.content) < replaced.iter().sum()
    }

    fn check_write(write: &Write) -> Result<(), Error> {
        check_unreserved(&write.key)?;
        check_fields(&write.content)?;
        if write.key.is_empty() {
            return Err(Error::InvalidArgument {
                message: "the key must not be empty".to_owned(),
            });
        }
        if write.key.len() > KEY_SIZE_BYTES_MAX {
            return Err(Error::too_large(
                "the key size in bytes",
                write.key.len(),
                KEY_SIZE_BYTES_MAX,
            ));
        }
        if !write.content.may_be_asked() {
            return Err(Error::InvalidArgument {
                message: "this type of write is internal and cannot be sent by a client".to_owned(),
            });
        }
        let bytes = write.content.value().map_or(0, bytes::Bytes::len);
        if bytes > VALUE_SIZE_BYTES_MAX {
            return Err(Error::too_large(
                "the value size in bytes",
                bytes,
                VALUE_SIZE_BYTES_MAX,
            ));
        }
        Ok(())
    }
}
