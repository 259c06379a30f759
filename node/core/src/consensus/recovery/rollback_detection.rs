//! Distinguishes a store that was restored from an old copy from one that was only restarted
//! (protocol rule 5).
//!
//! Other zones can have at most those writes of this group that were in its log when the process
//! started, plus those that the group has sent since. If a zone has more, the group's store was
//! rolled back.
//!
//! The state is volatile. It is meaningful only if this replica is the group's only voter, because
//! a single old copy cannot undo writes that a quorum stores.

use std::collections::BTreeSet;

use meridian_causal::{Incarnation, ZoneId};

use crate::consensus::{Group, StateMachine};
use crate::time::Now;

/// Minimum time between two requests of a rolled-back group for a new incarnation.
const REQUEST_INTERVAL_MS: u64 = 1_000;

/// Maximum time after startup for which the group delays sending its own writes, while it waits for
/// every other zone to report which of them it has. An unreachable zone must not delay the others
/// for longer.
const STARTUP_HOLD_MS: u64 = 3_000;

/// Tracks how many of this group's writes other zones can have, in order to detect a rolled-back
/// store.
#[derive(Default)]
pub(crate) struct RollbackDetector {
    /// The last index of the Raft log when this detector was created, normally at startup.
    log_end: u64,
    /// The sequence number of the group's last own write once the log that it had at startup (up to
    /// `log_end`) was applied.
    start_counter: Option<u64>,
    /// The highest sequence number of the group's own writes that was sent to another zone since
    /// startup.
    sent_counter: u64,
    /// The zones that have reported, since startup, which of this group's writes they have.
    reported_zones: BTreeSet<ZoneId>,
    /// The time of this leader's first tick.
    first_tick: Option<Now>,
    /// Whether the store is known to be an old copy, for example because another zone has more of
    /// this group's writes than it could have received.
    pub(crate) is_rolled_back: bool,
    /// The incarnation that the core must ask the control group to replace.
    to_replace: Option<Incarnation>,
    requested_at: Option<Now>,
    attempts: usize,
}

impl RollbackDetector {
    /// Creates a detector for a group whose log ends at `log_end`.
    pub(in crate::consensus) fn new(log_end: u64, machine: &StateMachine) -> Self {
        let mut detector = Self {
            log_end,
            ..Self::default()
        };
        detector.record_applied(machine);
        detector
    }

    /// Creates a detector for a group that has just switched to a new incarnation. No other zone
    /// has any writes with that id yet.
    pub(in crate::consensus) fn for_new_incarnation() -> Self {
        Self {
            start_counter: Some(0),
            ..Self::default()
        }
    }

    /// Records the sequence number of the group's last own write, once the state machine has
    /// applied the whole log that the group had at startup. Called after each applied entry.
    pub(in crate::consensus) fn record_applied(&mut self, machine: &StateMachine) {
        if let StateMachine::Data(shard) = machine
            && self.start_counter.is_none()
            && machine.applied() >= self.log_end
        {
            let meta = shard.meta();
            self.start_counter = Some(meta.received.get(meta.incarnation));
        }
    }

    /// Returns the sequence number of the group's last own write before startup, or `None` while
    /// the initial log is still being applied.
    pub(crate) const fn start_counter(&self) -> Option<u64> {
        self.start_counter
    }

    /// Returns the highest sequence number of this group's writes that another zone can have,
    /// unless this store was rolled back.
    pub(crate) fn max_sent_counter(&self) -> Option<u64> {
        self.start_counter
            .map(|counter| counter.max(self.sent_counter))
    }

    pub(crate) fn record_sent(&mut self, counter: u64) {
        self.sent_counter = self.sent_counter.max(counter);
    }

    pub(crate) fn record_zone_report(&mut self, zone: ZoneId) {
        self.reported_zones.insert(zone);
    }

    pub(crate) fn tick(&mut self, now: Now) {
        self.first_tick.get_or_insert(now);
    }

    /// Whether the group may send its own writes to other zones: all `zones` have reported which
    /// writes they have, or `STARTUP_HOLD_MS` has passed.
    pub(crate) fn can_send(&self, mut zones: impl Iterator<Item = ZoneId>, now: Now) -> bool {
        let has_timed_out = self
            .first_tick
            .is_some_and(|since| now.mono_ns >= since.after_ms(STARTUP_HOLD_MS));
        has_timed_out || zones.all(|zone| self.reported_zones.contains(&zone))
    }

    /// Schedules a request to the control group to replace `incarnation`, the id under which this
    /// group numbers its writes. Repeated calls schedule at most one request per
    /// `REQUEST_INTERVAL_MS`.
    pub(crate) fn request_new_incarnation(&mut self, incarnation: Incarnation, now: Now) {
        if self
            .requested_at
            .is_none_or(|requested_at| now.mono_ns >= requested_at.after_ms(REQUEST_INTERVAL_MS))
        {
            self.requested_at = Some(now);
            self.attempts = self.attempts.wrapping_add(1);
            self.to_replace = Some(incarnation);
        }
    }

    /// Takes the request that `request_new_incarnation` scheduled, if any. Returns the incarnation
    /// to replace, and the number of attempts so far.
    pub(crate) fn take_incarnation_request(&mut self) -> Option<(Incarnation, usize)> {
        Some((self.to_replace.take()?, self.attempts))
    }
}

impl Group {
    /// Whether the group has stopped serving because its keyspace is being altered.
    pub(crate) fn is_sealed(&self) -> bool {
        self.shard().is_some_and(|shard| shard.meta().is_sealed())
    }

    /// Whether the store is known to be an old copy. Such a group accepts no writes or linearizable reads, and
    /// takes no part in replication.
    pub(crate) fn is_quarantined(&self) -> bool {
        let is_logged = self
            .shard()
            .is_some_and(|shard| shard.meta().quarantined.is_some());
        is_logged || self.rollback_detector.is_rolled_back
    }
}
