//! Paces one kind of a leader's cleanup, such as expiry, so that it outruns the writes that cause it.
//!
//! A round normally runs once a second, within a small budget. If it leaves work behind, the next one
//! starts as soon as its proposals are applied, with a credit of twice what was written in between. The
//! backlog therefore shrinks at any write rate and commit latency, and cleanup takes more of the core
//! only when clients do.

use az::SaturatingAs;

use crate::consensus::Group;
use crate::limits::{CLEANUP_CREDIT_MAX, CLEANUP_PER_WRITE};
use crate::time::Now;

/// The interval between two rounds without a backlog. It also ends the wait for a lost proposal.
const ROUND_MS: u64 = 1_000;

/// The schedule of one kind of cleanup in one group.
#[derive(Debug, Default)]
pub(crate) struct CleanupPacer {
    due_ns: u64,
    /// Set if the last round has left work behind.
    backlog: Option<LastRound>,
}

#[derive(Clone, Copy, Debug)]
struct LastRound {
    writes: u64,
    applied: u64,
    /// The log index that the round's proposals get.
    proposed_index: u64,
}

/// The work that a round may do in addition to its regular budget.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CleanupCredit {
    /// For work that grows with the number of writes.
    pub(crate) keys: usize,
    /// For work that grows with the number of log entries.
    pub(crate) entries: usize,
}

impl CleanupPacer {
    pub(crate) const fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// Returns the time of the next regular round.
    pub(crate) const fn due_ns(&self) -> u64 {
        self.due_ns
    }

    /// Starts a round and returns its credit, if one is due.
    pub(crate) fn begin_round(&mut self, group: &Group, now: Now) -> Option<CleanupCredit> {
        let applied = group.machine.applied();
        let is_applied = self
            .backlog
            .is_some_and(|last| applied >= last.proposed_index);
        if now.mono_ns < self.due_ns && !is_applied {
            return None;
        }

        self.due_ns = now.after_ms(ROUND_MS);
        let credit = self.backlog.take().map(|last| CleanupCredit {
            keys: credit_for(write_count(group).saturating_sub(last.writes)),
            entries: credit_for(applied.saturating_sub(last.applied)),
        });
        Some(credit.unwrap_or_default())
    }

    /// Records that the round has queued its operations, and has left work behind.
    pub(crate) fn record_backlog(&mut self, group: &Group) {
        let applied = group.machine.applied();
        let last_index = group.log().last_entry_index().max(applied);
        self.backlog = Some(LastRound {
            writes: write_count(group),
            applied,
            proposed_index: last_index.saturating_add(u64::from(group.queued_ops() > 0)),
        });
    }
}

/// Returns the number of writes that the shard has applied, including those of other zones.
fn write_count(group: &Group) -> u64 {
    group.shard().map_or(0, |shard| {
        let counters = shard.meta().received.iter();
        counters.fold(0, |sum, (_, counter)| sum.saturating_add(counter))
    })
}

fn credit_for(count: u64) -> usize {
    let count = count.saturating_as::<usize>();
    count
        .saturating_mul(CLEANUP_PER_WRITE)
        .min(CLEANUP_CREDIT_MAX)
}
