//! Dispatches a core's outputs: sends messages to links, completes waiting requests, and runs
//! released reads against the store.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_core::Outputs;
use meridian_core::api::address;
use meridian_core::api::message::PeerMessage;
use meridian_core::api::output::{Notice, ReleasedRead};
use meridian_core::api::request::{Answer, Query, ReadLevel, Response};
use meridian_core::catalog::mirrors::mirror_node;
use meridian_core::error::Error;
use meridian_core::ids::NodeId;

use super::FailedRead;
use super::replies::{Done, Replies, Ticket};
use super::thread::CoreThread;

/// Maximum number of comparisons in a validation that runs on the core's own thread.
const SHORT_COMPARISONS: usize = 64;

impl CoreThread {
    /// Passes outgoing messages to their links, or to other cores of this node. They may be sent
    /// before the batch of the same turn is written.
    pub(super) fn deliver_messages(&mut self) {
        if self.out.messages.is_empty() {
            return;
        }
        let mut by_node: BTreeMap<NodeId, Vec<PeerMessage>> = BTreeMap::new();
        for (node, message) in self.out.messages.drain(..) {
            by_node
                .entry(node)
                .or_default()
                .push(address::outgoing(message, self.index));
        }
        if let Some(own) = by_node.remove(&self.shared.node)
            && let Some(cores) = self.cores.upgrade()
        {
            cores.loop_back(own);
        }
        for (node, messages) in by_node {
            self.links.send(node, messages);
        }
    }

    /// Dispatches all of the core's pending outputs.
    pub(super) fn deliver_all(&mut self) {
        self.deliver_outputs();
        // A read that has just failed has produced a response, or a message to another replica.
        while !self.out.notices.is_empty() {
            self.deliver_outputs();
        }
    }

    fn deliver_outputs(&mut self) {
        self.deliver_messages();
        let Outputs {
            replies,
            reads,
            catalog,
            users,
            clearance,
            detours,
            is_old_copy,
            notices,
            changed,
            ..
        } = std::mem::take(&mut self.out);
        if let Some(users) = users {
            self.shared.learn_users(users);
        }
        if let Some(catalog) = catalog {
            self.catalog = Arc::clone(&catalog);
            self.share_catalog(catalog);
        }
        if is_old_copy {
            self.share_old_copy();
        }
        if let Some(clearance) = clearance {
            self.share_clearance(clearance);
        }
        if let Some(detours) = detours {
            self.share_detours(&detours);
        }
        self.shared.watched.changed(&changed);
        for notice in notices {
            self.note(notice);
        }
        let mut touched: Vec<Arc<Replies>> = Vec::new();
        for (id, result) in replies {
            if let Some(ticket) = self.waiting.remove(&id.0) {
                let by = self.answered_elsewhere(&ticket, &result);
                self.finish(&mut touched, Done { ticket, by, result });
            }
        }
        for released in reads {
            self.serve(&mut touched, released);
        }
        for replies in touched {
            replies.wake();
        }
    }

    /// Serves a read that the core has released. Point reads run immediately on this thread. Range
    /// reads run on the blocking pool, from a view.
    fn serve(&mut self, touched: &mut Vec<Arc<Replies>>, released: ReleasedRead) {
        let Some(ticket) = self.waiting.remove(&released.id.0) else {
            return;
        };
        let shards = self
            .catalog
            .keyspaces
            .get(&released.keyspace)
            .map_or(0, |keyspace| keyspace.shards);
        if shards == 0 {
            self.finish(
                touched,
                Done {
                    ticket,
                    by: None,
                    result: Err(Error::KeyspaceNotFound),
                },
            );
            return;
        }
        if is_short(&released.query) {
            match self.core.read_released(&released, shards) {
                Ok(answer) => {
                    let (by, result) = (None, Ok(Response::Read(answer)));
                    self.finish(touched, Done { ticket, by, result });
                }
                Err(error) => self.step_failed_read(FailedRead {
                    ticket,
                    read: released,
                    error,
                }),
            }
        } else {
            self.serve_apart(ticket, released, shards);
        }
    }

    /// Runs a range read on the blocking pool. The core has already pinned the state that the read
    /// must see.
    fn serve_apart(&self, ticket: Ticket, released: ReleasedRead, shards: u16) {
        let (engine, shared) = (Arc::clone(&self.engine), Arc::clone(&self.shared));
        let (cores, index) = (Weak::clone(&self.cores), self.index);
        let serve = move || {
            let (ticket, result) = match (released.serve(&*engine, shards), cores.upgrade()) {
                (Err(error), Some(cores)) => {
                    let read = released;
                    let failed = Box::new(FailedRead {
                        ticket,
                        read,
                        error,
                    });
                    let Some(unsent) = cores.return_read(index, failed) else {
                        return;
                    };
                    (unsent.ticket, Err(unsent.error))
                }
                (answer, _) => (ticket, answer.map(Response::Read)),
            };
            shared.finished(1);
            let by = None;
            Done { ticket, by, result }.deliver();
        };
        // The task responds through the ticket, so its handle is not awaited.
        drop(self.runtime.spawn_blocking(serve));
    }

    pub(super) fn finish(&self, touched: &mut Vec<Arc<Replies>>, done: Done) {
        self.shared.finished(1);
        let replies = Arc::clone(&done.ticket.replies);
        if replies.push(done) {
            touched.push(replies);
        }
    }

    /// Returns the other node that served a request, if it is known: the shard's leader, or the
    /// node that holds the view. Reads that this node serves itself are released and do not pass
    /// through here.
    fn answered_elsewhere(
        &self,
        ticket: &Ticket,
        result: &Result<Response, Error>,
    ) -> Option<NodeId> {
        let pin = match ticket.level {
            ReadLevel::View { node, .. } => Some(node),
            ReadLevel::Linearizable
            | ReadLevel::Eventual
            | ReadLevel::Session
            | ReadLevel::Bounded { .. }
            | ReadLevel::Zones { .. }
            | ReadLevel::Mirror { .. } => None,
        };
        match result {
            Ok(Response::Read(Answer::Shown(shown))) => {
                Some(shown.by).filter(|node| *node != self.shared.node)
            }
            Ok(Response::Read(Answer::Mirrored(..))) => {
                let place = (ticket.keyspace, ticket.shard);
                mirror_node(&self.catalog, place, self.shared.zone)
                    .filter(|node| *node != self.shared.node)
            }
            Ok(Response::Written(_) | Response::Read(_) | Response::Transacted(_)) => pin
                .or_else(|| self.shared.leader_of(ticket.keyspace, ticket.shard))
                .filter(|node| *node != self.shared.node),
            Ok(
                Response::KeyspaceCreated(_)
                | Response::KeyspaceDeleted(_)
                | Response::NodeChanged(_)
                | Response::ZoneAdded(_)
                | Response::UsersChanged(_)
                | Response::KeyspaceAltered { .. }
                | Response::Lag(_)
                | Response::Groups(_)
                | Response::Backup(_)
                | Response::Copies(_)
                | Response::ViewOpened(_)
                | Response::ViewClosed
                | Response::Inner(_)
                | Response::Counted(..)
                | Response::LeasesFreed(_)
                | Response::LeaseHeld(_)
                | Response::LeaseEnded
                | Response::Mirror(_)
                | Response::MirrorShown(_),
            )
            | Err(_) => None,
        }
    }

    fn note(&self, notice: Notice) {
        let core = self.index;
        match notice {
            Notice::Leader {
                group,
                leader,
                term,
            } => {
                tracing::debug!(core, %group, leader = leader.map(|node| node.0), term, "Raft leader changed");
                self.shared.learn_leader(group, leader, term);
            }
            Notice::Wiped => tracing::warn!(
                core,
                "the store is empty, but this node has stored data before; assuming that its disk was lost and rejoining the cluster"
            ),
            Notice::Admitted => tracing::info!(core, "the node has joined the cluster"),
            Notice::SeedDiffers { difference } => {
                tracing::warn!(
                    core,
                    difference,
                    "the cluster file differs from the stored cluster metadata; using the stored metadata"
                );
                self.shared.learn_difference(difference);
            }
            Notice::Comparing { group } => {
                tracing::info!(core, %group, "started anti-entropy to catch up with another zone");
            }
            Notice::Compared { group } => {
                tracing::info!(core, %group, "finished anti-entropy and caught up with another zone");
            }
            Notice::SnapshotInstalled { group, index } => {
                tracing::info!(core, %group, index, "installed a Raft snapshot");
                self.shared.watched.changed(&[group]);
            }
            Notice::Damaged { detail } => {
                if let Some(suppressed) = self.damage_log.allow() {
                    tracing::error!(
                        core,
                        detail,
                        suppressed,
                        "detected damaged or inconsistent data"
                    );
                }
                self.shared.metrics.damaged();
            }
            Notice::StoreFailed => self
                .shared
                .poison("a read from the store failed".to_owned()),
        }
    }
}

/// Returns whether `query` reads so few keys that running it on another thread is not worthwhile.
fn is_short(query: &Query) -> bool {
    match query {
        Query::Get { .. }
        | Query::Examine { .. }
        | Query::Metadata { .. }
        | Query::Leases { .. } => true,
        Query::Validate { compare, .. } => {
            compare.len() <= SHORT_COMPARISONS && compare.iter().all(|one| one.key().is_some())
        }
        Query::Scan { .. }
        | Query::Digest { .. }
        | Query::Count { .. }
        | Query::Range { .. }
        | Query::Changed(_)
        | Query::Touched(_)
        | Query::Returned { .. } => false,
    }
}
