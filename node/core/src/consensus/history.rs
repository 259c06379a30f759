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

use super::{Group, Machine};
use crate::time::Now;

/// Minimum time between two requests for a new incarnation.
const ASK_MS: u64 = 1_000;

/// Maximum time after the start for which the group delays sending its own writes, while it waits
/// for every other zone to report which of them it has. An unreachable zone must not delay the
/// others for longer.
const HOLD_MS: u64 = 3_000;

/// Tracks how many of this group's writes other zones can have, in order to detect a rolled-back
/// store.
#[derive(Default)]
pub(crate) struct History {
    /// The last log index at the start.
    log_end: u64,
    /// The counter of the group's last own write at the time when `log_end` was applied.
    base: Option<u64>,
    /// The highest own counter that was sent to another zone since the start.
    offered: u64,
    /// The zones that have reported which writes they have.
    heard: BTreeSet<ZoneId>,
    /// The time of this leader's first tick.
    since: Option<Now>,
    /// Whether the store is known to be an old copy, for example because another zone has more of
    /// this group's writes than it could have received.
    pub(crate) contradicted: bool,
    /// The incarnation for which the core must request a replacement from the control group.
    wish: Option<Incarnation>,
    asked: Option<Now>,
    attempts: usize,
}

impl History {
    /// Creates a detector for a group whose log ends at `log_end`.
    pub(super) fn begin(log_end: u64, machine: &Machine) -> Self {
        let mut history = Self {
            log_end,
            ..Self::default()
        };
        history.applied(machine);
        history
    }

    /// Creates a detector for a group that has just switched to a new incarnation, of which no
    /// other zone has any writes yet.
    pub(super) fn anew() -> Self {
        Self {
            base: Some(0),
            ..Self::default()
        }
    }

    /// Records the start counter once the state machine has reached `log_end`. Called after each
    /// applied entry.
    pub(super) fn applied(&mut self, machine: &Machine) {
        if let Machine::Data(shard) = machine
            && self.base.is_none()
            && machine.applied() >= self.log_end
        {
            let meta = shard.meta();
            self.base = Some(meta.received.get(meta.incarnation));
        }
    }

    /// Returns the counter of the group's last own write at the start, or `None` while the initial
    /// log is still being applied.
    pub(crate) const fn base(&self) -> Option<u64> {
        self.base
    }

    /// Returns the highest counter of this group's writes that another zone can legitimately have.
    pub(crate) fn given(&self) -> Option<u64> {
        self.base.map(|base| base.max(self.offered))
    }

    pub(crate) fn offer(&mut self, counter: u64) {
        self.offered = self.offered.max(counter);
    }

    pub(crate) fn hear(&mut self, zone: ZoneId) {
        self.heard.insert(zone);
    }

    pub(crate) fn tick(&mut self, now: Now) {
        self.since.get_or_insert(now);
    }

    /// Whether the group may send its own writes: all `zones` have reported which writes they have,
    /// or the startup hold has expired.
    pub(crate) fn may_offer(&self, mut zones: impl Iterator<Item = ZoneId>, now: Now) -> bool {
        let waited = self
            .since
            .is_some_and(|since| now.mono_ns >= since.after_ms(HOLD_MS));
        waited || zones.all(|zone| self.heard.contains(&zone))
    }

    /// Schedules a request to replace `incarnation`. Repeated calls schedule at most one request
    /// per `REQUEST_INTERVAL_MS`.
    pub(crate) fn wish(&mut self, incarnation: Incarnation, now: Now) {
        if self
            .asked
            .is_none_or(|asked| now.mono_ns >= asked.after_ms(ASK_MS))
        {
            self.asked = Some(now);
            self.attempts = self.attempts.wrapping_add(1);
            self.wish = Some(incarnation);
        }
    }

    /// Takes the scheduled request: the incarnation to replace, and the number of attempts so far.
    pub(crate) fn take_wish(&mut self) -> Option<(Incarnation, usize)> {
        Some((self.wish.take()?, self.attempts))
    }
}

impl Group {
    /// Whether the group has stopped serving because its keyspace is being altered.
    pub(crate) fn sealed(&self) -> bool {
        self.shard().is_some_and(|shard| shard.meta().is_sealed())
    }

    /// Whether the store is known to be an old copy. Such a group accepts no client writes and
    /// takes no part in replication.
    pub(crate) fn quarantined(&self) -> bool {
        let logged = self
            .shard()
            .is_some_and(|shard| shard.meta().quarantined.is_some());
        logged || self.history.contradicted
    }

    /// Records that this node's store is an old copy. This quarantines a data group whose only
    /// voter is this replica, because no other replica can confirm its state.
    pub(crate) fn distrust(&mut self) {
        if self.alone() && self.shard().is_some() {
            self.history.contradicted = true;
        }
    }
}
