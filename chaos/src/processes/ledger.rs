//! Records the outcome of every write, and checks that the data in a zone is consistent with those
//! outcomes.
//!
//! Every write of the experiment carries a causal context, so the values that it replaces are known
//! exactly. The guarantee can therefore be checked without knowing the order in which the writes
//! took effect:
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
pub enum Told {
    /// The write took effect, with this dot.
    Acknowledged(String),
    /// The write may or may not have taken effect.
    Unknown,
    /// The write definitely had no effect.
    Refused,
}

/// One write and its outcome.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The key that was written.
    pub key: String,
    /// The value that was written. It is unique among all writes of the experiment.
    pub value: String,
    /// The values that the write's context covers.
    pub replaces: Vec<String>,
    /// The outcome that the writer received.
    pub told: Told,
    /// The times of the request and of the response on the clock of the writer's session, or `None`
    /// if the writer has no session.
    pub times_ns: Option<(u64, u64)>,
}

/// One sibling that was read from a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The value of the sibling.
    pub value: String,
    /// The dot of the sibling.
    pub dot: String,
}

/// All writes to one key, by value.
#[derive(Debug, Default)]
struct KeyRecord {
    writes: BTreeMap<String, Attempt>,
}

/// All writes of an experiment with their outcomes, by key.
#[derive(Debug, Default)]
pub struct Ledger {
    keys: BTreeMap<String, KeyRecord>,
}

/// The number of writes, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Writes with an unknown outcome.
    pub unknown: usize,
    /// Writes that definitely had no effect.
    pub refused: usize,
}

impl Ledger {
    /// Records a write and its outcome.
    pub fn note(&mut self, attempt: Attempt) {
        let record = self.keys.entry(attempt.key.clone()).or_default();
        record.writes.insert(attempt.value.clone(), attempt);
    }

    /// Returns the keys of all recorded writes.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// Returns the number of writes, by outcome.
    pub fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for attempt in self.keys.values().flat_map(|record| record.writes.values()) {
            match attempt.told {
                Told::Acknowledged(_) => totals.acknowledged += 1,
                Told::Unknown => totals.unknown += 1,
                Told::Refused => totals.refused += 1,
            }
        }
        totals
    }

    /// Counts the acknowledged writes for whose request time and response time `covers` returns
    /// `true`.
    pub fn acknowledged_when(&self, covers: impl Fn(u64, u64) -> bool) -> usize {
        let writes = self.keys.values().flat_map(|record| record.writes.values());
        let counts = writes.filter(|attempt| {
            let is_told = matches!(attempt.told, Told::Acknowledged(_));
            is_told
                && attempt
                    .times_ns
                    .is_some_and(|(call, told)| covers(call, told))
        });
        counts.count()
    }

    /// Checks the siblings that a zone returned for `key`, and returns the violations.
    pub fn check(&self, key: &str, held: &[Held]) -> Vec<String> {
        let Some(record) = self.keys.get(key) else {
            return vec![format!("{key}: the key exists, but no client wrote it")];
        };
        let mut wrong = record.strangers(held);
        wrong.extend(record.lost(held));
        wrong
            .into_iter()
            .map(|what| format!("{key}: {what}"))
            .collect()
    }
}

impl KeyRecord {
    /// Returns whether a write definitely took effect: it was acknowledged, or its value is in
    /// `observed`.
    fn took_effect(attempt: &Attempt, read: &BTreeSet<&str>) -> bool {
        matches!(attempt.told, Told::Acknowledged(_)) || read.contains(attempt.value.as_str())
    }

    /// Returns the values that a client has read, during the experiment or in the final read
    /// (`siblings`).
    fn read<'a>(&'a self, held: &'a [Held]) -> BTreeSet<&'a str> {
        let earlier = self
            .writes
            .values()
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str));
        earlier
            .chain(held.iter().map(|sibling| sibling.value.as_str()))
            .collect()
    }

    /// Returns the values that were replaced by writes that took effect.
    fn replaced<'a>(&'a self, read: &BTreeSet<&str>) -> BTreeSet<&'a str> {
        let effective = self
            .writes
            .values()
            .filter(|attempt| Self::took_effect(attempt, read));
        effective
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str))
            .collect()
    }

    fn strangers(&self, held: &[Held]) -> Vec<String> {
        let acknowledged = self
            .writes
            .values()
            .filter(|attempt| matches!(attempt.told, Told::Acknowledged(_)));
        let replaced: BTreeSet<&str> = acknowledged
            .flat_map(|attempt| attempt.replaces.iter().map(String::as_str))
            .collect();
        let judge = |sibling: &Held| {
            let Held { value, dot } = sibling;
            let Some(attempt) = self.writes.get(value) else {
                return Some(format!("value {value} is readable, but no client wrote it"));
            };
            match &attempt.told {
                Told::Refused => Some(format!("value {value} is readable, but its write was rejected")),
                Told::Acknowledged(other) if other != dot => Some(format!(
                    "value {value} has write id {dot}, but its write was acknowledged with id {other}"
                )),
                Told::Acknowledged(_) | Told::Unknown => {
                    replaced.contains(value.as_str()).then(|| {
                        format!("value {value} is readable again, although an acknowledged write had replaced it")
                    })
                }
            }
        };
        held.iter().filter_map(judge).collect()
    }

    fn lost(&self, held: &[Held]) -> Vec<String> {
        let read = self.read(held);
        let replaced = self.replaced(&read);
        let readable: BTreeSet<&str> = held.iter().map(|sibling| sibling.value.as_str()).collect();
        let is_lost = |attempt: &&Attempt| {
            let value = attempt.value.as_str();
            matches!(attempt.told, Told::Acknowledged(_))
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

    fn acknowledged(value: &str) -> Told {
        Told::Acknowledged(format!("dot-{value}"))
    }

    /// Returns the violations for a key that has the values `stored` after `writes`.
    fn check(writes: &[(&str, &[&str], Told)], held: &[&str]) -> String {
        let mut ledger = Ledger::default();
        for (value, replaces, told) in writes {
            ledger.note(Attempt {
                key: "k".to_owned(),
                value: (*value).to_owned(),
                replaces: replaces.iter().map(|value| (*value).to_owned()).collect(),
                told: told.clone(),
                times_ns: None,
            });
        }
        let sibling = |value: &&str| Held {
            value: (*value).to_owned(),
            dot: format!("dot-{value}"),
        };
        ledger
            .check("k", &held.iter().map(sibling).collect::<Vec<_>>())
            .join("; ")
    }

    #[test]
    fn the_last_of_a_chain_is_enough_and_siblings_stand_together() {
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
    fn an_acknowledged_write_that_is_neither_readable_nor_replaced_is_lost() {
        let chain = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], acknowledged("2")),
        ];
        assert!(check(&chain, &[]).contains("acknowledged value 2 is neither"));
        let unseen = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], Told::Unknown),
        ];
        assert!(
            check(&unseen, &[]).contains("acknowledged value 1 is neither"),
            "nobody saw 2 take effect"
        );
    }

    #[test]
    fn a_write_of_unknown_outcome_replaces_if_somebody_saw_it() {
        let now = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], Told::Unknown),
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
    fn what_was_replaced_refused_or_never_written_is_not_readable() {
        let chain = [
            ("1", &[][..], acknowledged("1")),
            ("2", &["1"], acknowledged("2")),
        ];
        assert!(check(&chain, &["1", "2"]).contains("1 is readable again"));
        assert!(check(&chain, &["2", "9"]).contains("no client wrote"));
        assert!(check(&[("1", &[], Told::Refused)], &["1"]).contains("was rejected"));
    }

    #[test]
    fn a_write_is_held_under_the_dot_it_was_acknowledged_as() {
        let other = Told::Acknowledged("dot-other".to_owned());
        assert!(check(&[("1", &[], other)], &["1"]).contains("acknowledged with id dot-other"));
    }
}
