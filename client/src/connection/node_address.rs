//! Node addresses and the transport settings for connecting to them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_tls::{CertFiles, CertReloader, Dialer as TlsDialer};
use tonic::transport::Endpoint;

use crate::connection::password_auth::{AuthenticatedChannel, LoginInterceptor};
use crate::connection::proxy_endpoints::{DialSettings, ProxyEndpoints};
use crate::connection::server_identity::ServerIdentity;
use crate::connection::verified_channel::{Dialer, PinnedCluster, VerifiedChannel};
use crate::values::error::Error;

pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// h2 closes a connection whose unread small frames exceed a budget of half this window, at 256 bytes each. This leaves room
/// for a whole stream window of them, so that a slow consumer of a watch gets backpressure instead.
const CONNECTION_WINDOW_BYTES: u32 = 512 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// An address, with the name of the node expected there if it is known.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NodeAddress {
    pub(crate) addr: String,
    pub(crate) node: Option<String>,
}

impl NodeAddress {
    pub(crate) fn unnamed(addr: &str) -> Self {
        Self {
            addr: addr.to_owned(),
            node: None,
        }
    }

    pub(crate) fn named(node: &str, addr: &str) -> Self {
        Self {
            addr: addr.to_owned(),
            node: Some(node.to_owned()),
        }
    }
}

/// The connection settings of a client: its TLS files, its credentials, and the identity of the
/// cluster that its connections must reach.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransportSettings {
    cert_reloader: Option<Arc<CertReloader>>,
    login: LoginInterceptor,
    cluster: PinnedCluster,
    pub(crate) proxies: Arc<ProxyEndpoints>,
}

impl TransportSettings {
    /// Loads the TLS files. If neither path is given, connections use plain text.
    pub(crate) fn new(ca: Option<PathBuf>, cert: Option<PathBuf>) -> Result<Self, Error> {
        let files = match (ca, cert) {
            (None, None) => return Ok(Self::default()),
            (Some(ca), cert) => CertFiles { ca, cert },
            (None, Some(cert)) => CertFiles::from_cert(cert),
        };
        let reloader =
            CertReloader::open(files).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self {
            cert_reloader: Some(Arc::new(reloader)),
            ..Self::default()
        })
    }

    /// Adds a user's credentials to all calls.
    pub(crate) fn with_login(self, login: LoginInterceptor) -> Self {
        Self { login, ..self }
    }

    /// Sets the endpoints that can proxy calls. With `is_required`, they proxy all of them.
    pub(crate) fn with_proxies(
        self,
        endpoints: &[NodeAddress],
        is_required: bool,
    ) -> Result<Self, Error> {
        let endpoints = endpoints.iter().map(|address| self.dial_settings(address));
        let proxies = Arc::new(ProxyEndpoints::new(
            endpoints.collect::<Result<_, _>>()?,
            is_required,
        ));
        Ok(Self { proxies, ..self })
    }

    /// Restricts all channels, including existing ones, to the cluster that `server` belongs to.
    /// Only the first call has an effect.
    pub(crate) fn pin_cluster(&self, server: ServerIdentity) {
        self.cluster.get_or_init(|| server);
    }

    /// Returns whether connections are unencrypted. Only then can channels that expect different
    /// node names share a connection, because the TLS handshake checks the name.
    pub(crate) const fn is_plain(&self) -> bool {
        self.cert_reloader.is_none()
    }

    /// Returns a gRPC channel to `address` that has its own connection, which is opened on first
    /// use.
    pub(crate) fn channel(&self, address: &NodeAddress) -> Result<AuthenticatedChannel, Error> {
        Ok(self
            .channel_with_dialer(self.dialer(address)?, address)
            .authenticated())
    }

    /// Returns a channel to `address` that uses the connections of `dialer`.
    pub(crate) fn channel_with_dialer(
        &self,
        dialer: Arc<Dialer>,
        address: &NodeAddress,
    ) -> VerifiedChannel {
        VerifiedChannel {
            dialer,
            cluster: Arc::clone(&self.cluster),
            node: address.node.as_deref().unwrap_or_default().into(),
            login: self.login.clone(),
            proxies: Arc::clone(&self.proxies),
            proxy: Arc::default(),
            route: None,
        }
    }

    pub(crate) fn dialer(&self, address: &NodeAddress) -> Result<Arc<Dialer>, Error> {
        Ok(Arc::new(Dialer::new(self.dial_settings(address)?, None)))
    }

    fn dial_settings(&self, address: &NodeAddress) -> Result<DialSettings, Error> {
        let addr = &address.addr;
        let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(|reason| {
            Error::invalid(format!(
                "invalid node address {addr:?} ({reason}): expected HOST:PORT"
            ))
        })?;
        let endpoint = endpoint
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let tls = self.cert_reloader.as_ref().map(|reloader| TlsDialer {
            reloader: Arc::clone(reloader),
            node: address.node.clone(),
        });
        Ok((endpoint, tls))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use meridian_proto::admin::v1::KeyspaceDeleteRequest;
    use meridian_tls::authority::CertAuthority;
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::time::timeout;

    use super::*;
    use crate::node_admin::NodeAdmin;
    use crate::reason;
    use crate::routing::link_pool::LinkPool;
    use crate::values::error::Effect;

    /// Returns an address that never accepts a connection, like that of a powered-off machine, by
    /// filling a listener's accept queue.
    async fn unresponsive_address() -> (String, impl Sized) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let addr = listener.local_addr().unwrap();
        let mut queue = Vec::new();
        while let Ok(next) = timeout(Duration::from_secs(1), TcpStream::connect(addr)).await {
            queue.push(next);
        }
        (addr.to_string(), (listener, queue))
    }

    #[tokio::test(start_paused = true)]
    async fn connect_timeout_has_no_effect_with_and_without_tls() {
        let (addr, _sockets) = unresponsive_address().await;
        let dir = tempfile::tempdir().unwrap();
        let expires_at = SystemTime::now() + Duration::from_hours(1);
        CertAuthority::create(dir.path(), "demo", expires_at).unwrap();
        let with_tls = TransportSettings::new(Some(dir.path().join("ca.crt")), None).unwrap();
        for transport in [TransportSettings::default(), with_tls] {
            let (address, links) = (NodeAddress::unnamed(&addr), LinkPool::new(transport));
            let node = NodeAdmin::from_address(&address, &links, Duration::from_secs(5)).unwrap();
            let request = KeyspaceDeleteRequest::default();
            let error = node.keyspace_delete(request).await.unwrap_err();
            assert_eq!(
                (error.reason(), error.effect()),
                (reason::UNREACHABLE, Effect::None)
            );
            assert!(error.is_retryable(), "another node is asked");
        }
    }
}
