//! The state that all parts of the server share: the node's identity, the catalog, the known
//! leaders, and the node's health.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use meridian_causal::ZoneId;
use meridian_core::api::clearance::{Clearance, Denial};
use meridian_core::api::fitness::Fitness;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::level::Announcement;
use meridian_core::catalog::users::Users;
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_proto::kv::v1 as kv;
use tokio::sync::watch;

use crate::channels::Channels;
use crate::clock::Clock;
use crate::config::{NodeConfig, OnlyHere};
use crate::health::Health;
use crate::hearing::Hearing;
use crate::history::History;
use crate::metrics::Metrics;
use crate::script_files::ScriptFiles;
use crate::tls::Tls;
use crate::watched::Watched;

/// The last known leader of a group, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
}

/// The process-wide state that does not belong to any core.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    pub(crate) zone: ZoneId,
    pub(crate) zone_name: String,
    pub(crate) metrics_addrs: BTreeMap<u64, String>,
    /// Configured host names that resolve only to loopback addresses, which other machines cannot
    /// reach.
    pub(crate) only_here: Vec<OnlyHere>,
    /// The zone ids by name, from the cluster file or from the response to this node's join
    /// request.
    zones: BTreeMap<String, ZoneId>,
    /// Whether the node joined an existing cluster instead of being an initial member.
    pub(crate) joins: bool,
    pub(crate) clock: Clock,
    pub(crate) hearing: Hearing,
    pub(crate) tls: Arc<Tls>,
    pub(crate) metrics: Metrics,
    /// The release information that this node announces to its peers.
    pub(crate) announcement: Announcement,
    catalog: watch::Sender<Arc<Catalog>>,
    users: watch::Sender<Arc<Users>>,
    leaders: RwLock<BTreeMap<GroupId, Leader>>,
    differences: Mutex<BTreeSet<String>>,
    /// Whether the store is valid, so that the node may serve requests from it.
    clearance: watch::Sender<Clearance>,
    /// The path of the data directory, for error messages.
    data: PathBuf,
    /// Whether the node started with an empty store and `run::bootstrap` has not admitted clients
    /// yet.
    founding: AtomicBool,
    draining: AtomicBool,
    /// Whether an operator is about to restart the node.
    resting: AtomicBool,
    /// Whether streams should close once all their requests have received a response.
    closing: watch::Sender<bool>,
    /// The condition of the disk according to the last check of free space.
    disk: Mutex<Fitness>,
    /// The number of core threads that are waiting for free disk space.
    stalled: AtomicUsize,
    /// The number of records that are known to refer to a damaged value.
    damaged_records: AtomicUsize,
    health: watch::Sender<Arc<Health>>,
    /// The number of requests that were submitted to cores and have no response yet.
    in_flight: AtomicUsize,
    poisoned: watch::Sender<Option<String>>,
    /// The watchers that core threads wake when shards change.
    pub(crate) watched: Arc<Watched>,
    pub(crate) channels: Channels,
    pub(crate) history: History,
    pub(crate) script_files: Arc<ScriptFiles>,
}

impl Shared {
    pub(crate) fn new(config: &NodeConfig, clock: Clock, tls: &Arc<Tls>) -> Arc<Self> {
        Arc::new(Self {
            cluster: config.cluster.cluster.clone(),
            node: config.node.id,
            node_name: config.node.name.clone(),
            zone: config.node.zone,
            zone_name: config.zone_name.clone(),
            metrics_addrs: config.metrics_addrs.clone(),
            only_here: config.only_here.clone(),
            zones: config
                .cluster
                .zones
                .iter()
                .map(|zone| (zone.name.clone(), zone.id))
                .collect(),
            joins: config.joins,
            clock,
            hearing: Hearing::default(),
            tls: Arc::clone(tls),
            metrics: Metrics::new(&tls.refused),
            announcement: config.announcement(),
            catalog: watch::Sender::new(Arc::new(Catalog::default())),
            users: watch::Sender::default(),
            leaders: RwLock::default(),
            differences: Mutex::default(),
            clearance: watch::Sender::default(),
            data: config.data.clone(),
            founding: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            resting: AtomicBool::new(false),
            closing: watch::Sender::new(false),
            disk: Mutex::default(),
            stalled: AtomicUsize::new(0),
            damaged_records: AtomicUsize::new(0),
            health: watch::Sender::default(),
            in_flight: AtomicUsize::new(0),
            poisoned: watch::Sender::new(None),
            watched: Arc::default(),
            channels: Channels::default(),
            history: History::default(),
            script_files: Arc::new(ScriptFiles::new(&config.data)),
        })
    }

    /// Returns this node's copy of the catalog. Its revision is 0 until the cluster has
    /// bootstrapped or has admitted the node.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Returns the address at which other nodes reach this node, or an empty string if the catalog
    /// has none yet.
    pub(crate) fn peer_addr(&self) -> String {
        let catalog = self.catalog.borrow();
        let own = catalog.nodes.get(&self.node);
        own.map_or_else(String::new, |record| record.peer_addr.clone())
    }

    /// Looks up a zone by name among the zones in this node's cluster file.
    pub(crate) fn zone_named(&self, name: &str) -> Option<ZoneId> {
        self.zones.get(name).copied()
    }

    /// Subscribes to changes of the catalog.
    pub(crate) fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    pub(crate) fn learn_catalog(&self, catalog: Arc<Catalog>) {
        self.clock.follow(catalog.nodes.keys().copied());
        self.hearing.follow(catalog.nodes.keys().copied());
        self.catalog.send_replace(catalog);
    }

    /// Subscribes to changes of the users and roles against which requests are authorized.
    pub(crate) fn watch_users(&self) -> watch::Receiver<Arc<Users>> {
        self.users.subscribe()
    }

    pub(crate) fn learn_users(&self, users: Arc<Users>) {
        self.users.send_replace(users);
    }

    pub(crate) fn learn_leader(&self, group: GroupId, leader: Option<NodeId>, term: u64) {
        let mut leaders = self.leaders.write().unwrap_or_else(PoisonError::into_inner);
        match leader {
            Some(node) => leaders.insert(group, Leader { node, term }),
            None => leaders.remove(&group),
        };
    }

    /// Returns the leader of every group whose leader this node knows.
    pub(crate) fn leaders(&self) -> BTreeMap<GroupId, Leader> {
        self.leaders
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the known leader of the group that serves a shard for this zone.
    pub(crate) fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let leaders = self.leaders.read().unwrap_or_else(PoisonError::into_inner);
        let zone = self
            .catalog()
            .keyspaces
            .get(&keyspace)
            .map_or(self.zone, |found| found.policy.serving_zone(self.zone));
        let first = GroupId {
            keyspace,
            shard,
            zone,
            epoch: 0,
        };
        let last = GroupId {
            epoch: u32::MAX,
            ..first
        };
        leaders
            .range(first..=last)
            .next_back()
            .map(|(_, leader)| leader.node)
    }

    pub(crate) fn learn_difference(&self, difference: String) {
        self.differences
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(difference);
    }

    /// Returns the recorded differences between the cluster file and the catalog.
    pub(crate) fn differences(&self) -> Vec<String> {
        self.differences
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .cloned()
            .collect()
    }

    pub(crate) fn begin_founding(&self) {
        self.founding.store(true, Ordering::Release);
    }

    pub(crate) fn end_founding(&self) {
        self.founding.store(false, Ordering::Release);
    }

    pub(crate) fn is_founding(&self) -> bool {
        self.founding.load(Ordering::Acquire)
    }

    /// Returns whether clients should see this node as a member of the cluster: it has a catalog,
    /// and the bootstrap has finished.
    pub(crate) fn is_member(&self) -> bool {
        !self.is_founding() && self.catalog.borrow().revision > 0
    }

    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Signals streams to close once their pending requests have completed.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    pub(crate) fn watch_closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Makes the node ineligible to lead until it restarts. The node keeps serving requests.
    pub(crate) fn rest(&self) {
        self.resting.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub(crate) fn learn_disk(&self, fitness: Fitness) {
        *self.disk.lock().unwrap_or_else(PoisonError::into_inner) = fitness;
    }

    /// Records that a core thread started (`true`) or stopped waiting for free disk space.
    pub(crate) fn stalls(&self, begins: bool) {
        if begins {
            self.stalled.fetch_add(1, Ordering::AcqRel);
        } else {
            self.stalled.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Returns how full the disk is. The disk counts as full while any core thread is waiting for
    /// space.
    pub(crate) fn disk(&self) -> Fitness {
        if self.stalled.load(Ordering::Acquire) > 0 {
            return Fitness::Full;
        }
        *self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the condition of this node, which is reported to its own cores and to its peers.
    pub(crate) fn fitness(&self) -> Fitness {
        if self.is_draining() || self.resting.load(Ordering::Acquire) {
            return Fitness::Stopping;
        }
        // Low disk space takes precedence over damage, because the cores reject writes based on it.
        // It also makes the node ineligible to lead.
        let disk = self.disk();
        if disk == Fitness::Fit && self.damaged_records() > 0 {
            Fitness::Damaged
        } else {
            disk
        }
    }

    pub(crate) fn learn_damaged_records(&self, count: usize) {
        self.damaged_records.store(count, Ordering::Release);
    }

    /// Returns the number of records that are known to refer to a damaged value.
    pub(crate) fn damaged_records(&self) -> usize {
        self.damaged_records.load(Ordering::Acquire)
    }

    pub(crate) fn learn_health(&self, health: Health) {
        self.health.send_replace(Arc::new(health));
    }

    /// Returns the result of the latest health check.
    pub(crate) fn health(&self) -> Arc<Health> {
        Arc::clone(&self.health.borrow())
    }

    pub(crate) fn learn_clearance(&self, clearance: Clearance) {
        self.clearance.send_replace(clearance);
        if let Some(reason) = self.withheld()
            && clearance != Clearance::Asked
        {
            tracing::error!("not serving requests: {reason}");
        }
    }

    /// Subscribes to changes of the store's validity.
    pub(crate) fn watch_clearance(&self) -> watch::Receiver<Clearance> {
        self.clearance.subscribe()
    }

    /// Returns the reason why the node may not serve requests from its store, or `None` if the
    /// store is valid.
    pub(crate) fn withheld(&self) -> Option<String> {
        let (data, node) = (self.data.display(), &self.node_name);
        match *self.clearance.borrow() {
            Clearance::Given => None,
            Clearance::Asked => Some(
                "the node is checking with its peers that its data directory is not an outdated copy"
                    .to_owned(),
            ),
            Clearance::Denied(Denial::Replaced) => Some(format!(
                "{data} is an outdated data directory of node {node}: the cluster has seen this node run with a newer one. Stop \
                 {node}, then restore the newer directory or start with an empty one"
            )),
            Clearance::Denied(Denial::Removed) => Some(format!(
                "node {node} was removed from the cluster. To add it again, run kv node add {node} --in ZONE --addr HOST:PORT \
                 --peer-addr HOST:PORT, then start it with --join and an empty data directory"
            )),
        }
    }

    /// Returns the reason why the entire node is not serving, or `None` if there is no node-wide
    /// problem.
    pub(crate) fn trouble(&self) -> Option<String> {
        if let Some(reason) = self.poisoned.borrow().clone() {
            return Some(reason);
        }
        if self.is_draining() {
            return Some("the node is shutting down".to_owned());
        }
        let is_full = self.disk() == Fitness::Full;
        let full = is_full.then(|| "the disk is full".to_owned());
        self.withheld().or(full)
    }

    /// Records that the store has failed, which makes the node exit with an error. Only the first
    /// reason is kept.
    pub(crate) fn poison(&self, reason: String) {
        self.poisoned.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(reason);
            }
            first
        });
    }

    /// Subscribes to the failure of the store.
    pub(crate) fn watch_poison(&self) -> watch::Receiver<Option<String>> {
        self.poisoned.subscribe()
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.clock.mono_ns() / meridian_core::time::MS
    }

    pub(crate) fn began(&self, requests: usize) {
        self.in_flight.fetch_add(requests, Ordering::Relaxed);
    }

    pub(crate) fn finished(&self, requests: usize) {
        self.in_flight.fetch_sub(requests, Ordering::Relaxed);
    }

    /// Returns the number of requests that were submitted to cores and have no response yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the `ServedBy` field for a response that this node served.
    pub(crate) fn served_by(&self) -> kv::ServedBy {
        kv::ServedBy {
            zone: self.zone_name.clone(),
            node: self.node_name.clone(),
        }
    }

    /// Returns the `ServedBy` field for a response that `node` served, or `None` if the catalog
    /// does not list that node.
    pub(crate) fn served_by_node(&self, node: NodeId) -> Option<kv::ServedBy> {
        let catalog = self.catalog.borrow();
        let record = catalog.nodes.get(&node)?;
        let zone = catalog.zones.get(&record.zone)?;
        Some(kv::ServedBy {
            zone: zone.clone(),
            node: record.name.clone(),
        })
    }
}
