//! Records the outcome of every write of an experiment, and checks that the data in a zone is
//! consistent with those outcomes.
//!
//! Every write carries a causal context, so the values that it replaces are known exactly. These
//! rules can therefore be checked without knowing the order in which the writes took effect:
//! * An acknowledged write is either readable, with the dot from its acknowledgment, or replaced by
//!   a write that took effect.
//! * A write took effect if it was acknowledged, or if any client has read its value.
//! * A value is not readable if an acknowledged write replaced it, if its write was definitely
//!   rejected, or if no client wrote it.
//!
//! This module does no I/O. The caller passes in the data that it read from a zone.

use std::collections::{BTreeMap, BTreeSet};

/// The outcome of a write, as reported to the writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write took effect. Holds the dot from its acknowledgment.
    Acknowledged(String),
    /// The write may or may not have taken effect.
    Unknown,
    /// The write definitely had no effect.
    Rejected,
}

/// One write and its outcome.
#[derive(Clone, Debug)]
pub struct WriteAttempt {
    /// The key that was written.
    pub key: String,
    /// The value that was written. It is unique among all writes of the experiment.
    pub value: String,
    /// The values that this write replaces if it takes effect: those covered by the causal context
    /// that it passed.
    pub replaces: Vec<String>,
    /// The outcome that the writer received.
    pub outcome: WriteOutcome,
    /// The times of the request and of the response, in nanoseconds on the clock that a workload's
    /// clients share (`Session`). `None` if the writer runs without a `Session`.
    pub times_ns: Option<(u64, u64)>,
}

/// One sibling that was read from a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedSibling {
    /// The value of the sibling.
    pub value: String,
    /// The dot of the write that created the sibling.
    pub dot: String,
}

/// All writes to one key, by value.
#[derive(Debug, Default)]
struct KeyWrites {
    writes: BTreeMap<String, WriteAttempt>,
}

/// All writes of an experiment with their outcomes, by key.
#[derive(Debug, Default)]
pub struct WriteLedger {
    keys: BTreeMap<String, KeyWrites>,
}

/// The number of writes, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteTotals {
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Writes with an unknown outcome.
    pub unknown: usize,
    /// Writes that definitely had no effect.
    pub rejected: usize,
}

impl WriteLedger {
    /// Records a write and its outcome.
    pub fn record(&mut self, attempt: WriteAttempt) {
        let record = self.keys.entry(attempt.key.clone()).or_default();
        record.writes.insert(attempt.value.clone(), attempt);
    }

    /// Returns the keys of all recorded writes.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// Returns the number of writes, by outcome.
    pub fn totals(&self) -> WriteTotals {
        let mut totals = WriteTotals::default();
        for attempt in self.keys.values().flat_map(|record| record.writes.values()) {
            match attempt.outcome {
                WriteOutcome::Acknowledged(_) => totals.acknowledged += 1,
                WriteOutcome::Unknown => totals.unknown += 1,
                WriteOutcome::Rejected => totals.rejected += 1,
            }
        }
        totals
    }

    /// Counts the acknowledged writes that the predicate `covers` selects, given a write's request
    /// time and response time. Writes without recorded times are not counted.
    pub fn count_acknowledged(&self, covers: impl Fn(u64, u64) -> bool) -> usize {
        let writes = self.keys.values().flat_map(|record| record.writes.values());
        let matching = writes.filter(|attempt| {
            let is_acknowledged = matches!(attempt.outcome, WriteOutcome::Acknowledged(_));
            is_acknowledged
                && attempt
                    .times_ns
                    .is_some_and(|(call_ns, return_ns)| covers(call_ns, return_ns))
        });
        matching.count()
    }

    /// Checks the siblings that a zone returned for `key` against the recorded writes. Returns a
    /// message for each lost write and for each value that should not be readable.
    pub fn check(&self, key: &str, stored: &[ObservedSibling]) -> Vec<String> {
        let Some(record) = self.keys.get(key) else {
            return vec![format!("{key}: the key exists, but no client wrote it")];
        };
        let mut violations = record.find_unexpected_values(stored);
        violations.extend(record.find_lost_writes(stored));
        violations
            .into_iter()
            .map(|message| format!("{key}: {message}"))
            .collect()
    }
}

impl KeyWrites {
    /// Returns whether a write definitely took effect: it was acknowledged, or its value is in
    /// `observed`.
    fn took_effect(attempt: &WriteAttempt, observed: &BTreeSet<&str>) -> bool {
        matches!(attempt.outcome, WriteOutcome::Acknowledged(_))
            || observed.contains(attempt.value.as_str())
    }

    /// Returns the values that a client has read, during the experiment or in the final read
    /// (`siblings`).
    fn observed_values<'a>(&'a self, siblings: &'a [ObservedSibling]) -> BTreeSet<&'a str> {
        let earlier = self
            .writes
            .values()
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str));
        earlier
            .chain(siblings.iter().map(|sibling| sibling.value.as_str()))
            .collect()
    }

    /// Returns the values that were replaced by writes that took effect.
    fn replaced_values<'a>(&'a self, observed: &BTreeSet<&str>) -> BTreeSet<&'a str> {
        let effective = self
            .writes
            .values()
            .filter(|attempt| Self::took_effect(attempt, observed));
        effective
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str))
            .collect()
    }

    fn find_unexpected_values(&self, siblings: &[ObservedSibling]) -> Vec<String> {
        let acknowledged = self
            .writes
            .values()
            .filter(|attempt| matches!(attempt.outcome, WriteOutcome::Acknowledged(_)));
        let replaced: BTreeSet<&str> = acknowledged
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str))
            .collect();
        let check_sibling = |sibling: &ObservedSibling| {
            let ObservedSibling { value, dot } = sibling;
            let Some(attempt) = self.writes.get(value) else {
                return Some(format!("value {value} is readable, but no client wrote it"));
            };
            match &attempt.outcome {
                WriteOutcome::Rejected => Some(format!("value {value} is readable, but its write was rejected")),
                WriteOutcome::Acknowledged(other) if other != dot => Some(format!(
                    "value {value} has write id {dot}, but its write was acknowledged with id {other}"
                )),
                WriteOutcome::Acknowledged(_) | WriteOutcome::Unknown => {
                    replaced.contains(value.as_str()).then(|| {
                        format!("value {value} is readable again, although an acknowledged write had replaced it")
                    })
                }
            }
        };
        siblings.iter().filter_map(check_sibling).collect()
    }

    fn find_lost_writes(&self, siblings: &[ObservedSibling]) -> Vec<String> {
        let observed = self.observed_values(siblings);
        let replaced = self.replaced_values(&observed);
        let readable: BTreeSet<&str> = siblings
            .iter()
            .map(|sibling| sibling.value.as_str())
            .collect();
        let is_lost = |attempt: &&WriteAttempt| {
            let value = attempt.value.as_str();
            matches!(attempt.outcome, WriteOutcome::Acknowledged(_))
                && !readable.contains(value)
                && !replaced.contains(value)
        };
        let lost = self.writes.values().filter(is_lost);
        lost.map(|attempt| {
            format!(
                "lost write: acknowledged value {} is neither readable nor replaced by a later write (current values: {readable:?})",
                attempt.value
            )
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(value: &str) -> WriteOutcome {
        WriteOutcome::Acknowledged(format!("dot-{value}"))
    }

    /// Returns the violations for a key that has the values `stored` after `writes`.
    fn check(writes: &[(&str, &[&str], WriteOutcome)], stored: &[&str]) -> String {
        let mut ledger = WriteLedger::default();
        for (value, replaces, outcome) in writes {
            ledger.record(WriteAttempt {
                key: "k".to_owned(),
                value: (*value).to_owned(),
                replaces: replaces.iter().map(|value| (*value).to_owned()).collect(),
                outcome: outcome.clone(),
                times_ns: None,
            });
        }
        let sibling = |value: &&str| ObservedSibling {
            value: (*value).to_owned(),
            dot: format!("dot-{value}"),
        };
        ledger
            .check("k", &stored.iter().map(sibling).collect::<Vec<_>>())
            .join("; ")
    }

    #[test]
    fn last_write_of_a_chain_and_concurrent_siblings_pass() {
        let chain = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], acknowledged("2")),
        ];
        assert_eq!(check(&chain, &["2"]), "");
        let both = [
            ("a", &[][..], acknowledged("a")),
            ("b", &[], acknowledged("b")),
        ];
        assert_eq!(check(&both, &["a", "b"]), "");
    }

    #[test]
    fn acknowledged_write_that_is_neither_readable_nor_replaced_is_lost() {
        let chain = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], acknowledged("2")),
        ];
        assert!(check(&chain, &[]).contains("acknowledged value 2 is neither"));
        let unseen = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], WriteOutcome::Unknown),
        ];
        assert!(
            check(&unseen, &[]).contains("acknowledged value 1 is neither"),
            "nobody saw 2 take effect"
        );
    }

    #[test]
    fn write_with_unknown_outcome_replaces_values_once_it_was_read() {
        let now = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], WriteOutcome::Unknown),
        ];
        assert_eq!(check(&now, &["2"]), "");
        assert_eq!(check(&now, &["1"]), "");
        let earlier = [
            now[0].clone(),
            now[1].clone(),
            ("3", &["2"], acknowledged("3")),
        ];
        assert_eq!(check(&earlier, &["3"]), "");
    }

    #[test]
    fn replaced_rejected_or_unwritten_value_must_not_be_readable() {
        let chain = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], acknowledged("2")),
        ];
        assert!(check(&chain, &["1", "2"]).contains("1 is readable again"));
        assert!(check(&chain, &["2", "9"]).contains("no client wrote"));
        assert!(check(&[("1", &[], WriteOutcome::Rejected)], &["1"]).contains("was rejected"));
    }

    #[test]
    fn stored_dot_must_match_the_acknowledged_dot() {
        let other = WriteOutcome::Acknowledged("dot-other".to_owned());
        assert!(check(&[("1", &[], other)], &["1"]).contains("acknowledged with id dot-other"));
    }
}
