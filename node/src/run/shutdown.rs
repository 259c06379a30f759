//! Graceful shutdown of a node.

use std::time::Duration;

use meridian_node_server::cluster::ClusterState;
use meridian_node_server::config::NodeConfig;
use meridian_node_server::monitors::grpc_health::{LIVE, READY_SERVICES, set_health};
use meridian_node_server::status::LocalStatus;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic_health::ServingStatus;

use super::damage_recovery::AfterStop;
use super::servers::ServerHandles;
use super::{RunError, RunningNode};

/// The interval between checks for requests that are still in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time that clients get to read a `DRAINING` response before their streams are closed.
const LINGER: Duration = Duration::from_millis(100);

/// How long a shutdown waits for its leadership to move to other zones, at most. No node takes it if the
/// whole cluster stops. On short links, `LINGER` is enough.
const HANDOVER_ROUND_TRIPS: u32 = 20;
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(3);

/// How long a shutdown waits for the core threads, which run the replicas, to exit.
const THREADS_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a node shuts down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ShutdownReason {
    Signal,
    /// The process must restart to continue a rebuild.
    Rebuild,
    Poisoned(String),
}

/// The events that trigger a shutdown: `SIGTERM`, `SIGINT`, a rebuild and a failure of the store.
pub(super) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    poison: watch::Receiver<Option<String>>,
}

impl ShutdownSignals {
    pub(super) fn register(status: &LocalStatus) -> Result<Self, RunError> {
        let listen = |kind| {
            signal(kind).map_err(|error| RunError::System {
                action: "listen for signals",
                detail: error.to_string(),
            })
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            poison: status.store.watch_failure(),
        })
    }

    pub(super) async fn wait(
        mut self,
        status: &LocalStatus,
        stop_delay: Duration,
    ) -> ShutdownReason {
        let terminated = async {
            self.terminate.recv().await;
            // A second signal ends the delay.
            timeout(stop_delay, self.terminate.recv()).await
        };

        tokio::select! {
            _ = terminated => ShutdownReason::Signal,
            _ = self.interrupt.recv() => ShutdownReason::Signal,
            () = status.rebuild.restart.notified() => ShutdownReason::Rebuild,
            reason = self.poison.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone());
                ShutdownReason::Poisoned(reason.unwrap_or_default())
            }
        }
    }
}

/// Shuts the node down in order: rejects new requests, hands over leadership, finishes pending requests, closes the sockets,
/// stops the threads that run the replicas, and closes the store.
pub(super) async fn shut_down(
    config: &NodeConfig,
    node: RunningNode,
    servers: ServerHandles,
    ended: ShutdownReason,
) -> Result<AfterStop, RunError> {
    let calls = &node.calls;
    tracing::info!(
        ?ended,
        open = calls.status.lifecycle.in_flight(),
        "shutting down"
    );
    set_health(&servers.health, &READY_SERVICES, ServingStatus::NotServing).await;
    if let ShutdownReason::Poisoned(_) = ended {
        set_health(&servers.health, &[LIVE], ServingStatus::NotServing).await;
    }
    calls.status.lifecycle.start_draining();
    servers.stop_redis();
    node.calls.publish_condition();
    let started = Instant::now();
    let drain_timeout = match &ended {
        ShutdownReason::Signal | ShutdownReason::Rebuild => config.drain_timeout,
        ShutdownReason::Poisoned(_) => LINGER,
    };
    timeout(drain_timeout, wait_for_successors(&calls.cluster))
        .await
        .unwrap_or_default();
    while calls.status.lifecycle.in_flight() > 0 && started.elapsed() < drain_timeout {
        sleep(POLL_INTERVAL).await;
    }
    sleep(LINGER).await;
    calls.status.lifecycle.close_streams();
    servers.stop_clients();
    let mut servers = servers;
    let remaining = drain_timeout.saturating_sub(started.elapsed()).max(LINGER);
    if timeout(remaining, &mut servers.clients).await.is_err() {
        tracing::warn!(
            open = calls.status.lifecycle.in_flight(),
            "some client requests did not finish before the shutdown timeout"
        );
        servers.clients.abort();
    }
    servers.stop_others();
    join_core_threads(node).await;
    tracing::info!("stopped");
    match ended {
        ShutdownReason::Signal => Ok(AfterStop::Exit),
        ShutdownReason::Rebuild => Ok(AfterStop::Restart),
        ShutdownReason::Poisoned(reason) => Err(RunError::Poisoned(reason)),
    }
}

/// Waits until other nodes lead this node's groups that span zones, and the requests that were sent before
/// that have arrived. Without a successor, their clients would wait for an election.
async fn wait_for_successors(cluster: &ClusterState) {
    let round_trip = cluster.round_trips.longest();
    let deadline = Instant::now() + HANDOVER_TIME_MAX.min(round_trip * HANDOVER_ROUND_TRIPS);
    let is_leading = || {
        let mut leaders = cluster.leaders().into_iter();
        leaders.any(|(group, leader)| group.spans_zones() && leader.node == cluster.local.id)
    };

    while is_leading() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    sleep(round_trip).await;
}

async fn join_core_threads(node: RunningNode) {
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
