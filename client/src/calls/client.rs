//! The [`Client`] type, the state that its clones share, and the entry point for executing
//! operations.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::cache_state::registry::CacheRegistry;
use crate::calls::builder::ClientBuilder;
use crate::calls::retry_loop::{RetryLoop, can_fail_over};
use crate::calls::topology_discovery::discover;
use crate::connection::endpoints::Endpoints;
use crate::connection::link::OperationReply;
use crate::connection::node_address::NodeAddress;
use crate::connection::proxy_endpoints::Route;
use crate::retries::rate_limit_wait::{RATE_LIMIT_WAIT_MAX, RateLimitWait};
use crate::retries::retry::{RetryBudget, attempt_timeout};
use crate::routing::link_pool::LinkPool;
use crate::routing::own_writes::OwnWrites;
use crate::routing::proxy_choice::choose_route;
use crate::routing::routes::{RoutingScope, RoutingTable};
use crate::values::error::Error;
use crate::values::results::ServedBy;
use crate::values::session::{RequestTokens, Session};
use crate::values::tokens_and_op_ids::SessionToken;

/// Minimum interval between background refreshes of the topology.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum age of the topology at which a wrong leader hint refreshes it. Such a request has only taken
/// one more hop.
const WRONG_HINT_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The state shared by all clones of a client.
pub(crate) struct SharedClientState {
    endpoints: Endpoints,
    pub(crate) stay_in_zone: bool,
    pub(crate) forward: bool,
    pub(crate) timeout: Duration,
    /// Whether the application has set the timeout, which then includes the wait for a rate limit.
    pub(crate) is_timeout_explicit: bool,
    pub(crate) budget: RetryBudget,
    pub(crate) caches: CacheRegistry,
    pub(crate) own_writes: OwnWrites,
    routes: RwLock<Arc<RoutingTable>>,
    links: Arc<LinkPool>,
    last_refresh: Mutex<Instant>,
    rotation: AtomicUsize,
}

impl SharedClientState {
    pub(crate) fn new(
        builder: ClientBuilder,
        endpoints: Endpoints,
        links: LinkPool,
        routes: RoutingTable,
    ) -> Self {
        Self {
            endpoints,
            stay_in_zone: builder.stay_in_zone,
            forward: builder.forward,
            timeout: builder.timeout_or_default(),
            is_timeout_explicit: builder.timeout.is_some(),
            budget: RetryBudget::new(),
            caches: CacheRegistry::default(),
            own_writes: OwnWrites::default(),
            routes: RwLock::new(Arc::new(routes)),
            links: Arc::new(links),
            last_refresh: Mutex::new(Instant::now()),
            rotation: AtomicUsize::new(rand::random_range(0..1024)),
        }
    }

    /// Returns the current routing table, and starts a background refresh of it if the client's
    /// zone has no nodes.
    ///
    /// A refresh is normally triggered by a failed connection, which cannot happen while there is
    /// no node to connect to.
    pub(crate) fn routes(self: &Arc<Self>) -> Arc<RoutingTable> {
        let routes = self.cached_routes();
        if !routes.has_local_nodes() {
            self.refresh_soon();
        }
        routes
    }

    fn cached_routes(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.routes.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns how long a request may wait for the user's rate limit.
    pub(crate) const fn rate_limit_wait_max(&self) -> Duration {
        if self.is_timeout_explicit {
            self.timeout
        } else {
            RATE_LIMIT_WAIT_MAX
        }
    }

    pub(crate) fn next_rotation(&self) -> usize {
        self.rotation.fetch_add(1, Ordering::Relaxed)
    }

    /// Refreshes the topology in the background, unless a refresh started within
    /// `REFRESH_INTERVAL`.
    pub(crate) fn refresh_soon(self: &Arc<Self>) {
        self.refresh_if_older(REFRESH_INTERVAL);
    }

    /// Refreshes the topology in the background after a request went to the wrong leader. After a split,
    /// the hints cannot become right without the new shard count.
    pub(crate) fn refresh_after_wrong_hint(self: &Arc<Self>) {
        self.refresh_if_older(WRONG_HINT_REFRESH_INTERVAL);
    }

    fn refresh_if_older(self: &Arc<Self>, interval: Duration) {
        // Accessors such as `Client::zone` may be called outside a runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        {
            let mut last_refresh = self
                .last_refresh
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if last_refresh.elapsed() < interval {
                return;
            }
            *last_refresh = Instant::now();
        }
        let inner = Arc::clone(self);
        runtime.spawn(async move {
            if let Err(error) = inner.refresh().await {
                tracing::debug!(%error, "failed to refresh the cluster topology");
            }
        });
    }

    /// Fetches the cluster topology from the known nodes or the configured endpoints, and rebuilds
    /// the routing table from it.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        let current = self.cached_routes();
        let nodes = current.nodes.iter();
        let nodes: Vec<NodeAddress> = nodes
            .map(|node| NodeAddress::named(&node.name, &node.addr))
            .collect();
        let topology = discover(&self.endpoints, &nodes, &self.links, self.timeout).await;
        if topology.is_err() && self.is_proxied() {
            // The endpoints are down, but the nodes may be reachable by now.
            Box::pin(choose_route(
                &self.links.transport,
                &self.endpoints,
                &current,
                "",
            ))
            .await;
        }
        let topology = topology?;

        // The client keeps its zone even if that zone was retired, because the zone may be rebuilt.
        let mut routes =
            RoutingTable::with_local_zone(&topology, &current.local_zone, |address| {
                self.links.get_or_create(address)
            })?;
        if !self.stay_in_zone {
            routes.route_to_nearest_zones(&topology, Some(&current));
        }
        self.links.retain(&routes);
        let routes = Arc::new(routes);
        *self.routes.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&routes);

        Box::pin(choose_route(
            &self.links.transport,
            &self.endpoints,
            &routes,
            &topology.node,
        ))
        .await;
        Ok(())
    }

    pub(crate) fn is_proxied(&self) -> bool {
        self.links.transport.proxies.route() == Route::Proxied
    }

    /// Fails if a request for `keyspace` would pass through an endpoint, which may be in a zone that it excludes.
    pub(crate) fn check_route(&self, routes: &RoutingTable, keyspace: &str) -> Result<(), Error> {
        if self.is_proxied() && routes.has_strict_zones(keyspace) {
            return Err(Error::invalid(format!(
                "keyspace {keyspace} has strict zones, so no endpoint may proxy its requests; make its nodes reachable, or map them \
                 with NODE=HOST:PORT"
            )));
        }
        Ok(())
    }

    /// Returns whether `keyspace` has another local zone than `zone`, which has rejected a request with `error`. The
    /// keyspace may have been created or moved since the last refresh.
    pub(crate) async fn has_moved(
        self: &Arc<Self>,
        keyspace: &str,
        zone: &str,
        error: &Error,
    ) -> bool {
        if self.stay_in_zone || error.reason() != crate::reason::INVALID_ARGUMENT {
            return false;
        }
        if let Err(error) = self.refresh().await {
            tracing::debug!(%error, "failed to refresh the cluster topology");
        }
        self.routes().zone_for(keyspace) != zone
    }

    /// Returns the zones to which an operation may be sent.
    pub(crate) fn scope_for(&self, operation: &Operation) -> RoutingScope {
        if can_fail_over(operation) {
            self.widest_scope()
        } else {
            self.sync_scope()
        }
    }

    /// Returns the zones for a request that can fail over only in a `sync` keyspace.
    pub(crate) const fn sync_scope(&self) -> RoutingScope {
        if self.stay_in_zone {
            RoutingScope::Local
        } else {
            RoutingScope::AnyZoneIfSync
        }
    }

    /// Returns the zones to which an operation that can fail over may be sent: any zone, or only
    /// the client's zone if the client was built with `stay_in_zone`.
    pub(crate) fn widest_scope(&self) -> RoutingScope {
        if self.stay_in_zone {
            RoutingScope::Local
        } else {
            RoutingScope::AnyZone
        }
    }
}

/// A connection to a Meridian cluster. Create one per process: clones are cheap and share its
/// connections.
///
/// Most programs call [`Client::open`] and use the returned [`Keyspace`](crate::Keyspace). The
/// methods of `Client` take an additional options argument for conditions, consistency levels, op
/// ids and limits. They operate on the keyspace set in the builder or with [`Client::keyspace`], or
/// on `default`.
#[derive(Clone)]
pub struct Client {
    inner: Arc<SharedClientState>,
    keyspace: Arc<str>,
    session: Option<Session>,
    /// Set if requests wait for the user's rate limit.
    rate_limit_wait: Option<RateLimitWait>,
}

impl Client {
    /// Returns a builder for a client. Call [`connect`](ClientBuilder::connect) on it to create the
    /// client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn from_parts(inner: SharedClientState, keyspace: &str) -> Self {
        Self {
            inner: Arc::new(inner),
            keyspace: keyspace.into(),
            session: None,
            rate_limit_wait: None,
        }
    }

    pub(crate) fn inner(&self) -> &Arc<SharedClientState> {
        &self.inner
    }

    pub(crate) fn keyspace_name(&self) -> &str {
        &self.keyspace
    }

    /// Returns a client that shares this client's connections and operates on the keyspace `name`.
    ///
    /// The new client has no session, because a session belongs to one keyspace.
    pub fn keyspace(&self, name: &str) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            keyspace: name.into(),
            session: None,
            rate_limit_wait: self.rate_limit_wait.clone(),
        }
    }

    /// Returns a client whose single-key reads and writes belong to `session`.
    ///
    /// The session's guarantee applies to reads at
    /// [`ReadLevel::Session`](crate::ReadLevel::Session). For reads that specify no level, it
    /// applies in addition to the keyspace's default level.
    pub fn in_session(&self, session: &Session) -> Self {
        Self {
            session: Some(session.clone()),
            ..self.clone()
        }
    }

    /// Returns a client whose requests wait for their turn under the user's rate limit, instead of failing with
    /// `RATE_LIMITED`. The wait counts toward the timeout only if the builder has set one.
    ///
    /// Calls that make several requests, such as scans, batches and transactions, always wait.
    #[must_use]
    pub fn waiting_for_rate_limit(&self) -> Self {
        let wait = match &self.rate_limit_wait {
            Some(counted @ RateLimitWait::Counted(_)) => counted.clone(),
            Some(_) | None if self.inner.is_timeout_explicit => RateLimitWait::Counted(None),
            Some(_) | None => RateLimitWait::Uncounted(Arc::default()),
        };
        Self {
            rate_limit_wait: Some(wait),
            ..self.clone()
        }
    }

    /// Like [`Client::waiting_for_rate_limit`], but no request waits beyond `deadline`, and the wait extends no time limit.
    #[must_use]
    pub fn waiting_for_rate_limit_until(&self, deadline: Instant) -> Self {
        Self {
            rate_limit_wait: Some(RateLimitWait::Counted(Some(deadline))),
            ..self.clone()
        }
    }

    /// Returns how long the requests of this client and its clones have waited for the rate limit.
    pub(crate) fn rate_limit_waited(&self) -> Duration {
        self.rate_limit_wait
            .as_ref()
            .map_or(Duration::ZERO, RateLimitWait::total)
    }

    /// Returns the session token to send: the request's own token if it has one, otherwise that of
    /// the client's session.
    pub(crate) fn request_tokens(&self, request_token: &SessionToken) -> RequestTokens {
        match &self.session {
            Some(session) if request_token.is_empty() => session.request_tokens(),
            Some(_) | None => RequestTokens::from_token(request_token.clone()),
        }
    }

    pub(crate) fn update_session(&self, tokens: &RequestTokens, token: &SessionToken) {
        if let Some(session) = &self.session {
            session.record_response(tokens, token);
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.inner.timeout
    }

    /// Returns the name of the client's zone, whose nodes receive its requests first.
    pub fn zone(&self) -> String {
        self.inner.routes().local_zone.clone()
    }

    /// Returns whether the client currently sends its calls [through its endpoints](ClientBuilder::via_endpoint).
    pub fn is_via_endpoint(&self) -> bool {
        self.inner.is_proxied()
    }

    /// Executes one operation given as a protobuf message, with routing and retries.
    ///
    /// This is a low-level interface for callers that keep many operations in flight. A write
    /// without an op id is assigned one. Failures are returned as `Err`, never as
    /// [`Outcome::Error`].
    pub async fn operate(&self, operation: Operation) -> Result<Outcome, Error> {
        let scope = self.inner.scope_for(&operation);
        let reply = self.execute(operation, scope).await?;
        Ok(reply.outcome)
    }

    pub(crate) async fn operate_with_node(
        &self,
        operation: Operation,
    ) -> Result<(Outcome, Arc<wire::ServedBy>), Error> {
        let scope = self.inner.scope_for(&operation);
        let reply = self.execute(operation, scope).await?;
        Ok((reply.outcome, reply.via))
    }

    pub(crate) async fn execute(
        &self,
        operation: Operation,
        scope: RoutingScope,
    ) -> Result<OperationReply, Error> {
        let written_keys = self.inner.caches.written_keys(&operation);
        let reply = RetryLoop::new(&self.inner, &self.keyspace, operation, scope)
            .run(self.rate_limit_wait.as_ref())
            .await;
        self.inner.caches.evict(&self.keyspace, &written_keys);
        reply
    }

    /// Fetches one page of a scan, from `zone` if given. `served_by` is always set in the response.
    pub(crate) async fn scan_page(
        &self,
        operation: Operation,
        zone: Option<&str>,
    ) -> Result<wire::ScanResponse, Error> {
        let scope = match zone {
            Some(zone) => RoutingScope::Zone(zone.to_owned()),
            None => self.inner.scope_for(&operation),
        };
        let reply = self.execute(operation, scope).await?;
        match reply.outcome {
            Outcome::Scan(mut page) => {
                page.served_by
                    .get_or_insert_with(|| reply.via.as_ref().clone());
                Ok(page)
            }
            Outcome::Get(_)
            | Outcome::Write(_)
            | Outcome::Transact(_)
            | Outcome::Validate(_)
            | Outcome::Error(_) => Err(wrong_result_type()),
        }
    }

    /// Returns the cluster's current time, in milliseconds since the Unix epoch. It is the
    /// timestamp to use in an op id.
    ///
    /// The time comes from the first node that responds. Other zones are asked only for a `sync`
    /// keyspace.
    pub async fn time_ms(&self) -> Result<u64, Error> {
        self.time_ms_in(&self.inner.sync_scope()).await
    }

    pub(crate) async fn time_ms_in(&self, scope: &RoutingScope) -> Result<u64, Error> {
        let deadline = Instant::now() + self.inner.timeout;
        let routes = self.inner.routes();
        let nodes = routes.candidates(&self.keyspace, None, scope, self.inner.next_rotation());
        let mut last_error = Error::no_node_in(routes.zone_for(&self.keyspace));
        for node in nodes {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match node
                .link
                .stamp_ms(Instant::now() + attempt_timeout(remaining))
                .await
            {
                Ok(stamp_ms) => return Ok(stamp_ms),
                Err(error) => last_error = error.without_effect(),
            }
        }
        Err(last_error)
    }

    /// Returns the node that the client would currently try first for a request that needs no
    /// leader. It does not contact the node.
    pub fn nearest(&self) -> Option<ServedBy> {
        let routes = self.inner.routes();
        let node = routes.first_candidate(&self.keyspace, None, &RoutingScope::AnyZone, 0)?;
        Some(ServedBy {
            zone: node.zone.clone(),
            node: node.name.clone(),
        })
    }
}

pub(crate) fn wrong_result_type() -> Error {
    Error::bad_response(
        "invalid response from the node: the result type does not match the operation that was sent",
    )
}
