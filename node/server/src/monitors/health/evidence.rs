//! Keeps the latest verdict on each shard, and decides which shards to probe next. It performs no I/O and
//! reads no clock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_core::ids::{GroupId, ShardId};

use crate::status::health::{RejectingShards, Rejection};

/// The interval at which a shard that serves is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of shards that are probed in one round. With more shards, each is probed less often.
const PROBES_MAX: usize = 128;

/// Replaces `PROBES_MAX` for the shards that have rested since before their last probe.
const RESTING_PROBES_MAX: usize = 8;

/// How long a shard must fail before it is reported. Several elections could complete in this time.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// What a node knows about a shard without a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expectation {
    /// Its replica expects requests to fail.
    Doubted,
    Unknown,
    /// Nothing that could affect the shard has happened for this long.
    Undisturbed(Duration),
}

#[derive(Clone, Copy, Debug)]
struct Verdict {
    at: Instant,
    /// The latest rejection, and the time since which every verdict has been one.
    failure: Option<(Rejection, Instant)>,
}

/// The latest verdict on each shard that this node's clients use.
#[derive(Debug, Default)]
pub(crate) struct ShardEvidence(BTreeMap<GroupId, Verdict>);

impl ShardEvidence {
    /// Forgets the groups that no longer serve this node's clients.
    pub(crate) fn retain(&mut self, exists: impl Fn(&GroupId) -> bool) {
        self.0.retain(|group, _| exists(group));
    }

    /// Returns the groups among `candidates` to probe now.
    pub(crate) fn select_due(
        &self,
        now: Instant,
        candidates: Vec<(GroupId, Expectation)>,
    ) -> Vec<GroupId> {
        let (mut due, mut resting) = (Vec::new(), Vec::new());
        for (group, expectation) in candidates {
            let Some(verdict) = self.0.get(&group) else {
                due.push((None, group));
                continue;
            };

            // A leader may have noticed the last disturbance later than this node.
            let (age, regular_at) = (now.duration_since(verdict.at), verdict.at + PROBE_INTERVAL);
            match expectation {
                _ if verdict.failure.is_some() => due.push((Some(verdict.at), group)),
                Expectation::Doubted => due.push((Some(verdict.at), group)),
                Expectation::Unknown | Expectation::Undisturbed(_) if now < regular_at => {}
                Expectation::Undisturbed(time) if time >= age + PROBE_INTERVAL => {
                    resting.push((Some(regular_at), group));
                }
                Expectation::Unknown | Expectation::Undisturbed(_) => {
                    due.push((Some(regular_at), group));
                }
            }
        }

        let oldest = |mut groups: Vec<(Option<Instant>, GroupId)>, count| {
            groups.sort_unstable();
            groups.into_iter().take(count).map(|(_, group)| group)
        };
        oldest(due, PROBES_MAX)
            .chain(oldest(resting, RESTING_PROBES_MAX))
            .collect()
    }

    /// Records the outcome of a check that ran from `started` until `now`.
    pub(crate) fn record(
        &mut self,
        group: GroupId,
        started: Instant,
        now: Instant,
        rejection: Option<Rejection>,
    ) {
        let earlier = self.0.get(&group).and_then(|verdict| verdict.failure);
        let since = earlier.map_or(started, |(_, since)| since);
        let failure = rejection.map(|rejection| (rejection, since));
        self.0.insert(group, Verdict { at: now, failure });
    }

    /// Returns the groups that have failed for longer than an election takes.
    pub(crate) fn failing(&self) -> impl Iterator<Item = (GroupId, Rejection)> {
        self.0.iter().filter_map(|(group, verdict)| {
            let (rejection, since) = verdict.failure?;
            (verdict.at.duration_since(since) >= GRACE_PERIOD).then_some((*group, rejection))
        })
    }

    /// Returns the failing shards, grouped by keyspace and rejection.
    pub(crate) fn rejections(&self) -> Vec<RejectingShards> {
        let mut grouped: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
        for (group, rejection) in self.failing() {
            grouped
                .entry((group.keyspace, rejection))
                .or_default()
                .push(group.shard);
        }

        let to_shards = |((keyspace, rejection), shards)| RejectingShards {
            keyspace,
            rejection,
            shards,
        };
        grouped.into_iter().map(to_shards).collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;
    use meridian_core::ids::KeyspaceId;

    use super::Expectation::{Doubted, Undisturbed, Unknown};
    use super::*;
    use crate::status::health::Rejected;

    const NO_QUORUM: Option<Rejection> = Some(Rejection {
        requests: Rejected::All,
        reason: "NO_QUORUM",
    });

    fn group(shard: u16) -> GroupId {
        GroupId {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(shard),
            zone: ZoneId(1),
            epoch: 0,
        }
    }

    /// Records one verdict per second for two shards, and returns the shards that are then reported.
    fn reported_after(verdicts: &[Option<Rejection>]) -> Vec<Vec<ShardId>> {
        let (mut evidence, start) = (ShardEvidence::default(), Instant::now());
        for (second, verdict) in (0..).zip(verdicts) {
            let now = start + Duration::from_secs(second);
            evidence.record(group(1), now, now, *verdict);
            evidence.record(group(0), now, now, *verdict);
        }
        evidence
            .rejections()
            .into_iter()
            .map(|found| found.shards)
            .collect()
    }

    #[test]
    fn lasting_failure_is_reported_until_the_first_success() {
        assert_eq!(reported_after(&[NO_QUORUM; 4]), [[ShardId(0), ShardId(1)]]);
        assert!(reported_after(&[NO_QUORUM, NO_QUORUM, NO_QUORUM, NO_QUORUM, None]).is_empty());
    }

    #[test]
    fn elections_are_not_an_outage_even_if_they_repeat() {
        assert!(reported_after(&[NO_QUORUM; 3]).is_empty());
        assert!(reported_after(&[NO_QUORUM, NO_QUORUM, None, NO_QUORUM, NO_QUORUM]).is_empty());
    }

    #[test]
    fn failing_or_doubted_shard_is_probed_again_at_once() {
        let (mut evidence, now) = (ShardEvidence::default(), Instant::now());
        for (shard, verdict) in [(0, None), (1, None), (2, NO_QUORUM)] {
            evidence.record(group(shard), now, now, verdict);
        }

        let candidates = || {
            vec![
                (group(0), Unknown),
                (group(1), Doubted),
                (group(2), Unknown),
            ]
        };
        assert_eq!(evidence.select_due(now, candidates()), [group(1), group(2)]);
        assert_eq!(
            evidence
                .select_due(now + PROBE_INTERVAL, candidates())
                .len(),
            3
        );
    }

    #[test]
    fn resting_shards_are_probed_rarely_until_they_are_disturbed() {
        let (mut evidence, start) = (ShardEvidence::default(), Instant::now());
        (0..100).for_each(|shard| evidence.record(group(shard), start, start, None));

        let probes = |rested_s| {
            let expectation = Undisturbed(Duration::from_secs(rested_s));
            let candidates = (0..100).map(|shard| (group(shard), expectation)).collect();
            evidence
                .select_due(start + Duration::from_secs(10), candidates)
                .len()
        };
        assert_eq!([12, 11, 0].map(probes), [RESTING_PROBES_MAX, 100, 100]);
    }

    #[test]
    fn rounds_are_bounded_and_failing_shards_do_not_starve_the_others() {
        let (mut evidence, start) = (ShardEvidence::default(), Instant::now());
        let candidates = || (0..256).map(|shard| (group(shard), Unknown)).collect();
        for round in 1..=2 {
            let now = start + PROBE_INTERVAL * round;
            let due = evidence.select_due(now, candidates());
            assert_eq!(due.len(), PROBES_MAX);
            for group in due {
                evidence.record(group, now, now, NO_QUORUM);
            }
        }
        assert_eq!(evidence.0.len(), 256);

        evidence.retain(|_| false);
        assert!(evidence.0.is_empty());
    }
}
