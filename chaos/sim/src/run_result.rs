//! What a simulated run has found, and its statistics.

use std::collections::BTreeMap;

use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::ids::KeyspaceId;

use crate::backup::BackupCounts;
use crate::disaster::RecoveryCounts;
use crate::history::OperationHistory;
use crate::keyspace_history::PolicyChangeCounts;
use crate::mark_counts::MarkCounts;
use crate::nemesis::FaultKind;
use crate::replication_lag::EffectArrivals;
use crate::request_kinds::RequestKinds;
use crate::trace::TraceWriter;
use crate::transact::anomaly_checks::TxnRecord;
use crate::violation::Violation;
use crate::zone_loss::ZoneLossCounts;

/// Statistics about a run, for reports.
#[derive(Clone, Debug, Default)]
pub struct RunStats {
    /// Number of events handled.
    pub events: u64,
    /// Number of messages delivered.
    pub messages: u64,
    /// The cluster's feature level when its last node was upgraded, if the run had an upgrade.
    pub upgraded_from: Option<FeatureLevel>,
    /// Number of operations that succeeded: writes that took effect and reads that returned a
    /// result.
    pub ok: u64,
    /// Number of operations that definitely had no effect.
    pub fail: u64,
    /// Number of operations whose outcome is unknown.
    pub info: u64,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Number of transactions, by outcome.
    pub transactions: BTreeMap<&'static str, u64>,
    /// For each read consistency level, the number of reads with a session token that succeeded and
    /// the number that did not.
    pub levels: BTreeMap<&'static str, (u64, u64)>,
    /// How often each mark of the core was reached and struck.
    pub marks: MarkCounts,
    /// Number of write batches lost in crashes.
    pub batches_lost: u64,
    /// Number of disks that have lost the synced end of their journal.
    pub tails_lost: u64,
    /// Number of disks that were destroyed during a restore.
    pub restore_disks_lost: u64,
    /// Number of anti-entropy rounds started.
    pub anti_entropy_rounds: u64,
    /// Number of Raft snapshots installed.
    pub snapshots: u64,
    /// Number of responses from read-only mirrors that the checkers verified.
    pub mirror_reads: u64,
    /// Number of distinct mirror generations from which responses were checked, counted once per
    /// zone.
    pub generations: u64,
    /// The outcomes of the keyspace's alters (changes of its replication policy).
    pub alters: PolicyChangeCounts,
    /// Statistics about the backups.
    pub backups: BackupCounts,
    /// The number of successful operations of each optional workload.
    pub features: BTreeMap<&'static str, u64>,
    /// The kinds of requests that were sent.
    pub requests: RequestKinds,
    /// Number of locks that clients acquired.
    pub locks: u64,
    /// Number of cached keys whose value was found to have changed, and that an invalidation
    /// message therefore had to list.
    pub keys_invalidated: u64,
    /// Number of events that watchers received.
    pub watch_events: u64,
    /// Number of requests rejected with `DISK_FULL`.
    pub disk_full_errors: u64,
    /// Number of stored values in which a byte was flipped.
    pub values_damaged: u64,
    /// Number of reads and log entries that failed on a corrupted value.
    pub damage_found: u64,
    /// Number of times that a replica became the leader of its Raft group.
    pub leaders: u64,
    /// Number of times that the cluster marked a node as dead.
    pub nodes_marked_dead: u64,
    /// Number of pages that scrubs compared between two replicas.
    pub pages_compared: u64,
    /// Number of damaged nodes that discarded their store.
    pub rebuilds: u64,
    /// Number of damaged values that were repaired in place.
    pub values_repaired: u64,
    /// Number of nodes that died and never returned.
    pub permanent_deaths: u64,
    /// The results of recoveries from the loss of a quorum.
    pub recoveries: RecoveryCounts,
    /// The transactions of zones that were destroyed.
    pub zone_losses: ZoneLossCounts,
    /// The number of times that a valid read lease was checked.
    pub read_leases: u64,
    /// The simulated duration of the run in nanoseconds, including the time to converge after the
    /// faults were healed.
    pub simulated_ns: u64,
    /// The time that the cluster took to converge, in nanoseconds.
    pub settled_ns: u64,
}

/// The result of a finished run.
#[derive(Debug)]
pub struct RunResult {
    /// Statistics about the run.
    pub stats: RunStats,
    /// The clients' operations and their outcomes.
    pub history: OperationHistory,
    /// The transactions of the run, in the order in which they ended.
    pub records: Vec<TxnRecord>,
    /// The first keyspace that was created by promoting a mirror to be the home zone, if any.
    pub promoted: Option<KeyspaceId>,
    /// The guarantee that was violated, if any.
    pub violation: Option<Box<Violation>>,
    /// The trace of the run. The caller must flush it.
    pub trace: TraceWriter,
    /// The time at which each replicated write reached each zone. Recorded only in runs with
    /// scripted faults.
    pub arrivals: Option<EffectArrivals>,
}
