//! The web console, in which operators inspect and administer the cluster from a browser.
//!
//! ```text
//! page/          static HTML, JavaScript and CSS, served unchanged
//! server         the HTTP server and the login endpoints
//! csrf           Host and Origin checks that every request must pass
//! sessions       login sessions and one-time login links
//! user           the logged-in user of a request
//! status_cache   the status of all nodes, fetched at most once a second
//! routes         dispatches API requests to these handlers:
//!                  cluster (zone_link, key_counts), history (series, events), browse,
//!                  key_versions, edit_key, conflicts, resolve (resolution), actions,
//!                  backup_rehearsal
//! ```
//!
//! The console itself authorizes only backup rehearsals. It passes other requests to the node's own
//! services as the logged-in user, so they get the same permission checks, limits and log lines as
//! gRPC calls.
//!
//! Invariants:
//! * No data is returned and no action is performed without a session.
//! * A page from another site cannot call the API, even in a browser that has a session.

mod acts;
mod browse;
mod cluster;
mod conflicts;
mod counts;
mod editing;
mod guard;
mod hour;
mod link;
mod marks;
mod others;
mod questions;
mod refused;
mod rehearsal;
mod series;
mod serve;
mod sessions;
mod settling;
mod text;
mod versions;
mod visitor;
mod wish;

use std::collections::BTreeMap;
use std::sync::Arc;

use tonic::service::Routes;

use crate::access::Access;
use crate::calls::Calls;
use crate::config::NodeConfig;
use crate::links::Telling;
use crate::service::KvService;
use counts::Counts;
use others::Others;
use rehearsal::Rehearsal;

pub(crate) use serve::serve;
pub(crate) use sessions::Sessions;

/// The state that all console requests on this node share.
pub(crate) struct Console {
    access: Access,
    services: Routes,
    sessions: Arc<Sessions>,
    others: Others,
    counts: Counts,
    calls: Arc<Calls>,
    /// Used for directory listings of keys, which the gRPC API does not offer.
    service: KvService,
    rehearsal: Arc<Rehearsal>,
}

impl Console {
    pub(crate) fn new(
        config: &NodeConfig,
        service: KvService,
        access: &Access,
        services: Routes,
        telling: Telling,
        sessions: Arc<Sessions>,
    ) -> Arc<Self> {
        Arc::new(Self {
            access: access.clone(),
            services,
            sessions,
            others: Others::new(&service.calls, telling),
            counts: Counts::default(),
            calls: Arc::clone(&service.calls),
            service,
            rehearsal: Rehearsal::of(config),
        })
    }

    fn zone_names(&self) -> BTreeMap<String, u32> {
        let catalog = self.calls.shared.catalog();
        let zones = catalog.zones.iter();
        zones
            .map(|(id, name)| (name.clone(), u32::from(id.0)))
            .collect()
    }

    /// Returns the number of zones that store `keyspace`, or 0 if it does not exist.
    fn zones_of(&self, keyspace: &str) -> u32 {
        let catalog = self.calls.shared.catalog();
        let named = catalog.keyspace_named(keyspace);
        let all = catalog.zones.len();
        let zones = named.map_or(0, |named| match named.policy.zones.len() {
            0 => all,
            some => some,
        });
        u32::try_from(zones).unwrap_or(u32::MAX)
    }
}
