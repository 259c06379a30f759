//! The metadata of a shard. It is stored in one record, which is written once per turn.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{CausalContext, Hlc, Incarnation, SiblingDedup, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use super::shard_indexes::ShardIndexes;
use crate::api::backup::LoadProgress;
use crate::api::recovered_writes::RecoveredWriteCounts;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;

/// The state of a shard, apart from its per-key records.
///
/// Writes are numbered per incarnation.
///
/// Invariants:
/// * `outbox_floor` ≤ `received`. For each incarnation, the outbox holds exactly the effects
///   between the two.
/// * `outbox_bytes` is the sum of [`OutboxBytes::retained`] over all incarnations.
/// * `dropped` ≤ `received`.
/// * `received` and the floors never decrease, except for an incarnation that the group abandons
///   after a quarantine (see `quarantined`). The counters of an incarnation have no gaps up to
///   `received`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMeta {
    /// The index of the last applied Raft log entry.
    pub applied: u64,
    /// The hybrid logical clock timestamp of the last applied command.
    pub hlc: Hlc,
    /// The id under which this Raft group numbers its writes. The group gets a new one if it loses
    /// or rolls back its data.
    pub incarnation: Incarnation,
    /// The version vector of the writes that this shard has received (V in protocol rule 9). For
    /// each incarnation, including this group's own, it has the counter up to which all writes were
    /// received.
    pub received: VersionVector,
    /// A version vector that covers the causal context of every key record that was
    /// garbage-collected, here or in another zone before anti-entropy with it. It is an upper bound
    /// on the context of a key that has no record.
    pub dropped: VersionVector,
    /// The version vector of the writes that have been trimmed from the outbox.
    pub outbox_floor: VersionVector,
    /// The size of the writes in the outbox.
    pub outbox_bytes: u64,
    /// The total bytes appended to and trimmed from the outbox, for each incarnation.
    pub outbox_totals: BTreeMap<Incarnation, OutboxBytes>,
    /// The shard no longer retains the op ids whose timestamp is below this value.
    pub op_floor_ms: u64,
    /// The number of op ids that the shard retains to detect retries.
    pub op_count: u64,
    /// A lower bound on the index of the log entries whose op ids are still retained.
    pub op_first_index: u64,
    /// The number of keys with a live version.
    pub keys: u64,
    /// The number of keys in conflict.
    pub conflicts: u64,
    /// The number of tombstones in keys that have only tombstones.
    pub tombstones: u64,
    /// The anti-entropy round in progress, if any.
    pub anti_entropy: Option<AntiEntropyState>,
    /// The counter of the last write of each retired incarnation, that is, of each id under which a
    /// group no longer numbers writes (protocol rules 14 and 15). It is `u64::MAX` while other
    /// zones may have more of its writes.
    pub final_counters: BTreeMap<Incarnation, u64>,
    /// Reserved for fencing this zone (protocol rule 14). Never set.
    pub fenced: bool,
    /// Set if the node's store is an outdated copy, such as a restored file backup (protocol rule
    /// 5). The value is the group's own write counter at the time that the copy was opened. The
    /// group then rejects client writes and takes no part in replication until it has a new
    /// incarnation.
    pub quarantined: Option<u64>,
    /// The incarnations that this group used in the dots of its writes before it got its current
    /// one. It never uses them again.
    pub former_incarnations: BTreeSet<Incarnation>,
    /// The sequence number of the last change to a key that this group has applied, whichever zone
    /// made it. A watch uses these numbers as its position.
    pub changes: u64,
    /// The oldest change sequence number from which a watch can resume. A watch that has not seen
    /// this change cannot, because some of the changes that it needs are no longer available.
    pub changes_floor: u64,
    /// The last fencing token that this shard has issued with a lease.
    pub last_fencing_token: u64,
    /// Identifies the attempt (round) of a keyspace alter that has sealed this shard, or is 0 if
    /// the shard is not sealed. A sealed shard rejects client writes, so that the keyspace that
    /// replaces it can catch up (`shard::alter_seal`).
    pub sealed_round: u64,
    /// The unreachable zones that writes with `ack = all` currently do not wait for, as recorded in
    /// the group's log (protocol rule 20).
    pub degraded_zones: BTreeSet<ZoneId>,
    /// Set if the shard was created by promoting a mirror of a `snapshot` keyspace to be its home
    /// zone.
    pub promotion_base: Option<PromotedMirrorState>,
    /// The feature level, according to the group's log.
    pub feature_level: FeatureLevel,
    /// The revision of the catalog that last changed the Raft group's members. A leader never
    /// changes them based on an older revision. Stored from feature level 3 on.
    pub members_revision: u64,
    /// The state of the log of deleted keys. Stored from feature level 7 on.
    pub deletion_log: DeletionLogState,
    /// The conflict policy that writes observe, according to the group's log. Stored from feature
    /// level 9 on.
    pub conflict_policy: ConflictPolicy,
    /// A counter increment whose op id is unknown here and has a timestamp before this time may
    /// have taken effect in a former home zone, before a mirror was promoted in its place. Stored
    /// from feature level 9 on.
    pub increment_floor_ms: u64,
    /// The time at which last-writer-wins was enabled, in milliseconds since 1970. No version
    /// became an LWW loser before then. Stored from feature level 10 on.
    pub lww_since_ms: u64,
    /// An operation whose op id is unknown here and has a timestamp before this time may still have
    /// taken effect: on a disk that was lost, or after the copy from which this store was restored
    /// had been made. Stored from feature level 10 on.
    pub ops_lost_before_ms: u64,
    /// The size of the live data. Stored from feature level 12 on.
    pub live_bytes: LiveBytes,
    /// The part of it that reads return if siblings are kept. Stored from feature level 13 on.
    pub visible_bytes: LiveBytes,
    /// The part of `visible_bytes` that last-writer-wins hides. Stored from feature level 13 on.
    pub loser_bytes: u64,
    /// The pages that wait to be installed. Stored from feature level 13 on.
    pub staged: StagedPages,
    /// The records of op ids with an earlier timestamp may have an inexact key hash, because they can
    /// predate feature level 12. Stored from feature level 13 on.
    pub inexact_hashes_before_ms: u64,
    /// The secondary indexes. Stored from feature level 14 on.
    pub indexes: ShardIndexes,
}

/// The pages of a bulk copy that a shard has staged (`shard::staged_pages`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedPages {
    /// The number of pages that were installed or discarded, which is the number of the first staged one.
    pub first: u64,
    /// The number of staged pages.
    pub pages: u64,
    /// Their total size.
    pub bytes: u64,
    /// The writes that they contain, if they come from a restore.
    pub restored: VersionVector,
}

/// The size of a shard's live keys and values (`shard::records::live_bytes`).
///
/// Invariant: `total` is the sum over the records that [`LiveBytes::includes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveBytes {
    /// The size of the counted records.
    pub total: u64,
    /// Whether all records are counted. Those of earlier releases are counted gradually, in key order.
    pub is_complete: bool,
    /// Until then, the first key that is not counted.
    pub counted_to: Vec<u8>,
}

impl LiveBytes {
    /// Returns whether the record of a key or subkey is part of the total.
    pub fn includes(&self, name: &[u8]) -> bool {
        self.is_complete || name < self.counted_to.as_slice()
    }
}

/// The state of a shard's deletion log, which lists removed keys for incremental backups
/// (`shard::cleanup::deletion_log`).
///
/// Invariant: each key that was removed after `floor` either has an entry in the deletion log or
/// exists in the shard again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionLogState {
    /// Whether removed keys are being logged.
    pub is_enabled: bool,
    /// The deletion log is incomplete for keys that were removed at or before this Raft log index.
    pub floor: u64,
    /// The total bytes of keys ever logged.
    pub logged_bytes: u64,
    /// The total bytes of logged keys that have since been truncated.
    pub truncated_bytes: u64,
    /// The point in time that the last completed backup captured, in milliseconds since 1970, or 0
    /// if there is none.
    pub backup_ms: u64,
}

/// The state of a mirror when it was promoted to home zone, and how many of the writes that it was
/// missing have since been recovered from the former home zone
/// (`shard::replication::recovered_writes`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedMirrorState {
    /// The writes that the mirror had received when it was promoted.
    pub received: VersionVector,
    /// The counts of the writes that have been recovered from the former home zone since the
    /// promotion.
    pub counts: RecoveredWriteCounts,
}

/// The bytes that have entered and left a shard's outbox since the group was created, for the
/// writes of one incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxBytes {
    /// The total bytes of writes appended to the outbox.
    pub appended: u64,
    /// The total bytes of writes trimmed from the outbox.
    pub trimmed: u64,
}

impl OutboxBytes {
    /// Returns the bytes of writes that are currently in the outbox.
    pub const fn retained(self) -> u64 {
        self.appended.saturating_sub(self.trimmed)
    }
}

/// The state of an anti-entropy round in progress (protocol rule 11).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AntiEntropyState {
    /// The zone that this shard is being compared with.
    pub source: ZoneId,
    /// The version vector of the writes in the source zone's snapshot, with which this shard is
    /// being compared (S in protocol rule 11).
    pub snapshot: VersionVector,
}

impl ShardMeta {
    /// Returns the size of the live data that no read returns, or 0 until it has been counted.
    pub fn hidden_bytes(&self) -> u64 {
        if !self.visible_bytes.is_complete {
            return 0;
        }

        let losers = self.loser_bytes * u64::from(self.conflict_policy.is_lww());
        let visible = self.visible_bytes.total.saturating_sub(losers);
        self.live_bytes.total.saturating_sub(visible)
    }

    /// Returns how much the shard has of the sorted stream with this nonce.
    pub fn load_progress(&self, nonce: u64) -> LoadProgress {
        let last_in = |vector: &VersionVector| {
            let stream = vector.iter().filter(|(other, _)| other.nonce() == nonce);
            stream.map(|(_, counter)| counter).max().unwrap_or(0)
        };
        let loaded = last_in(&self.received);
        let received = loaded.max(last_in(&self.staged.restored));
        LoadProgress { received, loaded }
    }

    /// Returns the metadata of an empty shard.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            applied: 0,
            hlc: Hlc::default(),
            incarnation,
            received: VersionVector::new(),
            dropped: VersionVector::new(),
            outbox_floor: VersionVector::new(),
            outbox_bytes: 0,
            outbox_totals: BTreeMap::new(),
            op_floor_ms: 0,
            op_count: 0,
            op_first_index: 0,
            keys: 0,
            conflicts: 0,
            tombstones: 0,
            anti_entropy: None,
            final_counters: BTreeMap::new(),
            fenced: false,
            quarantined: None,
            former_incarnations: BTreeSet::new(),
            changes: 0,
            changes_floor: 0,
            last_fencing_token: 0,
            sealed_round: 0,
            degraded_zones: BTreeSet::new(),
            promotion_base: None,
            feature_level: FeatureLevel::FIRST,
            members_revision: 0,
            deletion_log: DeletionLogState::default(),
            conflict_policy: ConflictPolicy::default(),
            increment_floor_ms: 0,
            lww_since_ms: 0,
            ops_lost_before_ms: 0,
            live_bytes: LiveBytes::default(),
            visible_bytes: LiveBytes::default(),
            loser_bytes: 0,
            staged: StagedPages::default(),
            inexact_hashes_before_ms: 0,
            indexes: ShardIndexes::default(),
        }
    }

    /// Returns the timestamp from which the shard has the op id of every operation that it applied.
    /// For an older operation with an unknown op id, the shard cannot determine whether it took
    /// effect.
    pub(crate) fn op_ids_complete_since_ms(&self) -> u64 {
        self.op_floor_ms.max(self.ops_lost_before_ms)
    }

    /// Returns the rule for when several siblings count as one version while a log entry is
    /// applied. It depends on the shard's feature level.
    pub(crate) fn sibling_dedup(&self) -> SiblingDedup {
        if self.feature_level >= FeatureLevel::EQUAL_SIBLINGS {
            SiblingDedup::Content
        } else {
            SiblingDedup::Operation
        }
    }

    /// Returns whether replicated writes numbered under `incarnation` must wait until the current
    /// anti-entropy round ends. They must if the round's snapshot has writes of that incarnation
    /// that the shard has not received.
    pub fn waits_for_anti_entropy(&self, incarnation: Incarnation) -> bool {
        let is_ahead = |round: &AntiEntropyState| {
            round.snapshot.get(incarnation) > self.received.get(incarnation)
        };
        self.anti_entropy.as_ref().is_some_and(is_ahead)
    }

    /// Adds the causal context of a garbage-collected key record to the `dropped` version vector.
    pub(crate) fn record_dropped_context(&mut self, context: &CausalContext) {
        self.dropped.join(context.vector());
        for dot in context.dots() {
            self.dropped.advance(dot.incarnation, dot.counter);
        }
        assert!(
            self.received.includes(&self.dropped),
            "internal error: a shard recorded a write as deleted, but never received that write"
        );
    }
}
