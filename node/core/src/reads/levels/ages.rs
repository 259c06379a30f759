//! Schedules the probes with which a replica measures the age of its own data (protocol rule 29).
//!
//! The replica records its monotonic time t0 and sends a probe to the leader of each *origin*. The
//! origins are the replica's own group and the groups of the same shard in other zones. The leader
//! confirms its leadership with a read index, and responds with the writes that it has received.
//! Once the replica has received the same writes, it has everything that the origin had
//! acknowledged by t0.
//!
//! A follower probes only its own leader, which returns its ages as durations. If a probe sent at
//! t0 returns an age d, no write that was acknowledged by t0 - d is missing.
//!
//! A replica's age is the maximum over its origins. The age is unknown if any origin has never been
//! measured, which is also the case after a restart.

use crate::core::Core;
use crate::ids::GroupId;

/// Interval between probes while no read is waiting, in milliseconds. A replica that is suddenly
/// partitioned can misjudge its age by this much. The probes amount to a tenth of the traffic of
/// idle replication.
const IDLE_MS: u64 = 1_000;

/// Maximum number of replicas per core that send idle probes in one second. On a core with more
/// replicas, each one probes less often, unless it has received a `bounded` read.
const IDLE_GROUPS: u64 = 128;

/// Returns the interval between a replica's idle probes on a core with `groups` replicas.
fn idle_ms(groups: usize) -> u64 {
    let groups = u64::try_from(groups).unwrap_or(u64::MAX);
    IDLE_MS.max(IDLE_MS.saturating_mul(groups) / IDLE_GROUPS)
}

/// Minimum interval between two probes to one origin, in milliseconds, regardless of how many reads
/// are waiting.
pub(super) const ASK_MS: u64 = 10;

impl Core {
    /// Sends a probe from the replica of group `id` to every origin that has no probe in flight and
    /// was not probed in the last `after_ms`.
    pub(super) fn measure(&mut self, id: GroupId, after_ms: u64) {
        let questions = self.in_group(id, |replica, node, _| {
            replica.ages.measure(&replica.group, node, after_ms)
        });
        self.ask_all(questions);
    }

    /// Sends the probes that are due: frequently for groups with waiting reads, and at the idle
    /// interval for other awake groups, to prepare for future reads.
    pub(super) fn measure_due(&mut self, awake: &[GroupId]) {
        for group in self.awaited() {
            self.measure(group, ASK_MS);
        }
        let idle_ms = idle_ms(self.groups.len());
        for group in awake {
            let is_wanted = self
                .groups
                .get(group)
                .is_some_and(|replica| replica.ages.is_wanted);
            self.measure(*group, if is_wanted { IDLE_MS } else { idle_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_with_many_replicas_asks_no_more_often_than_one_with_some() {
        assert_eq!((idle_ms(1), idle_ms(128)), (1_000, 1_000));
        assert_eq!(idle_ms(1_280), 10_000);
    }
}
