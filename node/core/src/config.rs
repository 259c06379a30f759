//! What a core is told when it is opened.

use meridian_causal::ZoneId;
pub use meridian_storage::BugSwitch;
use serde::{Deserialize, Serialize};

use crate::catalog::level::Announcement;
use crate::catalog::policy::Policy;
use crate::ids::{GroupId, NodeId};

/// A zone as the cluster file names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneSeed {
    /// 1-based position in the cluster file, stable for the life of the cluster.
    pub id: ZoneId,
    /// Its name, unique.
    pub name: String,
}

/// A node as the cluster file names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSeed {
    /// Unique in the cluster, 1 to 2^32-1.
    pub id: NodeId,
    /// Its name, unique.
    pub name: String,
    /// The zone it stands in.
    pub zone: ZoneId,
    /// Where clients and operators reach it, `host:port`.
    pub addr: String,
    /// Where other nodes reach it, `host:port`.
    pub peer_addr: String,
}

/// The cluster file: it seeds the first start; afterwards the control group's catalog rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSeed {
    /// The cluster's name.
    pub cluster: String,
    /// Its zones.
    pub zones: Vec<ZoneSeed>,
    /// Its nodes.
    pub nodes: Vec<NodeSeed>,
}

/// Timing of a core, in milliseconds of the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often the driver sends [`Input::Tick`](crate::Input); one Raft tick.
    pub tick_ms: u64,
    /// Ticks between heartbeats of a data group.
    pub heartbeat_ticks: usize,
    /// Least number of ticks without a leader before an election in a data group.
    pub election_ticks: usize,
    /// The control group spans zones: its timeouts are these many times longer.
    pub control_factor: usize,
    /// How often a receiver repeats its subscription when nothing arrives.
    pub exchange_interval_ms: u64,
    /// How long after its last node is new a cluster rises to the new feature level by itself: time to see whether the release
    /// serves well, and to go back to the one before.
    pub upgrade_wait_ms: u64,
    /// How long a node that starts with a store waits, at most, for the others to say that it is the one on record: time for a few
    /// round trips between continents. One that is cut off serves all the same.
    pub clearance_ms: u64,
}

impl Timing {
    /// How much slower a group goes than those of data.
    pub(crate) fn factor_of(&self, id: GroupId) -> usize {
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
            clearance_ms: 1_500,
        }
    }
}

/// Bounds of a core that an operator or an experiment may set; the rest stand in [`crate::limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Bytes of effects a shard keeps for zones that have not received them; past it a zone catches up by comparing.
    pub outbox_bytes_max: u64,
    /// Bytes of the newest effects a shard keeps for watchers that resume, also when all zones have them; past it they
    /// are told that the past is gone.
    pub watch_bytes: u64,
    /// Bytes of Raft log a group keeps for followers that lag; past it they get a Raft snapshot.
    pub log_bytes_max: u64,
    /// Entries of Raft log a group keeps.
    pub log_entries_max: u64,
    /// Op ids remembered per shard.
    pub op_ids_max: u64,
    /// How long an op id is remembered, in milliseconds.
    pub op_id_age_ms: u64,
    /// Bytes of records that a core keeps in memory, so that a key that is written often is not looked for on the disk.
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

/// Bugs that experiments plant on purpose, to see their checker catch them. Empty in every shipped configuration; the
/// shell has no way to set it.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlantedBugs {
    /// A merge keeps only the newest sibling.
    pub lose_sibling_in_merge: BugSwitch,
    /// Replies leave before the batch they depend on is durable.
    pub reply_before_durable: BugSwitch,
    /// Op ids are forgotten at a restart.
    pub forget_op_ids_at_restart: BugSwitch,
    /// A transaction's ranges are not compared when it commits.
    pub skip_range_validation: BugSwitch,
    /// Participants are told of a decision before it is durable.
    pub decide_before_durable: BugSwitch,
    /// Locks of prepared transactions are forgotten at a restart.
    pub forget_locks_at_restart: BugSwitch,
    /// A reader takes no notice of a prepared key.
    pub read_through_prepared: BugSwitch,
    /// Reads of a session do not heed its token in shard 0.
    pub session_ignores_a_shard: BugSwitch,
    /// A replica's age does not count the last of the other zones.
    pub age_ignores_a_zone: BugSwitch,
    /// The leader of a group that spans zones commits what is durable in its own.
    pub commit_in_one_zone: BugSwitch,
    /// A mirror's pointer flips before the last shard is there.
    pub mirror_swap_early: BugSwitch,
    /// A deposed home zone that is back goes on as home: its nodes serve its groups, which are not sealed.
    pub deposed_home_serves: BugSwitch,
    /// A group that takes over in an alter says that it has everything without looking at the last writes of the old groups.
    pub move_before_final: BugSwitch,
    /// An old group serves on as soon as it has told its last write, though the round of sealing goes on.
    pub unseal_in_round: BugSwitch,
    /// A successor group reports `Ready` without fetching the last op ids and the leases.
    pub ready_before_handover: BugSwitch,
    /// A successor group keeps the leases of an abandoned sealing round instead of those of the current one.
    pub adopt_stale_round: BugSwitch,
    /// The cluster rises to a new feature level though a node is old, or not there.
    pub rise_without_all: BugSwitch,
    /// A write without a context takes siblings of one length for siblings that say the same.
    pub alike_by_length: BugSwitch,
    /// New op ids are stamped by the wall clock of the node that a client asks. Of the simulator's nodes: a core stamps nothing.
    pub stamps_by_wall_clock: BugSwitch,
    /// What a node's wall clock read before it was set counts on at others. Of the simulator's nodes.
    pub old_readings_count: BugSwitch,
    /// A node erases a replica as soon as that is not wanted any more, whoever needs it still.
    pub erase_before_left: BugSwitch,
    /// A replica that comes back to its group bears the id it had before.
    pub reuse_replica_ids: BugSwitch,
    /// Leaders count learners in a majority.
    pub count_learners: BugSwitch,
    /// The holder of a mirror lets other nodes take over that do not have what is shown.
    pub mirror_moves_empty: BugSwitch,
    /// A group counts as lost once one of its replicas is empty, whoever has what it had.
    pub found_anew_early: BugSwitch,
    /// A zone that is retired is heard all the same, and its writes are taken.
    pub heed_retired: BugSwitch,
    /// Groups do not compare when a zone is retired.
    pub retire_without_comparing: BugSwitch,
    /// Comparing with another zone brings no part of a key.
    pub join_drops_parts: BugSwitch,
    /// The delete of a field takes with it what it had not seen.
    pub deletes_unseen: BugSwitch,
    /// Caches are not told that keys have changed by comparing with another zone.
    pub compare_in_silence: BugSwitch,
    /// Copies of shards are said to be there as soon as the catalog places them.
    pub copies_by_plan: BugSwitch,
    /// What is for a node that is not heard goes to that node alone.
    pub no_detours: BugSwitch,
    /// A node serves from whatever store it finds, though another one is on record.
    pub old_disk_serves: BugSwitch,
    /// A shard does not remember which keys have gone since a backup, and says that it does.
    pub forget_gone_keys: BugSwitch,
    /// Users and roles are kept in memory alone.
    pub forget_users: BugSwitch,
    /// A key whose version has expired here goes though another zone has it live.
    pub forget_expired_early: BugSwitch,
    /// A count takes the greatest of what zones have added for their sum.
    pub counts_by_maximum: BugSwitch,
    /// An add that is sent again counts again.
    pub recount_retries: BugSwitch,
    /// Writes that replace counts do not remember what they have seen of them.
    pub resets_forget: BugSwitch,
    /// Writers find what has had its time until a round of expiries has come by.
    pub ended_lives_on: BugSwitch,
    /// What has lost is kept for its time from when it was written.
    pub losers_by_age: BugSwitch,
    /// A group that has lost its disks gives locks that somebody may hold.
    pub lend_forgotten: BugSwitch,
    /// A group that has lost its disks does again what was done before.
    pub redo_forgotten: BugSwitch,
    /// An end that a zone gives to a count does not hold for what others add.
    pub ends_stay_here: BugSwitch,
    /// Records are on the disk before the large values that they name. Of the simulator's disks.
    pub record_before_value: BugSwitch,
    /// Files of large values are collected though records name them. Of the simulator's disks.
    pub collect_what_is_named: BugSwitch,
    /// The stand-in for a damaged value is stored as if it were the value.
    pub store_stand_ins: BugSwitch,
}

/// What one core is told when it is opened.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The node this core belongs to.
    pub node: NodeId,
    /// The cluster file.
    pub seed: ClusterSeed,
    /// The node was added to a cluster that was there: it never founds one, whatever stands in the seed.
    pub joins: bool,
    /// Which of the node's cores this is; core 0 also runs the control group and admission.
    pub core_index: u32,
    /// How many cores the node has; a shard lives on core `shard % core_count`.
    pub core_count: u32,
    /// Unpredictable bytes: the only source of chance in the core, of its token keys, incarnations and timeouts.
    pub entropy: [u8; 32],
    /// Shards of a keyspace that does not say.
    pub default_shards: u16,
    /// How the keyspace `default` is replicated in a cluster that is founded: async in every shipped configuration; the
    /// simulator runs its workloads on the other modes by it.
    pub default_policy: Policy,
    /// Timing.
    pub timing: Timing,
    /// Bounds.
    pub bounds: Bounds,
    /// What the node tells the others of its release.
    pub announcement: Announcement,
    /// Emit [`Observation`](crate::api::output::Observation)s for checkers.
    pub observe: bool,
    /// Bugs planted by an experiment.
    pub planted: PlantedBugs,
}
