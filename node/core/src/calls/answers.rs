//! What becomes of requests under way: reads are released and served, refused proposals and outcomes are answered.
//!
//! What it is not: it decides nothing. Where a request goes is in `route`, who waits for what in `waiting`.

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
    /// A proposal did not enter the log.
    pub(crate) fn refused(&mut self, proposer: ProposalWaiter) {
        if let Some(waiter) = self.desk.waiting.take(proposer.ticket) {
            let what = "the buffer of uncommitted Raft entries".to_owned();
            self.conclude(waiter, Err(Error::Overloaded { what }));
        }
    }

    /// A linearizable read may be served.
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

    /// Serves a read that this core has released: from memory, where the record was written lately, else from the engine.
    pub fn read_released(&self, released: &ReleasedRead, shards: u16) -> Result<Answer, Error> {
        let engine = &*self.node.engine;
        if self.writing.is_empty() {
            return released.serve(&Recent::of(engine, &self.records), shards);
        }
        // The records in memory are those of a batch that may not stand yet.
        released.serve(engine, shards)
    }

    /// Lets the driver serve a read of its own; serves one of another node.
    pub(crate) fn serve(&mut self, (origin, read, (pinned, applied)): Ready) {
        let shown = self.shown(&read);
        // A view shows one point in time.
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

    /// The nodes in the group's zone that a client may try, the leader first; for the shell's topology.
    pub fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let group = self.node.group_at(keyspace, shard).ok()?;
        self.groups.group(group)?.leader()
    }
}

/// The answer to a write whose outcome apply has decided; which zones hold it is said later.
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
