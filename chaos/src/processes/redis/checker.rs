//! Checks that each operation of the Redis workload took effect as often as its reply promised,
//! judging by the final values of its keys.

use std::collections::BTreeMap;

use super::workload::{Kind, Operation, Outcome, SHARED_KEY};

/// Checks that each operation was atomic and took effect as often as its reply allows, and returns
/// the violations. `values` has the final value of each key that exists.
pub(super) fn check(operations: &[Operation], values: &BTreeMap<String, i64>) -> Vec<String> {
    let value = |key: &str| values.get(key).copied().unwrap_or(0);
    let (mut violations, mut shared) = (Vec::new(), 0);
    for operation in operations {
        let Operation { id, kind, reply } = operation;
        let times = value(&operation.target());
        let is_allowed = match operation.outcome() {
            Outcome::Acknowledged => times == 1,
            Outcome::NoEffect => times == 0,
            Outcome::Unknown => matches!(times, 0 | 1),
            Outcome::Unexpected => false,
        };
        if !is_allowed {
            violations.push(format!(
                "operation {id} ({kind:?}) took effect {times} times, which contradicts its reply {reply:?}"
            ));
        }
        let decrease = operation.source().map_or(times, |source| -value(&source));
        if decrease != times {
            violations.push(format!(
                "operation {id} ({kind:?}) was not atomic: the source key decreased by {decrease}, but the target key increased by {times}"
            ));
        }
        shared += if *kind == Kind::SharedScript {
            times
        } else {
            0
        };
    }
    let counted = value(SHARED_KEY);
    if counted != shared {
        violations.push(format!(
            "{shared} scripts each added 1 to the same key, but the key's value is {counted}"
        ));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_violations(kind: Kind, reply: Option<&str>, values: &[(&str, i64)]) -> usize {
        let (id, reply) = ("1".to_owned(), reply.map(str::to_owned));
        let values = values
            .iter()
            .map(|(key, value)| ((*key).to_owned(), *value));
        check(&[Operation { id, kind, reply }], &values.collect()).len()
    }

    #[test]
    fn replies_that_match_their_effects_pass() {
        let moved = [("from/1", -1), ("to/1", 1)];
        assert_eq!(
            count_violations(Kind::ScriptTransfer, Some(":1"), &moved),
            0
        );
        assert_eq!(count_violations(Kind::MultiTransfer, None, &moved), 0);
        assert_eq!(
            count_violations(Kind::Increment, Some("-UNKNOWN x"), &[]),
            0
        );
        assert_eq!(
            count_violations(Kind::SharedScript, Some("-CONTENDED x"), &[]),
            0
        );
    }

    #[test]
    fn each_kind_of_wrong_effect_is_detected() {
        for (kind, reply, values) in [
            (Kind::Increment, Some(":1"), &[][..]),
            (Kind::Increment, Some("-UNAVAILABLE x"), &[("to/1", 1)]),
            (Kind::Increment, None, &[("to/1", 2)]),
            (Kind::Increment, Some("-ERR x"), &[]),
            (Kind::MultiTransfer, None, &[("from/1", -1)]),
            (
                Kind::SharedScript,
                Some(":1"),
                &[("to/1", 1), ("shared", 2)],
            ),
        ] {
            assert_eq!(
                count_violations(kind, reply, values),
                1,
                "{reply:?} {values:?}"
            );
        }
    }
}
