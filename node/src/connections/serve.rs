//! Serves each connection with its own gRPC server, so that it can be closed gracefully when its
//! certificate expires as well as when the node stops.
//!
//! In a graceful close, the client receives a GOAWAY and starts no more requests on the connection,
//! requests in flight complete, and streams end once they have no open requests. Anything still
//! open when the certificate expires is aborted.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{once, pending};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::transport::server::Router;
use tower::layer::util::{Identity, Stack};

use super::{Connection, Port};
use crate::access::Access;

/// A connection starts to close this long before its certificate expires. Nearly all requests take
/// less time.
const PARTING: Duration = Duration::from_secs(10);

/// The gRPC services of one port.
pub(crate) type Services = Router<Stack<Access, Identity>>;

/// Serves connections until `shutdown` is set, and then waits for the open connections to close.
pub(crate) async fn serve(mut port: Port, services: Services, end: watch::Receiver<bool>) {
    let mut open = JoinSet::new();
    let mut told_to_end = pin!(told(end.clone()));
    loop {
        tokio::select! {
            () = &mut told_to_end => break,
            connection = port.next() => {
                open.spawn(serve_one(connection, services.clone(), end.clone()));
            }
            Some(_) = open.join_next() => {}
        }
    }
    // Stop accepting connections while the open ones close.
    drop(port);
    while open.join_next().await.is_some() {}
}

async fn serve_one(mut connection: Connection, services: Services, end: watch::Receiver<bool>) {
    let parting = connection.certified_until().map(parting);
    let (parts, gone) = connection.watched();
    let ends = async move {
        tokio::select! {
            () = gone => {}
            () = told(end) => {}
            () = until(parting) => {}
        }
        parts.send_replace(true);
    };
    let one = once(ready(Ok::<_, Infallible>(connection))).chain(pending());
    if let Err(error) = services.serve_with_incoming_shutdown(one, ends).await {
        tracing::error!(%error, "failed to serve a connection");
    }
}

/// Returns when a connection should start to close, given its certificate's expiry time. A
/// connection that is opened shortly before the expiry gets half of the remaining time.
fn parting(ends: Instant) -> Instant {
    let left = ends.saturating_duration_since(Instant::now());
    ends - PARTING.min(left / 2)
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Completes when `shutdown` is set or its sender is dropped.
pub(crate) async fn told(mut end: watch::Receiver<bool>) {
    drop(end.wait_for(|stop| *stop).await);
}
