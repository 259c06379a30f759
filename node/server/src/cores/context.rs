//! The handles that the core threads of a node use.

use std::sync::Arc;

use meridian_core::catalog::Catalog;

use super::change_notifier::ChangeNotifier;
use super::request_memory::RequestMemory;
use crate::cluster::ClusterState;
use crate::memory::{ClientBuffers, MemoryBudget};
use crate::metrics::Metrics;
use crate::status::LocalStatus;
use crate::usage::NodeUsage;

/// The state that the core threads and their inboxes share.
#[derive(Debug)]
pub struct CoreContext {
    pub(super) cluster: Arc<ClusterState>,
    pub(super) status: Arc<LocalStatus>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) usage: Arc<NodeUsage>,
    pub(super) client_buffers: Arc<ClientBuffers>,
    /// The capacity of each core's inbox for peer messages.
    pub(super) inbox_bytes: usize,
    pub(super) request_memory: RequestMemory,
    pub(super) change_notifier: Arc<ChangeNotifier>,
}

impl CoreContext {
    /// Creates the context of cores whose inboxes and requests must fit into `memory`.
    pub fn new(
        cluster: &Arc<ClusterState>,
        status: &Arc<LocalStatus>,
        metrics: &Arc<Metrics>,
        usage: &Arc<NodeUsage>,
        client_buffers: &Arc<ClientBuffers>,
        memory: MemoryBudget,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            status: Arc::clone(status),
            metrics: Arc::clone(metrics),
            usage: Arc::clone(usage),
            client_buffers: Arc::clone(client_buffers),
            inbox_bytes: memory.core_inbox_bytes(),
            request_memory: RequestMemory::new(memory),
            change_notifier: Arc::default(),
        }
    }

    /// Makes `catalog` the one that the services use, and wakes the watchers.
    pub(super) fn publish_catalog(&self, catalog: &Arc<Catalog>) {
        // The rate limits come first, so that no request sees the catalog without them.
        self.usage.rate_limits.configure(&catalog.user_rates);
        let previous = self.cluster.catalog();
        self.cluster.set_catalog(Arc::clone(catalog));

        self.usage.slow_log.retain_keyspaces(|name| {
            let lineage =
                |catalog: &Catalog| catalog.keyspace_named(name).map(|found| found.lineage);
            lineage(&previous) == lineage(catalog)
        });
        self.metrics.keyspaces.remove_deleted(catalog);
        self.change_notifier.notify_all();
    }
}
