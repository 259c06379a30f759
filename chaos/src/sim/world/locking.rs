//! Simulated clients that compete for locks.
//!
//! A few clients in each zone acquire the same locks, renew them, and then release or abandon them.
//! Each client decides whether it still holds a lock by the same rule as the client library.
//! `checkers::locks` checks the results.

use bytes::Bytes;
use meridian_causal::OpId;
use meridian_core::api::lease::{Holding, LeaseAcquire, LeaseRef};
use meridian_core::api::request::{Request, Response};
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use rand::Rng;
use rand::rngs::SmallRng;

use super::World;
use super::askers::LOCKING;
use super::queued::Event;
use crate::checkers::{Holder, Lock};
use crate::sim::lineage::Lineage;
use crate::sim::rng::{Draw, MS, SEC, Streams};

/// Fraction of seeds that have lock clients.
const SHARE: f64 = 0.5;

/// Number of lock clients in each zone.
const PER_ZONE: usize = 3;

/// Number of distinct lock names. It is small, so that clients contend.
const NAMES: usize = 2;

/// The timeout of one request. The next constant limits how long a client tries to acquire a lock.
const TIMEOUT_NS: u64 = SEC;
const PATIENCE_NS: u64 = 5 * SEC;

/// The state of a lock client.
#[derive(Clone, Debug)]
enum At {
    /// The client neither holds nor wants a lock.
    Rest,
    /// The client tries to acquire a lock until a deadline.
    Wants {
        acquire: LeaseAcquire,
        until_ns: u64,
    },
    /// The client holds a lock, which it releases or abandons at `release_at`.
    Has {
        lock: Lock,
        lease: LeaseRef,
        good_until: u64,
        gives_up_at: u64,
    },
}

/// A client that repeatedly acquires and releases locks.
#[derive(Debug)]
struct Locker {
    zone: usize,
    sent: u64,
    at: At,
    /// The request in flight: its id, the time at which it was sent, and the lock that it refers to
    /// on the node that received it.
    awaited: Option<(u64, u64, Option<Lock>)>,
}

/// All lock clients of a run.
#[derive(Debug)]
pub(super) struct Locking {
    rng: SmallRng,
    lockers: Vec<Locker>,
    /// The number of promotions that are at least an hour old.
    old_promotions: usize,
}

impl Locking {
    pub(super) fn new(zones: usize, streams: Streams) -> Self {
        let locker = |place: usize| Locker {
            zone: place / PER_ZONE,
            sent: 0,
            at: At::Rest,
            awaited: None,
        };
        let mut rng = streams.stream("locking", 0);
        let count = if rng.chance(SHARE) {
            zones * PER_ZONE
        } else {
            0
        };
        Self {
            rng,
            lockers: (0..count).map(locker).collect(),
            old_promotions: 0,
        }
    }

    /// Returns whether any client is trying to acquire a lock.
    pub(super) fn is_under_way(&self) -> bool {
        let wants = |locker: &Locker| matches!(locker.at, At::Wants { .. });
        self.lockers.iter().any(wants)
    }

    /// Records that an hour was skipped: every held lock has expired, and the response to any
    /// request in flight arrives too late.
    pub(super) fn an_hour_passes(&mut self, now: u64, lineage: &Lineage) {
        self.old_promotions = lineage.era(lineage.serving());
        for locker in &mut self.lockers {
            if let At::Has { good_until, .. } = &mut locker.at {
                *good_until = now;
            }
            if let Some((_, asked_at, _)) = &mut locker.awaited {
                *asked_at = AN_HOUR_AGO;
            }
        }
    }

    fn wish(&mut self, stamp_ms: u64) -> LeaseAcquire {
        let name = format!("l/{}", self.rng.index(NAMES));
        // Some TTLs are long enough to outlast the loss of a disk.
        let ttl_ms = if self.rng.chance(0.3) {
            self.rng.between(10_000, 40_000)
        } else {
            self.rng.between(800, 6_000)
        };
        LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name: name.into(),
            ttl_ms,
            op_id: OpId {
                stamp_ms,
                id: self.rng.random(),
            },
            wait: self.rng.chance(0.5),
        }
    }
}

/// A sentinel for the send time of a request that was sent before an hour was skipped. No request
/// is really sent at time 0.
const AN_HOUR_AGO: u64 = 0;

/// Returns the time at which a client considers its lease lost: 90% of the TTL after it sent the
/// request.
const fn good_until(asked_at: u64, ttl_ns: u64) -> u64 {
    if asked_at == AN_HOUR_AGO {
        return 0;
    }
    asked_at + ttl_ns / 10 * 9
}

impl World {
    /// Schedules the first operation of each client. Experiments define their own workload, so they
    /// have no lock clients.
    pub(super) fn plan_locking(&mut self) {
        if !self.scenario.script.is_empty() || self.scenario.workload.wanted.is_some() {
            return;
        }
        for locker in 0..self.locking.lockers.len() {
            let pause = self.locking.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::Lock { locker });
        }
    }

    /// Performs the next action of lock client `index`: acquiring, renewing or releasing a lock.
    pub(super) fn lock(&mut self, place: usize) {
        let now = self.queue.now();
        let Some(locker) = self.locking.lockers.get(place) else {
            return;
        };
        let (zone, at) = (locker.zone, locker.at.clone());
        match at {
            At::Rest if self.healing => {}
            At::Rest => {
                let node = self.nodes.get(self.first_in(zone));
                let stamp_ms = node.map_or(0, |node| node.clock.stamp_ms(now));
                let acquire = self.locking.wish(stamp_ms);
                let until_ns = now + PATIENCE_NS;
                self.is_at(place, At::Wants { acquire, until_ns });
                self.lock(place);
            }
            At::Wants { until_ns, .. } if now >= until_ns => self.rests(place),
            At::Wants { acquire, .. } => {
                self.ask_lock(place, Request::LeaseAcquire(acquire));
            }
            At::Has {
                good_until, lock, ..
            } if now >= good_until => {
                self.observer.unlocked(&lock, place);
                self.rests(place);
            }
            At::Has {
                lock,
                lease,
                gives_up_at,
                ..
            } if now >= gives_up_at => {
                // Some clients release the lock. Others just stop renewing it, so the next client
                // has to wait for the lease to expire.
                if self.locking.rng.chance(0.7) {
                    self.observer.unlocked(&lock, place);
                    let keyspace = KeyspaceId::DEFAULT;
                    self.ask_lock(place, Request::LeaseEnd { keyspace, lease });
                }
                self.rests(place);
            }
            At::Has { lease, .. } => {
                let keyspace = KeyspaceId::DEFAULT;
                self.ask_lock(place, Request::LeaseRenew { keyspace, lease });
            }
        }
    }

    fn is_at(&mut self, place: usize, at: At) {
        if let Some(locker) = self.locking.lockers.get_mut(place) {
            (locker.at, locker.awaited) = (at, None);
        }
    }

    fn rests(&mut self, place: usize) {
        self.is_at(place, At::Rest);
        let pause = self.locking.rng.between(100 * MS, 2 * SEC);
        self.queue.after(pause, Event::Lock { locker: place });
    }

    fn ask_lock(&mut self, place: usize, request: Request) {
        let now = self.queue.now();
        let drawn = self.locking.rng.index(16);
        let Some(locker) = self.locking.lockers.get_mut(place) else {
            return;
        };
        locker.sent += 1;
        let lower = u64::try_from(place).unwrap_or(0) << 24 | (locker.sent & 0xff_ffff);
        let (id, zone) = (LOCKING << 32 | lower, locker.zone);
        locker.awaited = Some((id, now, None));
        let node = self.some_in(zone, drawn);
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS, arrives);
        self.queue.after(TIMEOUT_NS + MS, Event::Silence { id });
    }

    /// Records which lock request `id` refers to, given the keyspace and zone that it was routed
    /// to. Returns `false` if the request is not from a lock client.
    pub(super) fn lock_goes_to(&mut self, id: u64, keyspace: &Keyspace, zone: usize) -> bool {
        let is_own = id >> 32 == LOCKING;
        let place = usize::try_from(id >> 24 & 0xff).unwrap_or(usize::MAX);
        let locker = self.locking.lockers.get_mut(place).filter(|_| is_own);
        if let Some(locker) = locker
            && let Some((awaited, _, lock)) = &mut locker.awaited
            && *awaited == id
        {
            let name = match &locker.at {
                At::Wants { acquire, .. } => acquire.name.clone(),
                At::Has { lease, .. } => lease.name.clone(),
                At::Rest => Bytes::new(),
            };
            // A forced promotion excludes the lock holders of the old home zone for an hour. If
            // that zone stays unaware of the promotion for longer, its leases exclude only each
            // other (`docs/internals/leases.md`).
            let lineage = self.observer.lineage();
            let is_split = lineage.era(keyspace.id) < self.locking.old_promotions;
            *lock = Some(Lock {
                keyspace: if is_split {
                    KeyspaceId(u32::MAX - keyspace.id.0)
                } else {
                    lineage.handover_origin(keyspace.id)
                },
                zone: (keyspace.policy.mode == Mode::Async).then_some(zone),
                name,
            });
        }
        is_own
    }

    /// Handles the result of a lock client's request; `None` means a timeout.
    pub(super) fn lock_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let now = self.queue.now();
        let place = usize::try_from(id >> 24 & 0xff).unwrap_or(usize::MAX);
        let locker = self.locking.lockers.get_mut(place);
        let awaited = locker.and_then(|locker| locker.awaited.take_if(|(own, ..)| *own == id));
        let Some((_, asked_at, lock)) = awaited else {
            return;
        };
        let pause = match (result, lock) {
            (Some(Ok(Response::LeaseHeld(holding))), Some(lock)) => {
                self.is_told_to_hold(place, lock, holding, now, asked_at)
            }
            (Some(Err(Error::LeaseLost)), _) => {
                if let Some(At::Has { lock, .. }) = self.at(place) {
                    self.observer.unlocked(&lock, place);
                    self.is_at(place, At::Rest);
                }
                SEC
            }
            _ => self.locking.rng.between(50 * MS, 300 * MS),
        };
        self.queue.after(pause, Event::Lock { locker: place });
    }

    fn at(&self, place: usize) -> Option<At> {
        let locker = self.locking.lockers.get(place);
        locker.map(|locker| locker.at.clone())
    }

    /// Handles a response that grants or renews a lock. Returns the delay until the client's next
    /// action.
    fn is_told_to_hold(
        &mut self,
        place: usize,
        lock: Lock,
        holding: Holding,
        now: u64,
        asked_at: u64,
    ) -> u64 {
        let ttl_ns = holding.ttl_ms * MS;
        let good = good_until(asked_at, ttl_ns);
        let (was_good, gives_up_at) = match self.at(place) {
            Some(At::Has {
                good_until,
                gives_up_at,
                ..
            }) => (good_until, gives_up_at),
            _ => (u64::MAX, now + self.locking.rng.between(200, 8_000) * MS),
        };
        if now >= good || now >= was_good {
            // The response arrived too late. On its next wake-up, the client treats the lock as
            // lost or requests it again.
            return MS;
        }
        let holder = Holder {
            client: place,
            token: holding.lease.token,
            good_until: good,
        };
        let held = self.observer.locked(now, &lock, holder);
        self.stats.locks += u64::from(was_good == u64::MAX);
        self.found_wrong = std::mem::replace(&mut self.found_wrong, Ok(())).and(held);
        self.is_at(
            place,
            At::Has {
                lock,
                lease: holding.lease,
                good_until: good,
                gives_up_at,
            },
        );
        ttl_ns / 3
    }
}
