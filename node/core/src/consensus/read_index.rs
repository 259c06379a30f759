//! Serves a group's linearizable reads with batched Raft read indexes.
//!
//! A read waits until the leader has confirmed its leadership after the read arrived, which yields
//! the read index, and until that index is applied and written. All reads of one event loop turn
//! share one confirmation. raft-rs silently drops a read index request when the leader changes.
//! `fail_reads` then returns the request ids of the affected reads, and each read also has a
//! deadline in the core.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.4.

use std::collections::BTreeMap;

use raft::RawNode;

use super::log::GroupLog;
use crate::ids::RequestId;

/// The request ids of a group's pending linearizable reads, grouped by their progress through
/// Raft's read index protocol.
#[derive(Default)]
pub(crate) struct ReadIndexQueue {
    /// Reads for which no read index has been requested yet.
    pub(super) waiting: Vec<RequestId>,
    /// Reads that wait for the leadership confirmation, by the id of their read index request.
    /// Each batch has a lower bound for its read index.
    in_flight: BTreeMap<u64, (u64, Vec<RequestId>)>,
    last_request_id: u64,
    /// Reads for which Raft has confirmed the leadership, with their read index. They may be served
    /// once that index is applied and written.
    confirmed: Vec<(u64, Vec<RequestId>)>,
}

impl ReadIndexQueue {
    /// Requests one read index for all pending reads. A sole voter (`is_only_voter`) needs no
    /// confirmation. The index is at least `announced`, up to which followers may have committed.
    pub(super) fn request_read_index(
        &mut self,
        raft: &mut RawNode<GroupLog>,
        is_only_voter: bool,
        announced: u64,
    ) {
        let tickets = std::mem::take(&mut self.waiting);
        if is_only_voter {
            self.confirmed.push((raft.raft.raft_log.committed, tickets));
            return;
        }
        self.last_request_id = self.last_request_id.saturating_add(1);
        self.in_flight
            .insert(self.last_request_id, (announced, tickets));
        raft.read_index(self.last_request_id.to_be_bytes().to_vec());
    }

    /// Marks reads as confirmed, given the read states from Raft's `Ready`.
    pub(super) fn record_read_states(&mut self, states: Vec<raft::ReadState>) {
        for state in states {
            let Ok(request_id) =
                <[u8; 8]>::try_from(state.request_ctx.as_slice()).map(u64::from_be_bytes)
            else {
                continue;
            };
            if let Some((announced, tickets)) = self.in_flight.remove(&request_id) {
                self.confirmed.push((state.index.max(announced), tickets));
            }
        }
    }

    /// Removes and returns the reads that may now be served: those whose confirmed read index is at
    /// most `applied`. The state up to `applied` must already be written to storage.
    pub(super) fn release_reads(&mut self, applied: u64) -> Vec<RequestId> {
        if self.confirmed.is_empty() {
            return Vec::new();
        }
        let mut released = Vec::new();
        self.confirmed.retain_mut(|(index, tickets)| {
            let done = *index <= applied;
            if done {
                released.append(tickets);
            }
            !done
        });
        released
    }

    /// Removes and returns the reads that will never be confirmed, after this replica has lost
    /// leadership, and those with a read index above `index_max`, which may never be committed.
    pub(super) fn fail_reads(&mut self, index_max: u64) -> Vec<RequestId> {
        let mut tickets = std::mem::take(&mut self.waiting);
        let uncommitted = self
            .confirmed
            .extract_if(.., |(index, _)| *index > index_max);
        for (_, batch) in std::mem::take(&mut self.in_flight)
            .into_values()
            .chain(uncommitted)
        {
            tickets.extend(batch);
        }
        tickets
    }

    /// Whether any reads have a confirmed read index and are waiting to be served.
    pub(super) fn has_confirmed_reads(&self) -> bool {
        !self.confirmed.is_empty()
    }
}
