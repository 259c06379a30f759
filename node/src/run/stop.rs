//! Graceful shutdown of a node.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic_health::ServingStatus;

use super::servers::{LIVE, READY, Servers, set_health};
use super::{Node, RunError};
use crate::config::NodeConfig;
use crate::shared::Shared;

/// The interval between checks for requests that are still in flight.
const POLL: Duration = Duration::from_millis(10);

/// The time that clients get to read a `DRAINING` response before their streams are closed.
const PARTING: Duration = Duration::from_millis(100);

/// How long to wait for the core threads to exit.
const THREADS_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a node shuts down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Signal,
    Poisoned(String),
}

/// The events that trigger a shutdown: `SIGTERM`, `SIGINT` and a failure of the store.
pub(super) struct Ending {
    terminate: Signal,
    interrupt: Signal,
    poison: watch::Receiver<Option<String>>,
}

impl Ending {
    pub(super) fn watch(shared: &Shared) -> Result<Self, RunError> {
        let listen = |kind| {
            signal(kind).map_err(|error| RunError::System {
                what: "listen for signals",
                detail: error.to_string(),
            })
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            poison: shared.watch_poison(),
        })
    }

    pub(super) async fn wait(mut self) -> Ended {
        tokio::select! {
            _ = self.terminate.recv() => Ended::Signal,
            _ = self.interrupt.recv() => Ended::Signal,
            reason = self.poison.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone());
                Ended::Poisoned(reason.unwrap_or_default())
            }
        }
    }
}

/// Shuts the node down in order: rejects new requests, finishes pending ones, closes the sockets,
/// stops the cores, and closes the store.
pub(super) async fn stop(
    config: &NodeConfig,
    node: Node,
    servers: Servers,
    ended: Ended,
) -> Result<(), RunError> {
    let shared = &node.calls.shared;
    tracing::info!(?ended, open = shared.in_flight(), "shutting down");
    set_health(&servers.health, &READY, ServingStatus::NotServing).await;
    if let Ended::Poisoned(_) = ended {
        set_health(&servers.health, &[LIVE], ServingStatus::NotServing).await;
    }
    shared.drain();
    node.calls.tell_fitness();
    let began = Instant::now();
    let bound = match &ended {
        Ended::Signal => config.drain,
        Ended::Poisoned(_) => PARTING,
    };
    while shared.in_flight() > 0 && began.elapsed() < bound {
        sleep(POLL).await;
    }
    sleep(PARTING).await;
    shared.close();
    servers.stop_clients();
    let mut servers = servers;
    let left = bound.saturating_sub(began.elapsed()).max(PARTING);
    if timeout(left, &mut servers.clients).await.is_err() {
        tracing::warn!(
            open = shared.in_flight(),
            "some client requests did not finish before the shutdown timeout"
        );
        servers.clients.abort();
    }
    servers.stop_rest();
    end_threads(node).await;
    tracing::info!("stopped");
    match ended {
        Ended::Signal => Ok(()),
        Ended::Poisoned(reason) => Err(RunError::Poisoned(reason)),
    }
}

async fn end_threads(node: Node) {
    node.calls.cores.stop();
    let joined = tokio::task::spawn_blocking(move || {
        for thread in node.threads {
            if thread.join().is_err() {
                tracing::error!("a core thread panicked");
            }
        }
    });
    if timeout(THREADS_TIMEOUT, joined).await.is_err() {
        tracing::warn!("core threads did not stop before the shutdown timeout");
    }
}
