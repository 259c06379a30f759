//! The handles that the links of a node use.

use std::sync::Arc;

use super::fault_injection::FaultInjector;
use super::pacing::Pacer;
use crate::cluster::ClusterState;
use crate::connections::tls::NodeTls;
use crate::memory::MemoryBudget;
use crate::metrics::Metrics;
use crate::status::LocalStatus;

/// The state that all outgoing links of a node share.
#[derive(Clone, Debug)]
pub struct LinkContext {
    pub(super) cluster: Arc<ClusterState>,
    /// Heartbeats carry the node's condition and its fsync time.
    pub(super) status: Arc<LocalStatus>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tls: Arc<NodeTls>,
    /// The capacity of each send queue.
    pub(super) queue_bytes: usize,
    pub(super) faults: Arc<FaultInjector>,
    pub(super) pacer: Arc<Pacer>,
}

impl LinkContext {
    /// Creates a context without injected faults.
    pub fn new(
        cluster: &Arc<ClusterState>,
        status: &Arc<LocalStatus>,
        metrics: &Arc<Metrics>,
        tls: &Arc<NodeTls>,
        memory: MemoryBudget,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            status: Arc::clone(status),
            metrics: Arc::clone(metrics),
            tls: Arc::clone(tls),
            queue_bytes: memory.link_queue_bytes(),
            faults: Arc::default(),
            pacer: Arc::default(),
        }
    }
}
