//! How a client is described and connected.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::DEFAULT_KEYSPACE;
use crate::admin::first_lives;
use crate::client::{Client, Inner, Links};
use crate::discover::first_contact;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::login::Login;
use crate::place::Wire;
use crate::routes::Routes;

/// Endpoints are asked in parallel, so their number is bounded.
const ENDPOINTS_MAX: usize = 64;

/// Describes a [`Client`]: where its cluster is, which zone it is in, how long calls may take.
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    pub(crate) endpoints: Vec<String>,
    pub(crate) zone: Option<String>,
    pub(crate) stay_in_zone: bool,
    pub(crate) forward: bool,
    pub(crate) keyspace: String,
    pub(crate) timeout: Duration,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) login: Option<Named>,
}

/// A name with its password, which no message shows.
#[derive(Clone)]
pub(crate) struct Named(String, String);

impl fmt::Debug for Named {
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
            keyspace: DEFAULT_KEYSPACE.to_owned(),
            timeout: Duration::from_secs(5),
            ca: None,
            cert: None,
            login: None,
        }
    }
}

impl ClientBuilder {
    /// Addresses HOST:PORT of some nodes of the cluster; the others are learned from them. `NODE=HOST:PORT` says where a node is
    /// reached from here, if that is not where the cluster says.
    #[must_use]
    pub fn endpoints<S: Into<String>>(mut self, endpoints: impl IntoIterator<Item = S>) -> Self {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// The zone whose nodes are asked first. Without one, the zone of the nearest endpoint that is up; of several that are about as
    /// near, the one that is given first. A witness is never chosen.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// Never asks another zone, even when the wanted one does not answer.
    #[must_use]
    pub fn stay_in_zone(mut self) -> Self {
        self.stay_in_zone = true;
        self
    }

    /// Lets a node whose zone only mirrors a keyspace forward what is for the home zone, reads too. Without it such a node
    /// answers reads of the level `eventual` and `bounded` itself, and refuses the rest with `NOT_HOME_ZONE`.
    #[must_use]
    pub fn forward(mut self) -> Self {
        self.forward = true;
        self
    }

    /// The keyspace, `default` without one.
    #[must_use]
    pub fn keyspace(mut self, keyspace: impl Into<String>) -> Self {
        self.keyspace = keyspace.into();
        self
    }

    /// Deadline of every call, retries included. 5 s without one.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Speaks TLS, and shows this certificate. Its key lies beside it (`alice.crt`, `alice.key`), and so does the CA's certificate,
    /// `ca.crt`, unless [`ca`](Self::ca) says where. New files are taken with the next connection.
    #[must_use]
    pub fn cert(mut self, cert: impl Into<PathBuf>) -> Self {
        self.cert = Some(cert.into());
        self
    }

    /// Speaks TLS with nodes whose certificates this CA has made. Without [`cert`](Self::cert) of one's own, little is allowed.
    #[must_use]
    pub fn ca(mut self, ca: impl Into<PathBuf>) -> Self {
        self.ca = Some(ca.into());
        self
    }

    /// Makes every call in the name of this user, who has to have a password. Nodes take it by TLS, or on their own machine.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Named(name.into(), password.into()));
        self
    }

    fn wire(&self) -> Result<Wire, Error> {
        let login = match &self.login {
            Some(Named(name, password)) => Login::new(name, password)?,
            None => Login::default(),
        };
        let wire = Wire::new(self.ca.clone(), self.cert.clone())?;
        Ok(wire.in_name_of(login))
    }

    /// Whether the process behind the first endpoint lives, whatever it can serve: what a supervisor goes by, which restarts what
    /// does not.
    pub async fn is_alive(self) -> Result<bool, Error> {
        let links = Links::new(self.wire()?);
        first_lives(&Endpoints::new(&self.endpoints)?, &links, self.timeout).await
    }

    /// Makes the client: learns the topology from an endpoint. Until the deadline it waits for one that answers; what waiting cannot mend, as a
    /// certificate that is refused, is told at once. The client stays with the cluster that responds: it sends no request to a node of another one.
    pub async fn connect(self) -> Result<Client, Error> {
        if self.endpoints.is_empty() || self.endpoints.len() > ENDPOINTS_MAX {
            return Err(Error::invalid(format!(
                "{} endpoints given: specify between 1 and {ENDPOINTS_MAX} node addresses as HOST:PORT",
                self.endpoints.len()
            )));
        }
        let links = Links::new(self.wire()?);
        let endpoints = Endpoints::new(&self.endpoints)?;
        let finds_zone = self.zone.is_none();
        let topology = first_contact(&endpoints, (&links, self.timeout), finds_zone).await?;
        let routes = Routes::new(&topology, self.zone.as_deref(), |place| links.to(place))?;
        links.retain(&routes);
        let keyspace = self.keyspace.clone();
        Ok(Client::from_parts(
            Inner::new(self, endpoints, (links, routes)),
            &keyspace,
        ))
    }
}
