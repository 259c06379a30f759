//! The configuration of a core.

use meridian_causal::ZoneId;
pub use meridian_storage::BugSwitch;
use serde::{Deserialize, Serialize};

use meridian_storage::LoadOptions;

use crate::catalog::feature_level::VersionAnnouncement;
use crate::catalog::replication_policy::Policy;
use crate::ids::{GroupId, NodeId};

/// A zone, as listed in the cluster's configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneSeed {
    /// The 1-based position of the zone in the cluster file. Stable for the life of the cluster.
    pub id: ZoneId,
    /// The unique name of the zone.
    pub name: String,
    /// Whether the zone is a witness, whose nodes vote but serve no keys.
    pub is_witness: bool,
}

/// A node, as listed in the cluster's configuration file.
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

/// The zones and nodes in the cluster's configuration file, which are used for the first start.
/// After that, the catalog is authoritative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSeed {
    /// The name of the cluster.
    pub cluster: String,
    /// The zones of the cluster.
    pub zones: Vec<ZoneSeed>,
    /// The nodes of the cluster.
    pub nodes: Vec<NodeSeed>,
}

/// The intervals and timeouts of a node's state machine, measured by the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimingConfig {
    /// The interval at which the server or simulator sends [`Input::Tick`](crate::Input). This is
    /// one Raft tick.
    pub tick_ms: u64,
    /// The number of ticks between heartbeats in a shard's Raft group.
    pub heartbeat_ticks: usize,
    /// The minimum number of ticks without a leader before a shard's Raft group starts an election.
    pub election_ticks: usize,
    /// Whether the election timeout stays as configured, instead of growing with the round trip between
    /// zones.
    pub is_election_fixed: bool,
    /// The factor by which the timeouts of the control group are longer than a shard's, because it
    /// spans zones.
    pub control_factor: usize,
    /// The interval at which a shard repeats its request for another zone's writes while none
    /// arrive.
    pub exchange_interval_ms: u64,
    /// The delay between the upgrade of the last node and the automatic raise of the feature level.
    /// It gives the operator time to check the new release and to roll back to the previous one.
    pub upgrade_wait_ms: u64,
    /// The maximum time that a restarting node waits for other nodes to confirm that its data
    /// directory is the one that the cluster has registered for it, and not an outdated one. It
    /// allows for a few intercontinental round trips. After that, a partitioned node serves without
    /// confirmation.
    pub store_validation_ms: u64,
    /// The shortest time between two ticks of a resting replica that has nothing due. The simulator raises
    /// it, so that periodic work hides no lost wake-up.
    pub rest_ms_min: u64,
}

impl TimingConfig {
    /// Returns the factor by which the Raft timeouts of group `id` are longer than those of a
    /// shard's group. It is 1 except for the group that stores the cluster's metadata.
    pub(crate) fn timeout_factor(&self, id: GroupId) -> usize {
        if id == GroupId::CONTROL {
            self.control_factor
        } else {
            1
        }
    }
}

impl Default for TimingConfig {
    fn default() -> Self {
        Self {
            tick_ms: 50,
            heartbeat_ticks: 2,
            election_ticks: 10,
            is_election_fixed: false,
            control_factor: 2,
            exchange_interval_ms: 100,
            upgrade_wait_ms: 3_600_000,
            store_validation_ms: 1_500,
            rest_ms_min: 1_000,
        }
    }
}

/// The size and retention limits that an operator or a test can configure. The fixed limits are in
/// [`crate::limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigurableLimits {
    /// The maximum bytes of committed writes that a shard keeps for zones that have not received
    /// them. A zone that is further behind catches up by anti-entropy.
    pub outbox_bytes_max: u64,
    /// Whether `outbox_bytes_max` follows the disk: an outbox may exceed it within `catch_up_bytes`,
    /// and shrinks while disk space is short.
    pub is_outbox_elastic: bool,
    /// The disk space that a core may use for members and zones that are behind: Raft log entries
    /// that do not fit in memory, and outboxes beyond their limit. The server derives it from the
    /// size of the disk.
    pub catch_up_bytes: u64,
    /// The bytes of recent writes that a shard keeps so that watches can resume, even if all zones
    /// have received them. A watch that is further behind gets an error that the history is no
    /// longer available.
    pub watch_bytes: u64,
    /// The maximum bytes of Raft log that a group keeps in memory. A leader keeps up to eight times as
    /// much while a follower needs it. Older entries count toward `catch_up_bytes`.
    pub log_bytes_max: u64,
    /// The maximum number of Raft log entries that a group keeps in memory.
    pub log_entries_max: u64,
    /// The maximum number of op ids that a shard retains to recognize retried writes.
    pub op_ids_max: u64,
    /// How long a shard retains an op id to recognize a retried write, in milliseconds.
    pub op_id_age_ms: u64,
    /// The size of each core's record cache, in bytes. The cache saves a disk lookup for keys that
    /// are written often.
    pub record_cache_bytes: u64,
    /// The maximum bytes of large values that a core reads into one set of outputs, such as for the
    /// requests of other nodes. Further reads fail with `OVERLOADED`.
    pub output_value_bytes_max: usize,
    /// The maximum bytes of Raft log that a witness stores for an unavailable zone. All shards that
    /// have a witness get an equal share.
    pub witness_log_bytes: u64,
    /// The memory in which a core lists the keys that have changed since its mirrors' last cuts. A
    /// shard with more changes is scanned.
    pub changed_keys_bytes: u64,
    /// The size of a page of a Raft snapshot. Only the simulator changes it, so that its small shards
    /// need several pages.
    pub snapshot_page_bytes: usize,
    /// The number of such pages that a bulk copy collects into one table.
    pub table_pages: usize,
    /// The keys that a core adds to unfinished indexes per tick. Only the simulator changes it, so that its builds need
    /// several steps.
    pub index_build_keys: usize,
}

impl ConfigurableLimits {
    /// Returns the size of the records in a table that a bulk copy builds.
    pub(crate) const fn table_bytes(&self) -> usize {
        self.snapshot_page_bytes * self.table_pages
    }

    /// Returns the options of the loads with which bulk copies are stored.
    pub(crate) const fn load_options(&self, bugs: &InjectedBugs) -> LoadOptions {
        LoadOptions {
            batch_bytes: self.snapshot_page_bytes,
            // The staged pages of one table can exceed it, and must not leave a small rest.
            table_bytes: 2 * self.table_bytes(),
            ingest_before_sync: bugs.load_before_sync,
        }
    }
}

impl Default for ConfigurableLimits {
    fn default() -> Self {
        Self {
            outbox_bytes_max: 256 << 20,
            is_outbox_elastic: false,
            catch_up_bytes: 0,
            watch_bytes: 16 << 20,
            log_bytes_max: 8 << 20,
            log_entries_max: 4096,
            op_ids_max: 1_000_000,
            op_id_age_ms: 3_600_000,
            record_cache_bytes: 64 << 20,
            output_value_bytes_max: usize::MAX,
            witness_log_bytes: 1 << 30,
            changed_keys_bytes: 32 << 20,
            snapshot_page_bytes: crate::limits::SNAPSHOT_PAGE_BYTES_MAX,
            table_pages: crate::limits::TABLE_PAGES,
            index_build_keys: crate::limits::INDEX_BUILD_KEYS_PER_TICK,
        }
    }
}

/// Switches for bugs that tests enable on purpose, to verify that their checkers detect them. All
/// are off in every shipped configuration, and the server has no way to set them.
///
/// A switch can only be turned on in builds with the Cargo feature `injected-bugs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InjectedBugs {
    /// Merging a key's versions from two zones keeps only the newest sibling.
    pub lose_sibling_in_merge: BugSwitch,
    /// Responses are sent before the disk writes that they depend on are durable.
    pub reply_before_durable: BugSwitch,
    /// A restart discards the op ids that shards keep to recognize retried writes.
    pub forget_op_ids_at_restart: BugSwitch,
    /// A transaction commits without validating the key ranges that it read.
    pub skip_range_validation: BugSwitch,
    /// The decision to commit or abort a transaction is sent to the participating shards before it
    /// is durable.
    pub decide_before_durable: BugSwitch,
    /// A restart discards the locks of prepared transactions.
    pub forget_locks_at_restart: BugSwitch,
    /// Reads ignore the locks of prepared transactions.
    pub read_through_prepared: BugSwitch,
    /// In shard 0, reads ignore the client's session token, and may therefore miss writes that the
    /// session has already seen.
    pub session_ignores_a_shard: BugSwitch,
    /// A replica leaves one of the other zones out when it computes how stale its data may be.
    pub staleness_ignores_a_zone: BugSwitch,
    /// The leader of a multi-zone group commits entries that are durable only in its own zone.
    pub commit_in_one_zone: BugSwitch,
    /// A mirror starts serving a new snapshot before all of that snapshot's shards have arrived.
    pub mirror_swap_early: BugSwitch,
    /// The former home zone of a `snapshot` keyspace, which was replaced while it was partitioned,
    /// continues to act as the home zone when it reconnects: its shards are not closed to writes,
    /// and its nodes serve them.
    pub deposed_home_serves: BugSwitch,
    /// When a keyspace is altered and its data moves to new Raft groups, a new group reports that
    /// it is complete without checking that it has the last writes of the old groups.
    pub move_before_final: BugSwitch,
    /// When a keyspace is altered and its data moves to new Raft groups, an old group accepts
    /// writes again as soon as it has reported its last write, although the switch to the new
    /// groups is still in progress.
    pub unseal_in_round: BugSwitch,
    /// When a keyspace is altered and its data moves to new Raft groups, a new group reports
    /// `Ready` without fetching the leases and the last op ids from the old groups.
    pub ready_before_handover: BugSwitch,
    /// When a keyspace is altered and its data moves to new Raft groups, a new group keeps the
    /// leases that it copied during an abandoned attempt to switch over, instead of only those of
    /// the current attempt.
    pub adopt_stale_round: BugSwitch,
    /// The cluster raises its feature level although a node is unreachable or runs an older
    /// release.
    pub raise_level_early: BugSwitch,
    /// A write without a causal context treats siblings of equal length as having equal content,
    /// and therefore replaces them together.
    pub dedup_by_length: BugSwitch,
    /// New op ids get their timestamp from the wall clock of the node that the client contacts. The
    /// simulator's nodes implement this bug, because a core does not issue these timestamps.
    pub stamps_by_wall_clock: BugSwitch,
    /// After a node's wall clock is adjusted, other nodes keep using its earlier readings to agree
    /// on the time. The simulator's nodes implement this bug.
    pub keep_old_clock_samples: BugSwitch,
    /// A node erases a replica as soon as the planned placement no longer includes it, even if its
    /// Raft group still needs it.
    pub erase_before_removal: BugSwitch,
    /// A replica that is added to a Raft group again gets its previous Raft id instead of a new
    /// one.
    pub reuse_replica_ids: BugSwitch,
    /// Leaders count learners toward the quorum.
    pub count_learners: BugSwitch,
    /// A mirror moves to other nodes before they have the snapshot that it currently serves.
    pub mirror_moves_empty: BugSwitch,
    /// A replica of a mirrored shard that has missed several snapshots is sent only the changes of
    /// the last one.
    pub mirror_skips_changes: BugSwitch,
    /// A Raft group is considered lost, and is recreated, as soon as one of its replicas is empty,
    /// even if others still have the data.
    pub recreate_group_early: BugSwitch,
    /// Messages from a retired zone are still processed, and its writes are accepted.
    pub accept_retired_zone: BugSwitch,
    /// The remaining zones do not run anti-entropy with each other when a zone is retired.
    pub retire_skips_anti_entropy: BugSwitch,
    /// Anti-entropy does not copy the separately stored components of keys (subkeys), such as the
    /// fields of maps.
    pub anti_entropy_drops_subkeys: BugSwitch,
    /// Deleting a map field also removes concurrent writes to that field.
    pub delete_concurrent_fields: BugSwitch,
    /// Keys changed by anti-entropy are not invalidated in client caches.
    pub anti_entropy_skips_invalidation: BugSwitch,
    /// Replicas are reported as complete as soon as they are assigned to a node, before they have
    /// received the data.
    pub report_planned_replicas: BugSwitch,
    /// Messages for an unreachable node are not relayed through other nodes.
    pub no_relays: BugSwitch,
    /// A node serves from any data directory that it finds, even if the cluster has registered a
    /// different one for that node.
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
    /// A write that sets or deletes a counter does not record which increments it replaced.
    pub resets_forget: BugSwitch,
    /// Writes still see an expired value until the periodic cleanup of expired keys removes it.
    pub writes_see_expired: BugSwitch,
    /// The retention period of a sibling that lost under last-writer-wins starts when it was
    /// written instead of when it lost.
    pub retain_losers_by_write_time: BugSwitch,
    /// A group that has lost its disks grants leases that clients may still hold.
    pub regrant_lost_leases: BugSwitch,
    /// A group that has lost its disks applies retried writes a second time.
    pub reapply_lost_ops: BugSwitch,
    /// A counter TTL set in one zone does not apply to increments from other zones.
    pub counter_ttl_stays_local: BugSwitch,
    /// Changing the TTL of a plain value writes that value again.
    pub ttl_change_rewrites: BugSwitch,
    /// Gets are served under their shard's previous carrier, which was issued before they arrived.
    pub early_carrier: BugSwitch,
    /// A read that was released before its replica is erased runs on the erased state.
    pub read_after_erase: BugSwitch,
    /// A leader rejects a retried write without checking whether its op id was applied.
    pub reject_without_op_id_check: BugSwitch,
    /// A former leader reports that no time is left on any lease.
    pub lease_handover_without_time: BugSwitch,
    /// A key's record reaches the disk before the separately stored large value that it references.
    /// The simulator's disks implement this bug.
    pub record_before_value: BugSwitch,
    /// Garbage collection deletes value log files that records still reference. The simulator's
    /// disks implement this bug.
    pub collect_referenced_values: BugSwitch,
    /// The placeholder that a node substitutes for a value that is damaged on disk is stored as if
    /// it were the real value.
    pub store_stand_ins: BugSwitch,
    /// All traffic between two zones shares one queue. The simulator's network implements this bug.
    pub share_link_queue: BugSwitch,
    /// Senders treat a message as lost although it is still queued on a slow link. The simulator's
    /// network implements this bug.
    pub ignore_link_delays: BugSwitch,
    /// A dead node is drained instead of replaced, which can lower the number of replicas.
    pub dead_as_draining: BugSwitch,
    /// A node's downtime accumulates while its whole zone is unreachable.
    pub dead_during_partition: BugSwitch,
    /// The replicas of a dead node are also replaced in groups that have no quorum.
    pub repair_without_quorum: BugSwitch,
    /// A rebuild is granted without being recorded, so that a second one is granted too.
    pub rebuild_two_at_once: BugSwitch,
    /// A node erases its copy of a replaced keyspace although the catalog retains it.
    pub erase_retained_copies: BugSwitch,
    /// A replica serves reads before it has the data with which an alter filled its group.
    pub unfilled_replica_serves: BugSwitch,
    /// A replica that has lost synced entries keeps its vote.
    pub vote_after_lost_tail: BugSwitch,
    /// A journal that has lost synced frames opens as if its tail were torn.
    pub ignore_sync_mark: BugSwitch,
    /// A restore continues although one of its groups has lost data.
    pub publish_after_lost_shard: BugSwitch,
    /// A replica erases its state when the first page of a Raft snapshot arrives.
    pub erase_before_snapshot: BugSwitch,
    /// A comparison of key hashes omits its last difference.
    pub omit_last_difference: BugSwitch,
    /// A load adds a table before the batches that precede it are durable.
    pub load_before_sync: BugSwitch,
    /// A replica completes a Raft snapshot before its last table is ingested.
    pub open_before_load_finishes: BugSwitch,
    /// A new anti-entropy round keeps the pages that an earlier round has staged.
    pub resume_copy_from_other_view: BugSwitch,
    /// A repeated load takes the keys of its first attempt for existing ones, and does not count them.
    pub load_skips_totals: BugSwitch,
    /// The initial copy of a split sends a child all plain keys of its parent.
    pub copy_keeps_foreign_keys: BugSwitch,
    /// A split sends the op id of a transaction to only one child.
    pub op_id_filter_drops_transactions: BugSwitch,
    /// A scrub compares replicas without waiting for the one that is behind.
    pub check_at_wrong_index: BugSwitch,
    /// A parent shard merges the writes that its children relay during a split.
    pub parent_merges_from_child: BugSwitch,
    /// A split assigns each field of a map by its stored name instead of by the map's key.
    pub split_fields_by_name: BugSwitch,
    /// A split assigns each key by its whole name instead of by its hash tag.
    pub split_ignores_tag: BugSwitch,
    /// The write level of a transaction waits only for its anchor shard.
    pub ack_anchor_only: BugSwitch,
    /// The write level of a transaction does not wait for a shard to apply its prepared part.
    pub ack_before_resolve: BugSwitch,
    /// A child waits for the final writes of the old shard with its own number instead of its parent's.
    pub ready_on_wrong_parent: BugSwitch,
    /// The bugs in follower commit, quorum reads and read leases.
    pub fast_path: FastPathBugs,
    /// The bugs in secondary indexes.
    pub indexes: IndexBugs,
    /// Not a bug: maps of a few fields count as large, so that the simulator's few fields exercise the
    /// member index and clears.
    pub tiny_collections: BugSwitch,
    /// A clear also deletes the fields that its writer has not seen.
    pub clear_deletes_unseen: BugSwitch,
    /// The member index keeps a field only if it has never been deleted.
    pub index_skips_readded: BugSwitch,
    /// A retried pop returns no element.
    pub pop_retry_forgets: BugSwitch,
    /// A retried increment returns the counter's current value.
    pub retry_reads_counter: BugSwitch,
    /// The successor of an alter or a split discards the results of writes that it already has.
    pub handover_drops_results: BugSwitch,
    /// The elements that zones push at the same position get the same name.
    pub pushes_share_names: BugSwitch,
    /// All zones add their increments of a score to one total.
    pub scores_share_totals: BugSwitch,
    /// The bugs in quorum recovery.
    pub recovery: RecoveryBugs,
    /// The bugs in groups with a witness.
    pub witness: WitnessBugs,
    /// The bugs in idle groups.
    pub rest: RestBugs,
    /// The bugs in watches that change their group.
    pub feed: FeedBugs,
    /// The bounds of an increment are compared with the value before it.
    pub bounds_ignore_increment: BugSwitch,
    /// An erasure does not wait until the Raft logs are compacted.
    pub erasure_skips_logs: BugSwitch,
}

/// The injected bugs in watches that change their group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedBugs {
    /// A watcher that changes its zone skips the next write of the zone that it has left.
    pub move_skips_write: BugSwitch,
    /// It receives the last write of that zone again.
    pub move_repeats_write: BugSwitch,
    /// A successor omits the last entry of each page that it inherits.
    pub split_drops_entry: BugSwitch,
    /// A watcher that continues in a successor receives the last write of each zone again.
    pub split_repeats_write: BugSwitch,
    /// A watcher skips the writes that it has received in another zone, although its states no longer reflect them.
    pub move_keeps_stale_state: BugSwitch,
    /// A change of the conflict policy sends no states.
    pub policy_keeps_stale_state: BugSwitch,
    /// A retirement discards the history.
    pub retirement_drops_history: BugSwitch,
    /// The first written key of a transaction determines its anchor.
    pub anchor_by_first_key: BugSwitch,
}

/// The injected bugs in pulses and resting replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestBugs {
    /// A follower's election timer omits the time since its leader's last pulse.
    pub wake_resets_election_timer: BugSwitch,
    /// The pulses of a restarted node count for the groups of its earlier start.
    pub pulse_ignores_boot: BugSwitch,
    /// The driver repeats the pulses of a core that waits for its disk.
    pub pulse_during_disk_stall: BugSwitch,
    /// A leader whose heartbeats are suspended serves linearizable reads without a read index.
    pub pulse_confirms_read: BugSwitch,
    /// A leader suspends its heartbeats although a running follower lacks entries.
    pub with_follower_behind: BugSwitch,
    /// A leader rests beyond the next expiry.
    pub past_expiry: BugSwitch,
}

/// The injected bugs in the recovery from the loss of a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryBugs {
    /// A surviving replica discards the entries that it does not know to be committed.
    pub drops_tail: BugSwitch,
    /// The survivors keep accepting messages from the lost nodes.
    pub without_fence: BugSwitch,
    /// The survivors assign ids and epochs that the lost nodes may have used.
    pub reuses_ids: BugSwitch,
}

/// The injected bugs in groups with a witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WitnessBugs {
    /// A witness serves `eventual` reads from its empty store.
    pub serves: BugSwitch,
    /// A leader never sends entries to the witness.
    pub starves: BugSwitch,
    /// A witness discards entries that only one data zone has.
    pub drops_early: BugSwitch,
}

/// The injected bugs in secondary indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexBugs {
    /// Of a key's siblings, only the last-writer-wins winner has entries.
    pub only_winner: BugSwitch,
    /// A query returns the key of every entry.
    pub unchecked_candidates: BugSwitch,
    /// A map keeps its entries after a clear.
    pub ignore_clears: BugSwitch,
    /// A write deletes entries although a surviving sibling is unreadable.
    pub delete_despite_damage: BugSwitch,
    /// Writes do not maintain an unfinished index.
    pub ignore_writes_in_build: BugSwitch,
    /// An unfinished index serves queries.
    pub serve_unfinished: BugSwitch,
    /// A shard takes its indexes from an older catalog.
    pub follow_stale_catalog: BugSwitch,
    /// A load adds no entries.
    pub load_omits_entries: BugSwitch,
    /// A query misses the writes that a snapshot has only in its overlay.
    pub overlay_omits_entries: BugSwitch,
}

/// The injected bugs in follower commit, quorum reads and read leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FastPathBugs {
    /// A leader reports entries as stored before its fsync.
    pub report_before_fsync: BugSwitch,
    /// A follower counts the reports of earlier terms toward a commit.
    pub report_of_old_term: BugSwitch,
    /// A leader's read index omits the entries that only a follower knows to be committed.
    pub read_index_at_commit: BugSwitch,
    /// A follower commits although its log contains an unapplied membership change.
    pub commit_across_conf_change: BugSwitch,
    /// A view is pinned before the leader has applied the entries that it has announced.
    pub view_pins_early: BugSwitch,
    /// A leader announces entries while it delays its responses for a view.
    pub view_without_fence: BugSwitch,
    /// A follower exposes committed entries that the leader has not announced.
    pub fence_leaks_commit: BugSwitch,
    /// A quorum read does not wait for the entries in the reader's own log.
    pub poll_ignores_own_log: BugSwitch,
    /// A quorum read uses a poll that was sent before the read arrived.
    pub read_joins_running_poll: BugSwitch,
    /// A restarted replica accepts responses to the polls of its previous start.
    pub poll_id_reused: BugSwitch,
    /// Polls and read leases stay valid across a membership change.
    pub poll_survives_conf_change: BugSwitch,
    /// A lease read does not wait for unapplied writes to its key.
    pub lease_ignores_pending: BugSwitch,
    /// A grantor forgets its lease holders in a new term.
    pub promise_ends_with_term: BugSwitch,
    /// A restarted replica counts toward commits before the leases that it granted have ended.
    pub promise_lost_in_restart: BugSwitch,
    /// A lease is valid before its holder has the grantor's log.
    pub lease_without_floor: BugSwitch,
    /// A lease is timed from the grant's arrival instead of from the request.
    pub lease_timed_from_reply: BugSwitch,
    /// A lease lasts as long as the grantor's promise, with no margin for clock drift.
    pub lease_without_margin: BugSwitch,
    /// A follower commits without waiting for lease holders.
    pub follower_ignores_holders: BugSwitch,
    /// A follower rejects a write to a locked key, although the leader will propose it again.
    pub follower_answers_locked: BugSwitch,
    /// A read is served although the entries that it waited for have sealed the shard.
    pub read_past_seal: BugSwitch,
    /// A lease read does not wait for an unapplied entry that prepares a transaction on its key.
    pub prepare_touches_nothing: BugSwitch,
    /// A follower decides by its own clock whether a version has expired.
    pub follower_judges_expiry: BugSwitch,
}

/// The configuration of one core.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The node this core belongs to.
    pub node: NodeId,
    /// The zones and nodes listed in the cluster's configuration file.
    pub seed: ClusterSeed,
    /// Whether the node joins an existing cluster. Such a node never bootstraps a cluster, whatever
    /// its configuration file lists.
    pub is_joining: bool,
    /// The index of this core on its node. Core 0 also runs the Raft group for the cluster's
    /// metadata, and the bootstrap.
    pub core_index: u32,
    /// The number of cores on the node. A shard is assigned to core `shard % core_count`.
    pub core_count: u32,
    /// An unpredictable seed. It is the core's only source of randomness, and is used for the
    /// secrets that authenticate tokens, for incarnations and for timeouts.
    pub entropy: [u8; 32],
    /// The number of shards of a keyspace that is created without specifying one.
    pub default_shards: u16,
    /// The replication policy that the keyspace `default` gets at bootstrap. It is `async` in every
    /// shipped configuration. The simulator changes it to run its workloads in the other modes.
    pub default_policy: Policy,
    /// The intervals and timeouts.
    pub timing: TimingConfig,
    /// The configurable limits.
    pub bounds: ConfigurableLimits,
    /// The information about its release that this node announces to other nodes.
    pub announcement: VersionAnnouncement,
    /// Whether to report internal events as [`Observation`](crate::api::inputs_outputs::Observation)s,
    /// which tests use to check invariants.
    pub observe: bool,
    /// The bugs that a test has enabled on purpose, to verify that its checkers detect them.
    pub injected_bugs: InjectedBugs,
}
