//! Divides the duration of a request into phases. The core reports what a request waits for, and the core's
//! thread reads the clock.
//!
//! Invariant: the phases add up to the duration. Time that no other phase covers is queueing.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::request_wait::RequestWait;
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1::RequestPhase;

/// The cause for which a request takes time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for the core to take up the request.
    Queueing,
    /// Waiting for this node's disk.
    Fsync,
    /// Waiting for other replicas.
    Quorum,
    /// Waiting for a key that a transaction has locked.
    LockWait,
    /// Waiting for the node to which the request was forwarded.
    Forwarding,
    /// Reading from the store.
    Reading,
}

/// The names of the phases, in the order of their variants.
const NAMES: [&str; 6] = [
    "queueing",
    "fsync",
    "quorum",
    "lock_wait",
    "forwarding",
    "reading",
];

/// The time that a request has spent in each phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PhaseTimes {
    us: [u32; NAMES.len()],
    pub(super) forwarded_to: Option<NodeId>,
}

impl PhaseTimes {
    fn add(&mut self, phase: Phase, time: Duration) {
        if let Some(us) = self.us.get_mut(phase as usize) {
            *us = us.saturating_add(time.as_micros().saturating_as());
        }
    }

    fn followed_by(mut self, later: Self) -> Self {
        for (us, more) in self.us.iter_mut().zip(later.us) {
            *us = us.saturating_add(more);
        }
        self.forwarded_to = later.forwarded_to.or(self.forwarded_to);
        self
    }

    /// Returns the phases of a request that has taken `total_us`.
    pub(super) fn to_wire(self, total_us: u64) -> Vec<RequestPhase> {
        let mut times = self.us.map(u64::from);
        let [queueing, others @ ..] = &mut times;
        *queueing = total_us.saturating_sub(others.iter().sum());

        let phases = NAMES.into_iter().zip(times);
        phases
            .map(|(name, us)| RequestPhase {
                name: name.to_owned(),
                us,
            })
            .collect()
    }
}

/// Measures the phases of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PhaseTimer {
    phase: Phase,
    since: Instant,
    times: PhaseTimes,
}

impl PhaseTimer {
    pub(crate) fn start(now: Instant) -> Self {
        Self {
            phase: Phase::Queueing,
            since: now,
            times: PhaseTimes::default(),
        }
    }

    /// Ends the current phase at `at`, or at its start if that is later.
    pub(crate) fn enter(&mut self, phase: Phase, at: Instant) {
        // Queueing is the remainder, so it needs no arithmetic.
        if self.phase != Phase::Queueing {
            self.times
                .add(self.phase, at.saturating_duration_since(self.since));
        }
        (self.phase, self.since) = (phase, at.max(self.since));
    }

    pub(crate) fn wait_for(&mut self, wait: RequestWait, at: Instant) {
        let phase = match wait {
            RequestWait::Quorum => Phase::Quorum,
            RequestWait::Lock => Phase::LockWait,
            RequestWait::Throttle => Phase::Queueing,
            RequestWait::Forwarded(node) => {
                self.times.forwarded_to = Some(node);
                Phase::Forwarding
            }
        };
        self.enter(phase, at);
    }

    /// Records that an fsync has kept the request's core from working on it.
    pub(crate) fn overlap_fsync(&mut self, (start, end): (Instant, Instant)) {
        let phase = self.phase;
        if end > self.since && matches!(phase, Phase::Queueing | Phase::Quorum) {
            self.enter(Phase::Fsync, start);
            self.enter(phase, end);
        }
    }

    pub(crate) fn finish(mut self, now: Instant) -> PhaseTimes {
        self.enter(Phase::Queueing, now);
        self.times
    }
}

/// The phases of a Redis command. Of its requests that overlap, only the last to complete counts.
#[derive(Debug, Default)]
pub struct CommandPhases {
    earlier: PhaseTimes,
    latest: PhaseTimes,
    latest_end: Option<Instant>,
}

impl CommandPhases {
    pub(crate) fn add(&mut self, start: Instant, end: Instant, times: PhaseTimes) {
        if self
            .latest_end
            .is_some_and(|latest_end| latest_end <= start)
        {
            self.earlier = self.total();
        }
        (self.latest, self.latest_end) = (times, Some(end));
    }

    pub fn total(&self) -> PhaseTimes {
        self.earlier.followed_by(self.latest)
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock() -> impl Fn(u64) -> Instant {
        let zero = Instant::now();
        move |us| zero + Duration::from_micros(us)
    }

    fn micros(times: PhaseTimes, total_us: u64) -> Vec<u64> {
        times
            .to_wire(total_us)
            .iter()
            .map(|phase| phase.us)
            .collect()
    }

    #[test]
    fn each_microsecond_belongs_to_one_phase() {
        let at = clock();
        let mut timer = PhaseTimer::start(at(10));
        timer.overlap_fsync((at(0), at(13)));
        timer.enter(Phase::Quorum, at(15));
        timer.overlap_fsync((at(16), at(36)));
        timer.wait_for(RequestWait::Lock, at(40));
        timer.wait_for(RequestWait::Quorum, at(100));
        assert_eq!(micros(timer.finish(at(110)), 100), [2, 23, 15, 60, 0, 0]);
    }

    #[test]
    fn fsync_before_a_request_or_while_it_is_forwarded_does_not_count() {
        let at = clock();
        let mut timer = PhaseTimer::start(at(10));
        timer.overlap_fsync((at(0), at(5)));
        timer.wait_for(RequestWait::Forwarded(NodeId(2)), at(10));
        timer.overlap_fsync((at(20), at(30)));
        assert_eq!(micros(timer.finish(at(50)), 40), [0, 0, 0, 0, 40, 0]);
    }

    #[test]
    fn command_adds_up_sequential_requests_but_not_concurrent_ones() {
        let (at, mut command) = (clock(), CommandPhases::default());
        for (start, end) in [(0, 10), (0, 30), (35, 50)] {
            let mut times = PhaseTimes::default();
            times.add(Phase::Quorum, at(end) - at(start));
            command.add(at(start), at(end), times);
        }
        assert_eq!(micros(command.total(), 50), [5, 0, 45, 0, 0, 0]);
    }
}
