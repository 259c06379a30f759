//! Checks the results that clients receive for writes: counter values, numbers of changed fields,
//! popped members and the other results of operations on collections.
//!
//! * A response has the result that the write had when it was executed, also if it answers a retry.
//! * From feature level `STORED_RESULTS`, a retry has a result, also after an alter or a split. The
//!   exceptions are a promotion, a group within one zone that may have lost its disks, and an op id
//!   that has expired. A split or an alter can recognize the latter again by its stored value.
//! * In a `sync` keyspace, an increment that directly follows another one returns that one's value
//!   plus its own amount. This rule uses only the clients' requests and responses, and the order of
//!   the writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Incarnation, MemberResult, OpId, ZoneId};
use meridian_core::api::inputs_outputs::Observation;
use meridian_core::api::request::{Receipt, Write};

use super::dots::ObservedEffect;
use crate::key_prefixes::TTL_COUNTER_PREFIX;
use crate::violation::{CheckerResult, Violation};

/// The part of a write's response that depends on the state of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct WriteResult {
    number: Option<i64>,
    members: Vec<MemberResult>,
}

/// One execution of a write. A write has several if the first was lost before it was durable.
#[derive(Debug, PartialEq, Eq)]
struct Execution {
    result: WriteResult,
    spans_zones: bool,
}

/// The response that a client has received for a write.
#[derive(Debug)]
struct Acknowledgement {
    at_ns: u64,
    key: Bytes,
    /// The amount, if the write increments a counter.
    by: Option<i64>,
    result: WriteResult,
}

/// Records the executions and acknowledgements of writes, and compares their results.
#[derive(Debug, Default)]
pub(super) struct ResultChecker {
    executions: BTreeMap<OpId, Vec<Execution>>,
    acks: BTreeMap<OpId, Acknowledgement>,
    /// The writes of each `sync` group to each key without a TTL, by their sequence numbers.
    sync_writes: BTreeMap<(Incarnation, Bytes), BTreeMap<u64, Option<OpId>>>,
    has_lost_disk: bool,
    expired: BTreeSet<OpId>,
}

impl ResultChecker {
    pub(super) fn observe(&mut self, observation: &Observation) {
        if let Observation::WriteResult {
            group,
            op_id,
            number,
            results,
        } = observation
        {
            let execution = Execution {
                result: WriteResult {
                    number: *number,
                    members: results.clone(),
                },
                spans_zones: group.spans_zones(),
            };
            let executions = self.executions.entry(*op_id).or_default();
            if !executions.contains(&execution) {
                executions.push(execution);
            }
        }
    }

    pub(super) fn record_effect(&mut self, effect: &ObservedEffect) {
        if effect.dot.zone() == ZoneId::GLOBAL && !effect.key.starts_with(TTL_COUNTER_PREFIX) {
            let writer = (effect.dot.incarnation, effect.key.clone());
            let writes = self.sync_writes.entry(writer).or_default();
            writes.insert(effect.dot.counter, effect.op_id);
        }
    }

    pub(super) fn record_ack(&mut self, now: u64, write: &Write, receipt: &Receipt) {
        let ack = Acknowledgement {
            at_ns: now,
            key: write.key.clone(),
            by: write.content.delta(),
            result: WriteResult {
                number: receipt.number,
                members: receipt.results.clone(),
            },
        };
        self.acks.insert(write.op_id, ack);
    }

    pub(super) fn record_expiry(&mut self, op_id: OpId) {
        self.expired.insert(op_id);
    }

    /// Records that a node has lost its disk, or runs on an old copy of it.
    pub(super) const fn record_disk_loss(&mut self) {
        self.has_lost_disk = true;
    }

    /// Checks all acknowledgements. `is_promoted` says whether a mirror was promoted in the run.
    pub(super) fn check(&self, is_promoted: bool) -> CheckerResult {
        for (op_id, ack) in &self.acks {
            self.check_first_result(*op_id, ack, is_promoted)?;
        }
        // After a promotion, the writes of the deposed home zone can arrive between two increments.
        if is_promoted {
            return Ok(());
        }
        let mut sequences = self.sync_writes.values();
        sequences.try_for_each(|writes| self.check_increments(writes))
    }

    fn check_first_result(
        &self,
        op_id: OpId,
        ack: &Acknowledgement,
        is_promoted: bool,
    ) -> CheckerResult {
        let executions = self.executions.get(&op_id).map_or(&[][..], Vec::as_slice);
        let may_be_lost =
            |execution: &Execution| is_promoted || (self.has_lost_disk && !execution.spans_zones);
        let is_correct = if ack.result == WriteResult::default() {
            executions.is_empty()
                || self.expired.contains(&op_id)
                || executions.iter().any(may_be_lost)
        } else {
            let mut results = executions.iter().map(|execution| &execution.result);
            results.any(|result| *result == ack.result)
        };
        if is_correct {
            return Ok(());
        }

        let message = format!(
            "operation {op_id} on key {:?} returned {:?}, but was executed as {executions:?}",
            ack.key, ack.result
        );
        Err(Violation::new("results", ack.at_ns, message))
    }

    fn check_increments(&self, writes: &BTreeMap<u64, Option<OpId>>) -> CheckerResult {
        let mut previous = None;
        for op_id in writes.values() {
            let ack = op_id.and_then(|op_id| self.acks.get(&op_id));
            let increment = ack.and_then(|ack| Some((ack, ack.by?, ack.result.number?)));
            if let Some(((ack, by, number), before)) = increment.zip(previous)
                && number != before + by
            {
                let message = format!(
                    "an increment of {:?} by {by} returned {number}, but the previous one returned {before}",
                    ack.key
                );
                return Err(Violation::new("results", ack.at_ns, message));
            }
            previous = increment.map(|(_, _, number)| number);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a checker that has seen consecutive increments by 1 in a `sync` group. Each is given
    /// as its value at execution and the value in its response.
    fn increments(values: &[(i64, Option<i64>)]) -> ResultChecker {
        let mut checker = ResultChecker::default();
        let key = Bytes::from_static(b"n/0");
        let result = |number| WriteResult {
            number,
            members: Vec::new(),
        };
        for (counter, (executed, returned)) in (1_u64..).zip(values) {
            let op_id = OpId {
                stamp_ms: 1,
                id: counter.into(),
            };
            let execution = Execution {
                result: result(Some(*executed)),
                spans_zones: true,
            };
            let ack = Acknowledgement {
                at_ns: 0,
                key: key.clone(),
                by: Some(1),
                result: result(*returned),
            };
            checker.executions.insert(op_id, vec![execution]);
            checker.acks.insert(op_id, ack);
            let writer = (Incarnation::new(ZoneId::GLOBAL, 1), key.clone());
            let writes = checker.sync_writes.entry(writer).or_default();
            writes.insert(counter, Some(op_id));
        }
        checker
    }

    #[test]
    fn first_results_pass_and_a_later_value_is_detected() {
        assert!(
            increments(&[(1, Some(1)), (2, Some(2))])
                .check(false)
                .is_ok()
        );
        assert!(
            increments(&[(1, Some(2)), (2, Some(2))])
                .check(true)
                .is_err()
        );
    }

    #[test]
    fn missing_result_passes_only_after_a_promotion() {
        assert!(increments(&[(1, None)]).check(true).is_ok());
        assert!(increments(&[(1, None)]).check(false).is_err());
    }

    #[test]
    fn expired_op_id_may_have_no_result_but_no_wrong_one() {
        let passes = |returned| {
            let mut checker = increments(&[(1, returned)]);
            checker.record_expiry(OpId { stamp_ms: 1, id: 1 });
            checker.check(false).is_ok()
        };
        assert!(passes(None) && !passes(Some(2)));
    }

    #[test]
    fn two_increments_that_were_executed_with_one_value_are_detected() {
        assert!(
            increments(&[(1, Some(1)), (1, Some(1))])
                .check(false)
                .is_err()
        );
    }
}
