//! The web console, in which operators inspect and administer the cluster from a browser.
//!
//! ```text
//! page/          static HTML, JavaScript and CSS, served unchanged
//! server         the HTTP server and the login endpoints
//! runbook        sections of the disaster recovery page
//! csrf           Host and Origin checks that every request must pass
//! sessions       login sessions and one-time login links
//! user           the logged-in user of a request
//! status_cache   the status of all nodes, fetched at most once a second
//! routes         dispatches API requests to these handlers:
//!                  cluster_overview (zone_link, key_counts, shard_summary, operations),
//!                  metrics_history (time_series, event_timeline, peer_samples),
//!                  key_browser, key_versions, edit_key, index_query, conflicts,
//!                  resolve_conflicts (resolved_value), admin_actions, backup_rehearsal
//! ```
//!
//! The console itself authorizes only backup rehearsals (restore tests). It passes other requests
//! to the node's own services as the logged-in user, so they get the same permission checks, limits
//! and log lines as gRPC calls.
//!
//! Invariants:
//! * No data is returned and no action is performed without a session.
//! * A page from another site cannot call the API, even in a browser that has a session.

mod admin_actions;
mod backup_rehearsal;
mod cluster_overview;
mod conflicts;
mod csrf;
mod edit_key;
mod encoding;
mod error;
mod event_timeline;
mod index_query;
mod key_browser;
mod key_counts;
mod key_versions;
mod metrics_history;
mod operations;
mod peer_samples;
mod resolve_conflicts;
mod resolved_value;
mod routes;
mod runbook;
mod server;
mod shard_summary;
mod status_cache;
mod time_series;
mod usage;
mod user;
mod zone_link;

use std::collections::BTreeMap;
use std::sync::Arc;

use az::SaturatingAs;
use tonic::service::Routes;

use crate::access::AccessLayer;
use crate::access::console_sessions::ConsoleSessions;
use crate::config::NodeConfig;
use crate::core_client::CoreClient;
use crate::links::StatusProvider;
use crate::service::KvService;
use backup_rehearsal::BackupRehearsal;
use key_counts::KeyCountCache;
use peer_samples::PeerSamples;
use status_cache::StatusCache;

pub use server::serve;

/// The state that all console requests on this node share.
pub struct Console {
    access: AccessLayer,
    services: Routes,
    sessions: Arc<ConsoleSessions>,
    status_cache: StatusCache,
    key_counts: KeyCountCache,
    peer_samples: PeerSamples,
    calls: Arc<CoreClient>,
    /// The key-value service. The console calls it directly to list keys grouped by prefix, which
    /// the gRPC API does not offer.
    service: KvService,
    rehearsal: Arc<BackupRehearsal>,
}

impl Console {
    /// Creates a console that calls `services` in process, through `access`.
    pub fn new(
        config: &NodeConfig,
        service: KvService,
        access: &AccessLayer,
        services: Routes,
        status_provider: StatusProvider,
        sessions: Arc<ConsoleSessions>,
    ) -> Arc<Self> {
        Arc::new(Self {
            access: access.clone(),
            services,
            sessions,
            status_cache: StatusCache::new(&service.calls, status_provider),
            key_counts: KeyCountCache::default(),
            peer_samples: PeerSamples::default(),
            calls: Arc::clone(&service.calls),
            service,
            rehearsal: BackupRehearsal::from_config(config),
        })
    }

    fn zone_ids_by_name(&self) -> BTreeMap<String, u32> {
        let catalog = self.calls.cluster.catalog();
        let zones = catalog.zones.iter();
        zones
            .map(|(id, name)| (name.clone(), u32::from(id.0)))
            .collect()
    }

    /// Returns the number of zones that store `keyspace`, or 0 if it does not exist.
    fn zone_count(&self, keyspace: &str) -> u32 {
        let catalog = self.calls.cluster.catalog();
        let found = catalog.keyspace_named(keyspace);
        let total = catalog.zones.len();
        let zones = found.map_or(0, |found| match found.policy.zones.len() {
            0 => total,
            listed => listed,
        });
        zones.saturating_as::<u32>()
    }
}
