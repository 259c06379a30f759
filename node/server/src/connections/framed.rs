//! Accepts *framed connections* on the peer port, and holds each until a link claims it.
//!
//! A framed connection carries the batches of a link as length-prefixed frames, without HTTP/2. It
//! begins with [`PREFACE`] and a random ticket, and this node responds with [`ACCEPTED`]. Nothing more
//! is read until an authorized link presents the same ticket.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::Connection;
use crate::access::Caller;

/// The first bytes of a framed connection. The first one differs from that of HTTP/2 and TLS.
pub(crate) const PREFACE: [u8; 8] = *b"framed/1";

/// The response to a valid preface.
pub(crate) const ACCEPTED: u8 = 1;

/// A random number that associates a framed connection with its link.
pub(crate) type Ticket = [u8; 16];

/// Time allowed for the preface, and then for a link to claim the connection.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The framed connections that no link has claimed yet. The port's connection limit bounds their number.
#[derive(Debug, Default)]
pub struct UnclaimedConnections(Mutex<HashMap<Ticket, Connection>>);

impl UnclaimedConnections {
    /// Reads the preface of `connection`, and holds the connection until it is claimed or times out.
    pub(super) async fn hold(&self, mut connection: Connection) {
        let read = timeout(TIMEOUT, read_preface(&mut connection)).await;
        let held = read
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .and_then(|ticket| {
                // Respond under the lock, because the link may claim the connection right afterwards. The
                // first byte on a socket always fits into its buffer.
                let mut connections = self.0.lock();
                let response = respond(&mut connection).now_or_never();
                response.unwrap_or_else(|| Err(io::ErrorKind::WouldBlock.into()))?;
                connections.insert(ticket, connection);
                Ok(ticket)
            });
        match held {
            Ok(ticket) => {
                sleep(TIMEOUT).await;
                self.0.lock().remove(&ticket);
            }
            Err(error) => tracing::debug!(%error, "closed a framed connection during its preface"),
        }
    }

    /// Returns the connection that has presented `ticket`, provided that `caller` opened it.
    pub(crate) fn claim(&self, ticket: &[u8], caller: &Caller) -> Option<Connection> {
        let connection = self.0.lock().remove(ticket)?;
        (connection.remote().caller == *caller).then_some(connection)
    }
}

async fn respond(connection: &mut Connection) -> io::Result<()> {
    connection.write_u8(ACCEPTED).await?;
    connection.flush().await
}

async fn read_preface(connection: &mut Connection) -> io::Result<Ticket> {
    let (mut preface, mut ticket) = ([0; PREFACE.len()], Ticket::default());
    connection.read_exact(&mut preface).await?;
    if preface != PREFACE {
        return Err(io::ErrorKind::InvalidData.into());
    }
    connection.read_exact(&mut ticket).await?;
    Ok(ticket)
}
