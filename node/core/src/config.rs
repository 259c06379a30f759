//! The configuration with which a core is opened.

use meridian_causal::ZoneId;
pub use meridian_storage::BugSwitch;
use serde::{Deserialize, Serialize};

use crate::catalog::feature_level::VersionAnnouncement;
use crate::catalog::policy::Policy;
use crate::ids::{GroupId, NodeId};

/// A zone, as listed in the cluster file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneSeed {
    /// The 1-based position of the zone in the cluster file. Stable for the life of the cluster.
    pub id: ZoneId,
    /// The unique name of the zone.
    pub name: String,
}

/// A node, as listed in the cluster file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSeed {
    /// The id of the node, from 1 to 2^32-1. Unique in the cluster.
    pub id: NodeId,
    /// The unique name of the node.
    pub name: String,
    /// The zone that the node belongs to.
    pub zone: ZoneId,
    /// The address for clients and operators, as `host:port`.
    pub addr: String,
    /// The address for other nodes, as `host:port`.
    pub peer_addr: String,
}

/// The contents of the cluster file, which seed the first start. After that, the control group's
/// catalog is authoritative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSeed {
    /// The name of the cluster.
    pub cluster: String,
    /// The zones of the cluster.
    pub zones: Vec<ZoneSeed>,
    /// The nodes of the cluster.
    pub nodes: Vec<NodeSeed>,
}

/// The intervals and timeouts of a core, measured by the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval at which the driver sends [`Input::Tick`](crate::Input). This is one Raft tick.
    pub tick_ms: u64,
    /// The number of ticks between heartbeats in a data group.
    pub heartbeat_ticks: usize,
    /// The minimum number of ticks without a leader before a data group starts an election.
    pub election_ticks: usize,
    /// The factor by which the control group's timeouts are longer, because it spans zones.
    pub control_factor: usize,
    /// The interval at which a replication receiver repeats its subscription while nothing arrives.
    pub exchange_interval_ms: u64,
    /// The delay between the upgrade of the last node and the automatic raise of the feature level.
    /// It gives the operator time to check the new release and to roll back to the previous one.
    pub upgrade_wait_ms: u64,
    /// The maximum time that a node with an existing store waits at startup for other nodes to
    /// confirm that this store is the registered one. It allows for a few intercontinental round
    /// trips. After that, a partitioned node serves without confirmation.
    pub store_validation_ms: u64,
}

impl Timing {
    /// Returns the factor by which the timeouts of group `id` are longer than those of a data
    /// group.
    pub(crate) fn timeout_factor(&self, id: GroupId) -> usize {
        if id == GroupId::CONTROL {
            self.control_factor
        } else {
            1
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            tick_ms: 50,
            heartbeat_ticks: 2,
            election_ticks: 10,
            control_factor: 2,
            exchange_interval_ms: 100,
            upgrade_wait_ms: 3_600_000,
            store_validation_ms: 1_500,
        }
    }
}

/// The limits that an operator or an experiment can configure. The fixed limits are in
/// [`crate::limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The maximum bytes of effects that a shard keeps for zones that have not received them. A
    /// zone that is further behind catches up by anti-entropy.
    pub outbox_bytes_max: u64,
    /// The bytes of recent effects that a shard keeps so that watches can resume, even if all zones
    /// have received them. A watch that is further behind gets an error that the history is no
    /// longer available.
    pub watch_bytes: u64,
    /// The maximum bytes of Raft log that a group keeps for lagging followers. A follower that is
    /// further behind gets a Raft snapshot.
    pub log_bytes_max: u64,
    /// The maximum number of Raft log entries that a group keeps.
    pub log_entries_max: u64,
    /// The maximum number of op ids that a shard retains.
    pub op_ids_max: u64,
    /// How long an op id is retained, in milliseconds.
    pub op_id_age_ms: u64,
    /// The size of each core's record cache, in bytes. The cache saves a disk lookup for keys that
    /// are written often.
    pub record_cache_bytes: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            outbox_bytes_max: 256 << 20,
            watch_bytes: 16 << 20,
            log_bytes_max: 8 << 20,
            log_entries_max: 4096,
            op_ids_max: 1_000_000,
            op_id_age_ms: 3_600_000,
            record_cache_bytes: 64 << 20,
        }
    }
}

/// Bugs that experiments plant on purpose, to see their checker catch them. Empty in every shipped
/// configuration; the shell has no way to set it.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InjectedBugs {
    /// A merge keeps only the newest sibling.
    pub lose_sibling_in_merge: BugSwitch,
    /// Responses are sent before the batch that they depend on is durable.
    pub reply_before_durable: BugSwitch,
    /// A restart discards the op ids.
    pub forget_op_ids_at_restart: BugSwitch,
    /// A transaction commits without validating the key ranges that it read.
    pub skip_range_validation: BugSwitch,
    /// The decision of a transaction is sent to the participants before it is durable.
    pub decide_before_durable: BugSwitch,
    /// A restart discards the locks of prepared transactions.
    pub forget_locks_at_restart: BugSwitch,
    /// Reads ignore the locks of prepared transactions.
    pub read_through_prepared: BugSwitch,
    /// Session reads ignore the session token in shard 0.
    pub session_ignores_a_shard: BugSwitch,
    /// A replica ignores the last of the other zones when it computes its staleness.
    pub staleness_ignores_a_zone: BugSwitch,
    /// The leader of a multi-zone group commits entries that are durable only in its own zone.
    pub commit_in_one_zone: BugSwitch,
    /// A mirror switches to a new generation before the last shard has arrived.
    pub mirror_swap_early: BugSwitch,
    /// A deposed home zone that reconnects continues to act as the home zone: its groups are not
    /// sealed, and its nodes serve them.
    pub deposed_home_serves: BugSwitch,
    /// During an alter, a successor group reports that it is complete without checking the last
    /// writes of the old groups.
    pub move_before_final: BugSwitch,
    /// An old group resumes serving as soon as it has reported its last write, although the sealing
    /// round is still in progress.
    pub unseal_in_round: BugSwitch,
    /// A successor group reports `Ready` without fetching the last op ids and the leases.
    pub ready_before_handover: BugSwitch,
    /// A successor group keeps the leases of an abandoned sealing round instead of those of the
    /// current one.
    pub adopt_stale_round: BugSwitch,
    /// The cluster raises its feature level although a node is unreachable or runs an older
    /// release.
    pub raise_level_early: BugSwitch,
    /// A write without a context treats siblings of equal length as having equal content.
    pub dedup_by_length: BugSwitch,
    /// New op ids are stamped with the wall clock of the node that the client contacts. The
    /// simulator's nodes implement this bug, because a core does not issue stamps.
    pub stamps_by_wall_clock: BugSwitch,
    /// Other nodes keep using the readings that a node's wall clock gave before it was adjusted.
    /// The simulator's nodes implement this bug.
    pub keep_old_clock_samples: BugSwitch,
    /// A node erases a replica as soon as it is no longer a target member, even if its group still
    /// needs it.
    pub erase_before_removal: BugSwitch,
    /// A replica rejoins its group with its previous id.
    pub reuse_replica_ids: BugSwitch,
    /// Leaders count learners toward the quorum.
    pub count_learners: BugSwitch,
    /// The holder of a mirror hands it over to nodes that do not have the visible generation yet.
    pub mirror_moves_empty: BugSwitch,
    /// A group is considered lost as soon as one of its replicas is empty, even if others still
    /// have the data.
    pub recreate_group_early: BugSwitch,
    /// Messages from a retired zone are still processed, and its writes are accepted.
    pub accept_retired_zone: BugSwitch,
    /// Groups skip anti-entropy when a zone is retired.
    pub retire_skips_anti_entropy: BugSwitch,
    /// Anti-entropy does not copy subkeys, such as the fields of maps.
    pub anti_entropy_drops_subkeys: BugSwitch,
    /// Deleting a map field also removes concurrent writes to that field.
    pub delete_concurrent_fields: BugSwitch,
    /// Keys changed by anti-entropy are not invalidated in client caches.
    pub anti_entropy_skips_invalidation: BugSwitch,
    /// Replicas are reported as complete as soon as the catalog places them.
    pub report_planned_replicas: BugSwitch,
    /// Messages for an unreachable node are not relayed through other nodes.
    pub no_relays: BugSwitch,
    /// A node serves from any store that it finds, even if a different store is registered.
    pub old_disk_serves: BugSwitch,
    /// A shard does not log the keys deleted since a backup, but reports that its deletion log is
    /// complete.
    pub skip_deletion_log: BugSwitch,
    /// Users and roles are kept only in memory.
    pub forget_users: BugSwitch,
    /// A key that has expired in this zone is purged although it is still live in another zone.
    pub forget_expired_early: BugSwitch,
    /// A counter returns the largest per-zone total instead of the sum over all zones.
    pub counters_use_maximum: BugSwitch,
    /// A retried counter increment is applied twice.
    pub recount_retries: BugSwitch,
    /// A write that resets a counter does not record which increments it replaced.
    pub resets_forget: BugSwitch,
    /// Writes still see an expired value until the next expiry sweep.
    pub writes_see_expired: BugSwitch,
    /// The retention period of an LWW loser starts when it was written instead of when it lost.
    pub retain_losers_by_write_time: BugSwitch,
    /// A group that has lost its disks grants leases that clients may still hold.
    pub regrant_lost_leases: BugSwitch,
    /// A group that has lost its disks applies retried writes a second time.
    pub reapply_lost_ops: BugSwitch,
    /// A counter TTL set in one zone does not apply to increments from other zones.
    pub counter_ttl_stays_local: BugSwitch,
    /// Records reach the disk before the large values that they reference. The simulator's disks
    /// implement this bug.
    pub record_before_value: BugSwitch,
    /// Garbage collection deletes value log files that records still reference. The simulator's
    /// disks implement this bug.
    pub collect_referenced_values: BugSwitch,
    /// The placeholder for a damaged value is stored as if it were the real value.
    pub store_stand_ins: BugSwitch,
}

/// The configuration with which one core is opened.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The node this core belongs to.
    pub node: NodeId,
    /// The contents of the cluster file.
    pub seed: ClusterSeed,
    /// Whether the node joins an existing cluster. Such a node never bootstraps a cluster, whatever
    /// the seed contains.
    pub is_joining: bool,
    /// The index of this core on its node. Core 0 also runs the control group and the bootstrap.
    pub core_index: u32,
    /// The number of cores on the node. A shard is assigned to core `shard % core_count`.
    pub core_count: u32,
    /// An unpredictable seed. It is the core's only source of randomness, and is used for token
    /// keys, incarnations and timeouts.
    pub entropy: [u8; 32],
    /// The number of shards of a keyspace that is created without specifying one.
    pub default_shards: u16,
    /// The replication policy that the keyspace `default` gets at bootstrap. It is `async` in every
    /// shipped configuration. The simulator changes it to run its workloads in the other modes.
    pub default_policy: Policy,
    /// The intervals and timeouts.
    pub timing: Timing,
    /// The configurable limits.
    pub bounds: Bounds,
    /// The information about its release that this node announces to other nodes.
    pub announcement: VersionAnnouncement,
    /// Whether to emit [`Observation`](crate::api::output::Observation)s for checkers.
    pub observe: bool,
    /// The bugs that an experiment has injected.
    pub injected_bugs: InjectedBugs,
}
