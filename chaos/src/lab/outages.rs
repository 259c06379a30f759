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

use super::outcome::{Gap, Kind, Outages};
use super::tried::Tried;

const STEP_MS: u64 = 250;
const STEADY_MS: u64 = 2_000;
const STEADY_COUNT: usize = 3;
const OUTAGE_MS_MIN: u64 = 1_000;

/// Error reasons that an available zone also returns. The simulator reports `ABORTED` for every
/// transaction that had no effect.
const ANSWERS: [&str; 4] = [
    "VERSION_MISMATCH",
    "TOO_MANY_SIBLINGS",
    "CONFLICT",
    "ABORTED",
];

/// Returns the outages of one zone, for each kind of operation that its clients sent. The load
/// started at `begin_ns`.
pub(super) fn of_zone(operations: &[&Tried], begin_ns: u64, length_ms: u64) -> Vec<Outages> {
    let mut kinds: BTreeMap<Kind, Seen> = BTreeMap::new();
    for one in operations {
        if let Some(kind) = one.kind.filter(|_| one.sample.return_ns >= begin_ns) {
            kinds.entry(kind).or_default().take(one, begin_ns);
        }
    }
    for seen in kinds.values_mut() {
        seen.succeeded.sort_unstable_by_key(|one| one.to_ms);
        seen.failed.sort_unstable_by_key(|one| one.to_ms);
    }
    let found = kinds.values().map(|seen| seen.outages(length_ms));
    let found: Vec<Vec<Gap>> = found.collect();
    let outages = kinds.iter().zip(&found).map(|((of, seen), times)| {
        let times = times.iter();
        let times = times.map(|one| Gap {
            from_ms: seen.held_up_since(*one, found.iter().flatten()),
            to_ms: one.to_ms,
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
struct Seen {
    succeeded: Vec<Gap>,
    failed: Vec<Gap>,
}

impl Seen {
    fn take(&mut self, one: &Tried, begin_ns: u64) {
        let at_ms = |ns: u64| ns.saturating_sub(begin_ns) / 1_000_000;
        let time = Gap {
            from_ms: at_ms(one.sample.call_ns),
            to_ms: at_ms(one.sample.return_ns),
        };
        match one.sample.error.as_deref() {
            None => self.succeeded.push(time),
            Some(reason) if ANSWERS.contains(&reason) && time.ms() < OUTAGE_MS_MIN => {}
            Some(_) => self.failed.push(time),
        }
    }

    fn outages(&self, length_ms: u64) -> Vec<Gap> {
        let lost = self.lost_steps(length_ms);
        let outages = lost.chunk_by(|one, next| !self.is_steady_between(*one, *next));
        let mut outages: Vec<Gap> = outages.flat_map(|steps| self.outages_in(steps)).collect();
        let is_apart = |wait: &Gap| {
            let mut others = outages.iter();
            others.all(|one| one.to_ms <= wait.from_ms || wait.to_ms <= one.from_ms)
        };
        let waits: Vec<Gap> = self.waits().filter(is_apart).collect();
        outages.extend(waits);
        outages.sort_unstable_by_key(|one| one.from_ms);
        for outage in &mut outages {
            outage.to_ms = outage.to_ms.min(length_ms);
        }
        outages.retain(|outage| outage.ms() >= OUTAGE_MS_MIN);
        outages
    }

    /// Returns the successful operations that ended in `from_ms..to_ms`.
    fn successes(&self, from_ms: u64, to_ms: u64) -> &[Gap] {
        ended(&self.succeeded, from_ms, to_ms)
    }

    /// Returns the indexes of the unavailable steps.
    fn lost_steps(&self, length_ms: u64) -> Vec<u64> {
        let failing = self.failed.iter();
        let failing = failing.flat_map(|one| one.from_ms / STEP_MS..=one.to_ms / STEP_MS);
        let failing: BTreeSet<u64> = failing.collect();
        let is_lost = |step: &u64| {
            let (from_ms, to_ms) = (step.saturating_sub(1) * STEP_MS, (step + 2) * STEP_MS);
            let succeeded = self.successes(from_ms, to_ms).len();
            succeeded == 0 || succeeded < ended(&self.failed, from_ms, to_ms).len()
        };
        let steps = failing.into_iter().filter(is_lost);
        steps
            .take_while(|step| step * STEP_MS < length_ms)
            .collect()
    }

    /// Returns whether operations succeeded steadily between the unavailable steps `previous` and
    /// `next`.
    fn is_steady_between(&self, one: u64, next: u64) -> bool {
        let end_ms = next * STEP_MS;
        let successes = self.successes((one + 1) * STEP_MS, end_ms);
        let first = successes.first();
        successes.len() >= STEADY_COUNT
            && first.is_some_and(|first| first.to_ms + STEADY_MS <= end_ms)
    }

    /// Returns a single outage that spans all of `steps`, if more operations failed than succeeded
    /// in it. Otherwise returns one outage for each run of consecutive steps.
    fn outages_in(&self, steps: &[u64]) -> Vec<Gap> {
        let whole = self.outage(steps);
        let is_one = whole.is_some_and(|Gap { from_ms, to_ms }| {
            let failed = ended(&self.failed, from_ms, to_ms + 1).len();
            failed > self.successes(from_ms + 1, to_ms).len()
        });
        if is_one {
            return whole.into_iter().collect();
        }
        let runs = steps.chunk_by(|one, next| one + 1 == *next);
        runs.filter_map(|steps| self.outage(steps)).collect()
    }

    /// Returns the outage that covers these unavailable steps. It lasts until the first success
    /// after them, or until the last failure if no success follows.
    fn outage(&self, steps: &[u64]) -> Option<Gap> {
        let (first, last) = (steps.first()? * STEP_MS, steps.last()? * STEP_MS);
        let before = self.successes(0, first).last().map_or(0, |one| one.to_ms);
        let failing = self.failed.iter().filter(|one| one.to_ms >= before);
        let from_ms = failing.map(|one| one.from_ms.max(before)).min()?;
        let next = self.successes(last + STEP_MS, u64::MAX).first();
        let next = next.map(|one| one.to_ms);
        let to_ms = next.or_else(|| self.failed.iter().map(|one| one.to_ms).max())?;
        Some(Gap { from_ms, to_ms })
    }

    /// Returns the stalls: successful operations that took much longer than those before and after
    /// them, while no other operation succeeded.
    fn waits(&self) -> impl Iterator<Item = Gap> {
        let late = self.succeeded.iter().copied();
        let late = late.filter(|one| one.ms() >= OUTAGE_MS_MIN);
        late.filter(|wait| {
            let (before, after) = (
                self.successes(0, wait.from_ms + 1).last(),
                self.successes(wait.to_ms, u64::MAX),
            );
            let next = after.iter().find(|one| one.from_ms >= wait.to_ms);
            let mut beside = before.into_iter().chain(next);
            let is_alone = self.successes(wait.from_ms + 1, wait.to_ms).is_empty();
            is_alone && beside.all(|one| one.ms() * 2 <= wait.ms())
        })
    }

    /// Returns the start of `outage`, moved earlier if another outage of the same zone, from `all`,
    /// was already blocking the clients. The start never moves before the last success of this
    /// kind.
    fn held_up_since<'a>(&self, outage: Gap, all: impl Iterator<Item = &'a Gap>) -> u64 {
        let before = self.successes(0, outage.from_ms + 1).last();
        let before_ms = before.map_or(0, |one| one.to_ms);
        let under_way = all.filter(|one| (one.from_ms..one.to_ms).contains(&outage.from_ms));
        let since = under_way.map(|one| one.from_ms.max(before_ms)).min();
        since.map_or(outage.from_ms, |since| since.min(outage.from_ms))
    }
}

/// Returns the operations that ended in `from_ms..to_ms`. `operations` must be sorted by end time.
fn ended(operations: &[Gap], from_ms: u64, to_ms: u64) -> &[Gap] {
    let before = |ms: u64| operations.partition_point(|one| one.to_ms < ms);
    let times = before(from_ms)..before(to_ms);
    operations.get(times).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::samples::Sample;

    const LENGTH_MS: u64 = 30_000;
    const NONE: [(u64, u64); 0] = [];

    fn ended(call_ms: u64, return_ms: u64, error: Option<&str>) -> Tried {
        Tried {
            kind: Some(Kind::Writes),
            sample: Sample {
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
    fn steady(from_ms: u64, to_ms: u64, error: Option<&str>) -> Vec<Tried> {
        let calls = (from_ms..to_ms).step_by(100);
        calls.map(|at| ended(at, at + 5, error)).collect()
    }

    fn outages(operations: &[Vec<Tried>]) -> Vec<(u64, u64)> {
        let operations: Vec<&Tried> = operations.iter().flatten().collect();
        let found = of_zone(&operations, 0, LENGTH_MS);
        let times = found.iter().flat_map(|one| &one.times);
        times.map(|one| (one.from_ms, one.to_ms)).collect()
    }

    #[test]
    fn steady_success_has_no_outage_and_nor_has_what_is_never_asked() {
        assert_eq!(outages(&[steady(0, LENGTH_MS, None)]), NONE);
        assert_eq!(outages(&[]), NONE);
    }

    #[test]
    fn an_outage_lasts_from_the_first_failure_to_the_first_success() {
        let refused = steady(10_000, 25_000, Some("NO_QUORUM"));
        let around = [steady(0, 10_000, None), steady(25_000, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[refused, around]), [(10_000, 25_005)]);
    }

    #[test]
    fn total_silence_lasts_until_clients_give_up_for_the_last_time() {
        let unanswered = (0..9).map(|n| ended(n * 3_000, n * 3_000 + 2_900, Some("TRANSPORT")));
        assert_eq!(outages(&[unanswered.collect()]), [(0, 26_900)]);
    }

    #[test]
    fn a_zone_that_comes_and_goes_every_second_has_one_outage() {
        let up = (5..20).step_by(2).map(|s| (s * 1_000, None));
        let down = (6..20).step_by(2).map(|s| (s * 1_000, Some("NO_QUORUM")));
        let flaps = up.chain(down);
        let flaps = flaps.flat_map(|(from, error)| steady(from, from + 1_000, error));
        let calm = steady(20_000, LENGTH_MS, None);
        assert_eq!(outages(&[flaps.collect(), calm]), [(6_000, 19_005)]);
    }

    #[test]
    fn few_successes_amid_failures_do_not_end_an_outage() {
        let failures = steady(5_000, 20_000, Some("DEADLINE_EXCEEDED"));
        let few = (6..20).map(|s| ended(s * 1_000, s * 1_000 + 10, None));
        let calm = [steady(0, 5_000, None), steady(20_000, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[failures, few.collect(), calm]), [(5_000, 20_005)]);
    }

    #[test]
    fn a_single_success_long_after_a_failure_ends_nothing_if_the_next_one_fails() {
        let lost = |from| ended(from, from + 3_000, Some("OUTCOME_UNKNOWN"));
        let single = ended(14_000, 14_005, None);
        let calm = steady(22_000, LENGTH_MS, None);
        let sparse = vec![lost(10_000), single, lost(18_000)];
        assert_eq!(outages(&[sparse, calm]), [(10_000, 22_005)]);
    }

    #[test]
    fn where_half_of_the_operations_succeed_each_time_without_one_counts_by_itself() {
        let each = (0..5).flat_map(|n| {
            let at = 5_000 + n * 3_000;
            let failed = ended(at, at + 1_500, Some("DEADLINE_EXCEEDED"));
            let succeeded =
                (0..2).map(move |n| ended(at + 1_600 + n * 500, at + 1_700 + n * 500, None));
            std::iter::once(failed).chain(succeeded)
        });
        let calm = [steady(0, 5_000, None), steady(20_000, LENGTH_MS, None)].concat();
        let found = outages(&[each.collect(), calm]);
        let first = (5_000, 6_700);
        assert_eq!((found.len(), found[0]), (5, first));
    }

    #[test]
    fn few_failures_amid_successes_are_no_outage() {
        let refused = (0..30).map(|s| ended(s * 1_000, s * 1_000 + 1, Some("OVERLOADED")));
        let slow = ended(7_000, 10_000, Some("DEADLINE_EXCEEDED"));
        let calm = steady(0, LENGTH_MS, None);
        let all = [refused.collect(), vec![slow], calm];
        assert_eq!(outages(&all), NONE);
    }

    #[test]
    fn two_outages_with_steady_success_between_them_are_two() {
        let down = |from| steady(from, from + 2_000, Some("NO_QUORUM"));
        let up = [(0, 5_000), (7_000, 14_000), (16_000, LENGTH_MS)];
        let up = up.map(|(from, to)| steady(from, to, None)).concat();
        let found = outages(&[down(5_000), down(14_000), up]);
        assert_eq!(found, [(5_000, 7_005), (14_000, 16_005)]);
    }

    #[test]
    fn who_waits_for_a_success_has_an_outage_unless_others_succeed() {
        let late = vec![ended(5_000, 7_500, None)];
        let around = [steady(0, 5_000, None), steady(7_500, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[late.clone(), around]), [(5_000, 7_500)]);
        assert_eq!(outages(&[late, steady(0, LENGTH_MS, None)]), NONE);
    }

    #[test]
    fn where_every_operation_takes_long_the_zone_is_slow_and_has_no_outage() {
        let slow = (0..10).map(|n| ended(n * 1_500, n * 1_500 + 1_400, None));
        let calm = steady(15_000, LENGTH_MS, None);
        assert_eq!(outages(&[slow.collect(), calm]), NONE);
    }

    #[test]
    fn clients_that_are_all_held_up_by_reads_cannot_write_either() {
        let read = |one: Tried| Tried {
            kind: Some(Kind::Linearizable),
            ..one
        };
        let reads = (0..5).map(|n| ended(5_000 + n * 3_000, 7_900 + n * 3_000, Some("NO_QUORUM")));
        let write = ended(14_100, 17_100, Some("NO_QUORUM"));
        let calm = [steady(0, 4_000, None), steady(20_000, LENGTH_MS, None)].concat();
        let calm = [calm.clone(), calm.into_iter().map(read).collect()].concat();
        let found = outages(&[reads.map(read).collect(), vec![write], calm]);
        assert_eq!(found, [(5_000, 20_005), (5_000, 20_005)]);
    }

    #[test]
    fn a_condition_that_does_not_hold_is_no_failure_and_one_that_nobody_could_look_at_is() {
        let told = steady(0, LENGTH_MS, Some("VERSION_MISMATCH"));
        assert_eq!(outages(&[told]), NONE);
        let late = vec![ended(5_000, 8_000, Some("ABORTED"))];
        assert_eq!(outages(&[late]), [(5_000, 8_000)]);
    }

    #[test]
    fn what_is_shorter_than_a_second_or_outside_of_the_load_is_not_told() {
        let short = steady(5_000, 5_900, Some("NOT_LEADER"));
        let around = [steady(0, 5_000, None), steady(5_900, LENGTH_MS, None)].concat();
        assert_eq!(outages(&[short, around]), NONE);
        let after = vec![ended(LENGTH_MS - 500, LENGTH_MS + 2_500, Some("NO_QUORUM"))];
        assert_eq!(outages(&[after]), NONE);
    }
}
