//! The simulator's checkers. Each verifies one guarantee and has its own file.
//!
//! These checkers run while the simulation is in progress:
//!
//! * `apply_determinism`, `dots`, `expiry`, `op_ids`, `shard_keys` and `sync_durability` observe
//!   every log entry that a replica applies.
//! * `sync_reads` observes the linearizable reads and read leases of `sync` keyspaces.
//! * `node_replacement` compares successive catalogs in runs in which nodes die.
//! * `quorum_recovery` observes the runs in which most zones are lost.
//! * `results` records the result of each executed write, and compares it with the response.
//! * `locks` observes the lease grants that clients receive.
//! * `mirrors` and `backups` compare each mirror response and each backup, as it arrives, with the
//!   past states of the Raft groups that `cut_history` records.
//!
//! The other checkers run at the end. They use the clients' requests and responses
//! (`history`), the causal history derived from those (`causal_history`), and the state read
//! directly from the storage engines (`final_state`). They are `convergence`, `durability`,
//! `expiry`, `tombstones`, `linearizability`, `registers` and `sessions`, plus `mode_changes` and
//! `promotions` for the guarantees that apply when a mode change or a failover replaces a keyspace
//! with a new one. `placement` uses the cluster metadata to check on which nodes the replicas are.
//!
//! Invariant: a checker never relies on the code under test to confirm that this code is correct.
//! The versions that a write replaced are derived from the client's request. Only for a write
//! without a causal context, where the store decides, are they taken from the write's response, and
//! `no_lost_updates` checks that decision against protocol rule 2.

mod apply_determinism;
mod backups;
mod bit_set;
mod caches;
mod causal_history;
mod convergence;
mod counters;
mod cut_history;
mod dots;
mod durability;
mod expiry;
mod final_state;
mod key_history;
mod linearizability;
mod locks;
mod lww_losers;
mod maps;
mod members;
mod mirrors;
mod mode_changes;
mod no_lost_updates;
mod node_replacement;
mod op_ids;
mod placement;
mod promotions;
mod quorum_recovery;
mod registers;
pub mod residency;
mod results;
mod sessions;
mod shard_keys;
mod sync_durability;
mod sync_reads;
mod tombstones;
mod watches;
mod write_visibility;
mod zone_copies;

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use bytes::Bytes;
use causal_history::{CausalHistory, describe_key};
use meridian_causal::{OpId, ZoneId};
use meridian_core::Error;
use meridian_core::api::fast_path::LogPosition;
use meridian_core::api::inputs_outputs::Observation;
use meridian_core::api::request::Request;
use meridian_core::api::request::{Receipt, Write};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::{Catalog, Policy};
use meridian_core::ids::{GroupId, KeyspaceId};

use crate::backup::CompletedBackup;
use crate::history::{ClientAction, OperationHistory};
use crate::key_prefixes::COUNTER_PREFIX;
use crate::keyspace_history::{KeyspaceLineage, PromotedKeyspace};
use crate::rng::MS;
use crate::transact::program::is_transactional;
use crate::violation::CheckerResult;

pub use backups::check_restored;
pub use caches::CacheChecker;
pub use counters::CounterUpdate;
pub use final_state::{CutIndexes, FinalClusterState, RecoveredWrites, ReplicaState};
pub use locks::{LockHolder, LockId};
pub use mirrors::MirrorRead;
pub use node_replacement::{
    find_lowered_replica_count, find_mark_under_hold, find_unreplaced_replica,
};
pub use placement::find_misplacement;
pub use quorum_recovery::QuorumRecoveryChecker;
pub use shard_keys::check_own_key;
pub use sync_durability::WriteAck;
pub use sync_reads::SyncReadChecker;
pub use watches::WatchChecker;
pub use zone_copies::{NodeDisk, ZoneCopyChecker};

/// Receives the events of a simulated run and passes them to the checkers.
#[derive(Debug, Default)]
pub struct RunObserver {
    apply: apply_determinism::ApplyChecker,
    dots: dots::DotChecker,
    op_ids: op_ids::OpIdChecker,
    sync: sync_durability::SyncDurabilityChecker,
    sync_reads: SyncReadChecker,
    causal_history: CausalHistory,
    cuts: cut_history::CutHistory,
    mirrors: mirrors::MirrorChecker,
    lineage: KeyspaceLineage,
    expiry: expiry::ExpiryChecker,
    counters: counters::CounterChecker,
    maps: maps::MapChecker,
    members: members::MemberChecker,
    results: results::ResultChecker,
    losers: lww_losers::LwwLoserChecker,
    locks: locks::LockChecker,
    /// Keys from which the store removed the losing version of a last-writer-wins conflict. No
    /// client requested such a removal.
    keys_with_removed_losers: BTreeSet<Bytes>,
    /// Zones that have lost their only disk. Until such a zone has recovered all data from the
    /// other zones, a write there without a causal context becomes a sibling of the older value.
    wiped_zones: BTreeSet<usize>,
    /// Whether last-writer-wins was requested at any time.
    pub has_used_lww: bool,
}

impl RunObserver {
    /// Creates an observer for a keyspace whose initial replication policy is `policy`.
    pub fn new(policy: Policy) -> Self {
        Self {
            lineage: KeyspaceLineage::new(policy),
            ..Self::default()
        }
    }

    /// Records a version of the cluster metadata that a node has received. If it shows that a
    /// mirror was promoted to a writable keyspace, checks that keyspace's contents.
    pub fn observe_catalog(&mut self, now: u64, catalog: &Catalog) -> CheckerResult {
        let promoted = self.lineage.observe(now, catalog);
        match promoted.zip(self.lineage.shards(self.lineage.serving())) {
            Some((promoted, shards)) => mirrors::check_promoted(&self.cuts, now, shards, &promoted),
            None => Ok(()),
        }
    }

    /// Returns, for each keyspace created by promoting a mirror, the log indexes of the cut that it
    /// was created from.
    pub fn cuts(&self) -> BTreeMap<KeyspaceId, CutIndexes> {
        let cut =
            |promoted: &PromotedKeyspace| self.cuts.cut(promoted.predecessor, promoted.point.view);
        let promotions = self.lineage.promotions();
        promotions
            .map(|promotion| (promotion.keyspace, cut(promotion)))
            .collect()
    }

    /// Returns the sequence of keyspaces that have served the clients. A mode change or a mirror
    /// promotion replaces the current keyspace with a new one.
    pub const fn lineage(&self) -> &KeyspaceLineage {
        &self.lineage
    }

    /// Records that a client has started a counter update.
    pub fn record_counter_update(&mut self, op_id: OpId, update: CounterUpdate) {
        self.counters.record_start(op_id, update);
    }

    /// Records that a client has started a write to a map or another collection.
    pub fn record_map_update(&mut self, write: &Write) {
        self.maps.record_start(write);
        self.members.record_start(write);
    }

    /// Records that a client has resent a counter or map update.
    pub fn record_update_retry(&mut self, op_id: OpId) {
        self.counters.record_retry(op_id);
        self.maps.record_retry(op_id);
        self.members.record_retry(op_id);
    }

    /// Records that an update's op id is older than its shard retains, so that its result may be gone.
    pub fn record_op_id_expiry(&mut self, op_id: OpId) {
        self.results.record_expiry(op_id);
    }

    /// Records that a counter or map update was acknowledged.
    pub fn record_update_ack(&mut self, now: u64, write: &Write, receipt: &Receipt) {
        let op_id = write.op_id;
        self.results.record_ack(now, write, receipt);
        self.members.record_ack(op_id, &receipt.results);
        self.counters.record_ack(op_id);
        self.maps.record_ack(op_id);
    }

    /// Records that a client was granted a lease, and checks mutual exclusion and the fencing
    /// token.
    pub fn check_lock_grant(
        &mut self,
        now: u64,
        lock: &LockId,
        holder: LockHolder,
    ) -> CheckerResult {
        self.locks.check_grant(now, lock, holder)
    }

    /// Records that a client no longer holds a lease.
    pub fn record_unlock(&mut self, lock: &LockId, client: usize) {
        self.locks.record_release(lock, client);
    }

    /// Records that a client has started an operation, so that a TTL that expires too early can be
    /// detected. Call this only in runs where at most one wall clock at a time is far off.
    pub fn record_op_start(&mut self, now: u64, action: &ClientAction) {
        self.expiry.record_start(now, action);
    }

    /// Records that an operator has requested a change of the conflict policy. The nodes' wall
    /// clocks differ by up to `clock_spread_ms`.
    pub fn record_conflict_policy(
        &mut self,
        now: u64,
        conflicts: ConflictPolicy,
        clock_spread_ms: u64,
    ) {
        self.has_used_lww |= conflicts.is_lww();
        let now_ms = now / MS + self.expiry.skipped_ms;
        self.losers
            .record_policy(now_ms, conflicts, clock_spread_ms);
    }

    /// Records that the simulation skips `ms` milliseconds in which nothing happens.
    pub fn skip_time(&mut self, ms: u64) {
        self.expiry.skipped_ms += ms;
        self.locks.expire_all();
    }

    /// Returns how often a valid read lease has been checked.
    pub const fn read_leases_checked(&self) -> u64 {
        self.sync_reads.leases_checked
    }

    /// Records that a node has restarted.
    pub fn record_restart(&mut self, node: usize) {
        self.dots.record_restart(node);
    }

    /// Records that a group has started or finished catching up by anti-entropy.
    pub fn record_anti_entropy(&mut self, group: GroupId, is_finished: bool) {
        self.dots.record_anti_entropy(group, is_finished);
    }

    /// Records that a node has installed a Raft snapshot.
    pub fn record_snapshot(&mut self, node: usize, group: GroupId, index: u64) {
        self.sync.record_snapshot(node, group, index);
    }

    /// Records that a node has lost its disk.
    pub fn record_disk_loss(&mut self, node: usize) {
        self.sync.record_disk_loss(node);
        self.results.record_disk_loss();
    }

    /// Records that a zone that accepts writes independently of other zones has lost its only disk.
    pub fn record_zone_wipe(&mut self, zone: usize) {
        self.wiped_zones.insert(zone);
        self.results.record_disk_loss();
    }

    /// Records that `node`, the only one of `zone`, has returned to an earlier state. Its groups will reuse log indexes, but
    /// must not reuse dots.
    pub fn record_rollback(&mut self, node: usize, zone: ZoneId) {
        self.record_disk_loss(node);
        self.record_zone_wipe(node);
        self.apply.forget_logs(zone);
        self.dots.forget_logs(zone);
        self.cuts.record_rollback(zone);
    }

    /// Returns the zones that accept writes independently and have lost their only disk.
    pub const fn wiped_zones(&self) -> &BTreeSet<usize> {
        &self.wiped_zones
    }

    /// Records that a node whose disk was replaced now runs on its old disk (`is_old`), or on its
    /// newest one again.
    pub fn record_disk_swap(&mut self, node: usize, is_old: bool) {
        self.sync.record_disk_swap(node, is_old);
        self.results.record_disk_loss();
    }

    /// Checks that a write that a node acknowledges is durable in enough zones.
    pub fn check_ack(
        &mut self,
        now: u64,
        node: usize,
        ack: &WriteAck,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> CheckerResult {
        self.sync.check_ack(now, node, ack, zone_of)
    }

    /// Checks that a witness discards only entries that both data zones have, unless the keyspace
    /// allows it to degrade.
    pub fn check_witness_discard(
        &mut self,
        now: u64,
        (node, group): (usize, GroupId),
        entry: LogPosition,
        zone_of: impl Fn(usize) -> ZoneId,
    ) -> CheckerResult {
        self.sync.record_discard(node, group, entry.index);
        if self.lineage.has_allowed_degrading(group.keyspace) {
            return Ok(());
        }
        self.sync.check_discard(now, (node, group), entry, zone_of)
    }

    /// Passes one event that a node has reported, such as an applied log entry, to the checkers
    /// that use it.
    pub fn observe(&mut self, now: u64, node: usize, observation: Observation) -> CheckerResult {
        self.cuts.observe(&observation);
        self.results.observe(&observation);
        self.sync_reads.observe(now, node, &observation)?;
        match observation {
            Observation::Applied {
                group,
                index,
                writes_hash,
            } => self.apply.check_applied(
                now,
                node,
                apply_determinism::LogEntryId { group, index },
                writes_hash,
            ),
            Observation::Effect {
                group,
                index,
                dot,
                key,
                op_id,
            } => {
                let effect = dots::ObservedEffect {
                    group,
                    original_shard: self.lineage.original_shard(group),
                    index,
                    dot,
                    key,
                    op_id,
                };
                self.observe_effect(now, node, effect)
            }
            Observation::Committed { group, op_id } => {
                self.op_ids.record_execution(op_id, group);
                self.op_ids
                    .check_commit(now, op_id, group.keyspace, &self.lineage)
            }
            Observation::VersionExpired { op_id } => self.expiry.check_expired(now, node, op_id),
            Observation::WriteChecked {
                key,
                agreed_ms,
                earliest_expiry_ms: expiry_ms,
            } => expiry::check_write(now, node, &key, agreed_ms, expiry_ms),
            Observation::BecameLeader { group, term } => {
                self.apply.check_leader(now, node, group, term)
            }
            Observation::WriteResult { .. }
            | Observation::Stored { .. }
            | Observation::SyncRead { .. }
            | Observation::WitnessDiscarded { .. }
            | Observation::Pinned { .. } => Ok(()),
            Observation::Durable { group, index, term } => {
                self.sync.record_durable(node, group, index, term);
                Ok(())
            }
        }
    }

    /// Records that a node of `zone` has received the client's request `id`.
    pub fn record_request(&mut self, id: u64, request: &Request, zone: ZoneId) {
        if let (Request::Shard(body), Some(op_id)) = (request, request.write_op_id()) {
            self.op_ids.record_attempt(id, op_id, body.keyspace(), zone);
        }
    }

    /// Checks that the response to request `id` does not deny the effect of an earlier attempt.
    pub fn check_response(&mut self, now: u64, id: u64, error: Option<&Error>) -> CheckerResult {
        self.op_ids.check_response(now, id, error)
    }

    /// Passes a write that a node has applied to the checkers that use it.
    fn observe_effect(
        &mut self,
        now: u64,
        node: usize,
        effect: dots::ObservedEffect,
    ) -> CheckerResult {
        self.sync
            .record_effect(effect.group, effect.index, effect.dot);
        if let Some(op_id) = effect
            .op_id
            .filter(|_| effect.dot.zone() == effect.group.zone)
        {
            self.op_ids.record_execution(op_id, effect.group);
        }
        let (shard, shards) = (
            effect.group.shard,
            self.lineage.shards(effect.group.keyspace),
        );
        if effect.is_placeholder() {
            self.dots.check_effect(now, node, &effect)?;
            let replaced = self.dots.replaced_key(&effect).zip(shards);
            return replaced.map_or(Ok(()), |(key, shards)| {
                shard_keys::check_placeholder(now, key, shard, shards)
            });
        }
        shards.map_or(Ok(()), |shards| {
            check_own_key(now, &effect.key, shard, shards)
        })?;
        if effect.key.starts_with(COUNTER_PREFIX) {
            self.counters
                .record_effect(&effect, self.lineage.era(effect.group.keyspace));
            self.results.record_effect(&effect);
            self.maps.record_effect(effect.group, effect.op_id);
            self.members.record_effect(effect.group, effect.op_id);
        }
        if !self.dots.check_effect(now, node, &effect)? {
            return Ok(());
        }
        if effect.key.starts_with(COUNTER_PREFIX) {
            return Ok(());
        }
        if is_transactional(&effect.key) || self.lineage.policy(effect.group.keyspace).is_none() {
            // Transactional keys are checked through the reads of transactions, and a
            // restored keyspace is checked against its backup.
            return Ok(());
        }
        if effect.op_id.is_none() {
            let now_ms = now / MS + self.expiry.skipped_ms;
            // The delete of one attempt of an operation also removes its other attempts, with the same kind of write.
            let removal = self.losers.check_removal(now, now_ms, &effect.key);
            if removal.is_err() && !self.dots.has_repeated_operation(&effect.key) {
                return removal;
            }
            self.keys_with_removed_losers.insert(effect.key);
            return Ok(());
        }
        mode_changes::check_no_early_write(now, &effect, &self.causal_history, &self.lineage)?;
        self.op_ids.check_effect(now, &effect, &self.lineage)?;
        self.causal_history.record_effect(now, effect);
        Ok(())
    }

    /// Checks that a response from a read-only mirror matches the snapshot of the home zone that it
    /// claims to come from.
    pub fn check_mirror_read(&mut self, read: MirrorRead<'_>) -> CheckerResult {
        let shards = self.lineage.shards(read.keyspace).unwrap_or(1);
        self.mirrors.check_read(&self.cuts, shards, read)
    }

    /// Checks that a completed backup matches the state that each shard had when the backup's
    /// snapshot was taken.
    pub fn check_backup(&self, now: u64, backup: &CompletedBackup) -> CheckerResult {
        backups::check_cut(&self.cuts, now, backup, self.lineage.era(backup.keyspace))
    }

    /// Returns the number of mirror responses checked, and the number of distinct generations that
    /// they came from.
    pub fn mirror_check_counts(&self) -> (u64, u64) {
        let generations = self.mirrors.generations.len().saturating_as::<u64>();
        (self.mirrors.checked, generations)
    }

    /// Runs the end-of-run checks on the client history and the final state.
    pub fn check_run(
        &self,
        history: &OperationHistory,
        state: &FinalClusterState,
    ) -> CheckerResult {
        convergence::check(state)?;
        expiry::check(state)?;
        self.counters.check(state)?;
        self.maps.check(state)?;
        self.members.check(state)?;
        self.results
            .check(state.lineage.first_promoted().is_some())?;
        let keys = self.causal_history.key_histories(history, state.at_ns)?;
        for key in keys
            .iter()
            .filter(|key| !self.keys_with_removed_losers.contains(&key.name))
        {
            let checks = [
                linearizability::check_values,
                no_lost_updates::check,
                durability::check,
                tombstones::check,
                linearizability::check_order,
                mode_changes::check_key,
                promotions::check_recovered,
            ];
            for check in checks {
                check(key, state).map_err(|violation| {
                    violation.with_details(describe_key(history, &self.causal_history, &key.name))
                })?;
            }
        }
        op_ids::check_receipts(history)?;
        mode_changes::check_cutover(history, &state.lineage, state.at_ns)?;
        promotions::check_fence(history, &state.lineage, state.at_ns)?;
        sessions::check(history, &state.lineage)?;
        registers::check(history, &state.lineage, &self.wiped_zones)
    }

    /// Returns everything known about a key as lines of text, for debugging a violation.
    pub fn describe_key(&self, history: &OperationHistory, key: &Bytes) -> Vec<String> {
        describe_key(history, &self.causal_history, key)
    }
}
