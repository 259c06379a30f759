//! Queues the effects received from other zones, and releases them to the log in small batches of
//! merge operations. A client write therefore waits behind only a few of them, however many arrived
//! together.
//!
//! Client operations are never delayed in favor of merges. In return, each event loop turn takes at
//! least a given number of bytes of merges, and at least a multiple of the bytes that clients
//! wrote. A steady load in all zones therefore builds no growing backlog.
//!
//! The queue has no size limit of its own. It is bounded by the send windows of the other zones.
//!
//! Invariants: the merges of one incarnation keep their order, and the effects of one transaction
//! are never split.

use std::collections::{BTreeMap, VecDeque};

use az::SaturatingAs;
use meridian_causal::Incarnation;

use crate::api::write::Effect;
use crate::log::command::Op;

/// The effects that were received from other zones and are waiting to be proposed to the local log.
#[derive(Debug, Default)]
pub(crate) struct MergeQueue {
    /// The queued writes, oldest first, by incarnation. No list is empty.
    chunks: BTreeMap<Incarnation, VecDeque<EffectChunk>>,
}

/// A run of effects with consecutive sequence numbers. Never empty.
#[derive(Debug)]
struct EffectChunk {
    /// The sequence number of the first write in the chunk.
    first: u64,
    effects: VecDeque<Effect>,
}

impl MergeQueue {
    /// Queues consecutive writes that another zone's group made under the id `incarnation`,
    /// starting at the sequence number `first`.
    pub(crate) fn push(&mut self, incarnation: Incarnation, first: u64, effects: Vec<Effect>) {
        if !effects.is_empty() {
            let effects = VecDeque::from(effects);
            let chunks = self.chunks.entry(incarnation).or_default();
            chunks.push_back(EffectChunk { first, effects });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.chunks.clear();
    }

    /// Removes about `bytes_max` bytes of the oldest queued writes, and returns them as merge
    /// operations.
    ///
    /// The incarnations share the budget equally. Each contributes at least one write, together
    /// with the rest of that write's transaction.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Vec<Op> {
        let share = bytes_max / self.chunks.len().max(1);
        let mut taken = Vec::new();
        self.chunks.retain(|incarnation, chunks| {
            let mut budget = share.max(1);
            while budget > 0
                && let Some(chunk) = chunks.front_mut()
            {
                let (count, bytes) = fitting_prefix(&chunk.effects, budget);
                taken.push(chunk.take(*incarnation, count));
                budget = budget.saturating_sub(bytes);
                if !chunk.effects.is_empty() {
                    break;
                }
                chunks.pop_front();
            }
            !chunks.is_empty()
        });
        taken
    }
}

impl EffectChunk {
    /// Removes the first `count` replicated writes, and returns the log operation that merges them.
    fn take(&mut self, incarnation: Incarnation, count: usize) -> Op {
        let effects: Vec<Effect> = self.effects.drain(..count).collect();
        let first = self.first;
        self.first = first.saturating_add(count.saturating_as::<u64>());
        Op::Merge {
            incarnation,
            first,
            effects,
        }
    }
}

/// Returns the number and total size of the leading `effects` (replicated writes) that fit in
/// `bytes_max`. Always includes the first one, and never splits a transaction.
fn fitting_prefix(effects: &VecDeque<Effect>, bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0_usize);
    let mut previous: Option<&Effect> = None;
    for effect in effects {
        let bytes_with_effect = bytes.saturating_add(effect.encoded_bytes());
        let same_transaction =
            previous.is_some_and(|previous| effect.is_same_transaction(previous));
        if previous.is_some() && !same_transaction && bytes_with_effect > bytes_max {
            break;
        }
        (count, bytes, previous) = (count + 1, bytes_with_effect, Some(effect));
    }
    (count, bytes)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_causal::{CausalContext, Content, Hlc, TransactionTag, ZoneId};

    use super::*;

    fn effect(number: u8, transaction: Option<u128>) -> Effect {
        Effect {
            key: Bytes::from(vec![number]),
            content: Content::Value(Bytes::from_static(&[0; 100])),
            replaced: CausalContext::default(),
            written_at: Hlc(1),
            expires_at_ms: None,
            op_id: None,
            transaction: transaction.map(|id| TransactionTag { id, parts: 1 }),
        }
    }

    fn queue_with(transactions: &[Option<u128>]) -> MergeQueue {
        let mut merges = MergeQueue::default();
        let effects = (1..).zip(transactions);
        merges.push(
            Incarnation::new(ZoneId(2), 7),
            1,
            effects.map(|(n, id)| effect(n, *id)).collect(),
        );
        merges
    }

    /// Drains the queue, and returns the first sequence number and the number of writes of each
    /// resulting merge operation.
    fn drain_parts(mut merges: MergeQueue, bytes_max: usize) -> Vec<(u64, usize)> {
        let mut parts = Vec::new();
        while !merges.is_empty() {
            for op in merges.take(bytes_max) {
                let Op::Merge { first, effects, .. } = op else {
                    panic!("a merge is a merge");
                };
                parts.push((first, effects.len()));
            }
        }
        parts
    }

    #[test]
    fn merge_is_split_into_contiguous_parts() {
        let two = 2 * effect(1, None).encoded_bytes();
        assert_eq!(
            drain_parts(queue_with(&[None; 5]), two),
            [(1, 2), (3, 2), (5, 1)]
        );
        assert_eq!(drain_parts(queue_with(&[None; 5]), usize::MAX), [(1, 5)]);
    }

    #[test]
    fn one_effect_is_taken_even_with_a_zero_budget() {
        assert_eq!(
            drain_parts(queue_with(&[None; 3]), 0),
            [(1, 1), (2, 1), (3, 1)]
        );
    }

    #[test]
    fn effects_of_one_transaction_are_not_split() {
        let transactions = [None, Some(1), Some(1), Some(1), Some(2)];
        assert_eq!(
            drain_parts(queue_with(&transactions), 1),
            [(1, 1), (2, 3), (5, 1)]
        );
    }

    #[test]
    fn incarnations_share_the_budget_of_a_turn() {
        let mut merges = queue_with(&[None]);
        let other = Incarnation::new(ZoneId(3), 7);
        merges.push(other, 9, vec![effect(9, None); 2]);
        let two = 2 * effect(1, None).encoded_bytes();
        assert_eq!(merges.take(two).len(), 2);
        assert_eq!(drain_parts(merges, two), [(10, 1)]);
    }
}
