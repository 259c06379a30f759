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

use az::SaturatingAs;

use crate::core::Core;
use crate::ids::GroupId;

/// Interval between staleness probes while no read is waiting, in milliseconds. A replica that is
/// suddenly partitioned can misjudge the age of its data by this much. The probes amount to a tenth
/// of the traffic of idle replication.
const IDLE_PROBE_MS: u64 = 1_000;

/// Maximum number of replicas per core that send staleness probes in one second while no read is
/// waiting. On a core with more replicas, each one probes less often, unless it has received a
/// `bounded` read.
const IDLE_PROBES_PER_S_MAX: u64 = 128;

/// Replaces `IDLE_PROBES_PER_S_MAX` for resting replicas.
const RESTING_PROBES_PER_S_MAX: u64 = 16;

/// Returns the interval between a replica's staleness probes while no read is waiting, if `groups`
/// replicas share a rate of `per_s_max`.
fn idle_probe_interval_ms(groups: usize, per_s_max: u64) -> u64 {
    let groups = groups.saturating_as::<u64>();
    IDLE_PROBE_MS.max(IDLE_PROBE_MS.saturating_mul(groups) / per_s_max)
}

/// Minimum interval between two staleness probes to the same group's leader, in milliseconds,
/// regardless of how many reads are waiting.
pub(super) const PROBE_INTERVAL_MS_MIN: u64 = 10;

impl Core {
    /// Sends staleness probes from the replica of group `id` to the leaders that it measures itself
    /// against. Skips any that has a probe in flight or was probed in the last `after_ms`.
    pub(super) fn probe_staleness(&mut self, id: GroupId, after_ms: u64) {
        let calls = self.with_group(id, |replica, node, _| {
            replica
                .staleness
                .start_probes(&replica.group, node, after_ms)
        });
        self.send_all_internal(calls);
    }

    /// Sends the staleness probes that are due: frequently for groups with waiting reads, and less
    /// often for the others that this tick visits (`awake`), to prepare for future reads.
    pub(super) fn send_due_staleness_probes(&mut self, awake: &[GroupId]) {
        for id in awake {
            let Some(replica) = self.groups.get(id) else {
                continue;
            };
            let after_ms = if !replica.waiting_reads.is_empty() {
                PROBE_INTERVAL_MS_MIN
            } else if replica.staleness.needs_frequent_probes(&replica.group) {
                IDLE_PROBE_MS
            } else if replica.rest.rested_ms(self.node.now).is_some() {
                idle_probe_interval_ms(self.groups.len(), RESTING_PROBES_PER_S_MAX)
            } else {
                idle_probe_interval_ms(self.groups.len(), IDLE_PROBES_PER_S_MAX)
            };
            self.probe_staleness(*id, after_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_probe_rate_per_core_is_capped() {
        assert_eq!(
            (
                idle_probe_interval_ms(1, 128),
                idle_probe_interval_ms(128, 128)
            ),
            (1_000, 1_000)
        );
        assert_eq!(idle_probe_interval_ms(1_280, 128), 10_000);
    }
}
