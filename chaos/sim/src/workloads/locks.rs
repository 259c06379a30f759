//! Simulated clients that compete for locks.
//!
//! A few clients in each zone acquire the same locks, renew them, and then release or abandon them.
//! Each client decides whether it still holds a lock by the same rule as the client library.
//! `checkers::locks` checks the results. In a steady run, the lock of a holder that has died must also end on time.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::OpId;
use meridian_core::api::lease::{LeaseAcquire, LeaseGrant, LeaseRef};
use meridian_core::api::request::{Request, Response, ShardRequest};
use meridian_core::catalog::Mode;
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use rand::Rng;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::checkers::{LockHolder, LockId};
use crate::cluster::client_events::{CallId, Outcome, Signal};
use crate::cluster::request_translation::Target;
use crate::keyspace_history::KeyspaceLineage;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};

/// Fraction of seeds that have lock clients.
const LOCKS_SHARE: f64 = 0.5;

/// Number of lock clients in each zone.
const CLIENTS_PER_ZONE: usize = 3;

/// Number of distinct lock names. It is small, so that clients contend.
const NAMES: usize = 2;

/// The timeout of one request. `ACQUIRE_LIMIT_NS` limits how long a client tries to acquire a lock.
const TIMEOUT_NS: u64 = SEC;
const ACQUIRE_LIMIT_NS: u64 = 5 * SEC;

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

impl LockExpiry {
    /// Records that an acquisition has found the lock held. Returns whether it has been overdue for too long.
    fn is_overdue_at(&mut self, sent_at: u64) -> bool {
        sent_at > self.ends_ns
            && sent_at > *self.held_since_ns.get_or_insert(sent_at) + LOCK_LATE_NS_MAX
    }
}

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

    /// The TTL of its latest acquisition.
    ttl_ms: u64,
    state: LockClientState,
    /// The request in flight: its id, the time at which it was sent, and the lock that it refers to
    /// on the node that received it.
    pending: Option<(CallId, u64, Option<LockId>)>,
}

/// All lock clients of a run.
#[derive(Debug)]
pub(super) struct LockClients {
    rng: SmallRng,
    clients: Vec<LockClient>,
    /// The number of mirror promotions (forced failovers) that happened at least an hour ago. A
    /// promotion protects the locks of the old home zone only for that long.
    old_promotions: usize,
    expiries: BTreeMap<LockId, LockExpiry>,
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

impl LockClients {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let client = |index: usize| LockClient {
            zone: index / CLIENTS_PER_ZONE,

            ttl_ms: 0,
            state: LockClientState::Idle,
            pending: None,
        };
        let mut rng = RngStreams::new(scenario.seed).stream("locking", 0);
        let count = if rng.chance(LOCKS_SHARE) && !scenario.is_experiment() {
            usize::from(scenario.topology.zones) * CLIENTS_PER_ZONE
        } else {
            0
        };
        Self {
            rng,
            clients: (0..count).map(client).collect(),
            old_promotions: 0,
            expiries: BTreeMap::new(),
        }
    }

    /// Records that the simulator advanced all clocks by an hour: every held lock has expired, and
    /// the response to any request in flight arrives too late.
    fn on_hour_skipped(&mut self, now: u64, keyspaces: &KeyspaceLineage) {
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

    /// Performs the next action of lock client `index`: acquiring, renewing or releasing a lock.
    fn wake_lock_client(&mut self, port: &mut Port<'_>, index: usize) {
        let now = port.now();
        let Some(client) = self.clients.get(index) else {
            return;
        };
        let (zone, state) = (client.zone, client.state.clone());
        match state {
            LockClientState::Idle if port.cluster.is_healing => {}
            LockClientState::Idle => {
                let acquire = self.random_acquire(port.stamp_ms(zone));
                let deadline_ns = now + ACQUIRE_LIMIT_NS;
                self.set_lock_state(
                    index,
                    LockClientState::Acquiring {
                        acquire,
                        deadline_ns,
                    },
                );
                self.wake_lock_client(port, index);
            }
            LockClientState::Acquiring { deadline_ns, .. } if now >= deadline_ns => {
                self.idle_lock_client(port, index);
            }
            LockClientState::Acquiring { acquire, .. } => {
                self.send_lock_request(
                    port,
                    index,
                    Request::Shard(ShardRequest::LeaseAcquire(acquire)),
                );
            }
            LockClientState::Holding {
                valid_until, lock, ..
            } if now >= valid_until => {
                port.cluster.observer.record_unlock(&lock, index);
                self.idle_lock_client(port, index);
            }
            LockClientState::Holding {
                lock,
                lease,
                release_at,
                ..
            } if now >= release_at => {
                // Some clients release the lock. Others just stop renewing it, so the next client
                // has to wait for the lease to expire.
                if self.rng.chance(0.7) {
                    port.cluster.observer.record_unlock(&lock, index);
                    let keyspace = KeyspaceId::DEFAULT;
                    self.send_lock_request(
                        port,
                        index,
                        Request::Shard(ShardRequest::LeaseEnd { keyspace, lease }),
                    );
                }
                self.idle_lock_client(port, index);
            }
            LockClientState::Holding { lease, .. } => {
                let keyspace = KeyspaceId::DEFAULT;
                self.send_lock_request(
                    port,
                    index,
                    Request::Shard(ShardRequest::LeaseRenew { keyspace, lease }),
                );
            }
        }
    }

    fn set_lock_state(&mut self, index: usize, state: LockClientState) {
        if let Some(client) = self.clients.get_mut(index) {
            if let LockClientState::Acquiring { acquire, .. } = &state {
                client.ttl_ms = acquire.ttl_ms;
            }
            (client.state, client.pending) = (state, None);
        }
    }

    fn idle_lock_client(&mut self, port: &mut Port<'_>, index: usize) {
        self.set_lock_state(index, LockClientState::Idle);
        let pause = self.rng.between(100 * MS, 2 * SEC);
        port.wake_after(pause, index);
    }

    fn send_lock_request(&mut self, port: &mut Port<'_>, index: usize, request: Request) {
        let choice = self.rng.index(16);
        if let Some(client) = self.clients.get_mut(index) {
            let node = port.cluster.nodes.pick_in(client.zone, choice);
            client.pending = Some((
                port.send(Call::new(index, node, request, TIMEOUT_NS)),
                port.now(),
                None,
            ));
        }
    }

    /// Records the identity of the lock that a request refers to, which depends on the keyspace and zone that it was routed to.
    fn record_lock_target(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) {
        if let Some(client) = self.clients.get_mut(id.client())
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
            let keyspaces = port.cluster.observer.lineage();
            let is_split = keyspaces.era(target.keyspace) < self.old_promotions;
            *lock = Some(LockId {
                keyspace: if is_split {
                    KeyspaceId(u32::MAX - target.keyspace.0)
                } else {
                    KeyspaceId::DEFAULT
                },
                zone: (target.mode == Mode::Async).then_some(target.zone),
                name,
            });
        }
    }

    /// Handles the result of a lock client's request; `None` means a timeout.
    fn on_lock_result(
        &mut self,
        port: &mut Port<'_>,
        id: CallId,
        result: Outcome,
    ) -> CheckerResult {
        let index = id.client();
        let client = self.clients.get_mut(index);
        let pending =
            client.and_then(|client| client.pending.take_if(|(pending_id, ..)| *pending_id == id));
        let Some((_, sent_at, lock)) = pending else {
            return Ok(());
        };
        if let Some(lock) = lock.as_ref().filter(|lock| !lock.name.is_empty()) {
            let ttl_ms = self.clients.get(index).map_or(0, |client| client.ttl_ms);
            self.check_lock_ends(port, lock, (sent_at, ttl_ms), result.as_ref())?;
        }

        let pause = match (result, lock) {
            (Some(Ok(Response::LeaseHeld(holding))), Some(lock)) => {
                self.on_lock_granted(port, index, lock, holding, sent_at)?
            }
            (Some(Err(Error::LeaseLost)), _) => {
                if let Some(LockClientState::Holding { lock, .. }) = self.lock_state(index) {
                    port.cluster.observer.record_unlock(&lock, index);
                    self.set_lock_state(index, LockClientState::Idle);
                }
                SEC
            }
            _ => self.rng.between(50 * MS, 300 * MS),
        };
        port.wake_after(pause, index);
        Ok(())
    }

    /// Checks the result of a request for `lock`, which may have started a TTL of `ttl_ms`. `None` is a timeout.
    fn check_lock_ends(
        &mut self,
        port: &mut Port<'_>,
        lock: &LockId,
        (sent_at, ttl_ms): (u64, u64),
        result: Option<&Result<Response, Error>>,
    ) -> CheckerResult {
        let now = port.now();
        let expiry = self.expiries.entry(lock.clone()).or_default();
        if result != Some(&Err(Error::LeaseHeld)) {
            (expiry.ends_ns, expiry.held_since_ns) = (expiry.ends_ns.max(now + ttl_ms * MS), None);
            return Ok(());
        }
        if !expiry.is_overdue_at(sent_at) || !port.cluster.scenario.is_steady {
            return Ok(());
        }

        let late_ms = (sent_at - expiry.ends_ns) / MS;
        let message =
            format!("without any fault, lock {lock:?} is still held {late_ms} ms after its TTL");
        Err(Violation::new("stability", now, message))
    }

    fn lock_state(&self, index: usize) -> Option<LockClientState> {
        let client = self.clients.get(index);
        client.map(|client| client.state.clone())
    }

    /// Handles a response that grants or renews a lock. Returns the delay until the client's next
    /// action.
    fn on_lock_granted(
        &mut self,
        port: &mut Port<'_>,
        index: usize,
        lock: LockId,
        holding: LeaseGrant,
        sent_at: u64,
    ) -> Result<u64, Box<Violation>> {
        let (now, ttl_ns) = (port.now(), holding.ttl_ms * MS);
        let new_deadline = lease_deadline(sent_at, ttl_ns);
        let (old_deadline, release_at) = match self.lock_state(index) {
            Some(LockClientState::Holding {
                valid_until,
                release_at,
                ..
            }) => (valid_until, release_at),
            _ => (u64::MAX, now + self.rng.between(200, 8_000) * MS),
        };
        if now >= new_deadline || now >= old_deadline {
            // The response arrived too late. On its next wake-up, the client treats the lock as
            // lost or requests it again.
            return Ok(MS);
        }
        let holder = LockHolder {
            client: index,
            token: holding.lease.token,
            good_until: new_deadline,
            is_renewal: old_deadline != u64::MAX,
        };
        port.cluster.observer.check_lock_grant(now, &lock, holder)?;
        port.cluster.stats.locks += u64::from(old_deadline == u64::MAX);

        self.set_lock_state(
            index,
            LockClientState::Holding {
                lock,
                lease: holding.lease,
                valid_until: new_deadline,
                release_at,
            },
        );
        Ok(ttl_ns / 3)
    }
}

impl Workload for LockClients {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, client: usize) -> CheckerResult {
        self.wake_lock_client(port, client);
        Ok(())
    }

    fn on_arrival(&mut self, port: &mut Port<'_>, id: CallId, target: &Target) -> bool {
        self.record_lock_target(port, id, target);
        true
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        self.on_lock_result(port, id, outcome)
    }

    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if signal == Signal::HourSkipped {
            self.on_hour_skipped(port.now(), port.cluster.observer.lineage());
        }
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let is_acquiring =
            |client: &LockClient| matches!(client.state, LockClientState::Acquiring { .. });
        self.clients
            .iter()
            .any(is_acquiring)
            .then(|| "a client is still waiting for a lock".to_owned())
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
