//! The [`Client`] type, the state that its clones share, and the entry point for executing
//! operations.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::builder::ClientBuilder;
use crate::cache::own::Caches;
use crate::discover::discover;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::execute::{Execution, may_leave_zone};
use crate::identity::Identity;
use crate::ids::SessionToken;
use crate::link::{Link, Reply};
use crate::place::{Place, Wire};
use crate::results::ServedBy;
use crate::retry::{Budget, attempt_time};
use crate::routes::{Reach, Routes};
use crate::session::{Borne, Session};

/// Minimum interval between background refreshes of the topology.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// The state shared by all clones of a client.
pub(crate) struct Inner {
    endpoints: Endpoints,
    pub(crate) stay_in_zone: bool,
    pub(crate) forward: bool,
    pub(crate) timeout: Duration,
    pub(crate) budget: Budget,
    pub(crate) caches: Caches,
    routes: RwLock<Arc<Routes>>,
    links: Arc<Links>,
    refreshed: Mutex<Instant>,
    turn: AtomicUsize,
}

/// The client's links, one per address and node name. Links are reused when the topology changes.
pub(crate) struct Links {
    wire: Wire,
    known: Mutex<HashMap<Place, Arc<Link>>>,
}

impl Links {
    pub(crate) fn new(wire: Wire) -> Self {
        Self {
            wire,
            known: Mutex::default(),
        }
    }

    pub(crate) fn to(&self, place: &Place) -> Result<Arc<Link>, Error> {
        let mut links = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(place) {
            return Ok(Arc::clone(link));
        }
        // Share the connection that is already open to an endpoint at this address, so that a
        // short-lived client does not have to open a second one.
        let endpoint = links.get(&Place::anybody_at(&place.addr));
        let link = Arc::new(match endpoint.filter(|_| self.wire.is_plain()) {
            Some(endpoint) => endpoint.renamed(place),
            None => Link::new(place, &self.wire)?,
        });
        links.insert(place.clone(), Arc::clone(&link));
        Ok(link)
    }

    /// Restricts all links to the cluster that `server` belongs to.
    pub(crate) fn pin_cluster(&self, server: Identity) {
        self.wire.pin_cluster(server);
    }

    /// Drops the links to endpoints and to nodes that `routes` no longer lists.
    pub(crate) fn retain(&self, routes: &Routes) {
        let mut links = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        links.retain(|_, link| {
            routes
                .nodes
                .iter()
                .any(|node| Arc::ptr_eq(&node.link, link))
        });
    }
}

impl Inner {
    pub(crate) fn new(
        builder: ClientBuilder,
        endpoints: Endpoints,
        links: Links,
        routes: Routes,
    ) -> Self {
        Self {
            endpoints,
            stay_in_zone: builder.stay_in_zone,
            forward: builder.forward,
            timeout: builder.timeout,
            budget: Budget::new(),
            caches: Caches::default(),
            routes: RwLock::new(Arc::new(routes)),
            links: Arc::new(links),
            refreshed: Mutex::new(Instant::now()),
            turn: AtomicUsize::new(rand::random_range(0..1024)),
        }
    }

    /// Returns the current routes, and starts a background refresh if the client's zone has no
    /// nodes.
    ///
    /// A refresh is normally triggered by a failed connection, which cannot happen while there is
    /// no node to connect to.
    pub(crate) fn routes(self: &Arc<Self>) -> Arc<Routes> {
        let routes = self.known_routes();
        if !routes.has_home_nodes() {
            self.refresh_soon();
        }
        routes
    }

    fn known_routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Refreshes the topology in the background, unless a refresh started within
    /// `REFRESH_INTERVAL`.
    pub(crate) fn refresh_soon(self: &Arc<Self>) {
        // Accessors such as `Client::zone` may be called outside a runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        {
            let mut refreshed = self
                .refreshed
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if refreshed.elapsed() < REFRESH_INTERVAL {
                return;
            }
            *refreshed = Instant::now();
        }
        let inner = Arc::clone(self);
        runtime.spawn(async move {
            if let Err(error) = inner.refresh().await {
                tracing::debug!(%error, "failed to refresh the cluster topology");
            }
        });
    }

    /// Fetches the topology from the known nodes or the endpoints, and replaces the routes.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        let known = self.known_routes();
        let nodes = known.nodes.iter();
        let nodes: Vec<Place> = nodes
            .map(|node| Place::of(&node.name, &node.addr))
            .collect();
        let topology = discover(&self.endpoints, &nodes, &self.links, self.timeout).await?;
        // The client keeps its zone even if that zone was retired, because the zone may be rebuilt.
        let routes = Routes::with_home(&topology, &known.home, |place| self.links.to(place))?;
        self.links.retain(&routes);
        *self.routes.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(routes);
        Ok(())
    }

    /// Returns the zones to which an operation may be sent.
    pub(crate) fn reach(&self, operation: &Operation) -> Reach {
        if may_leave_zone(operation) {
            self.anywhere()
        } else {
            Reach::Home
        }
    }

    /// Returns `RoutingScope::AnyZone`, or `RoutingScope::Local` if the client was built with
    /// `stay_in_zone`.
    pub(crate) fn anywhere(&self) -> Reach {
        if self.stay_in_zone {
            Reach::Home
        } else {
            Reach::Anywhere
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
    inner: Arc<Inner>,
    keyspace: Arc<str>,
    session: Option<Session>,
}

impl Client {
    /// Returns a builder for a client. Call [`connect`](ClientBuilder::connect) on it to create the
    /// client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn from_parts(inner: Inner, keyspace: &str) -> Self {
        Self {
            inner: Arc::new(inner),
            keyspace: keyspace.into(),
            session: None,
        }
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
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

    /// Returns the session token to send: the request's own token if it has one, otherwise that of
    /// the client's session.
    pub(crate) fn bear(&self, own: &SessionToken) -> Borne {
        match &self.session {
            Some(session) if own.is_empty() => session.bear(),
            Some(_) | None => Borne::of(own.clone()),
        }
    }

    pub(crate) fn brought(&self, borne: &Borne, token: &SessionToken) {
        if let Some(session) = &self.session {
            session.brought(borne, token);
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.inner.timeout
    }

    /// Returns the name of the client's zone, whose nodes receive its requests first.
    pub fn zone(&self) -> String {
        self.inner.routes().home.clone()
    }

    /// Executes one operation given as a protobuf message, with routing and retries.
    ///
    /// This is a low-level interface for callers that keep many operations in flight. A write
    /// without an op id is assigned one. Failures are returned as `Err`, never as
    /// [`Outcome::Error`].
    pub async fn operate(&self, operation: Operation) -> Result<Outcome, Error> {
        let reach = self.inner.reach(&operation);
        let reply = self.execute(operation, reach).await?;
        Ok(reply.outcome)
    }

    pub(crate) async fn operate_named(
        &self,
        operation: Operation,
    ) -> Result<(Outcome, Arc<wire::ServedBy>), Error> {
        let reach = self.inner.reach(&operation);
        let reply = self.execute(operation, reach).await?;
        Ok((reply.outcome, reply.via))
    }

    pub(crate) async fn execute(&self, operation: Operation, reach: Reach) -> Result<Reply, Error> {
        let written = self.inner.caches.written_by(&operation);
        let reply = Execution::new(&self.inner, &self.keyspace, operation, reach)
            .run()
            .await;
        self.inner.caches.forget(&self.keyspace, &written);
        reply
    }

    /// Fetches one page of a scan, from `zone` if given. `served_by` is always set in the response.
    pub(crate) async fn scan_page(
        &self,
        scan: wire::Scan,
        zone: Option<&str>,
    ) -> Result<wire::ScanResponse, Error> {
        let operation = Operation::Scan(scan);
        let reach = match zone {
            Some(zone) => Reach::Zone(zone.to_owned()),
            None => self.inner.reach(&operation),
        };
        let reply = self.execute(operation, reach).await?;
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
            | Outcome::Error(_) => Err(wrong_kind()),
        }
    }

    /// Returns the cluster time that nodes use for op ids, in milliseconds since the Unix epoch.
    ///
    /// The time comes from the first node of the client's zone that responds.
    pub async fn time_ms(&self) -> Result<u64, Error> {
        let until = Instant::now() + self.inner.timeout;
        let routes = self.inner.routes();
        let nodes = routes.order(&self.keyspace, None, &Reach::Home, self.inner.next_turn());
        let mut last = Error::no_node_in(&routes.home);
        for node in nodes {
            let left = until.saturating_duration_since(Instant::now());
            match node
                .link
                .stamp_ms(Instant::now() + attempt_time(left))
                .await
            {
                Ok(stamp_ms) => return Ok(stamp_ms),
                Err(error) => last = error.without_effect(),
            }
        }
        Err(last)
    }

    /// Returns the node that the client would currently try first for a request that needs no
    /// leader. It does not contact the node.
    pub fn nearest(&self) -> Option<ServedBy> {
        let routes = self.inner.routes();
        let node = routes.first(&self.keyspace, None, &Reach::Anywhere, 0)?;
        Some(ServedBy {
            zone: node.zone.clone(),
            node: node.name.clone(),
        })
    }
}

pub(crate) fn wrong_kind() -> Error {
    Error::bad_answer(
        "invalid response from the node: the result type does not match the operation that was sent",
    )
}
