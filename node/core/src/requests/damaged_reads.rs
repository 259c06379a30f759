//! Redirects requests that need a value that is damaged on this replica to another replica.
//!
//! A read is always tried locally first, so damage to one key does not affect the others. If it
//! fails, a follower forwards it to the leader. A leader transfers leadership, holds the read
//! meanwhile, and then forwards it. `CORRUPTION` is returned only if the group has no other replica
//! that can lead.

use bytes::Bytes;
use meridian_storage::Read as _;

use crate::api::inputs_outputs::ReleasedRead;
use crate::api::internal_requests::InternalRequest;
use crate::api::request::{ReadLevel, Request, ShardRequest};
use crate::api::request_origin::RequestOrigin;
use crate::api::transaction::{TransactionAction, TransactionComparison};
use crate::api::write::WriteIntent;
use crate::consensus::Group;
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::shard::records::damaged_values::needs_value;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::VersionKey;
use crate::store::record_cache::CachedReader;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::WaitReason;

/// Maximum time that a failed read waits for the next leader and for its response. A transfer takes
/// at most two election timeouts.
const REROUTE_MS_MAX: u64 = 4_000;

/// The stored values that an operation reads when it is applied, which must therefore not be
/// damaged.
enum NeededValues<'a> {
    /// The values of the key itself, but not those of its map fields.
    KeyOnly(&'a Bytes),
    /// The values of the key and of its map fields.
    WithFields(&'a Bytes),
}

impl<'a> NeededValues<'a> {
    fn for_write(key: &'a Bytes, intent: &WriteIntent) -> Self {
        if matches!(intent, WriteIntent::IfValue(_)) {
            Self::WithFields(key)
        } else {
            Self::KeyOnly(key)
        }
    }

    fn for_transaction(
        compare: &'a [TransactionComparison],
        branches: [&'a [TransactionAction]; 2],
    ) -> Vec<Self> {
        let compared = compare
            .iter()
            .filter(|comparison| matches!(comparison, TransactionComparison::Value { .. }));
        let compared = compared
            .filter_map(TransactionComparison::key)
            .map(Self::WithFields);
        let read = branches
            .into_iter()
            .flatten()
            .filter_map(|action| match action {
                TransactionAction::Get { key } => Some(Self::WithFields(key)),
                TransactionAction::Write {
                    key,
                    content,
                    intent,
                    ..
                } => needs_value(intent, content).then(|| Self::for_write(key, intent)),
            });
        compared.chain(read).collect()
    }

    fn for_request(request: &'a Request) -> Vec<Self> {
        if let Some(write) = request.as_write()
            && needs_value(&write.intent, &write.content)
        {
            vec![Self::for_write(&write.key, &write.intent)]
        } else if let Request::Shard(ShardRequest::Transact(transaction, _)) = request {
            // Redis' DEL has this shape. The key is read only if it has no value, so damage must
            // not prevent the delete.
            let otherwise = match (&*transaction.compare, &*transaction.otherwise) {
                (
                    [TransactionComparison::Exists { key }],
                    [TransactionAction::Get { key: read }],
                ) if key == read => &[],
                (_, otherwise) => otherwise,
            };
            Self::for_transaction(&transaction.compare, [&transaction.then, otherwise])
        } else if let Request::Internal(inner) = request
            && let InternalRequest::Prepare(prepare) | InternalRequest::PrepareBranches(prepare, _) =
                &**inner
        {
            let part = &prepare.part;
            Self::for_transaction(&part.compare, [&part.then, &part.otherwise])
        } else {
            Vec::new()
        }
    }
}

impl Core {
    /// Rejects a write before it is proposed if this leader cannot read a value that the write
    /// needs. This ensures that at least one replica can apply every entry. Puts, deletes and
    /// increments need no value, so nothing is read for them.
    pub(super) fn check_needed_values(
        &mut self,
        id: GroupId,
        request: &Request,
    ) -> Result<(), Error> {
        let Err(error) = self.read_needed_values(id, request) else {
            return Ok(());
        };
        self.tracker.out.report_read_error(&error);
        let successor = self.groups.with_replica(id, |replica| {
            replica.group.record_failed_read(&error);
            replica.group.transfer_target()
        });
        Err(successor.map_or(error, |next| Error::NotLeader {
            leader: Some(next.node()),
        }))
    }

    fn read_needed_values(&self, id: GroupId, request: &Request) -> Result<(), Error> {
        let store = CachedReader::new(&*self.node.engine, &self.record_cache);
        for needed in NeededValues::for_request(request) {
            let (NeededValues::KeyOnly(key) | NeededValues::WithFields(key)) = needed;
            if self.node.sharding(id.keyspace).shard_of(key) != id.shard {
                continue;
            }
            match needed {
                NeededValues::KeyOnly(_) => drop(store.get(&VersionKey::encode(id.into(), key))?),
                NeededValues::WithFields(_) => {
                    drop(LogicalKeyReader::as_logged(&store, id.into()).load(key)?);
                }
            }
        }
        Ok(())
    }

    /// Handles a read that was cleared to run but failed in the local store: sends it to another
    /// replica, or returns the error.
    pub(crate) fn handle_failed_read(
        &mut self,
        origin: RequestOrigin,
        released: ReleasedRead,
        error: Error,
    ) {
        if error == Error::IndexBuilding {
            return self.tracker.respond(origin, Err(error));
        }

        self.tracker.out.report_read_error(&error);
        let is_damage = matches!(error, Error::Corruption { .. });
        let read = released.into_request().filter(|_| is_damage);
        let group = read.as_ref().and_then(|read| {
            let id = self.node.group_for_read(read).ok()?;
            self.groups.group_mut(id)
        });
        let Some((read, group)) = read.zip(group) else {
            return self.tracker.respond(origin, Err(error));
        };
        group.record_failed_read(&error);
        if !has_other_reader(group) {
            return self.tracker.respond(origin, Err(error));
        }
        let routed = RoutedRequest {
            origin,
            deadline_ns: self.node.now.after_ms(REROUTE_MS_MAX),
            deadline_capped: false,
            group: group.id,
        };
        if let Some(ticket) = self
            .tracker
            .register_request(&routed, WaitReason::Forwarded(error))
        {
            group.damage.reads.push((ticket, read));
        }
        self.reroute_failed_reads(routed.group);
    }

    /// Forwards the reads that failed on this replica's damaged data, once another node leads the
    /// group.
    pub(crate) fn reroute_failed_reads(&mut self, id: GroupId) {
        let Some(group) = self.groups.group_mut(id) else {
            return;
        };
        if group.is_leader() || group.leader().is_none() {
            let waiters = &self.tracker.waiters;
            group
                .damage
                .reads
                .retain(|(ticket, _)| waiters.get(*ticket).is_some());
            return;
        }
        for (ticket, read) in std::mem::take(&mut group.damage.reads) {
            let Some(waiter) = self.tracker.waiters.take(ticket) else {
                continue;
            };
            if matches!(read.level, ReadLevel::View { .. }) {
                // Only this node holds the view. The client opens a new one, at the new leader.
                self.tracker.respond(waiter.origin, Err(Error::ViewLost));
                continue;
            }
            let routed = RoutedRequest {
                origin: waiter.origin,
                deadline_ns: waiter.deadline_ns,
                deadline_capped: waiter.deadline_capped,
                group: id,
            };
            let reason = WaitReason::Forwarded(Error::NoQuorum);
            self.tracker
                .forward_to_leader(&self.node, &routed, reason, Request::from(read));
        }
    }
}

/// Returns whether another replica leads the group, or is about to.
fn has_other_reader(group: &Group) -> bool {
    !group.is_only_voter() && (!group.is_leader() || group.transfer_target().is_some())
}
