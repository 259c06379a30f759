//! Checks that a cluster under a steady load and without faults comes to rest: leaders, replicas and routes stop
//! moving, and the lock of a holder that has died ends on time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::sync::Arc;

use meridian_core::api::request::Response;
use meridian_core::catalog::Catalog;
use meridian_core::error::Error;
use meridian_core::ids::GroupId;

use super::World;
use crate::checkers::LockId;
use crate::rng::{MS, SEC};
use crate::violation::{CheckerResult, Violation};

/// How long a lock may outlast its TTL. This covers a tick, a commit, and a grant whose response is in flight.
const LOCK_LATE_NS_MAX: u64 = 2 * SEC;

/// The observed expiry of one lock.
#[derive(Clone, Copy, Debug, Default)]
struct LockExpiry {
    /// The latest time at which a lease that was or may have been granted ends.
    ends_ns: u64,
    /// The time of the first acquisition after that which has found the lock held.
    held_since_ns: Option<u64>,
}

/// The state of the checks of a steady run.
#[derive(Debug, Default)]
pub(super) struct StabilityChecker {
    catalog: Arc<Catalog>,
    moved: BTreeSet<GroupId>,
    locks: BTreeMap<LockId, LockExpiry>,
}

impl LockExpiry {
    /// Records that an acquisition has found the lock held. Returns whether it has been overdue for too long.
    fn is_overdue_at(&mut self, sent_at: u64) -> bool {
        sent_at > self.ends_ns
            && sent_at > *self.held_since_ns.get_or_insert(sent_at) + LOCK_LATE_NS_MAX
    }
}

impl World {
    /// Fails if `change` happens in the second half of a steady run.
    pub(super) fn check_settled(&self, change: Arguments<'_>) -> CheckerResult {
        let now = self.queue.now();
        if !self.must_be_at_rest() {
            return Ok(());
        }

        let message = format!(
            "after {} s of a steady load without faults, {change}",
            now / SEC
        );
        Err(Violation::new("stability", now, message))
    }

    const fn must_be_at_rest(&self) -> bool {
        self.scenario.is_steady
            && !self.is_healing
            && self.queue.now() >= self.scenario.duration_ns / 2
    }

    /// Checks that `group` changes its leader at most once in the second half of a steady run. A load that is just
    /// short of justifying a move crosses that threshold by chance sooner or later, but never crosses back.
    pub(super) fn check_leader_settled(&mut self, node: usize, group: GroupId) -> CheckerResult {
        if !self.must_be_at_rest() || self.stability.moved.insert(group) {
            return Ok(());
        }
        self.check_settled(format_args!(
            "group {group} has changed its leader again, to n{}",
            node + 1
        ))
    }

    /// Checks that a newer catalog places all replicas as before.
    pub(super) fn check_placement_settled(&mut self, catalog: &Arc<Catalog>) -> CheckerResult {
        if catalog.revision <= self.stability.catalog.revision {
            return Ok(());
        }

        let before = std::mem::replace(&mut self.stability.catalog, Arc::clone(catalog));
        if before.keyspaces == catalog.keyspaces && before.nodes == catalog.nodes {
            return Ok(());
        }
        self.check_settled(format_args!(
            "catalog revision {} moved replicas",
            catalog.revision
        ))
    }

    /// Checks the result of a request for `lock`, which may have started a TTL of `ttl_ms`. `None` is a timeout.
    pub(super) fn check_lock_ends(
        &mut self,
        lock: &LockId,
        (sent_at, ttl_ms): (u64, u64),
        result: Option<&Result<Response, Error>>,
    ) -> CheckerResult {
        let now = self.queue.now();
        let expiry = self.stability.locks.entry(lock.clone()).or_default();
        if result != Some(&Err(Error::LeaseHeld)) {
            (expiry.ends_ns, expiry.held_since_ns) = (expiry.ends_ns.max(now + ttl_ms * MS), None);
            return Ok(());
        }
        if !expiry.is_overdue_at(sent_at) || !self.scenario.is_steady {
            return Ok(());
        }

        let late_ms = (sent_at - expiry.ends_ns) / MS;
        let message =
            format!("without any fault, lock {lock:?} is still held {late_ms} ms after its TTL");
        Err(Violation::new("stability", now, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_overdue_only_if_it_stays_held_after_its_ttl() {
        let mut expiry = LockExpiry {
            ends_ns: 10 * SEC,
            held_since_ns: None,
        };
        let overdue = [5, 9, 20, 21, 23].map(|second| expiry.is_overdue_at(second * SEC));
        assert_eq!(overdue, [false, false, false, false, true]);
    }
}
