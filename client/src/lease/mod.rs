//! Leases: named locks with a TTL and an increasing fencing token.
//!
//! [`Client::lease`](crate::Client::lease) acquires a lease, waiting if requested. The returned
//! [`Lease`] renews itself in the background until it is ended, dropped or lost.
//!
//! A lease alone does not protect a resource: a holder can be paused for longer than the TTL and
//! then continue. The resource must check the fencing token and reject older tokens.
//!
//! Invariants:
//! * The client treats a lease as lost 90% of the TTL after it *sent* the last successful renewal,
//!   by its own monotonic clock. This is before the cluster grants the lease to another client,
//!   provided that clock rates differ by at most 10%.
//! * A lost lease never becomes valid again.

mod abandoned;
mod acquire;
mod acquire_schedule;
mod list;
mod shortcuts;
mod types;

use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use wire::kv_client::KvClient;

use crate::calls::client::Client;
use crate::connection::link::status_to_error;
use crate::reason;
use crate::retries::failed_attempts::FailedAttempts;
use crate::retries::retry::backoff;
use crate::routing::routes::RouteNode;
use crate::routing::sync_failover::SyncFailover;
use crate::values::error::Error;

pub use crate::values::lease_ref::LeaseRef;
pub use types::{LeaseHeld, LeaseOptions, LeaseShown};

type NodeClient = KvClient<crate::connection::password_auth::AuthenticatedChannel>;

/// A distributed lock with a TTL and a fencing token, renewed in the background.
///
/// [`Lease::end`] releases the lease immediately. Dropping it only stops the renewal, so it expires
/// after its TTL.
///
/// A process that was paused may have lost its lease without noticing. The protected resource must
/// therefore reject a [token](Lease::token) that is lower than the highest it has seen.
///
/// In an `async` keyspace, a lease excludes only clients of the same zone. Use a `sync` keyspace
/// for a lock across zones.
pub struct Lease {
    client: Client,
    reference: LeaseRef,
    /// The time until which the lease is valid, or `None` once it is lost.
    valid_until: watch::Receiver<Option<Instant>>,
    renewal_task: JoinHandle<()>,
}

impl Lease {
    fn start(client: Client, held: LeaseHeld) -> Self {
        let (validity_sender, valid_until) = watch::channel(Some(held.good_until()));
        let lease_ref = held.lease.clone();
        let renewal_task = tokio::spawn(renew_until_lost(client.clone(), held, validity_sender));
        Self {
            client,
            reference: lease_ref,
            valid_until,
            renewal_task,
        }
    }

    /// Returns the fencing token, which is greater than the token of every earlier holder.
    pub fn token(&self) -> u64 {
        self.reference.token
    }

    /// Returns the lease's name and fencing token. Pass the result as
    /// [`WriteOptions::lease`](crate::WriteOptions::lease) to write a key that is deleted when the
    /// lease ends.
    pub fn named(&self) -> LeaseRef {
        self.reference.clone()
    }

    /// Returns whether the lease must be treated as lost. A lost lease never becomes valid again.
    pub fn is_lost(&self) -> bool {
        self.valid_until
            .borrow()
            .is_none_or(|until| Instant::now() >= until)
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        let mut validity = self.valid_until.clone();
        loop {
            let Some(until) = *validity.borrow_and_update() else {
                return;
            };
            if Instant::now() >= until {
                return;
            }
            let changed = tokio::time::timeout_at(until.into(), validity.changed()).await;
            if matches!(changed, Ok(Err(_closed))) {
                tokio::time::sleep_until(until.into()).await;
                return;
            }
        }
    }

    /// Releases the lease, which deletes the keys attached to it. Releasing a lease that is already
    /// lost is not an error.
    pub async fn end(self) -> Result<(), Error> {
        self.renewal_task.abort();
        match self.client.lease_end(&self.reference).await {
            Err(error) if error.reason() == reason::LEASE_LOST => Ok(()),
            ended => ended,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal_task.abort();
    }
}

/// Renews the lease three times per TTL, and more often after a failure, until it is lost.
async fn renew_until_lost(
    client: Client,
    mut held: LeaseHeld,
    validity_sender: watch::Sender<Option<Instant>>,
) {
    let mut failures = 0;
    loop {
        let wait = match failures {
            0 => held.ttl / 3,
            failed => backoff(failed, rand::random()).min(held.ttl / 6),
        };
        tokio::time::sleep(wait).await;
        let until = held.good_until();
        if Instant::now() >= until {
            break;
        }
        let remaining = until.saturating_duration_since(Instant::now());
        let timeout = remaining.min(held.ttl / 3);
        match client
            .lease_renew_once(&held.lease, timeout, failures)
            .await
        {
            // A renewal whose response arrives after the lease's validity has ended does not make
            // the lease valid again.
            Ok(renewed) if Instant::now() < until => {
                failures = 0;
                held = renewed;
                validity_sender.send_replace(Some(held.good_until()));
            }
            Ok(_) => break,
            Err(error) if error.reason() == reason::LEASE_LOST => break,
            Err(_) => failures = failures.saturating_add(1),
        }
    }
    validity_sender.send_replace(None);
}

impl Client {
    /// Acquires a lease and renews it in the background until it is ended, dropped or lost.
    ///
    /// If another client holds the lease, the call waits for up to `options.wait` and then fails
    /// with `LEASE_HELD`.
    pub fn lease<N: Into<Bytes>>(
        &self,
        name: N,
        options: &LeaseOptions,
    ) -> impl Future<Output = Result<Lease, Error>> + Send + use<'_, N> {
        let acquired = self.lease_acquire(name, options);
        async move { Ok(Lease::start(self.clone(), acquired.await?)) }
    }

    /// Acquires a lease without renewing it. The caller must call [`Client::lease_renew`] before it
    /// expires.
    ///
    /// If another client holds the lease, the call waits for up to `options.wait` and then fails
    /// with `LEASE_HELD`.
    pub fn lease_acquire<N: Into<Bytes>>(
        &self,
        name: N,
        options: &LeaseOptions,
    ) -> impl Future<Output = Result<LeaseHeld, Error>> + Send + use<'_, N> {
        let (name, options) = (name.into(), options.clone());
        // Box the large retry loop, so that it does not enlarge every future that acquires a lease.
        async move { Box::pin(self.acquire_with_retries(name, &options)).await }
    }

    /// Renews a lease for its full TTL.
    pub async fn lease_renew(&self, lease: &LeaseRef) -> Result<LeaseHeld, Error> {
        let deadline = Instant::now() + self.inner().timeout;
        let mut failures = FailedAttempts::default();
        for attempts in 0.. {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.lease_renew_once(lease, remaining / 2, attempts).await {
                Ok(held) => return Ok(held),
                Err(error) if error.is_retryable() && Instant::now() < deadline => {
                    failures.record(&error);
                    tokio::time::sleep(backoff(attempts + 1, rand::random())).await;
                }
                Err(error) => return Err(failures.finish(error)),
            }
        }
        Err(Error::outcome_unknown("lease renewal timed out"))
    }

    async fn lease_renew_once(
        &self,
        lease: &LeaseRef,
        timeout: Duration,
        attempts: u32,
    ) -> Result<LeaseHeld, Error> {
        let sent_at = Instant::now();
        let message = |keyspace| wire::LeaseRenewRequest {
            keyspace,
            lease: Some(lease.to_wire()),
        };
        let call = |mut node: NodeClient, request| async move { node.lease_renew(request).await };
        let response = self
            .send_lease_request(&lease.name, message, (timeout, false), attempts, call)
            .await;
        let (held, _) = response.map_err(Error::without_effect)?;
        held_lease_from_wire(held, sent_at)
    }

    /// Releases a lease, which deletes the keys attached to it.
    pub async fn lease_end(&self, lease: &LeaseRef) -> Result<(), Error> {
        let deadline = Instant::now() + self.inner().timeout;
        let mut failures = FailedAttempts::default();
        for attempts in 0.. {
            let message = |keyspace| wire::LeaseEndRequest {
                keyspace,
                lease: Some(lease.to_wire()),
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let call = |mut node: NodeClient, request| async move { node.lease_end(request).await };
            let error = match self
                .send_lease_request(&lease.name, message, (remaining / 2, false), attempts, call)
                .await
            {
                Ok(_ended) => return Ok(()),
                // The lease is no longer held, either because an earlier attempt released it or
                // because something else ended it.
                Err(error)
                    if failures.is_outcome_unknown() && error.reason() == reason::LEASE_LOST =>
                {
                    return Ok(());
                }
                Err(error) => error,
            };
            if !error.is_retryable() || Instant::now() >= deadline {
                return Err(failures.finish(error));
            }
            failures.record(&error);
            tokio::time::sleep(backoff(attempts + 1, rand::random())).await;
        }
        Ok(())
    }

    /// Returns the fencing token, TTL and acquisition time of a lease, or `None` if no client holds
    /// it.
    pub async fn lease_show(&self, name: impl Into<Bytes>) -> Result<Option<LeaseShown>, Error> {
        let name = name.into();
        let deadline = Instant::now() + self.inner().timeout;
        let mut failures = FailedAttempts::default();
        for attempts in 0.. {
            let message = |keyspace| wire::LeaseGetRequest {
                keyspace,
                name: name.clone(),
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let call = |mut node: NodeClient, request| async move { node.lease_get(request).await };
            match self
                .send_lease_request(&name, message, (remaining / 2, false), attempts, call)
                .await
            {
                Ok((response, _)) => return Ok(lease_state_from_wire(response)),
                Err(error) if error.is_retryable() && Instant::now() < deadline => {
                    failures.record(&error.without_effect());
                    tokio::time::sleep(backoff(attempts + 1, rand::random())).await;
                }
                Err(error) => return Err(failures.finish(error.without_effect())),
            }
        }
        Ok(None)
    }

    /// Sends one request, which `request` builds from the keyspace name to use. Returns the response
    /// and its arrival time. `is_waiting` is set if the node may hold the request for its whole timeout.
    async fn send_lease_request<Q, A, F>(
        &self,
        name: &Bytes,
        request: impl FnOnce(String) -> Q,
        (timeout, is_waiting): (Duration, bool),
        attempts: u32,
        call: impl FnOnce(NodeClient, tonic::Request<Q>) -> F,
    ) -> Result<(A, Instant), Error>
    where
        F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
    {
        let timeout = timeout.max(Duration::from_millis(20));
        let (routes, keyspace) = (self.inner().routes(), self.keyspace_name());
        self.inner().check_route(&routes, keyspace)?;
        let scope = self.inner().sync_scope();
        let order = routes.candidates(keyspace, routes.shard(keyspace, name), &scope, 0);
        let Some(node) = choose_node(&order, routes.zone_for(keyspace), attempts) else {
            return Err(Error::no_node_in(routes.zone_for(keyspace)));
        };

        let failover = SyncFailover::at(node, &routes, keyspace, &scope);
        let is_failover = failover.is_some();
        let message =
            request(failover.map_or_else(|| keyspace.to_owned(), |failover| failover.keyspace));
        let mut request = crate::connection::link::with_forwarding(
            tonic::Request::new(message),
            self.inner().forward,
        );
        request.set_timeout(timeout);

        let client = KvClient::new(node.link.channel());
        let response = tokio::time::timeout(timeout, call(client, request)).await;
        let error = match response {
            Ok(Ok(response)) => return Ok((response.into_inner(), Instant::now())),
            Ok(Err(status)) => status_to_error(&node.addr, &status),
            Err(_elapsed) => Error::outcome_unknown(format!("request to {} timed out", node.addr)),
        };

        if !is_failover && Box::pin(self.inner().has_moved(keyspace, &node.zone, &error)).await {
            return Err(Error::unreachable(error.message()));
        }
        if error.has_no_response() {
            node.link.record_failure(&error, is_waiting);
            self.inner().refresh_soon();
        }
        Err(if is_failover {
            SyncFailover::explain(error, node)
        } else {
            error
        })
    }
}

/// Chooses the node for an attempt from `order`, which begins with the presumed leader. Later attempts
/// go to the other nodes round-robin.
///
/// Other zones take turns as soon as half of the local nodes have failed. A renewal has only three
/// attempts, and could otherwise spend them all on nodes that have lost power.
fn choose_node<'a>(order: &[&'a RouteNode], zone: &str, attempts: u32) -> Option<&'a RouteNode> {
    let local = order.iter().filter(|node| node.zone == zone);
    let failed = local.clone().filter(|node| node.link.is_suspect()).count();
    let is_zone_failing = 2 * failed >= local.count();

    let mut healthy: Vec<&RouteNode> = order.to_vec();
    healthy.retain(|node| !node.link.is_suspect() && (node.zone == zone || is_zone_failing));
    let candidates = if healthy.is_empty() { order } else { &healthy };
    let index = usize::try_from(attempts)
        .ok()?
        .checked_rem(candidates.len())?;
    candidates.get(index).copied()
}

fn held_lease_from_wire(
    response: wire::LeaseResponse,
    sent_at: Instant,
) -> Result<LeaseHeld, Error> {
    let lease = response.lease.ok_or_else(|| {
        Error::bad_response("invalid response from the node: the response to a lease request does not include the lease's name and \
            fencing token")
    })?;
    Ok(LeaseHeld {
        lease: LeaseRef {
            name: lease.name,
            token: lease.token,
        },
        ttl: Duration::from_millis(response.ttl_ms),
        asked_at: sent_at,
    })
}

fn lease_state_from_wire(response: wire::LeaseGetResponse) -> Option<LeaseShown> {
    let lease = response.lease?;
    Some(LeaseShown {
        lease: LeaseRef {
            name: lease.name,
            token: lease.token,
        },
        ttl: Duration::from_millis(response.ttl_ms),
        acquired_at_ms: response.acquired_at_ms,
    })
}
