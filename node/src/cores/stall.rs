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

use meridian_core::error::{EffectOf, Error};
use meridian_storage::{Batch, Durability, StorageError};

use super::replies::Done;
use super::replies::Ticket;
use super::thread::{CoreThread, Flow};
use super::{Submission, Work};

/// Interval between retries of a write that failed because the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

impl CoreThread {
    /// Retries the write until it succeeds, it fails with another error, or the node is stopped.
    pub(super) fn wait_for_room(
        &mut self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        tracing::error!(
            core = self.index,
            "the disk is full; writes are paused until space is freed"
        );
        self.shared.stalls(true);
        loop {
            match self.refuse_for(DISK_FULL_RETRY) {
                Flow::Stop => {
                    self.shared.stalls(false);
                    break Err(StorageError::Poisoned);
                }
                Flow::Go => {}
            }
            match self.engine.write(batch, durability) {
                Err(StorageError::DiskFull { .. }) => {}
                outcome => {
                    tracing::info!(
                        core = self.index,
                        "disk space is available again; resuming writes"
                    );
                    self.shared.stalls(false);
                    break outcome;
                }
            }
        }
    }

    /// Rejects incoming requests for the duration of `timeout`, because no new work can start. Then
    /// fails the pending requests whose deadline has passed.
    fn refuse_for(&mut self, timeout: Duration) -> Flow {
        let until = Instant::now() + timeout;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match self.inbox.recv_timeout(left) {
                Ok(Work::Requests(part)) => {
                    self.depth.requests.fetch_sub(part.len(), Ordering::Relaxed);
                    for Submission { ticket, .. } in part {
                        let refusal = self.refusal(&ticket);
                        self.answer(ticket, refusal);
                    }
                }
                Ok(Work::ReadFailed(failed)) => self.answer(failed.ticket, failed.error),
                Ok(Work::Peer { bytes, .. }) => {
                    self.depth.peer_bytes.fetch_sub(bytes, Ordering::Relaxed);
                }
                Ok(
                    later @ (Work::Catalog(_)
                    | Work::Clearance(_)
                    | Work::Detours(_)
                    | Work::OldCopy
                    | Work::Fitness { .. }
                    | Work::Announced { .. }),
                ) => self.deferred.push(later),
                Ok(Work::Stop) | Err(RecvTimeoutError::Disconnected) => return Flow::Stop,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        self.expire_waiting();
        Flow::Go
    }

    /// Returns the error for a request that arrives during a stall. If the group has other voters,
    /// they soon elect a leader without this core, so `NotLeader` sends the client to another node.
    fn refusal(&self, ticket: &Ticket) -> Error {
        let zone = self.shared.zone;
        let group = self.catalog.serving(ticket.keyspace, ticket.shard, zone);
        if group.is_some_and(|group| group.voters.len() > 1) {
            Error::NotLeader { leader: None }
        } else {
            Error::DiskFull
        }
    }

    fn expire_waiting(&mut self) {
        let now = self.shared.clock.mono_ns();
        let late: Vec<u64> = self
            .waiting
            .iter()
            .filter(|(_, ticket)| ticket.deadline_ns <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in late {
            if let Some(ticket) = self.waiting.remove(&id) {
                let error = match ticket.op_id {
                    Some(op_id) => Error::OutcomeUnknown { op_id },
                    None => Error::DeadlineExceeded {
                        effect: EffectOf::Unknown,
                    },
                };
                self.answer(ticket, error);
            }
        }
    }

    pub(super) fn answer(&self, ticket: Ticket, error: Error) {
        self.shared.finished(1);
        Done {
            ticket,
            by: None,
            result: Err(error),
        }
        .deliver();
    }
}
