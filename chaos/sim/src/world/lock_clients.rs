//! Simulated clients that compete for locks.
//!
//! A few clients in each zone acquire the same locks, renew them, and then release or abandon them.
//! Each client decides whether it still holds a lock by the same rule as the client library.
//! `checkers::locks` checks the results.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::OpId;
use meridian_core::api::lease::{LeaseAcquire, LeaseGrant, LeaseRef};
use meridian_core::api::request::{Request, Response, ShardRequest};
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use rand::Rng;
use rand::rngs::SmallRng;

use super::World;
use super::event::Event;
use super::request_ids::LOCKS;
use crate::checkers::{LockHolder, LockId};
use crate::keyspace_history::KeyspaceLineage;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// Fraction of seeds that have lock clients.
const LOCKS_SHARE: f64 = 0.5;

/// Number of lock clients in each zone.
const CLIENTS_PER_ZONE: usize = 3;

/// Number of distinct lock names. It is small, so that clients contend.
const NAMES: usize = 2;

/// The timeout of one request. `ACQUIRE_LIMIT_NS` limits how long a client tries to acquire a lock.
const TIMEOUT_NS: u64 = SEC;
const ACQUIRE_LIMIT_NS: u64 = 5 * SEC;

/// The state of a lock client.
#[derive(Clone, Debug)]
enum LockClientState {
    /// The client neither holds nor wants a lock.
    Idle,
    /// The client tries to acquire a lock until a deadline.
    Acquiring {
        acquire: LeaseAcquire,
        deadline_ns: u64,
    },
    /// The client holds a lock, which it releases or abandons at `release_at`.
    Holding {
        lock: LockId,
        lease: LeaseRef,
        valid_until: u64,
        release_at: u64,
    },
}

/// A client that repeatedly acquires and releases locks.
#[derive(Debug)]
struct LockClient {
    zone: usize,
    sent: u64,
    /// The TTL of its latest acquisition.
    ttl_ms: u64,
    state: LockClientState,
    /// The request in flight: its id, the time at which it was sent, and the lock that it refers to
    /// on the node that received it.
    pending: Option<(u64, u64, Option<LockId>)>,
}

/// All lock clients of a run.
#[derive(Debug)]
pub(super) struct LockClients {
    rng: SmallRng,
    clients: Vec<LockClient>,
    /// The number of mirror promotions (forced failovers) that happened at least an hour ago. A
    /// promotion protects the locks of the old home zone only for that long.
    old_promotions: usize,
}

impl LockClients {
    pub(super) fn new(zones: usize, streams: RngStreams) -> Self {
        let client = |index: usize| LockClient {
            zone: index / CLIENTS_PER_ZONE,
            sent: 0,
            ttl_ms: 0,
            state: LockClientState::Idle,
            pending: None,
        };
        let mut rng = streams.stream("locking", 0);
        let count = if rng.chance(LOCKS_SHARE) {
            zones * CLIENTS_PER_ZONE
        } else {
            0
        };
        Self {
            rng,
            clients: (0..count).map(client).collect(),
            old_promotions: 0,
        }
    }

    /// Returns whether any client is trying to acquire a lock.
    pub(super) fn is_any_acquiring(&self) -> bool {
        let is_acquiring =
            |client: &LockClient| matches!(client.state, LockClientState::Acquiring { .. });
        self.clients.iter().any(is_acquiring)
    }

    /// Records that the simulator advanced all clocks by an hour: every held lock has expired, and
    /// the response to any request in flight arrives too late.
    pub(super) fn on_hour_skipped(&mut self, now: u64, keyspaces: &KeyspaceLineage) {
        self.old_promotions = keyspaces.era(keyspaces.serving());
        for client in &mut self.clients {
            if let LockClientState::Holding { valid_until, .. } = &mut client.state {
                *valid_until = now;
            }
            if let Some((_, sent_at, _)) = &mut client.pending {
                *sent_at = BEFORE_SKIPPED_HOUR;
            }
        }
    }

    fn random_acquire(&mut self, stamp_ms: u64) -> LeaseAcquire {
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

/// A sentinel for the send time of a request that was in flight when the simulator advanced all
/// clocks by an hour. No request is really sent at time 0.
const BEFORE_SKIPPED_HOUR: u64 = 0;

/// Returns the time at which a client considers its lease lost: 90% of the TTL after it sent the
/// request.
const fn lease_deadline(sent_at: u64, ttl_ns: u64) -> u64 {
    if sent_at == BEFORE_SKIPPED_HOUR {
        return 0;
    }
    sent_at + ttl_ns / 10 * 9
}

impl World {
    /// Schedules the first operation of each lock client. Scripted fault-injection experiments
    /// define their own workload, so they have no lock clients.
    pub(super) fn schedule_lock_clients(&mut self) {
        if self.scenario.is_experiment() {
            return;
        }
        for client in 0..self.locks.clients.len() {
            let pause = self.locks.rng.between(SEC, 3 * SEC);
            self.queue.after(pause, Event::WakeLock { client });
        }
    }

    /// Performs the next action of lock client `index`: acquiring, renewing or releasing a lock.
    pub(super) fn wake_lock_client(&mut self, index: usize) {
        let now = self.queue.now();
        let Some(client) = self.locks.clients.get(index) else {
            return;
        };
        let (zone, state) = (client.zone, client.state.clone());
        match state {
            LockClientState::Idle if self.is_healing => {}
            LockClientState::Idle => {
                let node = self.nodes.get(self.nodes.first_in(zone));
                let stamp_ms = node.map_or(0, |node| node.clock.stamp_ms(now));
                let acquire = self.locks.random_acquire(stamp_ms);
                let deadline_ns = now + ACQUIRE_LIMIT_NS;
                self.set_lock_state(
                    index,
                    LockClientState::Acquiring {
                        acquire,
                        deadline_ns,
                    },
                );
                self.wake_lock_client(index);
            }
            LockClientState::Acquiring { deadline_ns, .. } if now >= deadline_ns => {
                self.idle_lock_client(index);
            }
            LockClientState::Acquiring { acquire, .. } => {
                self.send_lock_request(index, Request::Shard(ShardRequest::LeaseAcquire(acquire)));
            }
            LockClientState::Holding {
                valid_until, lock, ..
            } if now >= valid_until => {
                self.observer.record_unlock(&lock, index);
                self.idle_lock_client(index);
            }
            LockClientState::Holding {
                lock,
                lease,
                release_at,
                ..
            } if now >= release_at => {
                // Some clients release the lock. Others just stop renewing it, so the next client
                // has to wait for the lease to expire.
                if self.locks.rng.chance(0.7) {
                    self.observer.record_unlock(&lock, index);
                    let keyspace = KeyspaceId::DEFAULT;
                    self.send_lock_request(
                        index,
                        Request::Shard(ShardRequest::LeaseEnd { keyspace, lease }),
                    );
                }
                self.idle_lock_client(index);
            }
            LockClientState::Holding { lease, .. } => {
                let keyspace = KeyspaceId::DEFAULT;
                self.send_lock_request(
                    index,
                    Request::Shard(ShardRequest::LeaseRenew { keyspace, lease }),
                );
            }
        }
    }

    fn set_lock_state(&mut self, index: usize, state: LockClientState) {
        if let Some(client) = self.locks.clients.get_mut(index) {
            if let LockClientState::Acquiring { acquire, .. } = &state {
                client.ttl_ms = acquire.ttl_ms;
            }
            (client.state, client.pending) = (state, None);
        }
    }

    fn idle_lock_client(&mut self, index: usize) {
        self.set_lock_state(index, LockClientState::Idle);
        let pause = self.locks.rng.between(100 * MS, 2 * SEC);
        self.queue.after(pause, Event::WakeLock { client: index });
    }

    fn send_lock_request(&mut self, index: usize, request: Request) {
        let now = self.queue.now();
        let choice = self.locks.rng.index(16);
        let Some(client) = self.locks.clients.get_mut(index) else {
            return;
        };
        client.sent += 1;
        let lower = u64::try_from(index).unwrap_or(0) << 24 | (client.sent & 0xff_ffff);
        let (id, zone) = (LOCKS << 32 | lower, client.zone);
        client.pending = Some((id, now, None));
        let node = self.nodes.pick_in(zone, choice);
        let event = Event::Request {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS, event);
        self.queue.after(TIMEOUT_NS + MS, Event::Timeout { id });
    }

    /// Records the identity of the lock that the request with id `id` refers to, which depends on
    /// the keyspace and zone that it was routed to. Returns `false` if the request is not from a
    /// lock client.
    pub(super) fn record_lock_target(&mut self, id: u64, keyspace: &Keyspace, zone: usize) -> bool {
        let is_lock_request = id >> 32 == LOCKS;
        let index = (id >> 24 & 0xff).saturating_as::<usize>();
        let client = self
            .locks
            .clients
            .get_mut(index)
            .filter(|_| is_lock_request);
        if let Some(client) = client
            && let Some((pending, _, lock)) = &mut client.pending
            && *pending == id
        {
            let name = match &client.state {
                LockClientState::Acquiring { acquire, .. } => acquire.name.clone(),
                LockClientState::Holding { lease, .. } => lease.name.clone(),
                LockClientState::Idle => Bytes::new(),
            };
            // A forced promotion excludes the lock holders of the old home zone for an hour. If
            // that zone stays unaware of the promotion for longer, its leases exclude only each
            // other (`docs/internals/leases.md`).
            let keyspaces = self.observer.lineage();
            let is_split = keyspaces.era(keyspace.id) < self.locks.old_promotions;
            *lock = Some(LockId {
                keyspace: if is_split {
                    KeyspaceId(u32::MAX - keyspace.id.0)
                } else {
                    KeyspaceId::DEFAULT
                },
                zone: (keyspace.policy.mode == Mode::Async).then_some(zone),
                name,
            });
        }
        is_lock_request
    }

    /// Handles the result of a lock client's request; `None` means a timeout.
    pub(super) fn on_lock_result(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let now = self.queue.now();
        let index = (id >> 24 & 0xff).saturating_as::<usize>();
        let client = self.locks.clients.get_mut(index);
        let pending =
            client.and_then(|client| client.pending.take_if(|(pending_id, ..)| *pending_id == id));
        let Some((_, sent_at, lock)) = pending else {
            return;
        };
        if let Some(lock) = lock.as_ref().filter(|lock| !lock.name.is_empty()) {
            let ttl_ms = self
                .locks
                .clients
                .get(index)
                .map_or(0, |client| client.ttl_ms);
            let checked = self.check_lock_ends(lock, (sent_at, ttl_ms), result.as_ref());
            self.deferred_check = std::mem::replace(&mut self.deferred_check, Ok(())).and(checked);
        }

        let pause = match (result, lock) {
            (Some(Ok(Response::LeaseHeld(holding))), Some(lock)) => {
                self.on_lock_granted(index, lock, holding, now, sent_at)
            }
            (Some(Err(Error::LeaseLost)), _) => {
                if let Some(LockClientState::Holding { lock, .. }) = self.lock_state(index) {
                    self.observer.record_unlock(&lock, index);
                    self.set_lock_state(index, LockClientState::Idle);
                }
                SEC
            }
            _ => self.locks.rng.between(50 * MS, 300 * MS),
        };
        self.queue.after(pause, Event::WakeLock { client: index });
    }

    fn lock_state(&self, index: usize) -> Option<LockClientState> {
        let client = self.locks.clients.get(index);
        client.map(|client| client.state.clone())
    }

    /// Handles a response that grants or renews a lock. Returns the delay until the client's next
    /// action.
    fn on_lock_granted(
        &mut self,
        index: usize,
        lock: LockId,
        holding: LeaseGrant,
        now: u64,
        sent_at: u64,
    ) -> u64 {
        let ttl_ns = holding.ttl_ms * MS;
        let new_deadline = lease_deadline(sent_at, ttl_ns);
        let (old_deadline, release_at) = match self.lock_state(index) {
            Some(LockClientState::Holding {
                valid_until,
                release_at,
                ..
            }) => (valid_until, release_at),
            _ => (u64::MAX, now + self.locks.rng.between(200, 8_000) * MS),
        };
        if now >= new_deadline || now >= old_deadline {
            // The response arrived too late. On its next wake-up, the client treats the lock as
            // lost or requests it again.
            return MS;
        }
        let holder = LockHolder {
            client: index,
            token: holding.lease.token,
            good_until: new_deadline,
            is_renewal: old_deadline != u64::MAX,
        };
        let checked = self.observer.check_lock_grant(now, &lock, holder);
        self.stats.locks += u64::from(old_deadline == u64::MAX);
        self.deferred_check = std::mem::replace(&mut self.deferred_check, Ok(())).and(checked);
        self.set_lock_state(
            index,
            LockClientState::Holding {
                lock,
                lease: holding.lease,
                valid_until: new_deadline,
                release_at,
            },
        );
        ttl_ns / 3
    }
}
