//! Serves each connection with its own gRPC server, so that it can be closed gracefully when its
//! certificate expires as well as when the node stops.
//!
//! In a graceful close, the client receives a GOAWAY and starts no more requests on the connection,
//! requests in flight complete, and streams end once they have no open requests. Anything still
//! open when the certificate expires is aborted.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{once, pending};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::transport::server::Router;
use tower::layer::util::{Identity, Stack};

use super::framed::{PREFACE, UnclaimedConnections};
use super::{Connection, LimitedListener};
use crate::access::AccessLayer;

/// A connection starts to close this long before its certificate expires. Nearly all requests take
/// less time.
const CLOSE_BEFORE_EXPIRY: Duration = Duration::from_secs(10);

/// The gRPC services of one port.
pub(crate) type GrpcRouter = Router<Stack<AccessLayer, Identity>>;

/// Serves connections until `shutdown` is set, and then waits for the open connections to close.
/// With `framed`, the port also accepts framed connections.
pub async fn serve(
    mut port: LimitedListener,
    services: GrpcRouter,
    framed: Option<Arc<UnclaimedConnections>>,
    shutdown: watch::Receiver<bool>,
) {
    let mut open = JoinSet::new();
    let mut stopped = pin!(wait_for_shutdown(shutdown.clone()));
    loop {
        tokio::select! {
            () = &mut stopped => break,
            connection = port.next_connection() => {
                let (services, framed, shutdown) = (services.clone(), framed.clone(), shutdown.clone());
                open.spawn(async move {
                    match framed {
                        Some(framed) if connection.is_framed(PREFACE[0]).await => framed.hold(connection).await,
                        Some(_) | None => serve_connection(connection, services, shutdown).await,
                    }
                });
            }
            Some(_) = open.join_next() => {}
        }
    }
    // Stop accepting connections while the open ones close.
    drop(port);
    while open.join_next().await.is_some() {}
}

async fn serve_connection(
    mut connection: Connection,
    services: GrpcRouter,
    shutdown: watch::Receiver<bool>,
) {
    let close_at = connection.cert_expiry().map(graceful_close_time);
    let (closing, dropped) = connection.close_signals();
    connection.close_when_idle_after(shutdown.clone());
    let close_signal = async move {
        tokio::select! {
            () = dropped => {}
            () = wait_for_shutdown(shutdown) => {}
            () = sleep_until_opt(close_at) => {}
        }
        closing.send_replace(true);
    };
    let incoming = once(ready(Ok::<_, Infallible>(connection))).chain(pending());
    if let Err(error) = services
        .serve_with_incoming_shutdown(incoming, close_signal)
        .await
    {
        tracing::error!(%error, "failed to serve a connection");
    }
}

/// Returns when a connection should start to close, given its certificate's expiry time. A
/// connection that is opened shortly before the expiry gets half of the remaining time.
fn graceful_close_time(cert_expiry: Instant) -> Instant {
    let remaining = cert_expiry.saturating_duration_since(Instant::now());
    cert_expiry - CLOSE_BEFORE_EXPIRY.min(remaining / 2)
}

async fn sleep_until_opt(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Completes when `shutdown` is set or its sender is dropped.
pub async fn wait_for_shutdown(mut shutdown: watch::Receiver<bool>) {
    drop(shutdown.wait_for(|stop| *stop).await);
}
