//! Dispatches a core's outputs: sends messages to other nodes, completes waiting requests, and
//! executes the reads that the core has cleared to run against the store.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use meridian_core::Outputs;
use meridian_core::api::core_routing;
use meridian_core::api::inputs_outputs::{OperatorNotice, ReleasedRead};
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{ReadLevel, ReadResult, Response};
use meridian_core::catalog::Sharding;
use meridian_core::error::Error;
use meridian_core::ids::NodeId;

use super::event_loop::CoreThread;
use super::response_queue::{CompletedRequest, ResponseQueue, ResponseTicket};
use super::{FailedRead, InboxItem};
use crate::limits::PEER_READS_MAX;
use crate::usage::Phase;

impl CoreThread {
    /// Passes outgoing messages to the links to other nodes, or to other cores of this node. They
    /// may be sent before the storage batch from the same event loop iteration is written.
    pub(super) fn deliver_messages(&mut self) {
        if self.out.messages.is_empty() {
            return;
        }
        let mut by_node: BTreeMap<NodeId, Vec<PeerMessage>> = BTreeMap::new();
        for (node, message) in self.out.messages.drain(..) {
            by_node
                .entry(node)
                .or_default()
                .push(core_routing::outgoing(message, self.index));
        }
        if let Some(local) = by_node.remove(&self.context.cluster.local.id)
            && let Some(cores) = self.cores.upgrade()
        {
            cores.deliver_local(local);
        }
        for (node, messages) in by_node {
            for message in &messages {
                self.heartbeats.record(node, message);
            }
            self.links.send(node, messages);
        }
    }

    /// Starts the next phase of the requests that wait for something else now.
    pub(super) fn record_waits(&mut self) {
        let mut now = None;
        for (id, wait) in self.out.waits.drain(..) {
            if let Some(ticket) = self.pending.get_mut(&id.0) {
                ticket
                    .timer
                    .wait_for(wait, *now.get_or_insert_with(Instant::now));
            }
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
        self.record_waits();
        self.deliver_messages();
        let Outputs {
            replies,
            reads,
            gets,
            peer_reads,
            catalog,
            users,
            store_validity: validity,
            peer_routes,
            read_responders,
            is_rolled_back: is_old_copy,
            notices,
            ..
        } = std::mem::take(&mut self.out);
        if let Some(users) = users {
            self.context.cluster.set_users(users);
        }
        if let Some(catalog) = catalog {
            self.catalog = Arc::clone(&catalog);
            self.publish_catalog(catalog);
        }
        if is_old_copy {
            self.publish_rollback();
        }
        if let Some(validity) = validity {
            self.publish_store_validity(validity);
        }
        if let Some(routes) = peer_routes {
            self.publish_peer_routes(&routes);
        }
        for notice in notices {
            self.handle_notice(notice);
        }
        let mut to_wake: Vec<Arc<ResponseQueue>> = Vec::new();
        let responders: BTreeMap<_, _> = read_responders.into_iter().collect();
        let now = Instant::now();
        for (id, result) in replies {
            if let Some(mut ticket) = self.take_ticket(id.0) {
                ticket.timer.enter(Phase::Queueing, now);
                let served_by = responders.get(&id).copied();
                let served_by = served_by.or_else(|| self.remote_responder(&ticket, &result));
                let served_by = served_by.filter(|node| *node != self.context.cluster.local.id);
                self.complete(
                    &mut to_wake,
                    CompletedRequest {
                        ticket,
                        served_by,
                        result,
                    },
                );
            }
        }
        for released in reads {
            self.serve_read(&mut to_wake, released, now);
        }
        for (id, values) in gets {
            // The caller may have stopped waiting.
            drop(
                self.pending_gets
                    .remove(&id.0)
                    .map(|reply| reply.send(values)),
            );
        }
        for read in peer_reads {
            self.start_peer_read(read);
        }
        for replies in to_wake {
            replies.wake();
        }
    }

    /// Serves a read that the core has cleared to run. Point reads run immediately on this thread.
    /// Range reads run on the blocking thread pool, from a snapshot of the store.
    fn serve_read(
        &mut self,
        to_wake: &mut Vec<Arc<ResponseQueue>>,
        released: ReleasedRead,
        released_at: Instant,
    ) {
        let Some(mut ticket) = self.take_ticket(released.id.0) else {
            return;
        };
        ticket.timer.enter(Phase::Reading, released_at);

        let Some(sharding) = self.catalog.sharding_of(released.keyspace) else {
            self.complete(
                to_wake,
                CompletedRequest {
                    ticket,
                    served_by: None,
                    result: Err(Error::KeyspaceNotFound),
                },
            );
            return;
        };
        if released.query.is_small() {
            match self.core.serve_released_read(&released, sharding) {
                Ok(read_result) => {
                    ticket.timer.enter(Phase::Queueing, Instant::now());
                    let (served_by, result) = (None, Ok(Response::Read(read_result)));
                    self.complete(
                        to_wake,
                        CompletedRequest {
                            ticket,
                            served_by,
                            result,
                        },
                    );
                }
                Err(error) => self.step_failed_read(FailedRead {
                    ticket,
                    read: released,
                    error,
                }),
            }
        } else {
            self.serve_read_blocking(ticket, released, sharding);
        }
    }

    /// Runs a range read on the blocking thread pool. The core has already taken a snapshot of the
    /// state that the read must see.
    fn serve_read_blocking(
        &self,
        ticket: ResponseTicket,
        released: ReleasedRead,
        sharding: Sharding,
    ) {
        let (engine, context) = (Arc::clone(&self.engine), Arc::clone(&self.context));
        let (cores, index) = (Weak::clone(&self.cores), self.index);
        let serve = move || {
            let (mut ticket, result) = match (released.serve(&*engine, sharding), cores.upgrade()) {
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
                (read_result, _) => (ticket, read_result.map(Response::Read)),
            };
            ticket.timer.enter(Phase::Queueing, Instant::now());
            context.status.lifecycle.remove_in_flight(1);
            let served_by = None;
            CompletedRequest {
                ticket,
                served_by,
                result,
            }
            .deliver();
        };
        // The task responds through the ticket, so its handle is not awaited.
        drop(self.runtime.spawn_blocking(serve));
    }

    /// Runs another node's range read on the blocking thread pool, and queues its result for the core.
    fn start_peer_read(&mut self, read: ReleasedRead) {
        let cores = self.cores.upgrade();
        let Some(inbox) = cores.and_then(|cores| {
            cores
                .inboxes
                .get(usize::try_from(self.index).ok()?)
                .cloned()
        }) else {
            return;
        };
        // The send fails only if the core thread has exited. The request then times out.
        let finish = move |read, result| {
            drop(inbox.send(InboxItem::PeerRead(Box::new(read), Box::new(result))));
        };

        self.peer_reads += 1;
        let engine = Arc::clone(&self.engine);
        match self.catalog.sharding_of(read.keyspace) {
            None => finish(read, Err(Error::KeyspaceNotFound)),
            Some(_) if self.peer_reads > PEER_READS_MAX => {
                let what = "the queue of range reads for other nodes".to_owned();
                finish(read, Err(Error::Overloaded { what }));
            }
            Some(sharding) => drop(self.runtime.spawn_blocking(move || {
                let result = read.serve(&*engine, sharding);
                finish(read, result);
            })),
        }
    }

    pub(super) fn complete(
        &self,
        to_wake: &mut Vec<Arc<ResponseQueue>>,
        mut completion: CompletedRequest,
    ) {
        self.context
            .request_memory
            .record_completion(&mut completion, &self.context.client_buffers);
        self.context.status.lifecycle.remove_in_flight(1);
        let replies = Arc::clone(&completion.ticket.responses);
        if replies.push(completion) {
            to_wake.push(replies);
        }
    }

    /// Returns the other node that served a request, if it is known: the shard's leader, or the
    /// node that holds the snapshot that was read. Reads that this node serves from its own store
    /// do not pass through here.
    fn remote_responder(
        &self,
        ticket: &ResponseTicket,
        result: &Result<Response, Error>,
    ) -> Option<NodeId> {
        let view_node = match ticket.level {
            ReadLevel::View { node, .. } => Some(node),
            ReadLevel::Linearizable
            | ReadLevel::Eventual
            | ReadLevel::Session
            | ReadLevel::Bounded { .. }
            | ReadLevel::Zones { .. }
            | ReadLevel::Mirror { .. } => None,
        };
        match result {
            Ok(Response::Read(ReadResult::Annotated(annotated))) => {
                Some(annotated.served_by).filter(|node| *node != self.context.cluster.local.id)
            }
            Ok(Response::Written(_) | Response::Read(_) | Response::Transacted(_)) => view_node
                .or_else(|| {
                    self.context
                        .cluster
                        .leader_of(ticket.keyspace, ticket.shard)
                })
                .filter(|node| *node != self.context.cluster.local.id),
            Ok(_) | Err(_) => None,
        }
    }

    fn handle_notice(&self, notice: OperatorNotice) {
        let core = self.index;
        match notice {
            OperatorNotice::Leader {
                group,
                leader,
                term,
            } => {
                tracing::debug!(core, %group, leader = leader.map(|node| node.0), term, "Raft leader changed");
                if self.context.cluster.set_leader(group, leader, term) {
                    self.context.metrics.resources.elections.inc();
                }
            }
            OperatorNotice::Wiped => tracing::warn!(
                core,
                "the store is empty, but this node has stored data before; assuming that its disk was lost and rejoining the cluster"
            ),
            OperatorNotice::Admitted => tracing::info!(core, "the node has joined the cluster"),
            OperatorNotice::ClusterFileDiffers { difference } => {
                tracing::warn!(
                    core,
                    difference,
                    "the cluster file differs from the stored cluster metadata; using the stored metadata"
                );
                self.context.cluster.record_config_mismatch(difference);
            }
            OperatorNotice::AntiEntropyStarted { group } => {
                tracing::info!(core, %group, "started anti-entropy to catch up with another zone");
            }
            OperatorNotice::AntiEntropyFinished { group } => {
                tracing::info!(core, %group, "finished anti-entropy and caught up with another zone");
            }
            OperatorNotice::CopyRestarted { group, reason } => {
                tracing::warn!(core, %group, "copying the shard again, because {reason}");
            }
            OperatorNotice::SnapshotInstalled { group, index } => {
                tracing::info!(core, %group, index, "installed a Raft snapshot");
                self.context.change_notifier.notify_changed(&[group]);
            }
            OperatorNotice::Damaged { detail } => {
                if let Some(suppressed) = self.damage_log.allow() {
                    tracing::error!(
                        core,
                        detail,
                        suppressed,
                        "detected damaged or inconsistent data"
                    );
                }
                self.context.metrics.record_damage();
            }
            OperatorNotice::StoreFailed => self
                .context
                .status
                .store
                .record_failure("a read from the store failed".to_owned()),
        }
    }
}
