//! Fetches the status of other nodes and measures the round-trip times between zones, for the web
//! console.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use meridian_causal::ZoneId;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{LookRequest, LookResponse, RoundTrip};
use tokio::time::{Instant, timeout};

use super::Links;
use super::asking::Peer;

/// A callback that produces this node's status for other nodes.
#[derive(Clone)]
pub(crate) struct Telling(
    pub(crate) Arc<dyn Fn() -> BoxFuture<'static, LookResponse> + Send + Sync>,
);

impl fmt::Debug for Telling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Telling")
    }
}

/// The status that a peer reported, and the round-trip time to that peer.
#[derive(Clone, Debug)]
pub(crate) struct Look {
    pub(crate) told: LookResponse,
    pub(crate) round_trip: Duration,
}

/// Age after which the round-trip times are measured again.
const MEASURED_FOR: Duration = Duration::from_secs(3);

/// A zone that takes longer than this to respond is considered unreachable.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);

/// Measurements that are cached between status requests.
#[derive(Debug, Default)]
pub(super) struct Looks {
    trips: Mutex<Trips>,
}

/// The round-trip time to one node in each other zone.
#[derive(Debug, Default)]
struct Trips {
    begun: Option<Instant>,
    by_zone: BTreeMap<ZoneId, Duration>,
}

impl Looks {
    fn trips(&self) -> MutexGuard<'_, Trips> {
        self.trips.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Links {
    /// Returns the most recent round-trip times to the other zones.
    ///
    /// If they are stale, a new measurement is started in the background for the next caller.
    /// Nothing is measured while there are no callers.
    pub(super) fn round_trips(self: &Arc<Self>) -> Vec<RoundTrip> {
        let mut trips = self.looks.trips();
        let is_due = trips
            .begun
            .is_none_or(|begun| begun.elapsed() > MEASURED_FOR);
        if is_due {
            trips.begun = Some(Instant::now());
            let links = Arc::clone(self);
            self.runtime.spawn(async move { links.measure().await });
        }
        let told = trips.by_zone.iter().map(|(zone, trip)| RoundTrip {
            zone: u32::from(zone.0),
            us: u64::try_from(trip.as_micros()).unwrap_or(u64::MAX),
        });
        told.collect()
    }

    async fn measure(&self) {
        let catalog = self.shared.catalog();
        let mut one_of_each = BTreeMap::new();
        for (node, record) in &catalog.nodes {
            if record.zone != self.shared.zone && !record.is_awaited() {
                one_of_each.entry(record.zone).or_insert(*node);
            }
        }
        let asked = one_of_each.into_iter().map(|(zone, node)| async move {
            let look = timeout(ANSWERED_WITHIN, self.ask_to_look(node, false)).await;
            Some((zone, look.ok()??.round_trip))
        });
        let measured = join_all(asked).await.into_iter().flatten().collect();
        self.looks.trips().by_zone = measured;
    }

    /// Fetches the status of `node`. Returns `None` if the node is unreachable or runs a release
    /// that lacks the RPC.
    pub(crate) async fn look(&self, node: NodeId) -> Option<Look> {
        self.ask_to_look(node, true).await
    }

    async fn ask_to_look(&self, node: NodeId, whole: bool) -> Option<Look> {
        let begun = Instant::now();
        let look = |mut peer: Peer| async move { peer.look(LookRequest { whole }).await };
        let told = self.ask(node, look).await?;
        let took = Duration::from_micros(told.took_us);
        let round_trip = begun.elapsed().saturating_sub(took);
        Some(Look { told, round_trip })
    }
}
