//! The leader's in-memory table of a shard's leases: the deadline of each lease, and the
//! acquisitions that wait for it.
//!
//! The table is volatile and exists only on the leader. A lease gets its full TTL when it is
//! granted, when a renewal is confirmed, and when a new leader takes over. Only a log entry ends a
//! lease. The holder counts the TTL from before it sent its request; `docs/internals/leases.md`
//! explains why it therefore stops using the lease in time.
//!
//! Invariants:
//! * no renewal is confirmed after the lease's end was proposed: the holder receives `LEASE_LOST`,
//!   although the lease may exist for a moment longer;
//! * the deadline of an active lease only moves forward;
//! * nothing in the table outlives the leadership.
//!
//! `requests` and `withdrawal` handle client requests, with the help of `grant_recipients`.
//! `timers` expires leases and versions, `attachments` removes the keys of ended leases, and
//! `grace_period` delays grants after a loss of data.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_storage::Read;

use super::forgotten::Forgotten;
use super::heard::Heard;
use crate::api::lease::{Holding, LeaseAcquire, LeaseChange, LeaseRef};
use crate::api::origin::Origin;
use crate::error::Error;
use crate::limits::{LEASE_WAIT_MARGIN_MS, LEASE_WAITERS_MAX, LEASES_ENDED_MAX};
use crate::store::keys::{LeaseKey, Place};
use crate::time::{MS, Now};

/// If a proposal to end a lease has not taken effect after this time, it is proposed again.
const END_AGAIN_MS: u64 = 1_000;

/// If a lease that was offered to one waiter is still free after this time, it is offered to the
/// next.
const OFFER_AGAIN_MS: u64 = 1_000;

/// The leader's state for a lease that has been granted and has not ended.
#[derive(Clone, Debug)]
struct Held {
    token: u64,
    /// The time at which the lease expires or, if `is_ending` is set, at which its end is proposed
    /// again.
    due_ns: u64,
    ending: bool,
    heard: Heard,
}

/// An acquisition that waits for a lease, or is about to be proposed.
#[derive(Clone, Debug)]
pub(crate) struct Waits {
    pub(crate) origin: Origin,
    pub(crate) deadline_ns: u64,
    pub(crate) acquire: LeaseAcquire,
}

/// The active leases of one shard, their wait queues, and the timers of the leader's periodic work.
#[derive(Default)]
pub(crate) struct Leases {
    held: BTreeMap<Bytes, Held>,
    /// Whether the leases that were stored when this leadership began have been loaded into
    /// `active`.
    loaded: bool,
    /// A FIFO queue of acquisitions for each lease name. No queue is empty.
    queues: BTreeMap<Bytes, VecDeque<Waits>>,
    waiting: usize,
    /// The names of the leases that have ended in the current turn.
    freed: Vec<Bytes>,
    /// The names that were offered to their first waiter, each with the time at which it may be
    /// offered to the next waiter if it is still free.
    offered: BTreeMap<Bytes, u64>,
    /// The time at which the next round of checks with other shards is due.
    pub(super) ask_due_ns: u64,
    /// The last lease of the previous round of checks, if the next round must continue after it.
    pub(super) asked: Option<LeaseRef>,
    /// The time at which the next scan for expired versions is due.
    pub(super) expire_due_ns: u64,
    /// The wait for leases that were granted before the group lost its disks.
    pub(crate) forgotten: Forgotten,
}

impl Leases {
    /// Returns the number of active leases in the table.
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Returns whether the table is loaded and has neither active leases nor queued acquisitions.
    pub(super) fn is_empty(&self) -> bool {
        self.loaded && self.held.is_empty() && self.waiting == 0
    }

    /// Returns whether the lease has a holder and its end has not been proposed.
    pub(super) fn is_held(&self, name: &Bytes) -> bool {
        self.held.get(name).is_some_and(|held| !held.ending)
    }

    /// Loads the stored leases for a new leader, and gives each its full TTL. Has an effect only
    /// once per leadership.
    pub(super) fn take_over(
        &mut self,
        now: Now,
        read: &dyn Read,
        place: Place,
    ) -> Result<(), Error> {
        if self.loaded {
            return Ok(());
        }
        for standing in standing(read, place)? {
            let held = Held::from_now(&standing, now);
            self.held.entry(standing.lease.name).or_insert(held);
        }
        self.loaded = true;
        Ok(())
    }

    /// Updates the table after an entry has granted or ended a lease. `is_own_term` means that this
    /// leader proposed the entry in its current term, so no other leader can have sent the grant to
    /// a client.
    pub(crate) fn changed(&mut self, change: LeaseChange, is_own: bool, now: Now) {
        match change {
            LeaseChange::Granted(holding) => {
                let heard = if is_own { Heard::Nobody } else { Heard::Others };
                let held = Held {
                    heard,
                    ..Held::from_now(&holding, now)
                };
                self.offered.remove(&holding.lease.name);
                self.held.insert(holding.lease.name, held);
            }
            LeaseChange::Gone(lease) => {
                let same = self.held.get(&lease.name).map(|held| held.token) == Some(lease.token);
                if same {
                    self.held.remove(&lease.name);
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
    pub(super) fn confirm(&mut self, holding: &Holding, attempt: Option<u64>, now: Now) -> bool {
        let fresh = Held::from_now(holding, now);
        let held = self
            .held
            .entry(holding.lease.name.clone())
            .or_insert_with(|| fresh.clone());
        if held.token != holding.lease.token || held.ending {
            return false;
        }
        held.due_ns = held.due_ns.max(fresh.due_ns);
        held.heard = held.heard.and(attempt);
        true
    }

    /// Returns whether `lease` is active and no attempt other than `attempt` can have received its
    /// grant.
    pub(super) fn is_unheard(&self, lease: &LeaseRef, attempt: u64) -> bool {
        let held = self.held.get(&lease.name);
        held.is_some_and(|held| {
            held.token == lease.token && !held.ending && held.heard.is_at_most(attempt)
        })
    }

    /// Records that the end of `lease` is being proposed. From now on, no request for it is
    /// confirmed.
    pub(super) fn ending(&mut self, lease: &LeaseRef, now: Now) {
        if let Some(held) = self.held.get_mut(&lease.name)
            && held.token == lease.token
        {
            held.ending = true;
            held.due_ns = now.after_ms(END_AGAIN_MS);
        }
    }

    /// Returns the leases whose end must be proposed now, and marks them as ending.
    pub(super) fn due(&mut self, now: Now) -> Vec<LeaseRef> {
        let over = self
            .held
            .iter()
            .filter(|(_, held)| held.due_ns <= now.mono_ns);
        let due: Vec<LeaseRef> = over
            .take(LEASES_ENDED_MAX)
            .map(|(name, held)| LeaseRef {
                name: name.clone(),
                token: held.token,
            })
            .collect();
        for lease in &due {
            self.ending(lease, now);
        }
        due
    }

    /// Adds an acquisition to its lease's queue. If an earlier attempt of the same acquisition is
    /// queued, replaces and returns that attempt. Returns the new acquisition as the error if too
    /// many are waiting.
    pub(super) fn wait(&mut self, waits: Waits) -> Result<Option<Waits>, Waits> {
        let queue = self.queues.get_mut(&waits.acquire.name);
        let mut queue = queue.into_iter().flatten();
        let owner = waits.acquire.op_id.id;
        if let Some(earlier) = queue.find(|one| one.acquire.op_id.id == owner) {
            return Ok(Some(std::mem::replace(earlier, waits)));
        }
        if self.waiting >= LEASE_WAITERS_MAX {
            return Err(waits);
        }
        self.waiting = self.waiting.saturating_add(1);
        let name = waits.acquire.name.clone();
        self.queues.entry(name).or_default().push_back(waits);
        Ok(None)
    }

    /// Removes a withdrawn attempt from its queue, and returns it.
    pub(super) fn leave(&mut self, attempt: &LeaseAcquire) -> Option<Waits> {
        let queue = self.queues.get_mut(&attempt.name)?;
        let place = queue
            .iter()
            .position(|one| one.acquire.op_id == attempt.op_id)?;
        let left = queue.remove(place);
        if queue.is_empty() {
            self.queues.remove(&attempt.name);
        }
        self.waiting = self.waiting.saturating_sub(1);
        left
    }

    /// Removes and returns the first acquisition that waits for the lease `name`, and records that
    /// the lease has been offered.
    pub(crate) fn first(&mut self, name: &Bytes, now: Now) -> Option<Waits> {
        let queue = self.queues.get_mut(name)?;
        let first = queue.pop_front();
        self.offered
            .insert(name.clone(), now.after_ms(OFFER_AGAIN_MS));
        if queue.is_empty() {
            self.queues.remove(name);
        }
        self.waiting = self.waiting.saturating_sub(usize::from(first.is_some()));
        first
    }

    /// Returns the names of the leases that have ended since the last call.
    pub(crate) fn take_freed(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.freed)
    }

    /// Returns the names that have waiters but neither a holder nor a recent offer. This happens if
    /// the acquisition to which the lease was offered has failed.
    pub(crate) fn free_and_wanted(&mut self, now: Now) -> Vec<Bytes> {
        self.offered.retain(|_, due_ns| *due_ns > now.mono_ns);
        let free = self
            .queues
            .keys()
            .filter(|name| !self.held.contains_key(*name) && !self.offered.contains_key(*name));
        free.cloned().collect()
    }

    /// Removes and returns the queued acquisitions that are close to their deadline.
    pub(super) fn overdue(&mut self, now: Now) -> Vec<Waits> {
        let margin_ns = LEASE_WAIT_MARGIN_MS.saturating_mul(MS);
        let mut overdue = Vec::new();
        for queue in self.queues.values_mut() {
            let (late, early) = std::mem::take(queue)
                .into_iter()
                .partition(|waits| waits.deadline_ns.saturating_sub(margin_ns) <= now.mono_ns);
            *queue = early;
            overdue.extend::<VecDeque<Waits>>(late);
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        self.waiting = self.waiting.saturating_sub(overdue.len());
        overdue
    }

    /// Returns the origins of all queued acquisitions.
    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        let queues = self.queues.into_values().flatten();
        queues.map(|waits| waits.origin)
    }
}

impl Held {
    fn from_now(holding: &Holding, now: Now) -> Self {
        Self {
            token: holding.lease.token,
            due_ns: now.after_ms(holding.ttl_ms),
            ending: false,
            heard: Heard::Others,
        }
    }
}

/// Reads all leases that are stored in a shard.
fn standing(read: &dyn Read, place: Place) -> Result<Vec<Holding>, Error> {
    let (from, to) = LeaseKey::all(place);
    let mut standing = Vec::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |stored, record| {
        outcome = LeaseKey::name(stored).and_then(|name| {
            let (_, held) = LeaseKey::decode_record(stored, record)?;
            standing.push(Holding {
                lease: LeaseRef {
                    name: Bytes::copy_from_slice(name),
                    token: held.token,
                },
                ttl_ms: held.ttl_ms,
            });
            Ok(())
        });
        if outcome.is_ok() {
            std::ops::ControlFlow::Continue(())
        } else {
            std::ops::ControlFlow::Break(())
        }
    })?;
    outcome.map(|()| standing)
}
