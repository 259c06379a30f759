//! Fetches the status of other nodes and measures the round-trip times between zones, for the web
//! console.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use az::SaturatingAs;
use futures::future::{BoxFuture, join_all};
use meridian_causal::ZoneId;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{LookRequest, LookResponse, RoundTrip};
use tokio::time::{Instant, timeout};

use super::Links;
use super::peer_rpc::PeerRpcClient;

/// A callback that produces this node's status for other nodes.
#[derive(Clone)]
pub(crate) struct StatusProvider(
    pub(crate) Arc<dyn Fn() -> BoxFuture<'static, LookResponse> + Send + Sync>,
);

impl fmt::Debug for StatusProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StatusProvider")
    }
}

/// The status that a peer reported, and the round-trip time to that peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerStatusSample {
    pub(crate) response: LookResponse,
    pub(crate) round_trip: Duration,
}

/// Age after which the round-trip times are measured again.
const ROUND_TRIP_MAX_AGE: Duration = Duration::from_secs(3);

/// How long a round-trip measurement waits for another zone. A zone that takes longer is considered
/// unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The round-trip times to other zones, cached between status requests.
#[derive(Debug, Default)]
pub(super) struct PeerStatusCache {
    round_trips: Mutex<RoundTripTimes>,
}

/// The round-trip time to one node in each other zone.
#[derive(Debug, Default)]
struct RoundTripTimes {
    last_started: Option<Instant>,
    by_zone: BTreeMap<ZoneId, Duration>,
}

impl PeerStatusCache {
    fn lock_round_trips(&self) -> MutexGuard<'_, RoundTripTimes> {
        self.round_trips
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Links {
    /// Returns the most recent round-trip times to the other zones.
    ///
    /// If they are stale, a new measurement is started in the background for the next caller.
    /// Nothing is measured while there are no callers.
    pub(super) fn round_trips(self: &Arc<Self>) -> Vec<RoundTrip> {
        let mut times = self.status_cache.lock_round_trips();
        let is_due = times
            .last_started
            .is_none_or(|started| started.elapsed() > ROUND_TRIP_MAX_AGE);
        if is_due {
            times.last_started = Some(Instant::now());
            let links = Arc::clone(self);
            self.runtime
                .spawn(async move { links.measure_round_trips().await });
        }
        let entries = times.by_zone.iter().map(|(zone, time)| RoundTrip {
            zone: u32::from(zone.0),
            us: time.as_micros().saturating_as::<u64>(),
        });
        entries.collect()
    }

    async fn measure_round_trips(&self) {
        let catalog = self.shared.catalog();
        let mut node_by_zone = BTreeMap::new();
        for (node, record) in &catalog.nodes {
            if record.zone != self.shared.zone && !record.is_pending_join() {
                node_by_zone.entry(record.zone).or_insert(*node);
            }
        }
        let probes = node_by_zone.into_iter().map(|(zone, node)| async move {
            let sample = timeout(PROBE_TIMEOUT, self.probe(node, false)).await;
            Some((zone, sample.ok()??.round_trip))
        });
        let measured = join_all(probes).await.into_iter().flatten().collect();
        self.status_cache.lock_round_trips().by_zone = measured;
    }

    /// Fetches the status of `node`. Returns `None` if the node is unreachable or runs a release
    /// that lacks the RPC.
    pub(crate) async fn fetch_status(&self, node: NodeId) -> Option<PeerStatusSample> {
        self.probe(node, true).await
    }

    async fn probe(&self, node: NodeId, with_status: bool) -> Option<PeerStatusSample> {
        let started = Instant::now();
        let rpc = |mut peer: PeerRpcClient| async move {
            peer.look(LookRequest { whole: with_status }).await
        };
        let response = self.call_peer(node, rpc).await?;
        let server_time = Duration::from_micros(response.took_us);
        let round_trip = started.elapsed().saturating_sub(server_time);
        Some(PeerStatusSample {
            response,
            round_trip,
        })
    }
}
