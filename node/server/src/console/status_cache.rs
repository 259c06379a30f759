//! A cache of the status of all nodes. It queries the nodes at most once a second, however many
//! console pages are open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::core_client::CoreClient;
use crate::links::{PeerStatusSample, StatusProvider};

/// How long a fetched status is reused for all requests.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// Timeout for fetching a peer's status, in addition to the round trip. The status of a slower peer is
/// displayed as unknown.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// The undecoded status response and round-trip time of each node that responded, including this
/// node.
pub(super) type StatusSamples = BTreeMap<NodeId, PeerStatusSample>;

/// A node's response to a status request, together with the decoded status that it contains.
pub(super) struct NodeStatusReport<'a> {
    pub(super) sample: &'a PeerStatusSample,
    pub(super) status: pb::StatusResponse,
}

pub(super) type ReportsByNode<'a> = BTreeMap<NodeId, NodeStatusReport<'a>>;

pub(super) fn decode_reports(samples: &StatusSamples) -> ReportsByNode<'_> {
    let reports = samples.iter().filter_map(|(node, sample)| {
        let status = pb::StatusResponse::decode(&*sample.response.status).ok()?;
        Some((*node, NodeStatusReport { sample, status }))
    });
    reports.collect()
}

/// Fetches the status of all nodes and caches the result for one second.
pub(super) struct StatusCache {
    calls: Arc<CoreClient>,
    local_status: StatusProvider,
    latest: Mutex<Option<(Instant, Arc<StatusSamples>)>>,
}

impl StatusCache {
    pub(super) fn new(calls: &Arc<CoreClient>, local_status: StatusProvider) -> Self {
        Self {
            calls: Arc::clone(calls),
            local_status,
            latest: Mutex::default(),
        }
    }

    pub(super) async fn samples(&self) -> Arc<StatusSamples> {
        // The lock is held during the fetch, so concurrent requests wait here and share its result.
        let mut latest = self.latest.lock().await;
        if let Some((fetched_at, samples)) = &*latest
            && fetched_at.elapsed() < CACHE_TTL
        {
            return Arc::clone(samples);
        }
        let samples = Arc::new(self.fetch_all().await);
        *latest = Some((Instant::now(), Arc::clone(&samples)));
        samples
    }

    async fn fetch_all(&self) -> StatusSamples {
        let cluster = &self.calls.cluster;
        let catalog = cluster.catalog();
        let peers = catalog.nodes.iter();
        let peers = peers.filter(|(id, node)| **id != cluster.local.id && !node.is_pending_join());
        let peer_samples = peers.map(|(id, _)| async {
            let limit = PEER_TIMEOUT + cluster.round_trips.longest();
            let sample = timeout(limit, self.calls.links.fetch_status(*id)).await;
            Some((*id, sample.ok()??))
        });
        let (local, peer_samples) = tokio::join!((self.local_status.0)(), join_all(peer_samples));
        let local = PeerStatusSample {
            response: local,
            round_trip: Duration::ZERO,
        };
        peer_samples
            .into_iter()
            .flatten()
            .chain([(cluster.local.id, local)])
            .collect()
    }
}
