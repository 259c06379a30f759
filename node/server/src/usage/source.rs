//! The client on whose behalf a task runs. It is task-local, so every request to a core is attributed to its
//! client, whichever service sends it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1::ReportedClient;
use parking_lot::{Mutex, MutexGuard};

use super::phases::{CommandPhases, Phase, PhaseTimer};
use crate::access::Principal;

tokio::task_local! {
    static CURRENT: Option<Arc<RequestSource>>;
}

/// The sender of a gRPC call, of one message of a stream, or of the commands of a Redis connection.
#[derive(Debug)]
pub struct RequestSource {
    /// The client, as reports name it.
    pub client: Arc<ReportedClient>,
    pub(super) trace_id: Option<u128>,
    /// Set for Redis. A command can take several requests, and is reported as a whole.
    command: Option<Mutex<CommandPhases>>,
}

impl RequestSource {
    pub(crate) fn grpc(
        principal: &Principal,
        address: SocketAddr,
        trace_id: Option<u128>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client: describe(principal, address, "grpc", b""),
            trace_id,
            command: None,
        })
    }

    /// Describes a Redis connection. `name` is the name that its client has set.
    pub fn redis(principal: &Principal, address: SocketAddr, name: &[u8]) -> Arc<Self> {
        Arc::new(Self {
            client: describe(principal, address, "redis", name),
            trace_id: None,
            command: Some(Mutex::default()),
        })
    }

    pub(crate) fn with_trace(&self, trace_id: Option<u128>) -> Arc<Self> {
        Arc::new(Self {
            client: Arc::clone(&self.client),
            trace_id,
            command: None,
        })
    }

    /// Returns the source of the running task, or `None` if the node acts on its own behalf.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs `future`, and attributes the requests that it makes to `source`.
    pub fn scope<F: Future>(
        source: Option<Arc<Self>>,
        future: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(source, future)
    }

    pub(crate) fn sync_scope(source: Option<Arc<Self>>, action: impl FnOnce()) {
        CURRENT.sync_scope(source, action);
    }

    /// Spawns a task that has the source of the running one.
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(Self::scope(Self::current(), future));
    }

    /// Returns the phases of the current Redis command, or `None` for gRPC.
    pub fn command(&self) -> Option<MutexGuard<'_, CommandPhases>> {
        Some(self.command.as_ref()?.lock())
    }

    pub(crate) const fn is_redis(&self) -> bool {
        self.command.is_some()
    }

    /// Adds a wait outside the cores, which has just ended, to the running task's Redis command.
    pub fn record_wait(phase: Phase, since: Instant, forwarded_to: Option<NodeId>) {
        if let Some(source) = Self::current()
            && let Some(mut command) = source.command()
        {
            let (mut timer, now) = (PhaseTimer::start(since), Instant::now());
            timer.enter(phase, since);
            let mut times = timer.finish(now);
            times.forwarded_to = forwarded_to;
            command.add(since, now, times);
        }
    }
}

fn describe(
    principal: &Principal,
    address: SocketAddr,
    protocol: &str,
    name: &[u8],
) -> Arc<ReportedClient> {
    Arc::new(ReportedClient {
        user: principal.caller().name().unwrap_or_default().to_owned(),
        address: address.ip().to_canonical().to_string(),
        protocol: protocol.to_owned(),
        name: String::from_utf8_lossy(name).into_owned(),
    })
}
