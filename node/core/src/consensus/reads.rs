//! Linearizable reads of one group: batched read indexes.
//!
//! A read waits until the leader has confirmed, after the read arrived, that it still leads (its read index), and until
//! that index is applied and written. All reads of a turn share one confirmation. raft-rs drops a read index silently
//! on a change of leader: then `fail` hands the tickets back, and each also has a deadline at the core.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.4.

use std::collections::BTreeMap;

use raft::RawNode;

use super::log::GroupLog;
use crate::ids::RequestId;

/// Reads on their way.
#[derive(Default)]
pub(crate) struct Reads {
    /// Arrived since the last turn.
    pub(super) waiting: Vec<RequestId>,
    /// Sent for confirmation, by the number of the request.
    asked: BTreeMap<u64, Vec<RequestId>>,
    next: u64,
    /// Confirmed: released once the index is applied and written.
    confirmed: Vec<(u64, Vec<RequestId>)>,
}

impl Reads {
    /// Requests one read index for all pending reads. A sole voter (`is_alone`) needs no
    /// confirmation.
    pub(super) fn ask_read_index(&mut self, raft: &mut RawNode<GroupLog>, is_alone: bool) {
        let tickets = std::mem::take(&mut self.waiting);
        if is_alone {
            self.confirmed.push((raft.raft.raft_log.committed, tickets));
            return;
        }
        self.next = self.next.saturating_add(1);
        self.asked.insert(self.next, tickets);
        raft.read_index(self.next.to_be_bytes().to_vec());
    }

    /// Takes the confirmations Raft has ready.
    pub(super) fn take_read_states(&mut self, states: Vec<raft::ReadState>) {
        for state in states {
            let Ok(number) =
                <[u8; 8]>::try_from(state.request_ctx.as_slice()).map(u64::from_be_bytes)
            else {
                continue;
            };
            if let Some(tickets) = self.asked.remove(&number) {
                self.confirmed.push((state.index, tickets));
            }
        }
    }

    /// The reads whose index is applied and written.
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

    /// This replica no longer leads: the tickets that will not be confirmed.
    pub(crate) fn fail_reads(&mut self) -> Vec<RequestId> {
        let mut tickets = std::mem::take(&mut self.waiting);
        for asked in std::mem::take(&mut self.asked).into_values() {
            tickets.extend(asked);
        }
        tickets
    }

    /// Reads or queued operations wait for a turn.
    pub(super) fn has_confirmed_reads(&self) -> bool {
        !self.confirmed.is_empty()
    }
}
