//! Completes in-flight requests: serves reads whose read index is confirmed, and responds to
//! rejected proposals and applied writes.
//!
//! Routing decisions are made in `route`, and the waiting requests are stored in
//! `tracker::waiters`.

use meridian_causal::OpId;

use crate::api::inputs_outputs::{PinnedSnapshot, ReleasedRead};
use crate::api::internal_requests::InternalResponse;
use crate::api::request::{Query, ReadResult, Receipt, Response};
use crate::api::request_origin::RequestOrigin;
use crate::api::write::ProposalWaiter;
use crate::catalog::Sharding;
use crate::consensus::Group;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId, ShardId};
use crate::leader::txn_decisions::find_verdict;
use crate::log::command::WriteOutcome;
use crate::store::record_cache::CachedReader;
use crate::tracker::ReadyRead;
use crate::tracker::wait_reason::WaitReason;

impl Core {
    /// Fails the request whose proposal Raft did not append to the log.
    pub(crate) fn fail_rejected_proposal(&mut self, id: GroupId, proposal: ProposalWaiter) {
        if let Some(waiter) = self.tracker.waiters.take(proposal.ticket) {
            let error = if matches!(waiter.reason, WaitReason::LeaseEnd(_)) {
                // The lease is marked as ending, so this leader or the next ends it without the request.
                waiter.reason.timeout_error()
            } else {
                self.groups.group(id).map_or(
                    Error::NotLeader { leader: None },
                    Group::dropped_proposal_error,
                )
            };
            self.complete_waiter(waiter, Err(error));
        }
    }

    /// Serves the linearizable read, or other request, that waited under `ticket` for a read index
    /// of `group`.
    pub(crate) fn on_read_index_ready(&mut self, ticket: RequestId, group: GroupId) {
        let Some(waiter) = self.tracker.waiters.take(ticket) else {
            return;
        };
        let Some(replica) = self.groups.get_mut(&group) else {
            return;
        };
        let origin = waiter.origin;
        let result = match waiter.reason {
            WaitReason::Read(..) => {
                if let Some(ready) = self.views.release_read(
                    &self.node,
                    &mut self.tracker,
                    &replica.group,
                    ticket,
                    waiter,
                ) {
                    self.execute_read(ready);
                }
                return;
            }
            WaitReason::TxnInquiry(_, id) => {
                let is_coordinated = self.coordinations.contains(id);
                Ok(
                    InternalResponse::Outcome(find_verdict(&replica.group, id, is_coordinated))
                        .into(),
                )
            }
            WaitReason::ShardLevel(_, op_id, zones) => {
                return replica.await_zones(&self.node, &mut self.tracker, &waiter, op_id, zones);
            }
            WaitReason::ViewConfirm(_, term)
                if replica.group.is_leader() && replica.group.term() == term =>
            {
                Ok(InternalResponse::ViewConfirmed.into())
            }
            WaitReason::ViewConfirm(..) => Err(Error::ViewLost),
            WaitReason::ViewPin(_, view) => {
                self.views
                    .pin_response(&self.node, &self.tracker, group, view)
            }
            WaitReason::LeaseRenew(_, lease) => {
                replica
                    .leader_state
                    .leases
                    .complete_renewal(&replica.group, &self.node, &lease)
            }
            WaitReason::LeaseCheck(check) => {
                let result = self.node.serve_lease_check(&check);
                return self.complete_lease_check(*check, result);
            }
            WaitReason::StalenessProbe(_) => replica
                .staleness
                .respond_to_probe(&replica.group, &self.node),
            WaitReason::Write(..)
            | WaitReason::ZoneAcks(_)
            | WaitReason::Level(_)
            | WaitReason::Control
            | WaitReason::Forwarded(_)
            | WaitReason::MirrorCut
            | WaitReason::Internal(_)
            | WaitReason::LeaseAcquire(..)
            | WaitReason::LeaseEnd(_) => return,
        };
        self.tracker.respond(origin, result);
    }

    /// Serves a read that this core has cleared to run (released). Recently written records come
    /// from the record cache, and all others from the storage engine.
    pub fn serve_released_read(
        &self,
        released: &ReleasedRead,
        sharding: Sharding,
    ) -> Result<ReadResult, Error> {
        let engine = &*self.node.engine;
        if self.groups_in_turn.is_empty() {
            return released.serve(&CachedReader::new(engine, &self.record_cache), sharding);
        }
        // The cache already contains the current turn's batch, which may not be written yet.
        released.serve(engine, sharding)
    }

    /// Executes a read that has nothing left to wait for. A read from the local driver (the server
    /// code that runs this core) is handed back to the driver, which serves it. So is a range read
    /// from another node. Other reads are served here.
    pub(crate) fn execute_read(&mut self, ready: ReadyRead) {
        let (origin, mut released) = self.prepare_read(ready);
        let is_small = released.query.is_small();

        // The driver runs a large read on another thread, and the replica may be erased before that.
        let is_deferred = matches!(origin, RequestOrigin::Driver(_) | RequestOrigin::Peer(..));
        if is_deferred && !is_small && released.pinned.is_none() {
            match self.node.engine.view() {
                Ok(view) => released.pinned = Some(PinnedSnapshot::new(view)),
                Err(error) => return self.handle_failed_read(origin, released, error.into()),
            }
        }

        match origin {
            RequestOrigin::Driver(_) => self.tracker.out.reads.push(released),
            RequestOrigin::Core => {}
            RequestOrigin::Peer(peer, _) if !is_small => {
                released.peer = Some(peer);
                self.tracker.out.peer_reads.push(released);
            }
            RequestOrigin::Peer(..) | RequestOrigin::Internal(_) => {
                let sharding = self.node.sharding(released.keyspace);
                match self.serve_released_read(&released, sharding) {
                    Ok(result) => {
                        self.tracker
                            .respond_with_read(origin, result, &self.node.config.bounds);
                    }
                    Err(error) => self.handle_failed_read(origin, released, error),
                }
            }
        }
    }

    /// Pins the current state for the released reads that the driver has not taken yet. It may run them
    /// after it has written the next batch, so this must precede a batch that erases a replica.
    pub(crate) fn pin_released_reads(&mut self) -> Result<(), Error> {
        let reads = self.tracker.out.reads.iter_mut();
        let mut unpinned = reads.filter(|read| read.pinned.is_none()).peekable();
        if unpinned.peek().is_none() || self.node.config.injected_bugs.read_after_erase.is_on() {
            return Ok(());
        }

        let pinned = PinnedSnapshot::new(self.node.engine.view()?);
        unpinned.for_each(|read| read.pinned = Some(pinned.clone()));
        Ok(())
    }

    /// Responds to a read that the driver has returned.
    pub(crate) fn finish_read(&mut self, read: ReleasedRead, result: Result<ReadResult, Error>) {
        let origin = read.peer.map_or(RequestOrigin::Driver(read.id), |peer| {
            RequestOrigin::Peer(peer, read.id)
        });
        match result {
            Ok(result) => self
                .tracker
                .respond_with_read(origin, result, &self.node.config.bounds),
            Err(error)
                if self.poisoned
                    || matches!(error, Error::Overloaded { .. } | Error::KeyspaceNotFound) =>
            {
                self.tracker.respond(origin, Err(error));
            }
            Err(error) => self.handle_failed_read(origin, read, error),
        }
    }

    /// Returns the sender of a read, and the read in the form in which it is executed.
    pub(crate) fn prepare_read(
        &self,
        (origin, mut read, (mut pinned, applied)): ReadyRead,
    ) -> (RequestOrigin, ReleasedRead) {
        let metadata = self.read_metadata(&read);
        // A view reflects one point in time, so later expiries do not apply to it.
        let is_view = pinned.is_some() && applied == 0;
        if let Query::Index(query) = &mut read.query {
            query.bugs = self.node.config.injected_bugs.indexes;
            // The entries and their keys must come from one state. Only a failed store has no view, and it fails the read too.
            pinned = pinned.or_else(|| {
                let view = self
                    .node
                    .ok_or_report(self.node.engine.view().map_err(Error::from))?;
                let (view, overlay) = (view.into(), Vec::new());
                Some(PinnedSnapshot { view, overlay })
            });
        }

        let id = match origin {
            RequestOrigin::Driver(id)
            | RequestOrigin::Peer(_, id)
            | RequestOrigin::Internal(id) => id,
            RequestOrigin::Core => RequestId(0),
        };
        let released = ReleasedRead {
            id,
            peer: None,
            keyspace: read.keyspace,
            query: read.query,
            pinned,
            applied,
            expired_by_ms: self.node.agreed_time_ms().filter(|_| !is_view),
            metadata,
            mirror: None,
            request: Some((read.level, read.session)),
        };
        (origin, released)
    }

    /// Returns the leader of the group that serves a shard, if this core has a replica of the group
    /// and knows its leader. The server uses it for the topology that it sends to clients.
    pub fn shard_leader(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let group = self.node.group_for_shard(keyspace, shard).ok()?;
        self.groups.group(group)?.leader()
    }
}

/// Converts the outcome of an applied write into its response. The list of zones that store the
/// write is filled in later.
pub(crate) fn write_response(op_id: OpId, outcome: WriteOutcome) -> Result<Response, Error> {
    match outcome {
        WriteOutcome::Written {
            dot,
            context,
            repeated,
            number,
            results,
        } => Ok(Response::Written(Receipt {
            dot,
            context,
            zones: Vec::new(),
            op_id,
            repeated,
            degraded: false,
            number,
            results,
        })),
        WriteOutcome::VersionMismatch { found } => Err(Error::VersionMismatch { found }),
        WriteOutcome::OutcomeUnknown => Err(Error::OutcomeUnknown { op_id }),
        WriteOutcome::OpIdReused => Err(Error::OpIdReused { op_id }),
        WriteOutcome::Locked => Err(Error::Overloaded {
            what: "the queue of writes waiting for a transaction to unlock the key".to_owned(),
        }),
        WriteOutcome::Rejected(error) => Err(*error),
        WriteOutcome::LeaseNotFound => Err(Error::LeaseNotFound),
        WriteOutcome::Sealed => Err(Error::KeyspaceMoving),
        WriteOutcome::SiblingOverflow(overflow) => Err(overflow.into()),
        WriteOutcome::UpdateFailed(error) => Err(error.into()),
    }
}
