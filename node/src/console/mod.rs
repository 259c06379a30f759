//! The console: what operators see of the cluster in a browser, and from where they act.
//!
//! ```text
//! page       what a browser is given, as it stands     serve     the way in          guard     which requests are looked at at all
//! sessions   who has come in, and by what              visitor   one of them         others    how all nodes are, asked once a second
//! questions  what a page may ask for: cluster (link, counts), hour (series, marks), browse, versions, editing, conflicts,
//!            settling (wish), acts, rehearsal
//! ```
//!
//! What it is not: nothing is judged here but who may rehearse. Each question goes to the node's own services as the one who has come in, so that the rights,
//! limits and lines of log are those of a call by gRPC.
//!
//! Invariants: nothing is told or done without a session; and a page of another site can ask for nothing, though the browser that shows it
//! has one.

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

/// See the module.
pub(crate) struct Console {
    access: Access,
    services: Routes,
    sessions: Arc<Sessions>,
    others: Others,
    counts: Counts,
    calls: Arc<Calls>,
    /// For folders, which gRPC does not offer.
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

    /// In how many zones a keyspace is.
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
