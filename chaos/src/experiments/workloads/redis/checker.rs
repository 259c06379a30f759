//! Checks that each operation of the Redis workload took effect as often as its reply promised,
//! judging by the final values of its keys.

use std::collections::BTreeMap;

use super::workload::{RedisOperation, RedisOperationKind, SHARED_KEY};

/// Checks that each operation was atomic and took effect as often as its reply allows, and returns
/// the violations. `values` has the final value of each key that exists.
pub(super) fn check(operations: &[RedisOperation], values: &BTreeMap<String, i64>) -> Vec<String> {
    let value = |key: &str| values.get(key).copied().unwrap_or(0);
    let (mut violations, mut shared) = (Vec::new(), 0);
    for operation in operations {
        let RedisOperation { id, kind, reply } = operation;
        let times = value(&operation.target());
        if !operation.outcome().allows(times) {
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
        shared += if *kind == RedisOperationKind::SharedScript {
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

    fn count_violations(
        kind: RedisOperationKind,
        reply: Option<&str>,
        values: &[(&str, i64)],
    ) -> usize {
        let (id, reply) = ("1".to_owned(), reply.map(str::to_owned));
        let values = values
            .iter()
            .map(|(key, value)| ((*key).to_owned(), *value));
        check(&[RedisOperation { id, kind, reply }], &values.collect()).len()
    }

    #[test]
    fn replies_that_match_their_effects_pass() {
        let moved = [("from/1", -1), ("to/1", 1)];
        assert_eq!(
            count_violations(RedisOperationKind::ScriptTransfer, Some(":1"), &moved),
            0
        );
        assert_eq!(
            count_violations(RedisOperationKind::MultiTransfer, None, &moved),
            0
        );
        assert_eq!(
            count_violations(RedisOperationKind::Increment, Some("-UNKNOWN x"), &[]),
            0
        );
        assert_eq!(
            count_violations(RedisOperationKind::SharedScript, Some("-CONTENDED x"), &[]),
            0
        );
    }

    #[test]
    fn each_kind_of_wrong_effect_is_detected() {
        for (kind, reply, values) in [
            (RedisOperationKind::Increment, Some(":1"), &[][..]),
            (
                RedisOperationKind::Increment,
                Some("-UNAVAILABLE x"),
                &[("to/1", 1)],
            ),
            (RedisOperationKind::Increment, None, &[("to/1", 2)]),
            (RedisOperationKind::Increment, Some("-ERR x"), &[]),
            (RedisOperationKind::MultiTransfer, None, &[("from/1", -1)]),
            (
                RedisOperationKind::SharedScript,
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
