//! Checks protocol rule 4: a version expires in every zone at its expiry time and never earlier,
//! even if the nodes' clocks are wrong one after another.
//!
//! The simulated cluster counts as settled only when no node's expiry index lists a version that
//! has yet to expire, and it must settle within a time limit. So no live version with an expiry
//! time may remain at the end. `durability` checks that nothing else disappeared: it exempts only
//! versions with a TTL.
//!
//! Writes must treat a version as expired from its expiry time on. No write may be evaluated
//! against a version that expired before the timestamp of the write's log entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{NEVER_MS, OpId};

use super::final_state::FinalClusterState;
use crate::history::{ClientAction, format_set};
use crate::key_prefixes::RATE_LIMIT_KEY;
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

/// How long before its expiry time a version may expire without counting as a violation. This
/// allows for the skew between correct clocks and for the latency of a message.
const EARLY_MS_MAX: u64 = 1_500;

/// Records when each version is due to expire, in the simulator's true time, and detects early
/// expiry.
#[derive(Debug, Default)]
pub(super) struct ExpiryChecker {
    expiry_ms: BTreeMap<OpId, u64>,
    /// The idle time that the simulation has skipped. It counts toward TTLs in addition to the
    /// simulated time.
    pub(super) skipped_ms: u64,
}

impl ExpiryChecker {
    pub(super) fn record_start(&mut self, now: u64, action: &ClientAction) {
        if let ClientAction::Write {
            op_id,
            ttl_ms: Some(ttl_ms),
            ..
        } = action
        {
            let expiry_ms = now / MS + self.skipped_ms + ttl_ms;
            self.expiry_ms.insert(*op_id, expiry_ms);
        }
    }

    /// Checks that a node did not expire the version written by `op_id` too early.
    pub(super) fn check_expired(&self, now: u64, node: usize, op_id: OpId) -> CheckerResult {
        let now_ms = now / MS + self.skipped_ms;
        let expiry_ms = self.expiry_ms.get(&op_id).copied().unwrap_or(0);
        let early_ms = expiry_ms.saturating_sub(now_ms);
        if early_ms <= EARLY_MS_MAX {
            return Ok(());
        }
        let message = format!(
            "n{} expired the value written by op {op_id:?} {early_ms} ms before its expiry time",
            node + 1
        );
        Err(Violation::new("expiry", now, message))
    }
}

/// Checks that a client's write was not evaluated against an expired version.
///
/// `agreed_ms` is the cluster time of the write, on which a majority of nodes agreed. `expiry_ms`
/// is the earliest expiry time among the key's versions.
pub(super) fn check_write(
    now: u64,
    node: usize,
    key: &Bytes,
    agreed_ms: u64,
    expiry_ms: Option<u64>,
) -> CheckerResult {
    let Some(expiry_ms) = expiry_ms.filter(|expiry_ms| *expiry_ms <= agreed_ms) else {
        return Ok(());
    };
    let late_ms = agreed_ms - expiry_ms;
    let message = format!(
        "key {key:?} had been expired for {late_ms} ms, but n{} evaluated a write as if the expired value still existed",
        node + 1
    );
    Err(Violation::new("expiry", now, message))
}

pub(super) fn check(state: &FinalClusterState) -> CheckerResult {
    check_rate_limiter(state)?;
    for replica in &state.replicas {
        let overdue = replica.sets.iter().find(|(_, set)| {
            let expires = |at: Option<u64>| at.is_some_and(|at| at != NEVER_MS);
            let mut siblings = set.siblings().iter();
            let overdue =
                siblings.any(|sibling| sibling.is_live() && expires(sibling.expires_at_ms));
            overdue || !set.overdue_counters().is_empty()
        });
        if let Some((key, set)) = overdue {
            return Err(Violation::new(
                "expiry",
                state.at_ns,
                format!(
                    "key {key:?} is past its expiry time but still exists on n{}: {}",
                    replica.node + 1,
                    format_set(set)
                ),
            ));
        }
    }
    Ok(())
}

/// Checks that the counter with a TTL, which the simulated clients use as a rate limiter, has
/// expired by the end of the run.
///
/// Every client whose increment returned 1 has set a TTL on the counter, and all of those TTLs have
/// elapsed. The check is skipped after a failover to a mirror. The counter in the mirror may not
/// have had a TTL yet, and the old home zone's increments arrive later as recovered writes.
fn check_rate_limiter(state: &FinalClusterState) -> CheckerResult {
    if !state.cuts.is_empty() {
        return Ok(());
    }
    let remaining = state.replicas.iter().find_map(|replica| {
        let set = replica
            .sets
            .get(RATE_LIMIT_KEY)
            .filter(|set| set.has_live())?;
        Some((replica.node + 1, set))
    });
    let Some((node, set)) = remaining else {
        return Ok(());
    };
    let message = format!(
        "a counter with a TTL (the workload's rate limiter) never expired on n{node}: {}",
        format_set(set)
    );
    Err(Violation::new("expiry", state.at_ns, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::Content;
    use meridian_core::api::write::WriteIntent;

    #[test]
    fn write_evaluated_against_an_expired_version_is_detected() {
        let key = Bytes::from_static(b"k");
        let check = |expiry_ms| check_write(0, 0, &key, 5_000, expiry_ms);
        assert!(check(None).is_ok() && check(Some(5_001)).is_ok());
        assert_eq!(check(Some(5_000)).unwrap_err().check, "expiry");
    }

    #[test]
    fn early_expiry_is_detected() {
        let op_id = OpId { stamp_ms: 7, id: 1 };
        let mut checker = ExpiryChecker::default();
        let action = ClientAction::Write {
            key: Bytes::new(),
            content: Content::Value(Bytes::new()),
            intent: WriteIntent::Blind,
            op_id,
            ttl_ms: Some(9_000),
        };
        checker.record_start(1_000 * MS, &action);
        assert_eq!(
            checker
                .check_expired(7_000 * MS, 0, op_id)
                .unwrap_err()
                .check,
            "expiry"
        );
        assert!(checker.check_expired(9_000 * MS, 0, op_id).is_ok());
        checker.skipped_ms = 60_000;
        assert!(checker.check_expired(1_000 * MS, 0, op_id).is_ok());
    }
}
