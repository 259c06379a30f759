//! Flow control for the data that an anti-entropy round adds to the Raft log.
//!
//! Fetching a page is much cheaper than applying it on every replica. Without a limit, the rounds
//! of all children of a split would fill each turn with seconds of work, and client requests would
//! wait behind it. Pages are therefore cut into small operations, and an operation is proposed only
//! when few of the earlier ones are unapplied.
//!
//! Invariant: operations leave the queue in the order in which they entered it, so the end of a
//! round follows all of its data in the log.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_causal::VersionVector;

use crate::api::packed_records::PackedRecords;
use crate::api::peer_message::RangeStates;
use crate::limits::{
    ANTI_ENTROPY_BYTES_PER_RECORD, ANTI_ENTROPY_OP_IDS_PER_RECORD, ANTI_ENTROPY_QUEUE_RECORDS,
    ANTI_ENTROPY_WINDOW_RECORDS,
};
use crate::log::command::{Op, PageOrigin, StagePageOp};
use crate::replication::work_share::WorkShare;

/// The operations of one round that have not been applied yet. Costs are measured in records.
#[derive(Default)]
pub(super) struct JoinQueue {
    /// The operations that have not been proposed, each with its cost.
    queued: VecDeque<(Op, usize)>,
    /// The costs of the operations that have been proposed and not applied, oldest first.
    proposed: VecDeque<usize>,
    pub(super) share: WorkShare,
    /// The size of the pages that were queued since the last operation that installs them.
    staged_bytes: usize,
}

impl JoinQueue {
    /// Queues joins of consecutive key ranges that together cover the fetched range.
    pub(super) fn push_states(&mut self, snapshot: &VersionVector, fetched: RangeStates) {
        let RangeStates {
            mut from,
            to: end,
            states,
        } = fetched;
        let mut slices = slices(&states, self.window()).peekable();
        while let Some(slice) = slices.next() {
            let next_key = slices.peek().and_then(|next| next.first());
            let to = next_key.map_or(&end, |(key, _)| key).clone();
            let join = Op::AntiEntropyJoin {
                snapshot: snapshot.clone(),
                from: std::mem::replace(&mut from, to.clone()),
                to,
                states: slice.to_vec(),
            };
            self.push(join, slice.len().max(1));
        }
    }

    /// Queues a page of plain keys, and the installation of all such pages once they reach `table_bytes`.
    ///
    /// The other keys of its range must be queued already. Their join would delete installed keys.
    pub(super) fn push_page(
        &mut self,
        snapshot: VersionVector,
        records: PackedRecords,
        table_bytes: usize,
    ) {
        if !records.is_empty() {
            self.staged_bytes += records.len();
            let origin = PageOrigin::Round(snapshot);
            self.push(Op::StagePage(Box::new(StagePageOp { origin, records })), 1);
        }
        if self.staged_bytes >= table_bytes.max(1) {
            self.staged_bytes = 0;
            self.push(Op::InstallPages, ANTI_ENTROPY_WINDOW_RECORDS);
        }
    }

    /// Queues a page of op ids. Only the last operation carries the floor, because a shard does not
    /// store op ids below its floor.
    pub(super) fn push_op_ids(
        &mut self,
        snapshot: &VersionVector,
        floor_ms: u64,
        operations: &[(Bytes, Bytes)],
    ) {
        let window = self.window() * ANTI_ENTROPY_OP_IDS_PER_RECORD;
        let mut slices = slices(operations, window).peekable();
        while let Some(slice) = slices.next() {
            let op = Op::AntiEntropyOpIds {
                snapshot: snapshot.clone(),
                floor_ms: if slices.peek().is_none() { floor_ms } else { 0 },
                operations: slice.to_vec(),
            };
            self.push(op, slice.len().div_ceil(ANTI_ENTROPY_OP_IDS_PER_RECORD));
        }
    }

    /// Queues the end of the round.
    pub(super) fn push_end(&mut self, snapshot: VersionVector) {
        self.push(Op::AntiEntropyEnd { snapshot }, 0);
    }

    fn window(&self) -> usize {
        self.share.of(ANTI_ENTROPY_WINDOW_RECORDS)
    }

    fn push(&mut self, op: Op, records: usize) {
        let cost = records.max(op.encoded_bytes() / ANTI_ENTROPY_BYTES_PER_RECORD);
        self.queued.push_back((op, cost));
    }

    /// Removes and returns the next operation, if it may be proposed now. The caller must propose
    /// it.
    pub(super) fn pop_ready(&mut self) -> Option<Op> {
        if self.proposed.iter().sum::<usize>() >= self.window() {
            return None;
        }
        let (op, cost) = self.queued.pop_front()?;
        self.proposed.push_back(cost);
        Some(op)
    }

    /// Records that `count` of the proposed operations have been applied. Those of an earlier
    /// round may be included, which only lets this round proceed a little sooner.
    pub(super) fn record_applied(&mut self, count: usize) {
        self.proposed.drain(..count.min(self.proposed.len()));
    }

    /// Returns whether the round must wait before it fetches another page.
    pub(super) fn is_full(&self) -> bool {
        let queued: usize = self.queued.iter().map(|(_, cost)| cost).sum();
        queued >= ANTI_ENTROPY_QUEUE_RECORDS
    }
}

/// Cuts a page into the parts that become one operation each. An empty page is one empty part,
/// because an empty range must be joined too.
fn slices(page: &[(Bytes, Bytes)], records: usize) -> impl Iterator<Item = &[(Bytes, Bytes)]> {
    let empty = page.is_empty().then_some(page);
    page.chunks(records).chain(empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: usize = ANTI_ENTROPY_WINDOW_RECORDS;

    fn records(count: usize, value_bytes: usize) -> Vec<(Bytes, Bytes)> {
        let value = Bytes::from(vec![0; value_bytes]);
        let record = |n| (Bytes::from(format!("k{n:05}")), value.clone());
        (0..count).map(record).collect()
    }

    fn push_page(queue: &mut JoinQueue, states: Vec<(Bytes, Bytes)>) {
        let (from, to) = (Bytes::from("a"), Bytes::from("z"));
        queue.push_states(&VersionVector::new(), RangeStates { from, to, states });
    }

    fn apply_all(queue: &mut JoinQueue) -> Vec<Op> {
        let next = || queue.pop_ready().inspect(|_| queue.record_applied(1));
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn joins_cover_the_fetched_range_without_gaps() {
        for count in [0, 1, WINDOW, WINDOW + 1, 3 * WINDOW] {
            let mut queue = JoinQueue::default();
            push_page(&mut queue, records(count, 1));
            let (mut covered, mut joined) = (Bytes::from("a"), Vec::new());
            for op in apply_all(&mut queue) {
                let Op::AntiEntropyJoin {
                    from, to, states, ..
                } = op
                else {
                    panic!("{op:?}");
                };
                assert_eq!(from, covered);
                assert!(states.len() <= WINDOW);
                assert!(states.iter().all(|(key, _)| from <= key && *key < to));
                joined.extend(states);
                covered = to;
            }
            assert_eq!((covered, joined), (Bytes::from("z"), records(count, 1)));
        }
    }

    #[test]
    fn op_id_floor_and_end_of_round_follow_all_op_ids() {
        let mut queue = JoinQueue::default();
        let op_ids = records(WINDOW * ANTI_ENTROPY_OP_IDS_PER_RECORD + 1, 1);
        queue.push_op_ids(&VersionVector::new(), 7, &op_ids);
        queue.push_end(VersionVector::new());
        assert!(matches!(
            apply_all(&mut queue)[..],
            [
                Op::AntiEntropyOpIds { floor_ms: 0, .. },
                Op::AntiEntropyOpIds { floor_ms: 7, .. },
                Op::AntiEntropyEnd { .. }
            ]
        ));
    }

    #[test]
    fn many_records_or_large_values_wait_for_the_previous_operation() {
        let large = WINDOW * ANTI_ENTROPY_BYTES_PER_RECORD;
        for page in [records(WINDOW, 1), records(1, large)] {
            let mut queue = JoinQueue::default();
            for _ in 0..=ANTI_ENTROPY_QUEUE_RECORDS / WINDOW {
                push_page(&mut queue, page.clone());
            }
            assert!(queue.pop_ready().is_some());
            assert!(queue.pop_ready().is_none() && queue.is_full());
            queue.record_applied(1);
            assert!(queue.pop_ready().is_some() && !queue.is_full());
        }
    }

    #[test]
    fn operations_applied_for_an_earlier_round_do_not_widen_the_window() {
        let mut queue = JoinQueue::default();
        queue.record_applied(5);
        push_page(&mut queue, records(2 * WINDOW, 1));
        assert!(queue.pop_ready().is_some());
        assert!(queue.pop_ready().is_none());
    }
}
