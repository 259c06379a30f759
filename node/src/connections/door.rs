//! Detects whether a new connection uses TLS, performs the handshake and identifies the caller.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::{Accepted, Application, Credentials, Shown, Trouble, accept};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::stream::Stream;
use crate::access::Caller;
use crate::tls::Tls;

/// Time allowed for a client to send its first byte and complete the TLS handshake. It covers many
/// round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS handshake. No other protocol that a node serves starts with this byte.
const TLS_BEGINS: u8 = 0x16;

/// A connection whose handshake has completed and whose caller is identified.
pub(super) struct Entered {
    pub(super) stream: Stream,
    pub(super) caller: Caller,
    /// The time at which the client's certificate or this node's expires, whichever is earlier.
    /// `None` for plain text.
    pub(super) ends: Option<Instant>,
}

/// Performs the server side of the handshake for the connections of one port.
#[derive(Clone, Debug)]
pub(crate) struct Door {
    tls: Arc<Tls>,
    application: Application,
}

impl Door {
    pub(crate) fn new(tls: &Arc<Tls>, application: Application) -> Self {
        Self {
            tls: Arc::clone(tls),
            application,
        }
    }

    /// Returns whether this node has no TLS credentials, in which case connections need no
    /// handshake.
    pub(super) fn is_open(&self) -> bool {
        self.tls.credentials().is_none()
    }

    /// Checks the first byte received on a port without TLS, and records a failed handshake if the
    /// client attempted TLS.
    pub(super) fn heard(&self, port: &str, remote: SocketAddr, first: Option<&u8>) {
        if first == Some(&TLS_BEGINS) {
            self.tls.failed(port, remote, Trouble::Tls);
        }
    }

    /// Performs the handshake and identifies the caller. Returns `None` if the handshake fails or
    /// times out, and counts the failure.
    pub(super) async fn enter(
        &self,
        port: &str,
        remote: SocketAddr,
        stream: TcpStream,
    ) -> Option<Entered> {
        let credentials = self.tls.credentials()?;
        let trouble = match timeout(HANDSHAKE_TIMEOUT, self.shake(stream, &credentials)).await {
            Ok(Ok(entered)) => return Some(entered),
            Ok(Err(error)) => Trouble::of(&error),
            Err(_elapsed) => Some(Trouble::Late),
        };
        // Connections that simply break are common and do not indicate a problem, so they are not
        // reported.
        if let Some(trouble) = trouble {
            self.tls.failed(port, remote, trouble);
        }
        None
    }

    async fn shake(&self, stream: TcpStream, credentials: &Credentials) -> io::Result<Entered> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [TLS_BEGINS] {
            let taken = self.tls.mode.takes_plain_text();
            return Ok(Entered {
                stream: Stream::Plain(stream),
                caller: if taken {
                    Caller::Anyone
                } else {
                    Caller::PlainText
                },
                ends: None,
            });
        }
        let Accepted {
            stream,
            shown,
            ends,
        } = accept(stream, credentials, self.application).await?;
        let left = ends.duration_since(SystemTime::now()).unwrap_or_default();
        Ok(Entered {
            stream: Stream::Tls(Box::new(stream)),
            caller: match shown {
                Shown::Identity(identity) => Caller::Known(Arc::new(identity)),
                Shown::Nothing | Shown::Stranger => Caller::Stranger,
            },
            // An expiry time too distant for a timer is treated as no expiry.
            ends: Instant::now().checked_add(left),
        })
    }
}
