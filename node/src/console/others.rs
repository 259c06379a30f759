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

use crate::calls::Calls;
use crate::links::{Look, Telling};

/// How long a fetched status is reused for all requests.
const KEPT: Duration = Duration::from_secs(1);

/// Timeout for fetching a peer's status. The status of a slower peer is displayed as unknown.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);

/// The status sample of each node that responded, including this node.
pub(super) type Seen = BTreeMap<NodeId, Look>;

/// A node's status sample, together with the decoded status that it contains.
pub(super) struct Told<'a> {
    pub(super) look: &'a Look,
    pub(super) status: pb::StatusResponse,
}

pub(super) type ByNode<'a> = BTreeMap<NodeId, Told<'a>>;

pub(super) fn read(seen: &Seen) -> ByNode<'_> {
    let read = seen.iter().filter_map(|(node, look)| {
        let status = pb::StatusResponse::decode(&*look.told.status).ok()?;
        Some((*node, Told { look, status }))
    });
    read.collect()
}

/// Fetches the status of all nodes and caches the result for one second.
pub(super) struct Others {
    calls: Arc<Calls>,
    telling: Telling,
    latest: Mutex<Option<(Instant, Arc<Seen>)>>,
}

impl Others {
    pub(super) fn new(calls: &Arc<Calls>, telling: Telling) -> Self {
        Self {
            calls: Arc::clone(calls),
            telling,
            latest: Mutex::default(),
        }
    }

    pub(super) async fn seen(&self) -> Arc<Seen> {
        // The lock is held during the fetch, so concurrent requests wait here and share its result.
        let mut latest = self.latest.lock().await;
        if let Some((at, seen)) = &*latest
            && at.elapsed() < KEPT
        {
            return Arc::clone(seen);
        }
        let seen = Arc::new(self.ask().await);
        *latest = Some((Instant::now(), Arc::clone(&seen)));
        seen
    }

    async fn ask(&self) -> Seen {
        let shared = &self.calls.shared;
        let catalog = shared.catalog();
        let others = catalog.nodes.iter();
        let others = others.filter(|(id, node)| **id != shared.node && !node.is_awaited());
        let looks = others.map(|(id, _)| async {
            let look = timeout(ANSWERED_WITHIN, self.calls.links.look(*id)).await;
            Some((*id, look.ok()??))
        });
        let (own, looks) = tokio::join!((self.telling.0)(), join_all(looks));
        let own = Look {
            told: own,
            round_trip: Duration::ZERO,
        };
        looks
            .into_iter()
            .flatten()
            .chain([(shared.node, own)])
            .collect()
    }
}
