//! The leader's in-memory table of a shard's leases: the deadline of each lease, and the
//! acquisitions that wait for it.
//!
//! The table is volatile and exists only on the leader. A lease gets its full TTL when it is
//! granted, when a renewal is confirmed, and when a new leader takes over. The previous leader may then
//! report that less is left (`succession`). Only a log entry ends a lease.
//! The holder counts the TTL from before it sent its request; `docs/internals/leases.md`
//! explains why it therefore stops using the lease in time.
//!
//! Invariants:
//! * no renewal is confirmed after the lease's end was proposed: the holder receives `LEASE_LOST`,
//!   although the lease may exist for a moment longer;
//! * the deadline of a lease that this leader has granted or renewed only moves forward;
//! * nothing in the table outlives the leadership.
//!
//! `requests` and `withdrawal` handle client requests, with the help of `grant_recipients`.
//! `timers` expires leases and versions, `attached_keys` removes the keys of ended leases, and
//! `grace_period` delays grants after a loss of data.

pub(crate) mod attached_keys;
pub(crate) mod grace_period;
mod grant_recipients;
pub(crate) mod requests;
pub(crate) mod succession;
mod timers;
mod withdrawal;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_storage::Read;

use crate::api::lease::{LeaseAcquire, LeaseChange, LeaseGrant, LeaseRef};
use crate::api::request_origin::RequestOrigin;
use crate::consensus::CleanupPacer;
use crate::error::Error;
use crate::limits::{LEASE_WAIT_MARGIN_MS, LEASE_WAITERS_MAX, LEASES_ENDED_MAX};
use crate::shard::cleanup::own_ttls::OwnTtls;
use crate::store::keys::{LeaseKey, ShardPrefix};
use crate::time::{MS, Now};
use grace_period::LeaseGracePeriod;
use grant_recipients::GrantRecipients;

/// If a proposal to end a lease has not taken effect after this time, it is proposed again.
const END_RETRY_MS: u64 = 1_000;

/// If a lease that was offered to one waiter is still free after this time, it is offered to the
/// next.
const OFFER_TIMEOUT_MS: u64 = 1_000;

/// The leader's state for a lease that has been granted and has not ended.
#[derive(Clone, Debug)]
struct ActiveLease {
    token: u64,
    /// The time at which the lease expires or, if `is_ending` is set, at which its end is proposed
    /// again.
    due_ns: u64,
    is_ending: bool,
    /// Whether this leader has neither granted nor renewed the lease.
    is_inherited: bool,
    recipients: GrantRecipients,
}

/// A request to acquire a lease, which is queued until the lease is free or is about to be
/// proposed.
#[derive(Clone, Debug)]
pub(crate) struct PendingAcquire {
    pub(crate) origin: RequestOrigin,
    pub(crate) deadline_ns: u64,
    pub(crate) acquire: LeaseAcquire,
}

/// The proposal of a waiting request for a free lease.
#[derive(Clone, Copy, Debug)]
struct Offer {
    owner: u128,
    /// The time at which the next request may be proposed if the lease is still free.
    due_ns: u64,
}

/// The active leases of one shard, their wait queues, and the timers of the leader's periodic work.
#[derive(Default)]
pub(crate) struct LeaseTable {
    active: BTreeMap<Bytes, ActiveLease>,
    /// The term of this leadership, once the leases that were stored when it began have been loaded into
    /// `active`.
    loaded_term: Option<u64>,
    /// The deadlines that the previous leader has reported, by fencing token, until they are applied.
    inherited_ns: BTreeMap<u64, u64>,
    /// A FIFO queue of acquisitions for each lease name. No queue is empty.
    queues: BTreeMap<Bytes, VecDeque<PendingAcquire>>,
    waiter_count: usize,
    /// The names of the leases that have ended and have not yet been offered to a waiting request.
    freed: Vec<Bytes>,
    /// The free leases for which a waiting request is being proposed.
    offered: BTreeMap<Bytes, Offer>,
    /// The next time to ask other shards whether their leases, to which keys of this shard are
    /// attached, have ended.
    pub(super) check_due_ns: u64,
    /// The last lease that was checked for expiry with the shard that stores it, if the next batch
    /// of checks must continue after that lease.
    pub(super) last_checked: Option<LeaseRef>,
    /// Whether the last check has found a key that is attached to a lease.
    has_attached_keys: bool,
    /// The schedule of the scans for expired versions.
    pub(super) expiry: CleanupPacer,
    /// The versions that this leader may expire without cluster time, once it has had to.
    own_ttls: Option<OwnTtls>,
    /// Delays new grants until any leases that were granted before the group lost its disks have
    /// expired.
    pub(crate) grace_period: LeaseGracePeriod,
}

impl LeaseTable {
    /// Returns the number of active leases in the table.
    pub(super) fn len(&self) -> usize {
        self.active.len()
    }

    /// Returns whether the table is loaded and has neither active leases nor queued acquisitions.
    pub(super) fn is_empty(&self) -> bool {
        self.loaded_term.is_some() && self.active.is_empty() && self.waiter_count == 0
    }

    /// Checks the count of the queued acquisitions, and that only a leader has any.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(&self, is_leader: bool) -> Result<(), String> {
        let queued: usize = self.queues.values().map(VecDeque::len).sum();
        if queued != self.waiter_count || self.queues.values().any(VecDeque::is_empty) {
            return Err(format!(
                "{queued} acquisitions are queued, but {} are counted",
                self.waiter_count
            ));
        }
        if !is_leader && queued + self.active.len() > 0 {
            return Err("a follower times leases or queues acquisitions".to_owned());
        }
        Ok(())
    }

    /// Returns whether the lease has a holder and its end has not been proposed.
    pub(super) fn is_held(&self, name: &Bytes) -> bool {
        self.active
            .get(name)
            .is_some_and(|active| !active.is_ending)
    }

    /// Returns whether the lease has a holder, or another client is ahead of `acquire`.
    pub(super) fn is_claimed_before(&self, acquire: &LeaseAcquire) -> bool {
        let name = &acquire.name;
        self.is_held(name)
            || self.offered.get(name).map_or_else(
                || self.queues.contains_key(name),
                |offer| offer.owner != acquire.op_id.id,
            )
    }

    /// Records that `acquire` is being proposed, so that later waiters queue behind it.
    pub(crate) fn record_offer(&mut self, acquire: &LeaseAcquire, now: Now) {
        if !self.is_held(&acquire.name) {
            let offer = Offer {
                owner: acquire.op_id.id,
                due_ns: now.after_ms(OFFER_TIMEOUT_MS),
            };
            self.offered.insert(acquire.name.clone(), offer);
        }
    }

    /// Loads the stored leases for a new leader, and gives each its full TTL. Has an effect only
    /// once per leadership.
    pub(super) fn take_over(
        &mut self,
        now: Now,
        read: &dyn Read,
        prefix: ShardPrefix,
        term: u64,
    ) -> Result<(), Error> {
        if self.loaded_term.is_some() {
            return Ok(());
        }
        for holding in load_leases(read, prefix)? {
            let active = ActiveLease {
                is_inherited: true,
                ..ActiveLease::from_now(&holding, now)
            };
            self.active.entry(holding.lease.name).or_insert(active);
        }

        self.loaded_term = Some(term);
        self.apply_inherited_times();
        Ok(())
    }

    /// Updates the table after an entry has granted or ended a lease. `is_own_term` means that this
    /// leader proposed the entry in its current term, so no other leader can have sent the grant to
    /// a client.
    pub(crate) fn record_change(&mut self, change: LeaseChange, is_own_term: bool, now: Now) {
        match change {
            LeaseChange::Granted(holding) => {
                let recipients = if is_own_term {
                    GrantRecipients::Empty
                } else {
                    GrantRecipients::ManyOrUnknown
                };
                let active = ActiveLease {
                    recipients,
                    ..ActiveLease::from_now(&holding, now)
                };
                self.offered.remove(&holding.lease.name);
                self.active.insert(holding.lease.name, active);
            }
            LeaseChange::Ended(lease) => {
                let is_same =
                    self.active.get(&lease.name).map(|active| active.token) == Some(lease.token);
                if is_same {
                    self.active.remove(&lease.name);
                }
                self.freed.push(lease.name);
            }
        }
    }

    /// Restarts a lease's full TTL on a request from its holder. The caller must have confirmed its
    /// leadership after the request arrived.
    ///
    /// `holding` is the lease as it is stored now. `attempt` is the acquisition attempt that will
    /// receive the grant, or `None` for a renewal. Returns false if the lease is lost because its
    /// end has been proposed.
    pub(super) fn restart_ttl(
        &mut self,
        holding: &LeaseGrant,
        attempt: Option<u64>,
        now: Now,
    ) -> bool {
        let fresh = ActiveLease::from_now(holding, now);
        let active = self
            .active
            .entry(holding.lease.name.clone())
            .or_insert_with(|| fresh.clone());
        if active.token != holding.lease.token || active.is_ending {
            return false;
        }
        active.due_ns = active.due_ns.max(fresh.due_ns);
        active.is_inherited = false;
        active.recipients = active.recipients.with_recipient(attempt);
        true
    }

    /// Returns whether `lease` is active and no retry of its acquire request other than `attempt`
    /// can have received the grant.
    pub(super) fn is_known_only_to(&self, lease: &LeaseRef, attempt: u64) -> bool {
        let active = self.active.get(&lease.name);
        active.is_some_and(|active| {
            active.token == lease.token
                && !active.is_ending
                && active.recipients.is_limited_to(attempt)
        })
    }

    /// Records that the end of `lease` is being proposed. From now on, no request for it is
    /// confirmed.
    pub(super) fn mark_ending(&mut self, lease: &LeaseRef, now: Now) {
        if let Some(active) = self.active.get_mut(&lease.name)
            && active.token == lease.token
        {
            active.is_ending = true;
            active.due_ns = now.after_ms(END_RETRY_MS);
        }
    }

    /// Returns the leases whose end must be proposed now, and marks them as ending.
    pub(super) fn take_due(&mut self, now: Now) -> Vec<LeaseRef> {
        let expired = self
            .active
            .iter()
            .filter(|(_, active)| active.due_ns <= now.mono_ns);
        let due: Vec<LeaseRef> = expired
            .take(LEASES_ENDED_MAX)
            .map(|(name, active)| LeaseRef {
                name: name.clone(),
                token: active.token,
            })
            .collect();
        for lease in &due {
            self.mark_ending(lease, now);
        }
        due
    }

    /// Adds an acquisition to its lease's queue. If an earlier attempt of the same acquisition is
    /// queued, replaces and returns that attempt. Returns the new acquisition as the error if too
    /// many are waiting.
    pub(super) fn push_waiter(
        &mut self,
        pending: PendingAcquire,
    ) -> Result<Option<PendingAcquire>, PendingAcquire> {
        let queue = self.queues.get_mut(&pending.acquire.name);
        let mut queue = queue.into_iter().flatten();
        let owner = pending.acquire.op_id.id;
        if let Some(earlier) = queue.find(|queued| queued.acquire.op_id.id == owner) {
            return Ok(Some(std::mem::replace(earlier, pending)));
        }
        if self.waiter_count >= LEASE_WAITERS_MAX {
            return Err(pending);
        }
        self.waiter_count = self.waiter_count.saturating_add(1);
        let name = pending.acquire.name.clone();
        self.queues.entry(name).or_default().push_back(pending);
        Ok(None)
    }

    /// Moves the queued acquisition of `owner`, if any, to the front of its queue.
    pub(super) fn move_to_front(&mut self, name: &Bytes, owner: u128) {
        if let Some(queue) = self.queues.get_mut(name)
            && let Some(position) = queue
                .iter()
                .position(|queued| queued.acquire.op_id.id == owner)
            && let Some(pending) = queue.remove(position)
        {
            queue.push_front(pending);
        }
    }

    /// Removes a cancelled acquire request from its lease's queue, and returns it.
    pub(super) fn remove_waiter(&mut self, attempt: &LeaseAcquire) -> Option<PendingAcquire> {
        let queue = self.queues.get_mut(&attempt.name)?;
        let position = queue
            .iter()
            .position(|queued| queued.acquire.op_id == attempt.op_id)?;
        let removed = queue.remove(position);
        if queue.is_empty() {
            self.queues.remove(&attempt.name);
        }
        self.waiter_count = self.waiter_count.strict_sub(1);
        removed
    }

    /// Removes and returns the first acquisition that waits for the lease `name`, and records that
    /// the lease has been offered.
    pub(crate) fn pop_waiter(&mut self, name: &Bytes, now: Now) -> Option<PendingAcquire> {
        let queue = self.queues.get_mut(name)?;
        let first = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(name);
        }
        self.waiter_count = self.waiter_count.strict_sub(1);
        self.record_offer(&first.acquire, now);
        Some(first)
    }

    /// Returns the names of the leases that have ended since the last call, and that no waiter has
    /// been offered or granted since.
    pub(crate) fn take_freed(&mut self) -> Vec<Bytes> {
        let mut freed = std::mem::take(&mut self.freed);
        freed.retain(|name| !self.is_held(name) && !self.offered.contains_key(name));
        freed
    }

    /// Returns the names of leases that have queued requests, but neither a holder nor a recently
    /// proposed request. This happens if the proposal of the first queued request has failed.
    pub(crate) fn free_names_with_waiters(&mut self, now: Now) -> Vec<Bytes> {
        self.offered.retain(|_, offer| offer.due_ns > now.mono_ns);
        let free = self
            .queues
            .keys()
            .filter(|name| !self.active.contains_key(*name) && !self.offered.contains_key(*name));
        free.cloned().collect()
    }

    /// Removes and returns the queued acquisitions that are close to their deadline.
    pub(super) fn take_timed_out(&mut self, now: Now) -> Vec<PendingAcquire> {
        let margin_ns = LEASE_WAIT_MARGIN_MS.saturating_mul(MS);
        let mut timed_out = Vec::new();
        for queue in self.queues.values_mut() {
            let (late, remaining) = std::mem::take(queue)
                .into_iter()
                .partition(|pending| pending.deadline_ns.saturating_sub(margin_ns) <= now.mono_ns);
            *queue = remaining;
            timed_out.extend::<VecDeque<PendingAcquire>>(late);
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        self.waiter_count = self.waiter_count.strict_sub(timed_out.len());
        timed_out
    }

    /// Returns the senders of all queued acquire requests.
    pub(super) fn into_origins(self) -> impl Iterator<Item = RequestOrigin> {
        let queues = self.queues.into_values().flatten();
        queues.map(|pending| pending.origin)
    }
}

impl ActiveLease {
    fn from_now(holding: &LeaseGrant, now: Now) -> Self {
        Self {
            token: holding.lease.token,
            due_ns: now.after_ms(holding.ttl_ms),
            is_ending: false,
            is_inherited: false,
            recipients: GrantRecipients::ManyOrUnknown,
        }
    }
}

/// Reads all leases that are stored in a shard.
fn load_leases(read: &dyn Read, prefix: ShardPrefix) -> Result<Vec<LeaseGrant>, Error> {
    let (from, to) = LeaseKey::all(prefix);
    let mut leases = Vec::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |stored, record| {
        outcome = LeaseKey::name(stored).and_then(|name| {
            let (_, lease_record) = LeaseKey::decode_record(stored, record)?;
            leases.push(LeaseGrant {
                lease: LeaseRef {
                    name: Bytes::copy_from_slice(name),
                    token: lease_record.token,
                },
                ttl_ms: lease_record.ttl_ms,
            });
            Ok(())
        });
        if outcome.is_ok() {
            std::ops::ControlFlow::Continue(())
        } else {
            std::ops::ControlFlow::Break(())
        }
    })?;
    outcome.map(|()| leases)
}
