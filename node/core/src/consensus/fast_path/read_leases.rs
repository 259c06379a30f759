//! The two sides of a read lease: the holder's grants and the grantor's promises.
//!
//! A grantor promises that, for a limited time, its copy of an entry counts toward a commit only if
//! the holder has the entry too. A holder whose grantors form a majority with it therefore has every
//! committed entry. Leases never restrict votes, and promises outlive roles and terms.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::fast_path::LogPosition;
use crate::ids::ReplicaId;
use crate::limits::READ_LEASE_PROMISE_MS;
use crate::time::{MS, Now};

/// Minimum interval between lease renewals. It is just below two ticks.
const RENEWAL_MS: u64 = 90;

/// Time without reads after which a lease is no longer renewed, so that writes stop waiting for it.
const IDLE_MS: u64 = 10_000;

/// Time within which a follower must acknowledge an entry to keep its lease.
const ACK_MS_MAX: u64 = 250;

/// Time for which a slow follower gets no lease. Each lease that it got could stall writes again.
const PENALTY_MS: u64 = 5_000;

/// One voter's grant of a read lease.
struct LeaseGrant {
    grantor: ReplicaId,
    /// The grantor's last entry at the time of the grant. Entries up to it may commit without the
    /// holder, so the grant is valid only once the holder has applied them.
    floor: LogPosition,
    until_ns: u64,
}

/// The grants that a replica holds, and the timers for renewing them.
#[derive(Default)]
pub(super) struct HeldLease {
    grants: Vec<LeaseGrant>,
    wanted_until_ns: u64,
    renewal_due_ns: u64,
}

impl HeldLease {
    /// Records a read, which keeps the lease in use.
    pub(super) fn record_read(&mut self, now: Now) {
        self.wanted_until_ns = now.after_ms(IDLE_MS);
    }

    pub(super) const fn is_wanted(&self, now: Now) -> bool {
        now.mono_ns < self.wanted_until_ns
    }

    pub(super) fn is_renewal_due(&self, now: Now) -> bool {
        (self.renewal_due_ns..self.wanted_until_ns).contains(&now.mono_ns)
    }

    /// Returns whether a renewal is due, and if so schedules the next one.
    pub(super) fn begin_renewal(&mut self, now: Now) -> bool {
        let is_due = self.is_renewal_due(now);
        if is_due {
            self.renewal_due_ns = now.after_ms(RENEWAL_MS);
        }
        is_due
    }

    pub(super) fn add_grant(&mut self, grantor: ReplicaId, floor: LogPosition, until_ns: u64) {
        self.grants.push(LeaseGrant {
            grantor,
            floor,
            until_ns,
        });
    }

    pub(super) fn drop_grants(&mut self) {
        self.grants.clear();
    }

    /// Drops the expired grants, and returns the number of voters from which a grant is valid.
    pub(super) fn count_grantors(&mut self, now: Now, applied: LogPosition) -> usize {
        self.grants.retain(|grant| now.mono_ns < grant.until_ns);
        let valid = self.grants.iter().filter(|grant| grant.floor <= applied);
        valid
            .map(|grant| grant.grantor)
            .collect::<BTreeSet<_>>()
            .len()
    }
}

/// The read leases that a replica has granted. They end on a tick, which is late and therefore safe.
#[derive(Default)]
pub(super) struct LeasePromises {
    until_ns: BTreeMap<ReplicaId, u64>,
    has_unknown_holders: bool,
    /// The time until which each slow follower gets no lease.
    penalties: BTreeMap<ReplicaId, u64>,
    /// The last log index at each recent tick, with the time by which followers must have stored it.
    recent_indexes: VecDeque<(u64, u64)>,
    /// The last log index that a follower must have stored by now.
    due_index: u64,
    /// The term of the last tick. Used only by an injected bug.
    term: u64,
}

impl LeasePromises {
    pub(super) fn new(has_unknown_holders: bool) -> Self {
        Self {
            has_unknown_holders,
            ..Self::default()
        }
    }

    /// Whether leases from before a restart may still be valid. The replica's log then does not
    /// count toward any commit.
    pub(super) const fn has_unknown_holders(&self) -> bool {
        self.has_unknown_holders
    }

    /// Whether no promise or penalty has yet to end.
    pub(super) fn is_empty(&self) -> bool {
        self.until_ns.is_empty() && self.penalties.is_empty() && !self.has_unknown_holders
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = ReplicaId> {
        self.until_ns.keys().copied()
    }

    pub(super) fn grant(&mut self, now: Now, holder: ReplicaId) {
        self.until_ns
            .insert(holder, now.after_ms(READ_LEASE_PROMISE_MS));
    }

    /// Ends the expired promises and penalties. `opened_ns` is the time of the replica's start.
    pub(super) fn tick(&mut self, now: Now, opened_ns: u64, last_index: u64) {
        self.until_ns.retain(|_, until_ns| now.mono_ns < *until_ns);
        self.penalties.retain(|_, until_ns| now.mono_ns < *until_ns);
        self.has_unknown_holders &=
            now.mono_ns < opened_ns.saturating_add(READ_LEASE_PROMISE_MS * MS);
        self.recent_indexes
            .push_back((last_index, now.after_ms(ACK_MS_MAX)));
        while let Some((index, _)) = self
            .recent_indexes
            .pop_front_if(|(_, due_ns)| *due_ns <= now.mono_ns)
        {
            self.due_index = index;
        }
    }

    /// Returns whether a follower that has stored the log up to `stored` may get a lease, and starts
    /// its penalty if it is late.
    pub(super) fn check_progress(&mut self, now: Now, follower: ReplicaId, stored: u64) -> bool {
        if stored < self.due_index {
            self.penalties.insert(follower, now.after_ms(PENALTY_MS));
        }
        !self.penalties.contains_key(&follower)
    }

    /// Injects a deliberate bug for tests: forgets all promises if the term has changed.
    pub(super) fn inject_loss_in_new_term(&mut self, term: u64) {
        if std::mem::replace(&mut self.term, term) != term {
            self.until_ns.clear();
        }
    }
}
