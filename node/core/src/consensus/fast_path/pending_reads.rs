//! The linearizable reads that a replica tries to serve itself, and the polls that they wait for.
//!
//! Every read is also registered in the request tracker, which bounds their number.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::api::fast_path::LogPosition;
use crate::ids::{ReplicaId, RequestId};
use crate::limits::MULTI_ZONE_WAIT_MS_MAX;
use crate::time::Now;

/// A linearizable read that a replica tries to serve itself.
pub(super) struct LocalRead {
    pub(super) ticket: RequestId,
    /// The key, if the read depends on no other.
    pub(super) key: Option<Bytes>,
    /// The time at which the read is sent to the leader instead.
    pub(super) deadline_ns: u64,
}

/// A poll whose responses may still arrive.
struct OpenPoll {
    sent: Now,
    reads: Vec<LocalRead>,
    responders: BTreeSet<ReplicaId>,
    /// The greatest last entry of this replica and the responders.
    last: LogPosition,
}

/// The reads that have stopped waiting in one turn.
#[derive(Default)]
pub(crate) struct FinishedReads {
    /// The reads for which the replica's state is recent enough.
    pub(crate) ready: Vec<RequestId>,
    /// The reads that need the leader's read index.
    pub(crate) fallbacks: Vec<RequestId>,
}

/// A replica's linearizable reads, grouped by their progress.
#[derive(Default)]
pub(super) struct PendingReads {
    /// The reads that have arrived since the last turn.
    pub(super) arrived: Vec<LocalRead>,
    polls: BTreeMap<u64, OpenPoll>,
    last_poll: u64,
    /// The reads that may be served once the given entry, or a later one, is applied.
    waiting: Vec<(LogPosition, LocalRead)>,
    fallbacks: Vec<RequestId>,
}

impl PendingReads {
    /// Opens a poll for `reads`, and returns its number. `last` is this replica's last entry.
    pub(super) fn open_poll(&mut self, sent: Now, last: LogPosition, reads: Vec<LocalRead>) -> u64 {
        self.last_poll += 1;
        let responders = BTreeSet::new();
        self.polls.insert(
            self.last_poll,
            OpenPoll {
                sent,
                reads,
                responders,
                last,
            },
        );
        self.last_poll
    }

    /// Records a voter's response, and returns when the poll was sent. Returns `None` for a
    /// duplicate, or if the poll is no longer open.
    pub(super) fn record_response(
        &mut self,
        number: u64,
        from: ReplicaId,
        last: LogPosition,
        majority: usize,
    ) -> Option<Now> {
        let poll = self.polls.get_mut(&number)?;
        poll.responders.insert(from).then_some(())?;
        poll.last = poll.last.max(last);
        if poll.responders.len() + 1 >= majority {
            let target = poll.last;
            self.waiting
                .extend(poll.reads.drain(..).map(|read| (target, read)));
        }
        Some(poll.sent)
    }

    /// Makes `read` wait until the entry at `position`, or a later one, is applied.
    pub(super) fn await_entry(&mut self, position: LogPosition, read: LocalRead) {
        self.waiting.push((position, read));
    }

    /// Whether any read waits for an entry to be applied.
    pub(super) const fn awaits_entries(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether no read waits. A poll without reads may stay open until a later tick.
    pub(super) fn is_empty(&self) -> bool {
        self.arrived.is_empty()
            && self.waiting.is_empty()
            && self.fallbacks.is_empty()
            && self.polls.values().all(|poll| poll.reads.is_empty())
    }

    /// Passes `reads` to the leader's read index.
    pub(super) fn fall_back(&mut self, reads: impl IntoIterator<Item = LocalRead>) {
        self.fallbacks
            .extend(reads.into_iter().map(|read| read.ticket));
    }

    /// Closes all polls, and passes all waiting reads to the leader.
    pub(super) fn cancel(&mut self) {
        self.fall_back_if(|_| true);
        self.polls.clear();
    }

    /// Closes old polls, and passes overdue reads to the leader. Returns whether any read must be
    /// sent there.
    pub(super) fn expire(&mut self, now: Now) -> bool {
        self.fall_back_if(|read| read.deadline_ns <= now.mono_ns);
        self.polls.retain(|_, poll| {
            !poll.reads.is_empty() || now.mono_ns < poll.sent.after_ms(MULTI_ZONE_WAIT_MS_MAX)
        });
        !self.fallbacks.is_empty()
    }

    fn fall_back_if(&mut self, matches: impl Fn(&LocalRead) -> bool) {
        for poll in self.polls.values_mut() {
            let reads = poll.reads.extract_if(.., |read| matches(read));
            self.fallbacks.extend(reads.map(|read| read.ticket));
        }
        let reads = self.waiting.extract_if(.., |(_, read)| matches(read));
        self.fallbacks.extend(reads.map(|(_, read)| read.ticket));
    }

    /// Removes and returns the reads that have nothing left to wait for on this replica.
    pub(super) fn take_finished(&mut self, applied: LogPosition) -> FinishedReads {
        let ready = self
            .waiting
            .extract_if(.., |(target, _)| *target <= applied);
        FinishedReads {
            ready: ready.map(|(_, read)| read.ticket).collect(),
            fallbacks: std::mem::take(&mut self.fallbacks),
        }
    }

    /// Injects a deliberate bug for tests: adds `reads` to a poll that has already been sent.
    pub(super) fn inject_late_join(&mut self, reads: &mut Vec<LocalRead>) {
        if let Some(poll) = self.polls.values_mut().find(|poll| !poll.reads.is_empty()) {
            poll.reads.append(reads);
        }
    }
}
