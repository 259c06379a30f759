//! Checks the changes that a watcher receives: for every key, the numbers 1, 2, … must arrive
//! exactly once and in order.
//!
//! The check relies on an invariant of the writers: the next number of a key is written only after
//! the previous one is acknowledged, and a key whose last write has an unknown outcome is never
//! written again. For such a key, the watcher may therefore receive one more number than was
//! acknowledged.

use std::collections::BTreeMap;

use az::SaturatingAs;

/// How far the writer and the watcher have got in one key's sequence of values 1, 2, ….
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeySequence {
    /// The last value of the key that the watcher received.
    seen: u64,
    /// The last value of the key whose write was acknowledged.
    acknowledged: u64,
    /// Whether the number after `acknowledged` may have been written.
    unknown: bool,
}

/// Compares the changes that the watcher received with the writes that were made.
#[derive(Clone, Debug, Default)]
pub(super) struct SequenceChecker {
    keys: BTreeMap<String, KeySequence>,
    seen: u64,
}

impl SequenceChecker {
    /// Records that the watcher received `number` for `key`. Returns a violation if it is not the
    /// next number of that key.
    pub(super) fn record_change(&mut self, key: &str, number: u64) -> Result<(), String> {
        let state = self.keys.entry(key.to_owned()).or_default();
        let expected = state.seen.saturating_add(1);
        if number != expected {
            return Err(format!(
                "{key}: the watch delivered value {number}, expected {expected}"
            ));
        }
        state.seen = number;
        self.seen = self.seen.saturating_add(1);
        Ok(())
    }

    /// Records how a key ended after its writer stopped writing it: the last `acknowledged` value,
    /// and whether a write of the next value had an `unknown` outcome.
    pub(super) fn record_key_result(&mut self, key: &str, acknowledged: u64, unknown: bool) {
        let state = self.keys.entry(key.to_owned()).or_default();
        state.acknowledged = acknowledged;
        state.unknown = unknown;
    }

    /// Returns the number of changes that the watcher has received.
    pub(super) const fn changes_seen(&self) -> u64 {
        self.seen
    }

    /// Returns the number of acknowledged writes, and the number of writes with an unknown outcome.
    pub(super) fn write_counts(&self) -> (u64, u64) {
        let acknowledged = self.keys.values().map(|state| state.acknowledged).sum();
        let unknown = self.keys.values().filter(|state| state.unknown).count();
        (acknowledged, unknown.saturating_as::<u64>())
    }

    /// Returns a message for each key with an acknowledged write that the watcher has not received.
    pub(super) fn find_missing(&self) -> Vec<String> {
        let missing = self
            .keys
            .iter()
            .filter(|(_, state)| state.seen < state.acknowledged);
        missing
            .map(|(key, state)| {
                format!(
                    "{key}: the watch delivered values only up to {}, but values up to {} were acknowledged",
                    state.seen, state.acknowledged
                )
            })
            .collect()
    }

    /// Returns a message for each key for which the watcher received a number that was never
    /// written.
    pub(super) fn find_unwritten(&self) -> Vec<String> {
        let highest_written =
            |state: &KeySequence| state.acknowledged.saturating_add(u64::from(state.unknown));
        let unwritten = self
            .keys
            .iter()
            .filter(|(_, state)| state.seen > highest_written(state));
        unwritten
            .map(|(key, state)| {
                format!(
                    "{key}: the watch delivered the value {}, but the highest value written was at most {}",
                    state.seen,
                    highest_written(state)
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_and_duplicate_are_detected_on_arrival() {
        let mut sequence = SequenceChecker::default();
        assert_eq!(sequence.record_change("k", 1), Ok(()));
        assert!(sequence.record_change("k", 1).is_err());
        assert!(sequence.record_change("k", 3).is_err());
        assert_eq!(sequence.record_change("k", 2), Ok(()));
        assert_eq!(sequence.changes_seen(), 2);
    }

    #[test]
    fn acknowledged_writes_are_required_and_unknown_writes_are_optional() {
        let mut sequence = SequenceChecker::default();
        sequence.record_change("k", 1).unwrap();
        sequence.record_key_result("k", 2, true);
        assert_eq!(sequence.find_missing().len(), 1);
        sequence.record_change("k", 2).unwrap();
        sequence.record_change("k", 3).unwrap();
        assert!(sequence.find_missing().is_empty() && sequence.find_unwritten().is_empty());
        sequence.record_change("k", 4).unwrap();
        assert_eq!(sequence.find_unwritten().len(), 1);
        assert_eq!(sequence.write_counts(), (2, 1));
    }
}
