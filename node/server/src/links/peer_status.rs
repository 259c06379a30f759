//! Fetches the status of other nodes, and measures the round trip to them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use futures::future::BoxFuture;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{LookRequest, LookResponse, RoundTrip};
use tokio::time::Instant;

use super::Links;
use super::peer_rpc::PeerRpcClient;

/// A callback that produces this node's status for other nodes.
#[derive(Clone)]
pub struct StatusProvider(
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

impl Links {
    /// Returns the round-trip times to the other zones that currently respond.
    pub(crate) fn round_trips(&self) -> Vec<RoundTrip> {
        let current = self.context.cluster.round_trips.current().into_iter();
        let entries = current.map(|(zone, time)| RoundTrip {
            zone: u32::from(zone.0),
            us: time.as_micros().saturating_as::<u64>(),
        });
        entries.collect()
    }

    /// Measures one round trip to `node`. The caller must apply its own deadline.
    pub(crate) async fn measure_round_trip(&self, node: NodeId) -> Option<Duration> {
        Some(self.probe(node, false).await?.round_trip)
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
