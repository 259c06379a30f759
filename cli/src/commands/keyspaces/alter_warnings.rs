//! Warnings about the guarantees that `kv keyspace alter` weakens.

use meridian_client::proto::admin::v1::Policy;

/// Returns one warning for each guarantee that is weaker under `after` than under `before`.
pub(super) fn weakened_guarantees(before: &Policy, after: &Policy) -> Vec<String> {
    let leaves_mode = |mode| before.mode == mode && after.mode != mode;
    let relaxes_ack = before.ack == "all" && after.ack == "majority";
    let degrades = before.on_zone_loss == "refuse" && after.on_zone_loss == "degrade";
    // An empty list means all zones.
    let has_fewer_zones = !after.zones.is_empty()
        && (before.zones.is_empty() || after.zones.len() < before.zones.len());
    let lines = [
        (!has_independent_writers(before) && has_independent_writers(after)).then(|| {
            "locks, conditional writes and transactions are enforced only within each zone: two zones can grant the same lock with \
             the same fencing token, and a conditional write can succeed in both. To enforce them across zones, use --mode sync or \
             --mode snapshot --home ZONE"
                .to_owned()
        }),
        leaves_mode("sync").then(|| {
            "writes are acknowledged before another zone has them, so the most recent writes are lost if their zone is lost".to_owned()
        }),
        relaxes_ack.then(|| "writes are acknowledged before all zones have them".to_owned()),
        degrades.then(|| "writes are acknowledged without waiting for a zone that is unreachable".to_owned()),
        has_fewer_zones.then(|| format!("the keyspace is stored only in these zones: {}", after.zones.join(", "))),
        is_relaxed(before.max_lag_ms, after.max_lag_ms)
            .then(|| "the --max-lag limit is raised or removed, so replication to other zones can fall further behind".to_owned()),
        (before.conflicts != "newest" && after.conflicts == "newest").then(|| {
            "reads return only the newest of several concurrent writes to a key (last-writer-wins). Use kv conflicts to list \
             the others".to_owned()
        }),
        (before.interval_ms > 0 && after.interval_ms > before.interval_ms)
            .then(|| "mirrors are updated less often, so more writes are lost if the home zone is lost".to_owned()),
    ];
    lines.into_iter().flatten().collect()
}

/// Returns whether several zones accept writes without coordination. An empty zone list means all
/// zones.
fn has_independent_writers(policy: &Policy) -> bool {
    policy.mode == "async" && policy.zones.len() != 1
}

/// Returns whether a limit was raised or removed. A value of 0 means no limit.
const fn is_relaxed(before: u64, after: u64) -> bool {
    before > 0 && (after == 0 || after > before)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(mode: &str, zones: &[&str]) -> Policy {
        Policy {
            mode: mode.to_owned(),
            zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
            ..Policy::default()
        }
    }

    #[test]
    fn weakened_guarantees_get_warnings() {
        let (sync, async_) = (
            policy("sync", &["a", "b", "c"]),
            policy("async", &["a", "b"]),
        );
        let warnings = weakened_guarantees(&sync, &async_);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        assert!(warnings[1].contains("before another zone has them"));
        assert!(warnings[2].contains("a, b"));
        let bounded = Policy {
            max_lag_ms: 500,
            ..async_.clone()
        };
        assert_eq!(weakened_guarantees(&bounded, &async_).len(), 1);
    }

    #[test]
    fn equal_or_stronger_policy_gets_no_warnings() {
        let (sync, async_) = (policy("sync", &["a", "b"]), policy("async", &["a", "b"]));
        assert!(weakened_guarantees(&async_, &sync).is_empty());
        assert!(weakened_guarantees(&sync, &sync).is_empty());
    }

    #[test]
    fn lock_warning_appears_exactly_when_locks_stop_being_global() {
        let global = [
            policy("sync", &["a", "b", "c"]),
            policy("snapshot", &["a", "b"]),
            policy("async", &["a"]),
        ];
        let per_zone = policy("async", &["a", "b"]);
        let warns = |before, after| {
            weakened_guarantees(before, after)
                .iter()
                .any(|line| line.contains("same lock"))
        };
        for before in &global {
            assert!(warns(before, &per_zone), "{before:?}");
            assert!(!warns(&per_zone, before), "{before:?}");
            assert!(
                global.iter().all(|after| !warns(before, after)),
                "{before:?}"
            );
        }
        assert!(!warns(&per_zone, &per_zone));
    }
}
