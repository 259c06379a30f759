//! Node addresses and the transport settings for connecting to them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_tls::{Dial, Files, Keeper};
use tonic::transport::Endpoint;

use crate::channel::{Dialer, PinnedCluster, VerifiedChannel};
use crate::error::Error;
use crate::identity::Identity;
use crate::login::{Channel, Login};

pub(crate) const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// An address, with the name of the node expected there if it is known.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) addr: String,
    pub(crate) node: Option<String>,
}

impl Place {
    pub(crate) fn anybody_at(addr: &str) -> Self {
        Self {
            addr: addr.to_owned(),
            node: None,
        }
    }

    pub(crate) fn of(node: &str, addr: &str) -> Self {
        Self {
            addr: addr.to_owned(),
            node: Some(node.to_owned()),
        }
    }
}

/// The transport settings of a client: TLS files, credentials and the pinned cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wire {
    keeper: Option<Arc<Keeper>>,
    login: Login,
    cluster: PinnedCluster,
}

impl Wire {
    /// Loads the TLS files. If neither path is given, connections use plain text.
    pub(crate) fn new(ca: Option<PathBuf>, cert: Option<PathBuf>) -> Result<Self, Error> {
        let files = match (ca, cert) {
            (None, None) => return Ok(Self::default()),
            (Some(ca), cert) => Files { ca, cert },
            (None, Some(cert)) => Files::beside(cert),
        };
        let keeper = Keeper::open(files).map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self {
            keeper: Some(Arc::new(keeper)),
            ..Self::default()
        })
    }

    /// Adds a user's credentials to all calls.
    pub(crate) fn in_name_of(self, login: Login) -> Self {
        Self { login, ..self }
    }

    /// Restricts all channels, including existing ones, to the cluster that `server` belongs to.
    /// Only the first call has an effect.
    pub(crate) fn pin_cluster(&self, server: Identity) {
        self.cluster.get_or_init(|| server);
    }

    /// Returns whether connections use plain text. Only a plain-text connection can be shared
    /// between node names, because the TLS handshake checks the name.
    pub(crate) const fn is_plain(&self) -> bool {
        self.keeper.is_none()
    }

    /// Returns a channel with a connection of its own, which is opened when first used.
    pub(crate) fn channel(&self, place: &Place) -> Result<Channel, Error> {
        Ok(self.channel_over(self.dialer(place)?, place))
    }

    /// Returns a channel to `address` that uses the connections of `dialer`.
    pub(crate) fn channel_over(&self, dialer: Arc<Dialer>, place: &Place) -> Channel {
        self.login.over(VerifiedChannel {
            dialer,
            cluster: Arc::clone(&self.cluster),
            node: place.node.as_deref().unwrap_or_default().into(),
            login: self.login.clone(),
        })
    }

    pub(crate) fn dialer(&self, place: &Place) -> Result<Arc<Dialer>, Error> {
        let addr = &place.addr;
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
        let tls = self.keeper.as_ref().map(|keeper| Dial {
            keeper: Arc::clone(keeper),
            node: place.node.clone(),
        });
        Ok(Arc::new(Dialer::new(endpoint, tls)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use meridian_proto::admin::v1::KeyspaceDeleteRequest;
    use meridian_tls::authority::Authority;
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::time::timeout;

    use super::*;
    use crate::admin::NodeAdmin;
    use crate::client::Links;
    use crate::error::Effect;
    use crate::reason;

    /// Returns an address that never accepts a connection, like that of a powered-off machine, by
    /// filling a listener's accept queue.
    async fn silent() -> (String, impl Sized) {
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
    async fn nothing_was_done_by_a_machine_that_is_off_by_tls_as_by_plain_text() {
        let (addr, _held) = silent().await;
        let folder = tempfile::tempdir().unwrap();
        let ends = SystemTime::now() + Duration::from_hours(1);
        Authority::create(folder.path(), "demo", ends).unwrap();
        let certified = Wire::new(Some(folder.path().join("ca.crt")), None).unwrap();
        for wire in [Wire::default(), certified] {
            let (place, links) = (Place::anybody_at(&addr), Links::new(wire));
            let node = NodeAdmin::of_nobody_known(&place, &links, Duration::from_secs(5)).unwrap();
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
