//! Checks the changes that a watcher receives: for every key, the numbers 1, 2, … must arrive
//! exactly once and in order.
//!
//! The check relies on an invariant of the writers: the next number of a key is written only after
//! the previous one is acknowledged, and a key whose last write has an unknown outcome is never
//! written again. For such a key, the watcher may therefore receive one more number than was
//! acknowledged.

use std::collections::BTreeMap;

/// The numbers that were written and received for one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Of {
    /// The last number that the watcher received.
    seen: u64,
    /// The last number that was acknowledged.
    acknowledged: u64,
    /// Whether the number after `acknowledged` may have been written.
    unknown: bool,
}

/// Compares the changes that the watcher received with the writes that were made.
#[derive(Clone, Debug, Default)]
pub(super) struct Sequence {
    keys: BTreeMap<String, Of>,
    seen: u64,
}

impl Sequence {
    /// Records that the watcher received `number` for `key`. Returns a violation if it is not the
    /// next number of that key.
    pub(super) fn see(&mut self, key: &str, number: u64) -> Result<(), String> {
        let of = self.keys.entry(key.to_owned()).or_default();
        let expected = of.seen.saturating_add(1);
        if number != expected {
            return Err(format!(
                "{key}: the watch delivered value {number}, expected {expected}"
            ));
        }
        of.seen = number;
        self.seen = self.seen.saturating_add(1);
        Ok(())
    }

    /// Records the final result of a key that its writer no longer writes.
    pub(super) fn wrote(&mut self, key: &str, acknowledged: u64, unknown: bool) {
        let of = self.keys.entry(key.to_owned()).or_default();
        of.acknowledged = acknowledged;
        of.unknown = unknown;
    }

    /// Returns the number of changes that the watcher has received.
    pub(super) const fn seen(&self) -> u64 {
        self.seen
    }

    /// Returns the number of acknowledged writes, and the number of writes with an unknown outcome.
    pub(super) fn written(&self) -> (u64, u64) {
        let acknowledged = self.keys.values().map(|of| of.acknowledged).sum();
        let unknown = self.keys.values().filter(|of| of.unknown).count();
        (acknowledged, u64::try_from(unknown).unwrap_or(u64::MAX))
    }

    /// Returns a message for each key with an acknowledged write that the watcher has not received.
    pub(super) fn missing(&self) -> Vec<String> {
        let missing = self.keys.iter().filter(|(_, of)| of.seen < of.acknowledged);
        missing
            .map(|(key, of)| {
                format!(
                    "{key}: the watch delivered values only up to {}, but values up to {} were acknowledged",
                    of.seen, of.acknowledged
                )
            })
            .collect()
    }

    /// Returns a message for each key for which the watcher received a number that was never
    /// written.
    pub(super) fn invented(&self) -> Vec<String> {
        let most = |of: &Of| of.acknowledged.saturating_add(u64::from(of.unknown));
        let invented = self.keys.iter().filter(|(_, of)| of.seen > most(of));
        invented
            .map(|(key, of)| {
                format!(
                    "{key}: the watch delivered the value {}, but the highest value written was at most {}",
                    of.seen,
                    most(of)
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_and_a_repetition_are_found_where_they_are_shown() {
        let mut sequence = Sequence::default();
        assert_eq!(sequence.see("k", 1), Ok(()));
        assert!(sequence.see("k", 1).is_err());
        assert!(sequence.see("k", 3).is_err());
        assert_eq!(sequence.see("k", 2), Ok(()));
        assert_eq!(sequence.seen(), 2);
    }

    #[test]
    fn what_was_acknowledged_must_be_seen_and_what_is_unknown_may_be() {
        let mut sequence = Sequence::default();
        sequence.see("k", 1).unwrap();
        sequence.wrote("k", 2, true);
        assert_eq!(sequence.missing().len(), 1);
        sequence.see("k", 2).unwrap();
        sequence.see("k", 3).unwrap();
        assert!(sequence.missing().is_empty() && sequence.invented().is_empty());
        sequence.see("k", 4).unwrap();
        assert_eq!(sequence.invented().len(), 1);
        assert_eq!(sequence.written(), (2, 1));
    }
}
