//! Serves each connection by a server of its own, so that each ends in order: with its certificate, as with the node.
//!
//! In order means: the other end is told to open no more requests here (GOAWAY), those under way are answered, and streams end once
//! nothing on them is open. What is still open when the certificate ends breaks off.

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

/// So long before its certificate ends a connection begins to end: longer than nearly all requests take.
const PARTING: Duration = Duration::from_secs(10);

/// What is served on a port.
pub(crate) type Services = Router<Stack<Access, Identity>>;

/// Takes connections until `end` says so, and waits for the end of those that are open.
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
    // Nobody else is taken while the rest ends.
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

/// When a connection begins to end whose certificate ends then; one that is made late has half of what is left.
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

/// Done when told to stop, or when nobody is left to tell.
pub(crate) async fn told(mut end: watch::Receiver<bool>) {
    drop(end.wait_for(|stop| *stop).await);
}
