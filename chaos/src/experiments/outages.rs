//! Detects outages: periods in which a zone did not serve its clients. This module defines the term
//! "outage" for all reports.
//!
//! * Outages are measured separately for each [`OpKind`]. A zone that serves eventual reads may
//!   still have an outage of linearizable reads.
//! * An operation *fails* if it is rejected or gets no response. It counts as failing from its call
//!   until the client receives the error or gives up. An immediate response that reports a false
//!   condition or a conflict counts as neither failure nor success, because such responses also
//!   occur without faults.
//! * Time is divided into steps of a quarter of a second. A step in which an operation was failing
//!   is *unavailable* if, in that step and its two neighbors, more operations failed than
//!   succeeded, or none succeeded.
//! * An outage starts with the first operation that fails in an unavailable step. It ends with the
//!   first success after which operations succeed *steadily*: at least three successes, and two
//!   seconds without an unavailable step. Neither isolated successes between failures nor an
//!   absence of operations ends it. However, if at least half of the operations in that period
//!   succeeded, each gap without a success is a separate outage.
//! * If no client could send this kind of operation, because all were blocked by an outage of
//!   another kind since the last success, the outage is extended back to the start of that other
//!   outage.
//! * An operation that takes a second or more to succeed is also an outage, if no other operation
//!   succeeded in the meantime and the operations before and after it took at most half as long. A
//!   zone in which all operations take long is slow, but available.
//! * Outages shorter than one second are not reported.

use std::collections::{BTreeMap, BTreeSet};

use super::outcome::{OpKind, Outages, TimeInterval};
use super::recorded_op::RecordedOp;
use crate::histories::operation_sample::OperationSample;

const STEP_MS: u64 = 250;
const STEADY_MS: u64 = 2_000;
const STEADY_COUNT: usize = 3;
const OUTAGE_MS_MIN: u64 = 1_000;

/// Error reasons that do not indicate an outage, because an available zone also returns them. The
/// simulator reports `ABORTED` for every transaction that had no effect.
const EXPECTED_ERRORS: [&str; 4] = [
    "VERSION_MISMATCH",
    "TOO_MANY_SIBLINGS",
    "CONFLICT",
    "ABORTED",
];

/// Returns whether the operation promptly got an error that does not indicate an outage.
pub(super) fn has_expected_error(sample: &OperationSample) -> bool {
    let is_prompt = sample.return_ns - sample.call_ns < OUTAGE_MS_MIN * 1_000_000;
    is_prompt
        && sample
            .error
            .as_deref()
            .is_some_and(|reason| EXPECTED_ERRORS.contains(&reason))
}

/// Returns the outages of one zone, for each kind of operation that its clients sent. The load
/// started at `begin_ns`.
pub(super) fn find_in_zone(
    operations: &[&RecordedOp],
    begin_ns: u64,
    length_ms: u64,
) -> Vec<Outages> {
    let mut kinds: BTreeMap<OpKind, OpIntervals> = BTreeMap::new();
    for item in operations {
        if let Some(kind) = item.kind.filter(|_| item.sample.return_ns >= begin_ns) {
            kinds.entry(kind).or_default().record(item, begin_ns);
        }
    }
    for intervals in kinds.values_mut() {
        intervals.succeeded.sort_unstable_by_key(|item| item.to_ms);
        intervals.failed.sort_unstable_by_key(|item| item.to_ms);
    }
    let found = kinds
        .values()
        .map(|intervals| intervals.find_outages(length_ms));
    let found: Vec<Vec<TimeInterval>> = found.collect();
    let outages = kinds.iter().zip(&found).map(|((of, intervals), times)| {
        let times = times.iter();
        let times = times.map(|item| TimeInterval {
            from_ms: intervals.blocked_since(*item, found.iter().flatten()),
            to_ms: item.to_ms,
        });
        Outages {
            of: *of,
            times: times.collect(),
        }
    });
    outages.collect()
}

/// The operations of one kind, as intervals from the call until the client learned the result. Both
/// lists are sorted by end time.
#[derive(Default)]
struct OpIntervals {
    succeeded: Vec<TimeInterval>,
    failed: Vec<TimeInterval>,
}

impl OpIntervals {
    fn record(&mut self, op: &RecordedOp, begin_ns: u64) {
        let at_ms = |ns: u64| ns.saturating_sub(begin_ns) / 1_000_000;
        let interval = TimeInterval {
            from_ms: at_ms(op.sample.call_ns),
            to_ms: at_ms(op.sample.return_ns),
        };
        match op.sample.error.as_deref() {
            None => self.succeeded.push(interval),
            Some(_) if has_expected_error(&op.sample) => {}
            Some(_) => self.failed.push(interval),
        }
    }

    fn find_outages(&self, length_ms: u64) -> Vec<TimeInterval> {
        let unavailable = self.unavailable_steps(length_ms);
        let outages = unavailable.chunk_by(|item, next| !self.is_steady_between(*item, *next));
        let mut outages: Vec<TimeInterval> =
            outages.flat_map(|steps| self.outages_in(steps)).collect();
        let is_disjoint = |stall: &TimeInterval| {
            let mut others = outages.iter();
            others.all(|item| item.to_ms <= stall.from_ms || stall.to_ms <= item.from_ms)
        };
        let mut stalls: Vec<TimeInterval> = self.stalls().filter(is_disjoint).collect();
        // Several clients can wait for the same moment.
        stalls.dedup_by_key(|stall| stall.to_ms);
        outages.extend(stalls);
        outages.sort_unstable_by_key(|item| item.from_ms);
        for outage in &mut outages {
            outage.to_ms = outage.to_ms.min(length_ms);
        }
        outages.retain(|outage| outage.duration_ms() >= OUTAGE_MS_MIN);
        outages
    }

    /// Returns the successful operations that ended in `from_ms..to_ms`.
    fn successes(&self, from_ms: u64, to_ms: u64) -> &[TimeInterval] {
        ended_between(&self.succeeded, from_ms, to_ms)
    }

    /// Returns the indexes of the time steps (of `STEP_MS` each) in which the zone was unavailable
    /// for this kind of operation.
    fn unavailable_steps(&self, length_ms: u64) -> Vec<u64> {
        let failing = self.failed.iter();
        let failing = failing.flat_map(|op| op.from_ms / STEP_MS..=op.to_ms / STEP_MS);
        let failing: BTreeSet<u64> = failing.collect();
        let is_unavailable = |step: &u64| {
            let (from_ms, to_ms) = (step.saturating_sub(1) * STEP_MS, (step + 2) * STEP_MS);
            let succeeded = self.successes(from_ms, to_ms).len();
            succeeded == 0 || succeeded < ended_between(&self.failed, from_ms, to_ms).len()
        };
        let steps = failing.into_iter().filter(is_unavailable);
        steps
            .take_while(|step| step * STEP_MS < length_ms)
            .collect()
    }

    /// Returns whether enough operations succeeded, for long enough, between the unavailable time
    /// steps `previous` and `next` that these belong to separate outages.
    fn is_steady_between(&self, previous: u64, next: u64) -> bool {
        let end_ms = next * STEP_MS;
        let successes = self.successes((previous + 1) * STEP_MS, end_ms);
        let first = successes.first();
        successes.len() >= STEADY_COUNT
            && first.is_some_and(|first| first.to_ms + STEADY_MS <= end_ms)
    }

    /// Converts unavailable time steps into outages. Returns a single outage that spans all of
    /// `steps` if more operations failed than succeeded in it, and otherwise one outage for each
    /// run of consecutive steps.
    fn outages_in(&self, steps: &[u64]) -> Vec<TimeInterval> {
        let combined = self.covering_outage(steps);
        let is_single_outage = combined.is_some_and(|TimeInterval { from_ms, to_ms }| {
            let failed = ended_between(&self.failed, from_ms, to_ms + 1).len();
            failed > self.successes(from_ms + 1, to_ms).len()
        });
        if is_single_outage {
            return combined.into_iter().collect();
        }
        let runs = steps.chunk_by(|step, next| step + 1 == *next);
        runs.filter_map(|steps| self.covering_outage(steps))
            .collect()
    }

    /// Returns the outage that covers `steps`, the time steps in which the zone was unavailable. It
    /// lasts until the first success after them, or until the last failure if no success follows.
    fn covering_outage(&self, steps: &[u64]) -> Option<TimeInterval> {
        let (first, last) = (steps.first()? * STEP_MS, steps.last()? * STEP_MS);
        let before = self.successes(0, first).last().map_or(0, |op| op.to_ms);
        let failing = self.failed.iter().filter(|op| op.to_ms >= before);
        let from_ms = failing.map(|op| op.from_ms.max(before)).min()?;
        let next = self.successes(last + STEP_MS, u64::MAX).first();
        let next = next.map(|op| op.to_ms);
        let to_ms = next.or_else(|| self.failed.iter().map(|op| op.to_ms).max())?;
        Some(TimeInterval { from_ms, to_ms })
    }

    /// Returns the stalls: successful operations that took much longer than those before and after
    /// them, while no other operation succeeded.
    fn stalls(&self) -> impl Iterator<Item = TimeInterval> {
        let slow = self.succeeded.iter().copied();
        let slow = slow.filter(|op| op.duration_ms() >= OUTAGE_MS_MIN);
        slow.filter(|stall| {
            let (before, after) = (
                self.successes(0, stall.from_ms + 1).last(),
                self.successes(stall.to_ms, u64::MAX),
            );
            let next = after.iter().find(|op| op.from_ms >= stall.to_ms);
            let mut neighbors = before.into_iter().chain(next);
            let is_only_success = self.successes(stall.from_ms + 1, stall.to_ms).is_empty();
            is_only_success && neighbors.all(|op| op.duration_ms() * 2 <= stall.duration_ms())
        })
    }

    /// Returns the start of `outage`, moved earlier if the clients were already blocked by another
    /// of the zone's outages (`all`). The start never moves before the last successful operation of
    /// the kind that `outage` affects.
    fn blocked_since<'a>(
        &self,
        outage: TimeInterval,
        all: impl Iterator<Item = &'a TimeInterval>,
    ) -> u64 {
        let before = self.successes(0, outage.from_ms + 1).last();
        let before_ms = before.map_or(0, |interval| interval.to_ms);
        let ongoing =
            all.filter(|interval| (interval.from_ms..interval.to_ms).contains(&outage.from_ms));
        let since = ongoing
            .map(|interval| interval.from_ms.max(before_ms))
            .min();
        since.map_or(outage.from_ms, |since| since.min(outage.from_ms))
    }
}

/// Returns the operations that ended in `from_ms..to_ms`. `operations` must be sorted by end time.
fn ended_between(operations: &[TimeInterval], from_ms: u64, to_ms: u64) -> &[TimeInterval] {
    let before = |ms: u64| operations.partition_point(|op| op.to_ms < ms);
    let times = before(from_ms)..before(to_ms);
    operations.get(times).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::operation_sample::OperationSample;

    const LENGTH_MS: u64 = 30_000;
    const NONE: [(u64, u64); 0] = [];

    fn ended_between(call_ms: u64, return_ms: u64, error: Option<&str>) -> RecordedOp {
        RecordedOp {
            kind: Some(OpKind::Writes),
            sample: OperationSample {
                zone: 0,
                is_write: true,
                call_ns: call_ms * 1_000_000,
                return_ns: return_ms * 1_000_000,
                error: error.map(str::to_owned),
                conflict: false,
            },
        }
    }

    /// Returns ten operations per second, each taking 5 ms, that either all succeed or all fail
    /// with `error`.
    fn steady(from_ms: u64, to_ms: u64, error: Option<&str>) -> Vec<RecordedOp> {
        let calls = (from_ms..to_ms).step_by(100);
        calls.map(|at| ended_between(at, at + 5, error)).collect()
    }

    fn outages(operations: &[Vec<RecordedOp>]) -> Vec<(u64, u64)> {
        let operations: Vec<&RecordedOp> = operations.iter().flatten().collect();
        let found = find_in_zone(&operations, 0, LENGTH_MS);
        let times = found.iter().flat_map(|item| &item.times);
        times.map(|item| (item.from_ms, item.to_ms)).collect()
    }

    #[test]
    fn steady_success_or_no_operations_is_no_outage() {
        assert_eq!(outages(&[steady(0, LENGTH_MS, None)]), NONE);
        assert_eq!(outages(&[]), NONE);
    }

    #[test]
    fn outage_lasts_from_the_first_failure_to_the_first_success() {
        let rejected = steady(10_000, 25_000, Some("NO_QUORUM"));
        let around = [steady(0, 10_000, None), steady(25_000, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[rejected, around]), [(10_000, 25_005)]);
    }

    #[test]
    fn outage_without_any_response_lasts_until_the_last_timeout() {
        let timed_out =
            (0..9).map(|n| ended_between(n * 3_000, n * 3_000 + 2_900, Some("TRANSPORT")));
        assert_eq!(outages(&[timed_out.collect()]), [(0, 26_900)]);
    }

    #[test]
    fn clients_that_stall_together_are_one_outage() {
        let stalled = vec![ended_between(10_000, 13_000, None); 3];
        let around = [steady(0, 10_000, None), steady(13_100, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[stalled, around]), [(10_000, 13_000)]);
    }

    #[test]
    fn zone_that_flaps_every_second_has_one_outage() {
        let up = (5..20).step_by(2).map(|s| (s * 1_000, None));
        let down = (6..20).step_by(2).map(|s| (s * 1_000, Some("NO_QUORUM")));
        let flaps = up.chain(down);
        let flaps = flaps.flat_map(|(from, error)| steady(from, from + 1_000, error));
        let healthy = steady(20_000, LENGTH_MS, None);
        assert_eq!(outages(&[flaps.collect(), healthy]), [(6_000, 19_005)]);
    }

    #[test]
    fn few_successes_amid_failures_do_not_end_an_outage() {
        let failures = steady(5_000, 20_000, Some("DEADLINE_EXCEEDED"));
        let few = (6..20).map(|s| ended_between(s * 1_000, s * 1_000 + 10, None));
        let healthy = [steady(0, 5_000, None), steady(20_000, LENGTH_MS, None)].concat();
        assert_eq!(
            outages(&[failures, few.collect(), healthy]),
            [(5_000, 20_005)]
        );
    }

    #[test]
    fn isolated_success_between_sparse_failures_does_not_end_an_outage() {
        let lost = |from| ended_between(from, from + 3_000, Some("OUTCOME_UNKNOWN"));
        let single = ended_between(14_000, 14_005, None);
        let healthy = steady(22_000, LENGTH_MS, None);
        let sparse = vec![lost(10_000), single, lost(18_000)];
        assert_eq!(outages(&[sparse, healthy]), [(10_000, 22_005)]);
    }

    #[test]
    fn each_gap_is_a_separate_outage_if_half_of_the_operations_succeed() {
        let each = (0..5).flat_map(|n| {
            let at = 5_000 + n * 3_000;
            let failed = ended_between(at, at + 1_500, Some("DEADLINE_EXCEEDED"));
            let succeeded = (0..2)
                .map(move |n| ended_between(at + 1_600 + n * 500, at + 1_700 + n * 500, None));
            std::iter::once(failed).chain(succeeded)
        });
        let healthy = [steady(0, 5_000, None), steady(20_000, LENGTH_MS, None)].concat();
        let found = outages(&[each.collect(), healthy]);
        let first = (5_000, 6_700);
        assert_eq!((found.len(), found[0]), (5, first));
    }

    #[test]
    fn few_failures_amid_successes_are_no_outage() {
        let rejected = (0..30).map(|s| ended_between(s * 1_000, s * 1_000 + 1, Some("OVERLOADED")));
        let slow = ended_between(7_000, 10_000, Some("DEADLINE_EXCEEDED"));
        let healthy = steady(0, LENGTH_MS, None);
        let all = [rejected.collect(), vec![slow], healthy];
        assert_eq!(outages(&all), NONE);
    }

    #[test]
    fn steady_success_separates_two_outages() {
        let down = |from| steady(from, from + 2_000, Some("NO_QUORUM"));
        let up = [(0, 5_000), (7_000, 14_000), (16_000, LENGTH_MS)];
        let up = up.map(|(from, to)| steady(from, to, None)).concat();
        let found = outages(&[down(5_000), down(14_000), up]);
        assert_eq!(found, [(5_000, 7_005), (14_000, 16_005)]);
    }

    #[test]
    fn slow_success_is_an_outage_unless_other_operations_succeed() {
        let late = vec![ended_between(5_000, 7_500, None)];
        let around = [steady(0, 5_000, None), steady(7_500, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[late.clone(), around]), [(5_000, 7_500)]);
        assert_eq!(outages(&[late, steady(0, LENGTH_MS, None)]), NONE);
    }

    #[test]
    fn uniformly_slow_zone_has_no_outage() {
        let slow = (0..10).map(|n| ended_between(n * 1_500, n * 1_500 + 1_400, None));
        let healthy = steady(15_000, LENGTH_MS, None);
        assert_eq!(outages(&[slow.collect(), healthy]), NONE);
    }

    #[test]
    fn write_outage_starts_when_all_clients_are_blocked_on_reads() {
        let read = |op: RecordedOp| RecordedOp {
            kind: Some(OpKind::Linearizable),
            ..op
        };
        let reads =
            (0..5).map(|n| ended_between(5_000 + n * 3_000, 7_900 + n * 3_000, Some("NO_QUORUM")));
        let write = ended_between(14_100, 17_100, Some("NO_QUORUM"));
        let healthy = [steady(0, 4_000, None), steady(20_000, LENGTH_MS, None)].concat();
        let healthy = [healthy.clone(), healthy.into_iter().map(read).collect()].concat();
        let found = outages(&[reads.map(read).collect(), vec![write], healthy]);
        assert_eq!(found, [(5_000, 20_005), (5_000, 20_005)]);
    }

    #[test]
    fn expected_error_is_a_failure_only_if_it_is_slow() {
        let mismatches = steady(0, LENGTH_MS, Some("VERSION_MISMATCH"));
        assert_eq!(outages(&[mismatches]), NONE);
        let late = vec![ended_between(5_000, 8_000, Some("ABORTED"))];
        assert_eq!(outages(&[late]), [(5_000, 8_000)]);
    }

    #[test]
    fn outage_shorter_than_a_second_or_after_the_load_is_not_reported() {
        let short = steady(5_000, 5_900, Some("NOT_LEADER"));
        let around = [steady(0, 5_000, None), steady(5_900, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[short, around]), NONE);
        let after = vec![ended_between(
            LENGTH_MS - 500,
            LENGTH_MS + 2_500,
            Some("NO_QUORUM"),
        )];
        assert_eq!(outages(&[after]), NONE);
    }
}
