//! How old the data of a replica is, measured by the replica (protocol rule 29).
//!
//! The replica notes its own monotonic time t0 and asks a leader of each *origin*: the group it belongs to, and the
//! groups of its shard in other zones. That leader confirms that it leads (read index) and answers what it has received.
//! Once the replica has received the same, it lacks nothing that the origin had acknowledged by t0. A follower asks its
//! own leader only, which passes its ages on as durations; an age of d, passed on to somebody who asked at t0, means
//! that nothing acknowledged by t0 - d is missing.
//!
//! A replica is as old as the oldest of its origins; an origin that was never measured makes the age unknown, and so it
//! is after a restart.

use crate::core::Core;
use crate::ids::GroupId;

/// Between two questions of which nobody waits for the answer, in milliseconds: what a replica that is suddenly cut off
/// may be wrong by about its age. A tenth of what idle replication sends anyway.
const IDLE_MS: u64 = 1_000;

/// Replicas that ask in a second while nobody waits, at most: of a core with more of them each asks less often, unless it is read
/// with a bound.
const IDLE_GROUPS: u64 = 128;

/// Between two questions of a replica of which nobody waits for the answer, in a core with so many.
fn idle_ms(groups: usize) -> u64 {
    let groups = u64::try_from(groups).unwrap_or(u64::MAX);
    IDLE_MS.max(IDLE_MS.saturating_mul(groups) / IDLE_GROUPS)
}

/// Least time between two questions to one origin, in milliseconds, however many wait.
pub(super) const ASK_MS: u64 = 10;

impl Core {
    /// A replica asks every origin that is not being asked, and was not for so long.
    pub(super) fn measure(&mut self, id: GroupId, after_ms: u64) {
        let questions = self.in_group(id, |replica, node, _| {
            replica.ages.measure(&replica.group, node, after_ms)
        });
        self.ask_all(questions);
    }

    /// Asks again, for those who wait, and from time to time for those to come.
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
