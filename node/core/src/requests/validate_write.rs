//! Validates and proposes single-key writes. A write is proposed only if it is well formed and its
//! group currently accepts it.

use meridian_causal::{AddCondition, Content, MapChange, MemberAction, MemberOp};

use super::size_quota;
use crate::api::lease::LeaseRef;
use crate::api::map_validation::{check_fields, check_unreserved};
use crate::api::node_condition::needs_disk_space;
use crate::api::request::Write;
use crate::api::transaction::{TransactionAction, TransactionPart};
use crate::api::write::WriteIntent;
use crate::catalog::Mode;
use crate::consensus::access_preconditions::AccessKind;
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::GroupId;
use crate::leader::leases::requests::check_name;
use crate::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
use crate::log::command::{Op, WriteOp};
use crate::node_context::NodeContext;
use crate::shard::records::versions;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

/// Validates and queues a write whose response waits until the requested number of zones store it.
/// Returns `true` if it was queued; otherwise the client has received an error.
pub(super) fn propose_write(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    write: Write,
    zones: u16,
) -> bool {
    if let Err(error) = check_writable(proposer.group(), node, &write) {
        tracker.respond(routed.origin, Err(error));
        return false;
    }
    let reason = WaitReason::Write(proposer.id(), write.op_id, zones);
    let Some(ticket) = tracker.register_request(routed, reason) else {
        return false;
    };
    proposer.enqueue(Op::Write(WriteOp::new(write, node.proposal_waiter(ticket))));
    true
}

/// Validates and queues a put whose key is deleted when `lease` ends.
pub(super) fn propose_leased_write(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    tracker: &mut RequestTracker,
    routed: &RoutedRequest,
    lease: LeaseRef,
    write: Write,
) {
    let checked =
        check_name(&lease.name).and_then(|()| check_writable(proposer.group(), node, &write));
    if let Err(error) = checked {
        tracker.respond(routed.origin, Err(error));
        return;
    }
    let is_local_lease = node.sharding(write.keyspace).shard_of(&lease.name) == proposer.id().shard;
    if let Some(ticket) =
        tracker.register_request(routed, WaitReason::Write(proposer.id(), write.op_id, 1))
    {
        let write = WriteOp::new(write, node.proposal_waiter(ticket));
        proposer.enqueue(Op::LeasedWrite {
            lease,
            is_local_lease,
            write,
        });
    }
}

/// Checks that a write is valid and that its group accepts it.
pub(crate) fn check_writable(
    group: &Group,
    node: &NodeContext,
    write: &Write,
) -> Result<(), Error> {
    NodeContext::check_write(write)?;
    check_accepted(group, node, write)
        .or_else(|error| group.review_rejection(node, write.op_id, error))
}

fn check_accepted(group: &Group, node: &NodeContext, write: &Write) -> Result<(), Error> {
    let depends_on_prior_state = node.depends_on_prior_state(write);
    let check = |needs_space| {
        let access = AccessKind::Write {
            needs_space,
            depends_on_prior_state,
        };
        group.check_preconditions(node, access)
    };
    let is_put = !write.content.is_delete_only();
    match check(is_put) {
        Err(Error::DiskFull) if is_put && node.is_shrinking_resolution(group.id, write) => {
            check(false)
        }
        checked => checked,
    }?;

    size_quota::check_write(group, node, write)
}

/// Checks that the group accepts a transaction with these `actions`. `own` is the group's part, unless a
/// coordinator checks the quota.
pub(crate) fn admit_transaction<'a>(
    group: &Group,
    node: &NodeContext,
    actions: impl Iterator<Item = &'a TransactionAction> + Clone,
    own: Option<&TransactionPart>,
) -> Result<(), Error> {
    let access = AccessKind::Write {
        needs_space: needs_disk_space(actions),
        depends_on_prior_state: true,
    };
    group.check_preconditions(node, access)?;
    own.map_or(Ok(()), |part| size_quota::check_part(group, node, part))
}

impl NodeContext {
    /// Returns whether a write depends on existing data, so that it is unsafe while its group may
    /// have lost data.
    ///
    /// An unconditional write does not: it becomes a sibling of the lost data once that is
    /// recovered from another zone. The home zone of a `snapshot` keyspace never recovers data in
    /// that way, so all of its writes depend on prior state.
    fn depends_on_prior_state(&self, write: &Write) -> bool {
        let keyspace = self.catalog.keyspaces.get(&write.keyspace);
        let is_home = keyspace.is_some_and(|keyspace| keyspace.policy.mode == Mode::Snapshot);
        let has_field_condition = write
            .content
            .fields()
            .is_some_and(MapChange::is_conditional);
        // An add or a push creates a member whatever else exists, but any other operation selects existing ones.
        let mut ops = write
            .content
            .members()
            .into_iter()
            .flat_map(|change| &change.ops);
        let is_unconditional = |op: &MemberOp| {
            matches!(
                op.action,
                MemberAction::Push {
                    requires_list: false,
                    ..
                } | MemberAction::Remove(_)
            ) || matches!(op.action, MemberAction::Add { condition, .. } | MemberAction::Increment(_, condition) if condition == AddCondition::default())
        };
        is_home
            || has_field_condition
            || !ops.all(is_unconditional)
            || write.intent.is_conditional()
    }

    /// Returns whether a put replaces several versions with a value that is smaller than their
    /// total size. Such a put frees disk space, as a delete does.
    fn is_shrinking_resolution(&self, group: GroupId, write: &Write) -> bool {
        let (WriteIntent::Context(context) | WriteIntent::IfContext(context)) = &write.intent
        else {
            return false;
        };
        let set = versions::load_tolerant(&*self.engine, group.into(), &write.key);
        let Some(set) = self.ok_or_report(set) else {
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
        crate::collections::check_change(&write.content, &write.intent)?;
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
        if !write.content.is_client_writable() {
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
