//! Validates and proposes single-key writes. A write is proposed only if it is well formed and its
//! group currently accepts it.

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

/// Validates and queues a put whose key is deleted when `lease` ends.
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

/// Checks that a write is valid and that its group accepts it.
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

/// Returns whether a transaction, or one part of it, may be proposed. If not, sends the error
/// response.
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
    /// Returns whether a write depends on data that its group may have lost.
    ///
    /// An unconditional write does not: it becomes a sibling of the lost data once that is
    /// recovered from another zone. The home zone of a `snapshot` keyspace never recovers data in
    /// that way, so all of its writes depend on prior state.
    fn heeds_past(&self, write: &Write) -> bool {
        let keyspace = self.catalog.keyspaces.get(&write.keyspace);
        let is_home = keyspace.is_some_and(|keyspace| keyspace.policy.mode == Mode::Snapshot);
        let of_fields = write
            .content
            .fields()
            .is_some_and(MapChange::is_conditional);
        is_home || of_fields || write.intent.is_conditional()
    }

    /// Returns whether a put replaces several versions with a value that is smaller than their
    /// total size. Such a put frees disk space, as a delete does.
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
