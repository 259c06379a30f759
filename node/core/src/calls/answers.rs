//! Completes in-flight requests: serves reads whose read index is confirmed, and responds to
//! rejected proposals and applied writes.
//!
//! Routing decisions are made in `route`, and the waiting requests are stored in
//! `tracker::waiters`.

use meridian_causal::OpId;

use crate::api::inner::InnerResponse;
use crate::api::origin::Origin;
use crate::api::output::ReleasedRead;
use crate::api::request::{Answer, Receipt, Response};
use crate::api::write::Waiter as ProposalWaiter;
use crate::core::Core;
use crate::desk::Ready;
use crate::desk::pending::What;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId, ShardId};
use crate::lead::decisions::verdict;
use crate::lead::lease_attachments::leases_checked;
use crate::log::command::WriteOutcome;
use crate::store::record_cache::Recent;

impl Core {
    /// Fails the request whose proposal Raft did not append to the log.
    pub(crate) fn refused(&mut self, proposer: ProposalWaiter) {
        if let Some(waiter) = self.desk.waiting.take(proposer.ticket) {
            let what = "the buffer of uncommitted Raft entries".to_owned();
            self.conclude(waiter, Err(Error::Overloaded { what }));
        }
    }

    /// Serves the linearizable read, or other request, that waited under `ticket` for a read index
    /// of `group`.
    pub(crate) fn release(&mut self, ticket: RequestId, group: GroupId) {
        let Some(waiter) = self.desk.waiting.take(ticket) else {
            return;
        };
        let Some(local) = self.groups.get_mut(&group) else {
            return;
        };
        let origin = waiter.origin;
        let answer = match waiter.what {
            What::Read(..) => {
                if let Some(ready) =
                    self.views
                        .release(&self.node, &mut self.desk, &local.group, ticket, waiter)
                {
                    self.serve(ready);
                }
                return;
            }
            What::Inquire(_, id) => {
                let is_coordinated = self.coordinations.has(id);
                Ok(InnerResponse::Inquired(verdict(&local.group, id, is_coordinated)).into())
            }
            What::Confirm(_, term) if local.group.leads() && local.group.term() == term => {
                Ok(InnerResponse::ViewConfirmed.into())
            }
            What::Confirm(..) => Err(Error::ViewLost),
            What::Pin(_, view) => self.views.pinned_at(&self.node, &self.desk, group, view),
            What::Renew(_, lease) => local.lead.leases.renewed(&local.group, &self.node, &lease),
            What::LeaseCheck(check) => {
                let answer = self.node.check_leases(&check);
                self.with_proposer(check.asking, |proposer, _, _| {
                    leases_checked(proposer, *check, answer);
                });
                return;
            }
            What::Measure(_) => local.ages.measure_answer(&local.group, &self.node),
            What::Write(..)
            | What::Reach(_)
            | What::Level(_)
            | What::Control
            | What::Forwarded(_)
            | What::Mirrored
            | What::Own(_)
            | What::Acquire(..)
            | What::EndLease(_) => return,
        };
        self.desk.answer(origin, answer);
    }

    /// Serves a read that this core has released. Recently written records come from the record
    /// cache, and all others from the engine.
    pub fn read_released(&self, released: &ReleasedRead, shards: u16) -> Result<Answer, Error> {
        let engine = &*self.node.engine;
        if self.writing.is_empty() {
            return released.serve(&Recent::of(engine, &self.records), shards);
        }
        // The cache already contains the current turn's batch, which may not be written yet.
        released.serve(engine, shards)
    }

    /// Executes a read that is ready. A read from the local driver is released to the driver, which
    /// serves it. A read from another node or from the core itself is served here.
    pub(crate) fn serve(&mut self, (origin, read, (pinned, applied)): Ready) {
        let shown = self.shown(&read);
        // A view reflects one point in time, so later expiries do not apply to it.
        let is_view = pinned.is_some() && applied == 0;
        let ended_by_ms = self.node.certain_ms().filter(|_| !is_view);
        let released = |id| ReleasedRead {
            id,
            keyspace: read.keyspace,
            query: read.query,
            pinned,
            applied,
            ended_by_ms,
            shown,
            mirror: None,
            request: Some((read.level, read.session)),
        };
        match origin {
            Origin::Driver(id) => self.desk.out.reads.push(released(id)),
            Origin::Core => {}
            Origin::Peer(_, id) | Origin::Inner(id) => {
                let shards = self.node.shards_of(read.keyspace);
                let released = released(id);
                match self.read_released(&released, shards) {
                    Ok(answer) => self.desk.answer(origin, Ok(Response::Read(answer))),
                    Err(error) => self.read_failed(origin, released, error),
                }
            }
        }
    }

    /// Returns the leader of the group that serves a shard, if this core has a replica of the group
    /// and knows its leader. The server uses it for the topology that it sends to clients.
    pub fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let group = self.node.group_at(keyspace, shard).ok()?;
        self.groups.group(group)?.leader()
    }
}

/// Converts the outcome of an applied write into its response. The receipt's list of zones is
/// filled in later.
pub(crate) fn written(op_id: OpId, outcome: WriteOutcome) -> Result<Response, Error> {
    match outcome {
        WriteOutcome::Written {
            dot,
            context,
            repeated,
            number,
        } => Ok(Response::Written(Receipt {
            dot,
            context,
            zones: Vec::new(),
            op_id,
            repeated,
            degraded: false,
            number,
        })),
        WriteOutcome::VersionMismatch { found } => Err(Error::VersionMismatch { found }),
        WriteOutcome::OutcomeUnknown => Err(Error::OutcomeUnknown { op_id }),
        WriteOutcome::OpIdReused => Err(Error::OpIdReused { op_id }),
        WriteOutcome::Locked => Err(Error::Overloaded {
            what: "the queue of writes waiting for a transaction to unlock the key".to_owned(),
        }),
        WriteOutcome::LeaseNotFound => Err(Error::LeaseNotFound),
        WriteOutcome::Moving => Err(Error::KeyspaceMoving),
        WriteOutcome::Crowded(crowding) => Err(crowding.into()),
        WriteOutcome::NotCounted(why) => Err(why.into()),
    }
}
