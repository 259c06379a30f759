//! Stalls a core thread while the disk is full.
//!
//! Nothing is lost during the stall. The current write is retried, new requests are rejected, and
//! pending requests that pass their deadline fail with an unknown outcome.
//!
//! The free space monitor (`run/disk`) normally stops the cores from writing before this happens.
//! It is too late only if the disk fills within half a second.

use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use meridian_core::error::{EffectStatus, Error};
use meridian_storage::{Batch, Durability, StorageError};

use super::event_loop::{CoreThread, LoopControl};
use super::response_queue::{CompletedRequest, ResponseTicket};
use super::{CoreSubmission, InboxItem};

/// Interval between retries of a write that failed because the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

impl CoreThread {
    /// Retries a write that failed because the disk is full, until it succeeds, it fails with
    /// another error, or the node is stopped.
    pub(super) fn retry_until_space_is_free(
        &mut self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        tracing::error!(
            core = self.index,
            "the disk is full; writes are paused until space is freed"
        );
        self.context.status.disk_space.record_stall(true);
        loop {
            match self.reject_requests_for(DISK_FULL_RETRY) {
                LoopControl::Stop => {
                    self.context.status.disk_space.record_stall(false);
                    break Err(StorageError::Poisoned);
                }
                LoopControl::Continue => {}
            }
            match self.engine.write(batch, durability) {
                Err(StorageError::DiskFull { .. }) => {}
                outcome => {
                    tracing::info!(
                        core = self.index,
                        "disk space is available again; resuming writes"
                    );
                    self.context.status.disk_space.record_stall(false);
                    break outcome;
                }
            }
        }
    }

    /// Rejects incoming requests for the duration of `timeout`, because no new work can start while
    /// the disk is full. Then fails the pending requests whose deadline has passed.
    fn reject_requests_for(&mut self, timeout: Duration) -> LoopControl {
        self.depth.turns.fetch_add(1, Ordering::Relaxed);
        let until = Instant::now() + timeout;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            match self.inbox.recv_timeout(remaining) {
                Ok(InboxItem::Requests(submissions)) => {
                    self.depth
                        .requests
                        .fetch_sub(submissions.len(), Ordering::Relaxed);
                    for CoreSubmission { ticket, .. } in submissions {
                        let error = self.stall_error(&ticket);
                        self.fail_request(ticket, error);
                    }
                }
                Ok(InboxItem::Gets(batch)) => {
                    self.depth
                        .requests
                        .fetch_sub(batch.gets.len(), Ordering::Relaxed);
                }
                Ok(InboxItem::ReadFailed(failed)) => self.fail_request(failed.ticket, failed.error),
                // Its snapshot would keep deleted data on the disk.
                Ok(InboxItem::PeerRead(..)) => self.peer_reads -= 1,
                Ok(InboxItem::Peer { bytes, .. }) => {
                    self.depth.peer_bytes.fetch_sub(bytes, Ordering::Relaxed);
                }
                Ok(
                    work @ (InboxItem::Catalog(_)
                    | InboxItem::StoreValidity(_)
                    | InboxItem::PeerRoutes(_)
                    | InboxItem::StoreRolledBack
                    | InboxItem::NodeCondition { .. }
                    | InboxItem::PeerVersion { .. }),
                ) => self.deferred.push(work),
                Ok(InboxItem::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    return LoopControl::Stop;
                }
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        self.pending_gets.clear();
        self.expire_pending();
        LoopControl::Continue
    }

    /// Returns the error for a request that arrives while this thread is stalled by a full disk. If
    /// the shard's Raft group has other voters, they soon elect a leader without this core, so
    /// `NotLeader` sends the client to another node.
    fn stall_error(&self, ticket: &ResponseTicket) -> Error {
        let zone = self.context.cluster.local.zone;
        let group = self
            .catalog
            .serving_group(ticket.keyspace, ticket.shard, zone);
        if group.is_some_and(|group| group.voters.len() > 1) {
            Error::NotLeader { leader: None }
        } else {
            Error::DiskFull
        }
    }

    fn expire_pending(&mut self) {
        let now = self.context.cluster.clock.mono_ns();
        let expired: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, ticket)| ticket.deadline_ns <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in expired {
            if let Some(ticket) = self.take_ticket(id) {
                let error = match ticket.op_id {
                    Some(op_id) => Error::OutcomeUnknown { op_id },
                    None => Error::DeadlineExceeded {
                        effect: EffectStatus::Unknown,
                    },
                };
                self.fail_request(ticket, error);
            }
        }
    }

    pub(super) fn fail_request(&self, ticket: ResponseTicket, error: Error) {
        self.context.status.lifecycle.remove_in_flight(1);
        CompletedRequest {
            ticket,
            served_by: None,
            result: Err(error),
        }
        .deliver();
    }
}
