//! The address, identity and state of the client's connection, which each request carries.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::caller::Caller;
use super::connection_principals::ConnectionPrincipals;

/// Information about the remote end of a connection. It is attached to each request on that
/// connection.
#[derive(Clone, Debug)]
pub struct RemoteInfo {
    /// The client's address.
    pub address: SocketAddr,
    /// The identity that the connection's certificate proves, if any.
    pub caller: Caller,
    /// False for an overflow connection, which is only sent an error.
    pub within_limit: bool,
    /// The time at which the client's certificate or this node's expires, whichever is earlier.
    /// `None` for plain text.
    pub(crate) cert_expiry: Option<Instant>,
    /// Becomes `true` when the connection starts to close. Its streams then stop accepting requests
    /// and finish.
    pub(crate) closing: watch::Receiver<bool>,
    /// The principals that have authenticated on this connection, with their permissions.
    pub principals: Arc<ConnectionPrincipals>,
    /// Cancelling this makes the connection fail as soon as it waits for the client.
    pub eviction: CancellationToken,
}
