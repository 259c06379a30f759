//! The state that all parts of the server share: the node's identity, the catalog, the known Raft
//! leaders, and the node's health.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use meridian_causal::ZoneId;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::catalog::users::Users;
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_proto::kv::v1 as kv;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::cluster::access_rules::{AccessRules, ClusterPolicy};
use crate::cluster::clock::Clock;
use crate::cluster::reachability::Reachability;
use crate::cluster::round_trips::RoundTrips;
use crate::config::{LoopbackName, NodeConfig};
use crate::connections::tls::NodeTls;
use crate::core_client::recent_successes::RecentSuccesses;
use crate::cores::RequestMemory;
use crate::cores::change_notifier::ChangeNotifier;
use crate::history::ConsoleHistory;
use crate::memory::{ClientBuffers, MemoryBudget};
use crate::metrics::Metrics;
use crate::redis_state::pubsub::PubSub;
use crate::redis_state::rejections::RedisRejections;
use crate::redis_state::script_files::ScriptFiles;
use crate::status::disk_latency::DiskLatency;
use crate::status::health::{NodeFault, NodeHealth};
use crate::status::rebuild::RebuildState;
use crate::status::scrub::ScrubTracker;
use crate::usage::NodeUsage;

/// The last known leader of a Raft group, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupLeader {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
}

/// The process-wide state that all services and threads of a node share, such as its identity, its
/// copy of the cluster metadata and its health.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    pub(crate) zone: ZoneId,
    pub(crate) zone_name: String,
    pub(crate) metrics_addrs: BTreeMap<u64, String>,
    /// Configured host names that resolve only to loopback addresses, which other machines cannot
    /// reach.
    pub(crate) loopback_names: Vec<LoopbackName>,
    /// The zone ids by name, from the cluster file or from the response to this node's join
    /// request.
    zones: BTreeMap<String, ZoneId>,
    /// Whether the node joined an existing cluster instead of being an initial member.
    pub(crate) joins: bool,
    pub(crate) clock: Clock,
    pub(crate) reachability: Reachability,
    pub(crate) round_trips: RoundTrips,
    pub(crate) disk_latency: DiskLatency,
    pub(crate) tls: Arc<NodeTls>,
    pub(crate) metrics: Metrics,
    pub(crate) memory: MemoryBudget,
    pub(crate) request_memory: RequestMemory,
    pub(crate) client_buffers: Arc<ClientBuffers>,
    pub(crate) usage: NodeUsage,
    /// The version information and upgrade policy that this node announces to its peers.
    pub(crate) announcement: VersionAnnouncement,
    catalog: watch::Sender<Arc<Catalog>>,
    access_rules: watch::Sender<AccessRules>,
    /// Whether `access_rules` has a known policy. Every request checks this, so it takes no lock.
    has_joined: AtomicBool,
    leaders: RwLock<BTreeMap<GroupId, GroupLeader>>,
    config_mismatches: Mutex<BTreeSet<String>>,
    /// The result of checking that this node's store is the one that the cluster has on record, and
    /// not an outdated copy. The node serves requests only from a valid store.
    store_validity: watch::Sender<StoreValidity>,
    /// The path of the data directory, for error messages.
    data_dir: PathBuf,
    /// Whether the node started with an empty store and `run::bootstrap` has not admitted clients
    /// yet.
    bootstrapping: AtomicBool,
    /// Whether the node's replicas have caught up with their groups since the node started.
    caught_up: AtomicBool,
    draining: AtomicBool,
    /// Whether an operator is about to restart the node.
    restart_pending: AtomicBool,
    /// Whether clients' gRPC streams should close once all their requests have received a response.
    /// It is set during shutdown.
    closing: watch::Sender<bool>,
    /// Whether the disk has enough space, is nearly full or is full, according to the last check of
    /// free space.
    disk: Mutex<NodeCondition>,
    /// The free disk space below which planned copies to this node pause, or stay paused.
    kept_free_bytes: AtomicU64,
    /// The number of core threads that are waiting for free disk space.
    stalled_cores: AtomicUsize,
    /// The number of stored records whose value is known to be corrupted on disk.
    damaged_records: AtomicUsize,
    health: watch::Sender<Arc<NodeHealth>>,
    pub(crate) successes: RecentSuccesses,
    /// The number of requests that were submitted to the core threads and have no response yet.
    in_flight: AtomicUsize,
    store_failure: watch::Sender<Option<String>>,
    /// The registry through which watchers are woken when their shards change.
    pub(crate) change_notifier: Arc<ChangeNotifier>,
    pub(crate) pubsub: PubSub,
    pub(crate) redis_rejections: RedisRejections,
    pub(crate) history: ConsoleHistory,
    pub(crate) script_files: Arc<ScriptFiles>,
    /// The latest progress of the catch-ups from the groups that this node leads.
    pub(crate) catch_ups: watch::Sender<Vec<meridian_proto::admin::v1::CatchUp>>,
    pub(crate) scrub: ScrubTracker,
    pub(crate) rebuild: RebuildState,
}

impl NodeState {
    pub(crate) fn new(config: &NodeConfig, clock: Clock, tls: &Arc<NodeTls>) -> Arc<Self> {
        Arc::new(Self {
            cluster: config.cluster.cluster.clone(),
            node: config.node.id,
            node_name: config.node.name.clone(),
            zone: config.node.zone,
            zone_name: config.zone_name.clone(),
            metrics_addrs: config.metrics_addrs.clone(),
            loopback_names: config.loopback_names.clone(),
            zones: config
                .cluster
                .zones
                .iter()
                .map(|zone| (zone.name.clone(), zone.id))
                .collect(),
            joins: config.joins,
            scrub: ScrubTracker::load(&config.data, config.scrub.interval_ms, clock.now().wall_ms),
            rebuild: RebuildState::load(&config.data),
            catch_ups: watch::Sender::default(),
            redis_rejections: RedisRejections::default(),
            clock,
            reachability: Reachability::default(),
            round_trips: RoundTrips::default(),
            disk_latency: DiskLatency::default(),
            tls: Arc::clone(tls),
            metrics: Metrics::new(&tls.rejections),
            memory: config.memory,
            request_memory: RequestMemory::new(config.memory),
            client_buffers: ClientBuffers::new(config.memory.client_buffer_bytes()),
            usage: NodeUsage::new(config.slow_request_threshold),
            announcement: config.announcement(),
            catalog: watch::Sender::new(Arc::new(Catalog::default())),
            access_rules: watch::Sender::default(),
            has_joined: AtomicBool::new(false),
            leaders: RwLock::default(),
            config_mismatches: Mutex::default(),
            store_validity: watch::Sender::default(),
            data_dir: config.data.clone(),
            bootstrapping: AtomicBool::new(false),
            caught_up: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            restart_pending: AtomicBool::new(false),
            closing: watch::Sender::new(false),
            disk: Mutex::default(),
            kept_free_bytes: AtomicU64::new(0),
            stalled_cores: AtomicUsize::new(0),
            damaged_records: AtomicUsize::new(0),
            health: watch::Sender::default(),
            successes: RecentSuccesses::default(),
            in_flight: AtomicUsize::new(0),
            store_failure: watch::Sender::new(None),
            change_notifier: Arc::default(),
            pubsub: PubSub::default(),
            history: ConsoleHistory::default(),
            script_files: Arc::new(ScriptFiles::new(&config.data)),
        })
    }

    /// Returns this node's copy of the catalog. Its revision number is 0 until the cluster has
    /// bootstrapped or has admitted the node.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Returns the address at which other nodes reach this node, or an empty string if the cluster
    /// metadata does not list this node yet.
    pub(crate) fn peer_addr(&self) -> String {
        let catalog = self.catalog.borrow();
        let own = catalog.nodes.get(&self.node);
        own.map_or_else(String::new, |record| record.peer_addr.clone())
    }

    /// Looks up a zone by name among the zones in this node's cluster file.
    pub(crate) fn zone_by_name(&self, name: &str) -> Option<ZoneId> {
        self.zones.get(name).copied()
    }

    /// Subscribes to changes of the catalog.
    pub(crate) fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    pub(crate) fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.clock.set_members(catalog.nodes.keys().copied());
        self.reachability.set_members(catalog.nodes.keys().copied());
        self.usage.rate_limits.configure(&catalog.user_rates);
        let previous = self.catalog.send_replace(Arc::clone(&catalog));
        self.usage.slow_log.retain_keyspaces(|name| {
            let lineage =
                |catalog: &Catalog| catalog.keyspace_named(name).map(|found| found.lineage);
            lineage(&previous) == lineage(&catalog)
        });
        self.metrics.keyspaces.remove_deleted(&catalog);
        self.set_cluster_policy(ClusterPolicy::from_catalog(&catalog, self.node));
        for (id, record) in &catalog.nodes {
            match (previous.is_dead(*id), catalog.is_dead(*id)) {
                (false, true) => tracing::warn!(
                    node = record.name,
                    "a node is marked as dead; its replicas move to spare nodes of its zone"
                ),
                (true, false) => {
                    tracing::info!(node = record.name, "a node is no longer marked as dead");
                }
                (true, true) | (false, false) => {}
            }
        }
    }

    /// Subscribes to changes of the rules against which requests are authorized.
    pub(crate) fn watch_access_rules(&self) -> watch::Receiver<AccessRules> {
        self.access_rules.subscribe()
    }

    pub(crate) fn set_users(&self, users: Arc<Users>) {
        self.access_rules.send_modify(|rules| rules.users = users);
    }

    fn set_cluster_policy(&self, policy: ClusterPolicy) {
        let previous = self.access_rules.borrow().policy;
        if policy == previous {
            return;
        }

        self.access_rules.send_modify(|rules| {
            rules.policy = policy;
            self.has_joined
                .store(policy != ClusterPolicy::Unknown, Ordering::Release);
        });
        if policy == ClusterPolicy::GrantsRequired {
            tracing::info!(target: "audit", "the cluster requires grants");
        } else if previous == ClusterPolicy::GrantsRequired {
            tracing::info!(target: "audit", "the cluster no longer requires grants");
        }
    }

    pub(crate) fn set_leader(&self, group: GroupId, leader: Option<NodeId>, term: u64) {
        let mut leaders = self.leaders.write();
        let won = GroupLeader {
            node: self.node,
            term,
        };
        if leader == Some(self.node) && leaders.get(&group) != Some(&won) {
            self.metrics.resources.elections.inc();
        }

        match leader {
            Some(node) => leaders.insert(group, GroupLeader { node, term }),
            None => leaders.remove(&group),
        };
    }

    /// Returns the leader of every Raft group whose leader this node knows.
    pub(crate) fn leaders(&self) -> BTreeMap<GroupId, GroupLeader> {
        self.leaders.read().clone()
    }

    /// Returns the leader, if it is known, of the Raft group that serves `shard` for clients in
    /// this node's zone.
    pub(crate) fn leader_of(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<NodeId> {
        let leaders = self.leaders.read();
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

    pub(crate) fn record_config_mismatch(&self, mismatch: String) {
        self.config_mismatches.lock().insert(mismatch);
    }

    /// Returns the differences that were found between this node's cluster file and the cluster's
    /// actual metadata.
    pub(crate) fn config_mismatches(&self) -> Vec<String> {
        self.config_mismatches.lock().iter().cloned().collect()
    }

    pub(crate) fn begin_bootstrap(&self) {
        self.bootstrapping.store(true, Ordering::Release);
    }

    pub(crate) fn end_bootstrap(&self) {
        self.bootstrapping.store(false, Ordering::Release);
    }

    pub(crate) fn is_bootstrapping(&self) -> bool {
        self.bootstrapping.load(Ordering::Acquire)
    }

    /// Returns whether clients should see this node as a member of the cluster: it has received the
    /// cluster metadata up to its own admission, and is no longer bootstrapping from an empty store.
    pub(crate) fn is_member(&self) -> bool {
        !self.is_bootstrapping() && self.has_joined.load(Ordering::Acquire)
    }

    pub(crate) fn mark_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    pub(crate) fn start_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Signals clients' gRPC streams to close once their pending requests have completed.
    pub(crate) fn close_streams(&self) {
        self.closing.send_replace(true);
    }

    pub(crate) fn watch_closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Makes the node ineligible to be a Raft leader until it restarts. The node keeps serving
    /// requests.
    pub(crate) fn prepare_restart(&self) {
        self.restart_pending.store(true, Ordering::Release);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub(crate) fn set_disk_condition(&self, condition: NodeCondition) {
        *self.disk.lock() = condition;
    }

    pub(crate) fn set_kept_free_bytes(&self, bytes: u64) {
        self.kept_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the free disk space that planned copies must leave, or 0 before the first measurement.
    pub(crate) fn kept_free_bytes(&self) -> u64 {
        self.kept_free_bytes.load(Ordering::Relaxed)
    }

    /// Records that a core thread started (`true`) or stopped waiting for free disk space.
    pub(crate) fn record_disk_stall(&self, started: bool) {
        if started {
            self.stalled_cores.fetch_add(1, Ordering::AcqRel);
        } else {
            self.stalled_cores.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Returns how full the disk is. The disk counts as full while any core thread is waiting for
    /// space.
    pub(crate) fn disk_condition(&self) -> NodeCondition {
        if self.stalled_cores.load(Ordering::Acquire) > 0 {
            return NodeCondition::DiskFull;
        }
        *self.disk.lock()
    }

    /// Returns whether this node is healthy, short of disk space, stopping or damaged. The result
    /// is reported to its own core threads and to its peers.
    pub(crate) fn condition(&self) -> NodeCondition {
        if self.is_draining() || self.restart_pending.load(Ordering::Acquire) {
            return NodeCondition::Stopping;
        }
        // Low disk space takes precedence over damage, because the cores reject writes based on it.
        // It also makes the node ineligible to lead.
        let disk = self.disk_condition();
        let accepts_puts = matches!(disk, NodeCondition::Healthy | NodeCondition::DiskTight);
        if accepts_puts && (self.is_damaged() || self.rebuild.is_requested()) {
            NodeCondition::Damaged
        } else if disk == NodeCondition::Healthy && self.responds_slowly() {
            NodeCondition::Slow
        } else {
            disk
        }
    }

    fn responds_slowly(&self) -> bool {
        self.disk_latency.is_slow()
            || self.disk_latency.is_stalled()
            || self.health().fault == Some(NodeFault::CutOff)
    }

    /// Returns whether this node has found damaged data in its store, or a replica that differs from both others.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged_records() > 0
            || self.rebuild.has_damage()
            || self.scrub.is_outvoted(&self.catalog(), self.node)
    }

    /// Returns the state of this node's scrub and rebuild.
    pub(crate) fn scrub_status(&self) -> meridian_proto::admin::v1::ScrubStatus {
        let catalog = self.catalog();
        let mut status = self
            .scrub
            .status(&catalog, self.node, self.clock.now().wall_ms);
        status.rebuilt_ms = catalog
            .rebuilds
            .last_ms
            .get(&self.node)
            .copied()
            .unwrap_or(0);
        status.rebuilding = catalog.rebuilding_node() == Some(self.node);
        self.rebuild.complete_status(status)
    }

    pub(crate) fn set_damaged_records(&self, count: usize) {
        self.damaged_records.store(count, Ordering::Release);
    }

    /// Returns the number of stored records whose value is known to be corrupted on disk.
    pub(crate) fn damaged_records(&self) -> usize {
        self.damaged_records.load(Ordering::Acquire)
    }

    pub(crate) fn set_health(&self, health: NodeHealth) {
        self.health.send_replace(Arc::new(health));
    }

    /// Returns the result of the latest health check.
    pub(crate) fn health(&self) -> Arc<NodeHealth> {
        Arc::clone(&self.health.borrow())
    }

    pub(crate) fn set_store_validity(&self, validity: StoreValidity) {
        self.store_validity.send_replace(validity);
        if let Some(reason) = self.invalid_store_reason()
            && validity != StoreValidity::Checking
        {
            tracing::error!("not serving requests: {reason}");
        }
    }

    /// Subscribes to the result of checking that this node's store is the one that the cluster has
    /// on record, and not an outdated copy.
    pub(crate) fn watch_store_validity(&self) -> watch::Receiver<StoreValidity> {
        self.store_validity.subscribe()
    }

    /// Returns why the node may not serve requests from its store, or `None` if it may. The store
    /// may be an outdated copy, may still be being checked, or may belong to a node that was
    /// removed.
    pub(crate) fn invalid_store_reason(&self) -> Option<String> {
        let (dir, node) = (self.data_dir.display(), &self.node_name);
        match *self.store_validity.borrow() {
            StoreValidity::Valid => None,
            StoreValidity::Checking => Some(
                "the node is checking with its peers that its data directory is not an outdated copy"
                    .to_owned(),
            ),
            StoreValidity::Rejected(StoreRejection::Replaced) => Some(format!(
                "{dir} is an outdated data directory of node {node}: the cluster has seen this node run with a newer one. Stop \
                 {node}, then restore the newer directory or start with an empty one"
            )),
            StoreValidity::Rejected(StoreRejection::Rebuilding) => Some(format!(
                "node {node} is sending its last writes to another zone, and will then be rebuilt"
            )),
            StoreValidity::Rejected(StoreRejection::Removed) => Some(format!(
                "node {node} was removed from the cluster. To add it again, run kv node add {node} --in ZONE --addr HOST:PORT \
                 --peer-addr HOST:PORT, then start it with --join and an empty data directory"
            )),
        }
    }

    /// Returns why this node should get no requests at all, if there is a reason.
    pub(crate) fn fault(&self) -> Option<NodeFault> {
        if self.is_draining() || self.store_failure().is_some() {
            Some(NodeFault::Stopping)
        } else if !self.is_member() {
            Some(NodeFault::NotAdmitted)
        } else if self.invalid_store_reason().is_some() {
            Some(NodeFault::InvalidStore)
        } else {
            self.health().fault
        }
    }

    /// Records that the store has failed, which makes the node exit with an error. Only the first
    /// reason is kept.
    pub(crate) fn record_store_failure(&self, reason: String) {
        self.store_failure.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                *current = Some(reason);
            }
            is_first
        });
    }

    /// Returns the reason why the store has failed, if it has.
    pub(crate) fn store_failure(&self) -> Option<String> {
        self.store_failure.borrow().clone()
    }

    /// Subscribes to fatal failures of the store. The value is `None` until a failure occurs, and
    /// then its reason.
    pub(crate) fn watch_store_failure(&self) -> watch::Receiver<Option<String>> {
        self.store_failure.subscribe()
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.clock.mono_ns() / meridian_core::time::MS
    }

    pub(crate) fn add_in_flight(&self, requests: usize) {
        self.in_flight.fetch_add(requests, Ordering::Relaxed);
    }

    pub(crate) fn remove_in_flight(&self, requests: usize) {
        self.in_flight.fetch_sub(requests, Ordering::Relaxed);
    }

    /// Returns the number of requests that were submitted to the core threads and have no response
    /// yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns this node's name and zone, as the `ServedBy` field of a response.
    pub(crate) fn served_by(&self) -> kv::ServedBy {
        kv::ServedBy {
            zone: self.zone_name.clone(),
            node: self.node_name.clone(),
        }
    }

    /// Returns the name and zone of `node`, as the `ServedBy` field of a response, or `None` if the
    /// cluster metadata does not list that node.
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
