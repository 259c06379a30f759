//! Extends a group's election timeout when its replicas are far apart.
//!
//! An election takes two round trips, and a new leader steps down unless a quorum responds within one
//! election timeout. raft-rs cannot change its timeout after it has started, so the group passes only
//! every nth tick on to it. Heartbeats keep their rate, because a follower may measure a shorter round
//! trip than its leader.
//!
//! A slower clock only delays elections, so no guarantee depends on the measurement.

use az::SaturatingAs;

use crate::config::TimingConfig;
use crate::ids::GroupId;

/// The round trips that the election timeout must cover. Candidates in different zones then start more
/// than one round trip apart (`election_timeout`).
const ELECTION_ROUND_TRIPS: u64 = 3;

/// Converts the core's ticks into those of one Raft group.
#[derive(Debug)]
pub(in crate::consensus) struct RaftClock {
    /// The election timeout in Raft's ticks.
    pub(super) election_ticks: usize,
    heartbeat_ticks: usize,
    /// The configured election timeout, or `None` if it must not be extended.
    election_ms: Option<u64>,
    /// The number of the core's ticks in one of Raft's.
    stretch: usize,
    ticks: usize,
}

/// The effect of one core tick on Raft's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::consensus) struct RaftTick {
    pub(in crate::consensus) advances: bool,
    /// Whether a leader must send a heartbeat that Raft's own clock omits.
    pub(in crate::consensus) needs_heartbeat: bool,
}

impl RaftClock {
    pub(in crate::consensus) fn new(id: GroupId, timing: &TimingConfig) -> Self {
        let factor = timing.timeout_factor(id);
        let election_ticks = timing.election_ticks.saturating_mul(factor);
        let election_ms = timing
            .tick_ms
            .saturating_mul(election_ticks.saturating_as());
        Self {
            election_ticks,
            heartbeat_ticks: timing.heartbeat_ticks.saturating_mul(factor),
            election_ms: (!timing.is_election_fixed).then_some(election_ms.max(1)),
            stretch: 1,
            ticks: 0,
        }
    }

    /// Returns the current election timeout in the core's ticks.
    pub(in crate::consensus) const fn core_election_ticks(&self) -> usize {
        self.election_ticks.saturating_mul(self.stretch)
    }

    /// Converts a number of the core's ticks into Raft's.
    pub(super) const fn to_raft_ticks(&self, core_ticks: usize) -> usize {
        core_ticks / self.stretch
    }

    /// Counts one of the core's ticks. `round_trip_ms` is the longest round trip to the other replicas.
    pub(in crate::consensus) fn tick(&mut self, round_trip_ms: u64) -> RaftTick {
        if let Some(election_ms) = self.election_ms {
            let stretch = (ELECTION_ROUND_TRIPS * round_trip_ms).div_ceil(election_ms);
            self.stretch = stretch.max(1).saturating_as();
        }

        self.ticks = self.ticks.wrapping_add(1);
        RaftTick {
            advances: self.ticks.is_multiple_of(self.stretch),
            needs_heartbeat: self.stretch > 1 && self.ticks.is_multiple_of(self.heartbeat_ticks),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns Raft's ticks and the added heartbeats in 60 of the control group's ticks.
    fn count(timing: &TimingConfig, round_trip_ms: u64) -> (usize, usize) {
        let mut clock = RaftClock::new(GroupId::CONTROL, timing);
        let ticks: Vec<RaftTick> = (0..60).map(|_| clock.tick(round_trip_ms)).collect();
        let advanced = ticks.iter().filter(|tick| tick.advances).count();
        (
            advanced,
            ticks.iter().filter(|tick| tick.needs_heartbeat).count(),
        )
    }

    #[test]
    fn long_round_trip_slows_elections_but_not_heartbeats() {
        let timing = TimingConfig::default();
        assert_eq!(
            [0, 333, 334, 1_000].map(|ms| count(&timing, ms)),
            [(60, 0), (60, 0), (30, 15), (20, 15)]
        );
    }

    #[test]
    fn configured_election_timeout_is_never_extended() {
        let timing = TimingConfig {
            is_election_fixed: true,
            ..TimingConfig::default()
        };
        assert_eq!(count(&timing, 1_000), (60, 0));
    }
}
