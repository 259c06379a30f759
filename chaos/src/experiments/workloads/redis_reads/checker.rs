//! Checks the reads of a pair against its moves.
//!
//! One client makes all moves of a pair, so they are totally ordered. A read is then strictly serializable if and
//! only if it returns the state after one of the moves from the last that was acknowledged before it began to the
//! last that was sent before it ended.

use std::ops::{Range, RangeInclusive};
use std::time::Instant;

use super::pairs::Pair;

/// The guarantee for the reads of one zone, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Guarantee {
    /// Shards receive the parts of a transaction separately.
    None,
    /// The read returns a state that has existed.
    Snapshot,
    StrictlySerializable,
}

/// A completed read of a pair.
#[derive(Clone, Debug)]
pub(super) struct PairRead {
    pub(super) pair: Pair,
    pub(super) zone: usize,
    pub(super) period: Range<Instant>,
    /// The numbers of the moves whose states were current during the read.
    pub(super) moves: RangeInclusive<u64>,
    /// The number of tokens in each key.
    pub(super) counts: [u64; 2],
}

/// The guarantee outside the zone of the moves, with the time from which it applies.
pub(super) type Timeline = [(Instant, Guarantee)];

impl PairRead {
    pub(super) fn guarantee(&self, timeline: &Timeline) -> Guarantee {
        if self.zone == 0 {
            return Guarantee::StrictlySerializable;
        }

        let begun = timeline
            .iter()
            .take_while(|(from, _)| *from <= self.period.end);
        let first = timeline.partition_point(|(from, _)| *from <= self.period.start);
        let overlapping = begun
            .skip(first.saturating_sub(1))
            .map(|(_, guarantee)| *guarantee);
        overlapping.min().unwrap_or(Guarantee::None)
    }

    /// Describes the violation, if the read has one.
    pub(super) fn violation(&self, timeline: &Timeline) -> Option<String> {
        let side = match self.counts {
            [1, 0] => Some(0),
            [0, 1] => Some(1),
            _ => None,
        };
        let is_current = self
            .moves
            .clone()
            .take(2)
            .any(|number| Some(number % 2) == side);

        let problem = match self.guarantee(timeline) {
            Guarantee::Snapshot | Guarantee::StrictlySerializable if side.is_none() => {
                "a state that never existed"
            }
            Guarantee::StrictlySerializable if !is_current => "a stale state",
            Guarantee::None | Guarantee::Snapshot | Guarantee::StrictlySerializable => return None,
        };
        let (pair, zone, counts, moves) = (self.pair.0, self.zone + 1, self.counts, &self.moves);
        Some(format!(
            "a read of pair {pair} in zone {zone} returned {problem}: {counts:?} during moves {moves:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns whether a read in another zone is rejected. The guarantee is strict for 10 s, then that of a
    /// snapshot for 10 s, and then none.
    fn is_rejected(seconds: Range<u64>, moves: RangeInclusive<u64>, counts: [u64; 2]) -> bool {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let timeline = [
            (at(0), Guarantee::StrictlySerializable),
            (at(10), Guarantee::Snapshot),
            (at(20), Guarantee::None),
        ];
        let read = PairRead {
            pair: Pair(0),
            zone: 1,
            period: at(seconds.start)..at(seconds.end),
            moves,
            counts,
        };
        read.violation(&timeline).is_some()
    }

    #[test]
    fn token_in_both_keys_or_in_neither_is_rejected_unless_the_mode_allows_it() {
        for counts in [[0, 0], [1, 1], [2, 0]] {
            assert!(is_rejected(1..2, 4..=9, counts));
            assert!(is_rejected(9..11, 4..=9, counts));
            assert!(!is_rejected(19..21, 4..=9, counts));
        }
    }

    #[test]
    fn stale_state_is_rejected_only_where_reads_are_strictly_serializable() {
        assert!(is_rejected(1..2, 4..=4, [0, 1]));
        assert!(!is_rejected(1..2, 4..=4, [1, 0]));
        assert!(!is_rejected(1..2, 4..=5, [0, 1]));
        assert!(!is_rejected(9..11, 4..=4, [0, 1]));
    }
}
