//! Client configuration and the initial connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::calls::client::{Client, SharedClientState};
use crate::calls::topology_discovery::discover_initial;
use crate::connection::endpoints::Endpoints;
use crate::connection::node_address::TransportSettings;
use crate::connection::password_auth::LoginInterceptor;
use crate::node_admin::is_first_endpoint_alive;
use crate::retries::retry::bounded_timeout;
use crate::routing::link_pool::LinkPool;
use crate::routing::proxy_choice::choose_route;
use crate::routing::routes::RoutingTable;
use crate::values::constants::DEFAULT_KEYSPACE;
use crate::values::error::Error;

/// Maximum number of endpoints. It is limited because endpoints are contacted in parallel.
const ENDPOINTS_MAX: usize = 64;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// Configures and connects a [`Client`]. Create one with [`Client::builder`].
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    pub(crate) endpoints: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) stay_in_zone: bool,
    pub(crate) forward: bool,
    via_endpoint: bool,
    pub(crate) keyspace: String,
    pub(crate) timeout: Option<Duration>,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) login: Option<Credentials>,
}

/// A user name and password. The `Debug` output omits the password.
#[derive(Clone)]
pub(crate) struct Credentials(String, String);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            zone: None,
            stay_in_zone: false,
            forward: false,
            via_endpoint: false,
            keyspace: DEFAULT_KEYSPACE.to_owned(),
            timeout: None,
            ca: None,
            cert: None,
            login: None,
        }
    }
}

impl ClientBuilder {
    /// Sets the addresses (`HOST:PORT`) of one or more nodes. The client discovers the other nodes
    /// from them.
    ///
    /// An endpoint of the form `NODE=HOST:PORT` overrides the address that the cluster advertises
    /// for that node. Use it when nodes are behind NAT or published container ports.
    #[must_use]
    pub fn endpoints<S: Into<String>>(mut self, endpoints: impl IntoIterator<Item = S>) -> Self {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the client's zone, whose nodes receive its requests first. Other zones are still used
    /// for failover, unless you call [`stay_in_zone`](Self::stay_in_zone).
    ///
    /// The default is the zone of the nearest reachable endpoint. Among endpoints that are about
    /// equally near, the first in the list is chosen. A witness zone, which serves no keys, is not
    /// chosen while a zone with data exists.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// Disables failover to other zones, even when the client's zone is unavailable.
    #[must_use]
    pub fn stay_in_zone(mut self) -> Self {
        self.stay_in_zone = true;
        self
    }

    /// Lets a node that only mirrors a `snapshot` keyspace forward requests to the keyspace's home
    /// zone, instead of rejecting them with `NOT_HOME_ZONE` or `STALE`.
    ///
    /// It still serves the `eventual` and `bounded` reads that its snapshot meets.
    #[must_use]
    pub fn forward(mut self) -> Self {
        self.forward = true;
        self
    }

    /// Sends all calls through the endpoints, such as a load balancer, and never to the addresses that the nodes advertise.
    ///
    /// Without this option, the client does so once it has found those addresses unreachable. If a balancer spans zones,
    /// also set the [`zone`](Self::zone).
    #[must_use]
    pub fn via_endpoint(mut self) -> Self {
        self.via_endpoint = true;
        self
    }

    /// Sets the keyspace that the client's own methods operate on. The default is `default`.
    #[must_use]
    pub fn keyspace(mut self, keyspace: impl Into<String>) -> Self {
        self.keyspace = keyspace.into();
        self
    }

    /// Sets the deadline of each call, including its retries. `Duration::MAX` means no deadline.
    ///
    /// The default is 5 seconds, apart from the time for which a call of several requests waits for the user's rate limit.
    /// A timeout that is set includes that time.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(bounded_timeout(timeout));
        self
    }

    pub(crate) fn timeout_or_default(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Enables TLS and authenticates with the client certificate at this path.
    ///
    /// The private key must be in the same directory (`alice.key` for `alice.crt`). The CA
    /// certificate is read from `ca.crt` in that directory unless [`ca`](Self::ca) is set. Renewed
    /// files are loaded when the next connection is opened.
    #[must_use]
    pub fn cert(mut self, cert: impl Into<PathBuf>) -> Self {
        self.cert = Some(cert.into());
        self
    }

    /// Enables TLS and verifies nodes against the CA certificate at this path.
    ///
    /// Most calls also require authentication with [`cert`](Self::cert) or [`user`](Self::user).
    #[must_use]
    pub fn ca(mut self, ca: impl Into<PathBuf>) -> Self {
        self.ca = Some(ca.into());
        self
    }

    /// Authenticates every call with a user name and password.
    ///
    /// Nodes accept passwords only over TLS or from their own machine.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Credentials(name.into(), password.into()));
        self
    }

    fn build_transport(&self) -> Result<TransportSettings, Error> {
        let login = match &self.login {
            Some(Credentials(name, password)) => LoginInterceptor::new(name, password)?,
            None => LoginInterceptor::default(),
        };
        let transport = TransportSettings::new(self.ca.clone(), self.cert.clone())?;
        Ok(transport.with_login(login))
    }

    /// Returns whether the node process at the first endpoint is alive, even if it cannot serve
    /// requests.
    ///
    /// Use this as the liveness probe of a supervisor that restarts nodes.
    pub async fn is_alive(self) -> Result<bool, Error> {
        let links = LinkPool::new(self.build_transport()?);
        is_first_endpoint_alive(
            &Endpoints::new(&self.endpoints)?,
            &links,
            self.timeout_or_default(),
        )
        .await
    }

    /// Fetches the cluster topology from an endpoint and returns the client.
    ///
    /// If no endpoint responds, it retries until the timeout. An error that retrying cannot fix,
    /// such as a rejected certificate, is returned immediately. The client is bound to the cluster
    /// that responds and never sends a request to a node of another cluster.
    pub async fn connect(self) -> Result<Client, Error> {
        if self.endpoints.is_empty() || self.endpoints.len() > ENDPOINTS_MAX {
            return Err(Error::invalid(format!(
                "{} endpoints given: specify between 1 and {ENDPOINTS_MAX} node addresses as HOST:PORT",
                self.endpoints.len()
            )));
        }
        let (transport, endpoints) = (self.build_transport()?, Endpoints::new(&self.endpoints)?);
        let links =
            LinkPool::new(transport.with_proxies(endpoints.addresses(), self.via_endpoint)?);

        let selects_zone = self.zone.is_none();
        let topology =
            discover_initial(&endpoints, &links, self.timeout_or_default(), selects_zone).await?;
        let mut routes = RoutingTable::new(&topology, self.zone.as_deref(), |address| {
            links.get_or_create(address)
        })?;
        if !self.stay_in_zone {
            routes.route_to_nearest_zones(&topology, None);
        }
        links.retain(&routes);
        Box::pin(choose_route(
            &links.transport,
            &endpoints,
            &routes,
            &topology.node,
        ))
        .await;

        let keyspace = self.keyspace.clone();
        Ok(Client::from_parts(
            SharedClientState::new(self, endpoints, links, routes),
            &keyspace,
        ))
    }
}
