//! Administrative calls, sent to any node, to one node per zone, or to every node.

mod indexes;
pub(crate) mod keyspaces;

use std::sync::Arc;

use futures::future::join_all;

use crate::calls::client::{Client, SharedClientState};
use crate::node_admin::NodeAdmin;
use crate::reason;
use crate::values::error::{Effect, Error};

/// An administrative call that failed, with the node that was tried last.
#[derive(Clone, Debug)]
pub struct Failed {
    /// The zone of the node.
    pub zone: String,
    /// The name of the node.
    pub node: String,
    /// The error that the call returned.
    pub error: Error,
}

/// A handle for administrative calls to the cluster, returned by [`Client::admin`].
#[derive(Clone)]
pub struct Admin {
    inner: Arc<SharedClientState>,
}

impl Client {
    /// Returns a handle for administrative calls: status, membership, keyspaces, users, backups and
    /// fault injection.
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(self.inner()))
    }
}

impl Admin {
    pub(crate) fn new(inner: Arc<SharedClientState>) -> Self {
        Self { inner }
    }

    /// Returns a handle for every node in the last known topology. The nodes of the client's zone
    /// come first.
    pub fn nodes(&self) -> Vec<NodeAdmin> {
        let routes = self.inner.routes();
        let nodes = routes
            .nodes
            .iter()
            .map(|node| NodeAdmin::of(node, self.inner.timeout, self.inner.rate_limit_wait_max()));
        nodes.collect()
    }

    /// Runs `call` on one node after another until it succeeds, starting in the client's zone.
    ///
    /// The next node is tried only if the call had no effect, and the error is retryable or
    /// `UNIMPLEMENTED`.
    pub async fn any_node<T, F>(&self, call: impl Fn(NodeAdmin) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let nodes = self.nodes();
        first_success(nodes, &call)
            .await
            .map_err(|failed| failed.error)
    }

    /// Runs `call` on one node of each zone, in all zones concurrently, and returns the results in
    /// the order of the zone names.
    ///
    /// Within a zone, it fails over to the next node as [`Admin::any_node`] does.
    pub async fn each_zone<T, F>(&self, call: impl Fn(NodeAdmin) -> F) -> Vec<Result<T, Failed>>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut zones: Vec<(String, Vec<NodeAdmin>)> = Vec::new();
        for node in self.nodes() {
            match zones.iter_mut().find(|(zone, _)| *zone == node.zone) {
                Some((_, nodes)) => nodes.push(node),
                None => zones.push((node.zone.clone(), vec![node])),
            }
        }
        zones.sort_by(|(a, _), (b, _)| a.cmp(b));
        let calls = zones
            .into_iter()
            .map(|(_, nodes)| first_success(nodes, &call));
        join_all(calls).await
    }

    /// Runs `call` on every node concurrently, and returns each node with its result.
    pub async fn each_node<T, F>(
        &self,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Vec<(NodeAdmin, Result<T, Error>)>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let calls = self.nodes().into_iter().map(|node| {
            let result = call(node.clone());
            async move { (node, result.await) }
        });
        join_all(calls).await
    }

    /// Fetches the topology again, so that the client sees recent changes to nodes, zones and
    /// keyspaces.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.inner.refresh().await
    }
}

async fn first_success<T, F>(
    nodes: Vec<NodeAdmin>,
    call: &impl Fn(NodeAdmin) -> F,
) -> Result<T, Failed>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut last_failure = None;
    for node in nodes {
        let (zone, name) = (node.zone.clone(), node.node.clone());
        match call(node).await {
            Ok(response) => return Ok(response),
            Err(error) => {
                let is_node_specific =
                    error.is_retryable() || error.reason() == reason::UNIMPLEMENTED;
                let try_next = is_node_specific && error.effect() == Effect::None;
                last_failure = Some(Failed {
                    zone,
                    node: name,
                    error,
                });
                if !try_next {
                    break;
                }
            }
        }
    }
    Err(last_failure.unwrap_or_else(|| Failed {
        zone: String::new(),
        node: String::new(),
        error: Error::unreachable(
            "cannot send the request: the cluster topology lists no node that could receive it",
        ),
    }))
}
