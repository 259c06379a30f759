//! Provisional results for the pops of a script that pops in a loop.
//!
//! If a pop whose result has not been read returned nothing, the loop would end, and each element would need a round of reads
//! of its own. Repeating the last real result keeps the loop going, so that one round reads many pops. A run with a
//! provisional result is never committed.

use az::SaturatingAs;
use meridian_core::limits::MAP_UPDATE_FIELDS_MAX;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;
use prost::Message as _;

use crate::limits::{REDIS_SPECULATION_BYTES_MAX, REDIS_SPECULATION_FACTOR};

#[derive(Debug)]
pub(super) struct PopGuess {
    op: kv::MemberOp,
    result: kv::MemberResult,
    repeats_left: usize,
}

impl PopGuess {
    /// Returns the guess that follows the real `result` of `op`, if that has popped something. `ops` is the number of
    /// operations on the collection so far.
    pub(super) fn after(op: &kv::MemberOp, result: &kv::MemberResult, ops: usize) -> Option<Self> {
        let popped = Some(result.members.len())
            .filter(|popped| *popped > 0 && op.action() == Action::Pop)?;
        let limits = [
            result.size.saturating_as::<usize>().div_ceil(popped),
            ops * REDIS_SPECULATION_FACTOR as usize,
            REDIS_SPECULATION_BYTES_MAX / result.encoded_len(),
            // Together with the pop that ends the loop, the read must stay within the limit of a write.
            (MAP_UPDATE_FIELDS_MAX / popped).saturating_sub(ops + 1),
        ];
        Some(Self {
            op: op.clone(),
            result: result.clone(),
            repeats_left: limits.into_iter().min()?,
        })
    }

    /// Returns the provisional result of `op`, if it is the same pop again and the guess is not used up.
    pub(super) fn repeat(&mut self, op: &kv::MemberOp) -> Option<kv::MemberResult> {
        self.repeats_left = self
            .repeats_left
            .checked_sub(1)
            .filter(|_| *op == self.op)?;
        Some(self.result.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repeats(action: Action, member_bytes: usize, size: u64, ops: usize) -> usize {
        let op = kv::MemberOp::new(kv::CollectionType::List, action);
        let member = kv::Member {
            value: vec![0; member_bytes].into(),
            score: 0.0,
        };
        let result = kv::MemberResult {
            members: vec![member],
            size,
            ..kv::MemberResult::default()
        };
        let mut guess = PopGuess::after(&op, &result, ops);
        std::iter::from_fn(|| guess.as_mut()?.repeat(&op)).count()
    }

    #[test]
    fn guesses_grow_with_the_real_pops_up_to_the_length_of_the_list() {
        assert_eq!(
            [1, 10, 100].map(|ops| repeats(Action::Pop, 10, 500, ops)),
            [8, 80, 500]
        );
    }

    #[test]
    fn guesses_stay_within_the_limits_of_a_read_and_a_write() {
        assert_eq!(repeats(Action::Pop, 1 << 20, 500, 10), 0);
        assert_eq!(
            repeats(Action::Pop, 10, 9000, MAP_UPDATE_FIELDS_MAX - 500),
            499
        );
        assert_eq!(repeats(Action::Read, 10, 500, 10), 0);
    }
}
