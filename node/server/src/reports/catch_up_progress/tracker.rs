//! Derives the rate of each catch-up from periodic samples.
//!
//! The rate comes from exact counters. Only the remaining size of a copy is estimated, because the
//! error of that estimate can exceed a minute's progress on a large shard.

use std::collections::{BTreeMap, VecDeque};

use az::SaturatingAs;
use meridian_core::api::catch_up::{CatchUp, CatchUpMethod, CatchUpTarget};
use meridian_core::ids::{GroupId, KeyspaceId};

/// The period over which the rate is averaged. A catch-up that gains nothing in it is reported.
const WINDOW_MS: u64 = 30_000;

/// The interval at which the size of a copy is estimated again. An estimate reads from the disk.
const ESTIMATE_INTERVAL_MS: u64 = 10_000;

/// The progress of one receiver in the shards of one keyspace.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) keyspace: KeyspaceId,
    pub(super) target: CatchUpTarget,
    /// The most expensive method among the shards.
    pub(super) method: CatchUpMethod,
    pub(super) shards: u32,
    pub(super) remaining_bytes: u64,
    /// The rate at which the remaining bytes fall, with new writes counted against it.
    pub(super) gain_bytes_per_s: i64,
    pub(super) is_not_gaining: bool,
}

impl Progress {
    pub(super) fn eta_ms(&self) -> Option<u64> {
        let gain = u64::try_from(self.gain_bytes_per_s).ok()?;
        self.remaining_bytes.saturating_mul(1_000).checked_div(gain)
    }
}

/// The samples of all running catch-ups.
#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    receivers: BTreeMap<(KeyspaceId, CatchUpTarget), Receiver>,
}

#[derive(Debug, Default)]
struct Receiver {
    shards: BTreeMap<GroupId, ShardSample>,
    /// The time of each sample in the window, and the bytes gained until then.
    gains: VecDeque<(u64, i128)>,
}

#[derive(Clone, Copy, Debug)]
struct ShardSample {
    method: CatchUpMethod,
    queued_bytes: u64,
    copied_bytes: u64,
    is_copying: bool,
    /// The time of the last estimate, and the total size of the copy according to it.
    estimate: Option<(u64, u64)>,
}

impl ShardSample {
    /// Rises with the copy and falls with the queue. It falls back when a copy starts again.
    fn position(self) -> i128 {
        i128::from(self.copied_bytes) - i128::from(self.queued_bytes)
    }

    fn remaining_bytes(self) -> u64 {
        let total = self
            .estimate
            .filter(|_| self.is_copying)
            .map_or(0, |(_, bytes)| bytes);
        let uncopied = total.saturating_sub(self.copied_bytes);
        uncopied.saturating_add(self.queued_bytes)
    }
}

impl ProgressTracker {
    /// Records a sample of all running catch-ups, and forgets the others.
    pub(super) fn record(&mut self, now_ms: u64, catch_ups: &[(GroupId, CatchUp)]) {
        let mut by_receiver: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (group, catch_up) in catch_ups {
            let shards = by_receiver.entry((group.keyspace, catch_up.target));
            shards.or_default().push((*group, catch_up));
        }

        self.receivers
            .retain(|key, _| by_receiver.contains_key(key));
        for (key, shards) in by_receiver {
            self.receivers
                .entry(key)
                .or_default()
                .record(now_ms, &shards);
        }
    }

    /// Returns whether a copy has no recent estimate of its size.
    pub(super) fn needs_estimates(&self, now_ms: u64) -> bool {
        let is_recent = |(at_ms, _): (u64, u64)| now_ms < at_ms + ESTIMATE_INTERVAL_MS;
        let mut shards = self
            .receivers
            .values()
            .flat_map(|receiver| receiver.shards.values());
        shards.any(|shard| shard.is_copying && !shard.estimate.is_some_and(is_recent))
    }

    /// Records that about `bytes` of a shard remained to be copied at its last sample.
    pub(super) fn record_estimate(
        &mut self,
        now_ms: u64,
        group: GroupId,
        target: CatchUpTarget,
        bytes: u64,
    ) {
        let receiver = self.receivers.get_mut(&(group.keyspace, target));
        if let Some(shard) = receiver.and_then(|receiver| receiver.shards.get_mut(&group)) {
            shard.estimate = Some((now_ms, shard.copied_bytes.saturating_add(bytes)));
        }
    }

    /// Returns the progress of the receivers that have at least two samples.
    pub(super) fn reports(&self) -> impl Iterator<Item = Progress> {
        self.receivers
            .iter()
            .filter_map(|(&(keyspace, target), receiver)| {
                let (first, last) = receiver.gains.front().zip(receiver.gains.back())?;
                let (span_ms, gained) = (last.0 - first.0, last.1 - first.1);
                let rate = (gained * 1_000).checked_div(span_ms.into())?;

                let shards = receiver.shards.values();
                Some(Progress {
                    keyspace,
                    target,
                    method: shards.clone().map(|shard| shard.method).max()?,
                    shards: shards.len().saturating_as::<u32>(),
                    remaining_bytes: shards.map(|shard| shard.remaining_bytes()).sum(),
                    gain_bytes_per_s: i64::try_from(rate).unwrap_or(0),
                    is_not_gaining: span_ms >= WINDOW_MS
                        && gained <= 0
                        && !receiver.is_installing(),
                })
            })
    }
}

impl Receiver {
    fn record(&mut self, now_ms: u64, shards: &[(GroupId, &CatchUp)]) {
        let earlier = std::mem::take(&mut self.shards);
        let mut gained = self.gains.back().map_or(0, |(_, gained)| *gained);
        for (group, catch_up) in shards {
            let previous = earlier
                .get(group)
                .filter(|shard| shard.method == catch_up.method);
            let sample = ShardSample {
                method: catch_up.method,
                queued_bytes: catch_up.queued_bytes,
                copied_bytes: catch_up.copy.copied_bytes,
                is_copying: !catch_up.copy.remaining.is_empty(),
                estimate: previous.and_then(|shard| shard.estimate),
            };
            gained += previous.map_or(0, |previous| sample.position() - previous.position());
            self.shards.insert(*group, sample);
        }

        self.gains.push_back((now_ms, gained));
        while self
            .gains
            .get(1)
            .is_some_and(|(at_ms, _)| at_ms + WINDOW_MS <= now_ms)
        {
            self.gains.pop_front();
        }
    }

    /// The leader sees no progress while a member installs a snapshot from its own disk.
    fn is_installing(&self) -> bool {
        let mut shards = self.shards.values();
        shards.any(|shard| shard.method == CatchUpMethod::Install)
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::api::catch_up::CopyPosition;
    use meridian_core::ids::NodeId;

    use super::*;

    const TARGET: CatchUpTarget = CatchUpTarget::Node(NodeId(3));

    /// Samples a snapshot of 10,000 bytes every second. `sample` returns the copied and queued bytes.
    fn report(
        method: CatchUpMethod,
        seconds: u64,
        sample: fn(u64) -> (u64, u64),
    ) -> Option<Progress> {
        let mut tracker = ProgressTracker::default();
        for second in 0..=seconds {
            let (copied_bytes, queued_bytes) = sample(second);
            let remaining = vec![(vec![1], vec![2])];
            let catch_up = CatchUp {
                target: TARGET,
                method,
                queued_bytes,
                copy: CopyPosition {
                    copied_bytes,
                    remaining,
                },
            };
            tracker.record(second * 1_000, &[(GroupId::CONTROL, catch_up)]);
            if tracker.needs_estimates(second * 1_000) {
                tracker.record_estimate(
                    second * 1_000,
                    GroupId::CONTROL,
                    TARGET,
                    10_000 - copied_bytes,
                );
            }
        }
        tracker.reports().next()
    }

    #[test]
    fn new_writes_count_against_the_rate_and_the_estimated_time() {
        let progress = report(CatchUpMethod::Snapshot, 45, |s| (100 * s, 20 * s)).unwrap();
        assert_eq!(
            (progress.remaining_bytes, progress.gain_bytes_per_s),
            (6_400, 80)
        );
        assert_eq!(
            (progress.eta_ms(), progress.is_not_gaining),
            (Some(80_000), false)
        );
    }

    #[test]
    fn slow_or_repeated_copy_is_not_gaining_after_a_whole_window() {
        let slow: fn(u64) -> (u64, u64) = |s| (100 * s, 120 * s);
        let repeated: fn(u64) -> (u64, u64) = |s| (100 * (s % 10), 0);
        for sample in [slow, repeated] {
            assert!(
                !report(CatchUpMethod::Snapshot, 29, sample)
                    .unwrap()
                    .is_not_gaining
            );
            let progress = report(CatchUpMethod::Snapshot, 35, sample).unwrap();
            assert_eq!((progress.eta_ms(), progress.is_not_gaining), (None, true));
        }
        assert!(
            !report(CatchUpMethod::Install, 35, slow)
                .unwrap()
                .is_not_gaining
        );
    }

    #[test]
    fn single_sample_is_not_reported() {
        assert!(report(CatchUpMethod::Log, 0, |_| (0, 500)).is_none());
    }
}
