//! Checks locks: no two clients hold the same lease at the same time, and each holder's fencing
//! token is greater than those of earlier holders.
//!
//! The check uses the simulator's true time and the rule that holders must follow: a client counts
//! as the holder until nine tenths of the lease's TTL after its last request. It therefore verifies
//! the guarantee that `docs/internals/leases.md` gives to clients that check their own clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::ids::KeyspaceId;

use crate::violation::{CheckerResult, Violation};

/// Identifies a lock (a named lease) from its holder's point of view: its keyspace, its name, and
/// the zones in which it excludes other holders.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockId {
    /// The original id of the lock's keyspace. It stays the same when a mode change replaces the
    /// keyspace with a new one.
    pub keyspace: KeyspaceId,
    /// The zero-based index of the zone, or `None` if the lease applies to all zones.
    pub zone: Option<usize>,
    /// The name of the lease.
    pub name: Bytes,
}

impl LockId {
    /// Returns whether a holder of this lock excludes a holder of `other`.
    fn overlaps(&self, other: &Self) -> bool {
        let shares_zone = self
            .zone
            .zip(other.zone)
            .is_none_or(|(one, other)| one == other);
        self.keyspace == other.keyspace && self.name == other.name && shares_zone
    }
}

/// A client that holds a lease according to the responses that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The index of the client.
    pub client: usize,
    /// The fencing token that the client was granted.
    pub token: u64,
    /// The time until which the client considers itself the holder.
    pub good_until: u64,
    /// Whether the client has renewed a lease that it held, instead of acquiring one.
    pub is_renewal: bool,
}

/// Tracks the current holders and the greatest fencing token of each lease.
#[derive(Debug, Default)]
pub(super) struct LockChecker {
    holders: Vec<(LockId, LockHolder)>,
    max_tokens: BTreeMap<LockId, u64>,
}

impl LockChecker {
    /// Records that a client acquired or renewed a lease, and checks mutual exclusion and the
    /// fencing token.
    pub(super) fn check_grant(
        &mut self,
        now: u64,
        lock: &LockId,
        holder: LockHolder,
    ) -> CheckerResult {
        self.record_release(lock, holder.client);
        self.holders.retain(|(_, other)| other.good_until > now);
        if let Some(other) = self
            .holders
            .iter()
            .find(|(other_lock, _)| other_lock.overlaps(lock))
        {
            let message =
                format!("lock {lock:?} has two holders at the same time: {other:?} and {holder:?}");
            return Err(Violation::new("locks", now, message));
        }
        self.holders.push((lock.clone(), holder));
        let earlier = self
            .max_tokens
            .iter()
            .filter(|(other_lock, _)| other_lock.overlaps(lock));
        let max_token = earlier.map(|(_, token)| *token).max().unwrap_or(0);
        if holder.token < max_token || (holder.token == max_token && !holder.is_renewal) {
            let message = format!(
                "the fencing token of lock {lock:?} did not increase: {holder:?} acquired it after token {max_token} was issued"
            );
            return Err(Violation::new("locks", now, message));
        }
        self.max_tokens.insert(lock.clone(), holder.token);
        Ok(())
    }

    /// Forgets all holders. Called when the simulation skips an hour, which is longer than any
    /// lease lasts.
    pub(super) fn expire_all(&mut self) {
        self.holders.clear();
    }

    /// Records that a client no longer holds `lock`.
    pub(super) fn record_release(&mut self, lock: &LockId, client: usize) {
        self.holders
            .retain(|(other_lock, holder)| holder.client != client || !other_lock.overlaps(lock));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock() -> LockId {
        LockId {
            keyspace: KeyspaceId::DEFAULT,
            zone: Some(0),
            name: Bytes::from_static(b"l"),
        }
    }

    const fn holder(client: usize, token: u64, good_until: u64) -> LockHolder {
        LockHolder {
            client,
            token,
            good_until,
            is_renewal: false,
        }
    }

    const fn renewal(client: usize, token: u64, good_until: u64) -> LockHolder {
        LockHolder {
            is_renewal: true,
            ..holder(client, token, good_until)
        }
    }

    #[test]
    fn successive_holders_pass_and_concurrent_holders_are_detected() {
        let mut locks = LockChecker::default();
        assert!(locks.check_grant(0, &lock(), holder(1, 1, 10)).is_ok());
        assert!(locks.check_grant(5, &lock(), renewal(1, 1, 15)).is_ok());
        assert!(locks.check_grant(15, &lock(), holder(2, 2, 25)).is_ok());
        locks.record_release(&lock(), 2);
        assert!(locks.check_grant(16, &lock(), holder(3, 3, 26)).is_ok());
        let violation = locks
            .check_grant(25, &lock(), holder(1, 4, 35))
            .unwrap_err();
        assert_eq!(violation.check, "locks");
    }

    #[test]
    fn global_lock_excludes_zone_locks_but_zones_do_not_exclude_each_other() {
        let in_zone = |zone| LockId { zone, ..lock() };
        let mut locks = LockChecker::default();
        assert!(
            locks
                .check_grant(0, &in_zone(Some(0)), holder(1, 1, 10))
                .is_ok()
        );
        assert!(
            locks
                .check_grant(0, &in_zone(Some(1)), holder(2, 1, 10))
                .is_ok()
        );
        assert!(
            locks
                .check_grant(9, &in_zone(None), holder(3, 2, 20))
                .is_err()
        );
        assert!(
            locks
                .check_grant(10, &in_zone(None), holder(3, 2, 20))
                .is_ok()
        );
        assert!(
            locks
                .check_grant(19, &in_zone(Some(1)), holder(2, 3, 30))
                .is_err()
        );
    }

    #[test]
    fn equal_fencing_token_of_a_later_holder_is_detected() {
        for client in [1, 2] {
            let mut locks = LockChecker::default();
            assert!(locks.check_grant(0, &lock(), holder(1, 5, 10)).is_ok());
            assert!(locks.check_grant(5, &lock(), renewal(1, 5, 15)).is_ok());
            assert!(
                locks
                    .check_grant(20, &lock(), holder(client, 5, 30))
                    .is_err()
            );
        }
    }

    #[test]
    fn decreasing_fencing_token_is_detected() {
        let mut locks = LockChecker::default();
        assert!(locks.check_grant(0, &lock(), holder(1, 5, 10)).is_ok());
        assert!(locks.check_grant(20, &lock(), holder(2, 4, 30)).is_err());
    }
}
