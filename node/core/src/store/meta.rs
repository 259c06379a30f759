//! The metadata of a shard. It is stored in one record, which is written once per turn.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::{CausalContext, Hlc, Incarnation, SiblingDedup, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::recovered_writes::RecoveredCounts;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;

/// The state of a shard, apart from its per-key records.
///
/// Invariants:
/// * `outbox_floor` ≤ `received`. For each incarnation, the outbox holds exactly the effects
///   between the two.
/// * `outbox_bytes` is the sum of [`OutboxBytes::retained`] over all incarnations.
/// * `dropped` ≤ `received`.
/// * `received` and the floors never decrease, except for an incarnation that the group abandons
///   after a quarantine. The counters of an incarnation have no gaps up to `received`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMeta {
    /// The index of the last applied entry.
    pub applied: u64,
    /// The hybrid time of the last applied command.
    pub hlc: Hlc,
    /// The incarnation under which this group numbers its writes.
    pub incarnation: Incarnation,
    /// The vector V of protocol rule 9: for each incarnation, the counter up to which all effects
    /// were received. It includes the group's own incarnation.
    pub received: VersionVector,
    /// Covers the context of every record that was dropped here, or in another zone before
    /// anti-entropy. It is an upper bound on the context of a key that has no record.
    pub dropped: VersionVector,
    /// For each incarnation, the last counter that was trimmed from the outbox.
    pub outbox_floor: VersionVector,
    /// The size of the effects in the outbox.
    pub outbox_bytes: u64,
    /// For each incarnation, the total bytes appended to and trimmed from the outbox.
    pub outbox_totals: BTreeMap<Incarnation, OutboxBytes>,
    /// Op ids with a stamp below this floor are no longer retained.
    pub op_floor_ms: u64,
    /// The number of retained op ids.
    pub op_count: u64,
    /// A lower bound on the log index of the entries whose op ids are still retained.
    pub op_first_index: u64,
    /// The number of keys with a live version.
    pub keys: u64,
    /// The number of keys in conflict.
    pub conflicts: u64,
    /// The number of tombstones in keys that have only tombstones.
    pub tombstones: u64,
    /// The anti-entropy round in progress, if any.
    pub anti_entropy: Option<AntiEntropyState>,
    /// The final counter of each retired incarnation (protocol rules 14 and 15). It is `u64::MAX`
    /// while other zones may have more of its writes.
    pub final_counters: BTreeMap<Incarnation, u64>,
    /// Reserved for fencing this zone (protocol rule 14). Never set.
    pub fenced: bool,
    /// Set if the store is an outdated copy, to the group's own counter at the time that the copy
    /// was opened (protocol rule 5). The group then rejects client writes and takes no part in
    /// replication until it has a new incarnation.
    pub quarantined: Option<u64>,
    /// The previous incarnations of this group, which it never uses again.
    pub former_incarnations: BTreeSet<Incarnation>,
    /// The sequence number of the last change that this group has applied, from any origin. A watch
    /// uses these numbers as its position.
    pub changes: u64,
    /// A watch that has not seen this change cannot resume, because some later changes are no
    /// longer available.
    pub changes_floor: u64,
    /// The last fencing token that this shard has issued.
    pub last_fencing_token: u64,
    /// The sealing round of an alter, or 0 if the shard is not sealed. A sealed shard rejects
    /// client writes (`shard::seal`).
    pub sealed_round: u64,
    /// The zones that `ack = all` currently does not wait for, as recorded in the group's log
    /// (protocol rule 20).
    pub degraded_zones: BTreeSet<ZoneId>,
    /// Set if the shard was created from a promoted mirror.
    pub promotion_base: Option<PromotionBase>,
    /// The feature level according to the group's log. It is encoded separately, and is absent from
    /// the oldest record format (`store::keys::shard_meta`).
    #[serde(skip)]
    pub feature_level: FeatureLevel,
    /// The catalog revision that last changed the group's members. A leader never changes them
    /// based on an older revision. Stored from feature level 3 on.
    #[serde(skip)]
    pub members_revision: u64,
    /// The state of the log of deleted keys. Stored from feature level 7 on.
    #[serde(skip)]
    pub deletion_log: DeletionLogState,
    /// The conflict policy that writes observe, according to the group's log. Stored from feature
    /// level 9 on.
    #[serde(skip)]
    pub conflict_policy: ConflictPolicy,
    /// A counter increment that is stamped before this time and whose op id is unknown may have
    /// taken effect in a deposed home zone. Stored from feature level 9 on.
    #[serde(skip)]
    pub increment_floor_ms: u64,
    /// The time at which last-writer-wins was enabled, in milliseconds since 1970. No version
    /// became an LWW loser before then. Stored from feature level 10 on.
    #[serde(skip)]
    pub lww_since_ms: u64,
    /// An operation that is stamped before this time and whose op id is unknown may still have
    /// taken effect: on a disk that was lost, or after the copy from which this store was restored
    /// had been made. Stored from feature level 10 on.
    #[serde(skip)]
    pub ops_lost_before_ms: u64,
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
    /// The log is incomplete for keys that were removed at or before this Raft log index.
    pub floor: u64,
    /// The total bytes of keys ever logged.
    pub logged_bytes: u64,
    /// The total bytes of logged keys that have since been truncated.
    pub truncated_bytes: u64,
    /// The time of the cut of the last completed backup, in milliseconds since 1970, or 0 if there
    /// is none.
    pub backup_ms: u64,
}

/// The state of a mirror when it was promoted, and how many of its missing writes have been
/// recovered since (`shard::replication::recovered_writes`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionBase {
    /// The writes that the mirror had received when it was promoted.
    pub received: VersionVector,
    /// The totals of the writes that have been recovered from the deposed home zone.
    pub counts: RecoveredCounts,
}

/// The outbox byte totals of one incarnation, since the group was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxBytes {
    /// The total bytes of effects appended to the outbox.
    pub appended: u64,
    /// The total bytes of effects trimmed from the outbox.
    pub trimmed: u64,
}

impl OutboxBytes {
    /// Returns the bytes of effects that are currently in the outbox.
    pub const fn retained(self) -> u64 {
        self.appended.saturating_sub(self.trimmed)
    }
}

/// The state of an anti-entropy round in progress (protocol rule 11).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AntiEntropyState {
    /// The zone that this shard is being compared with.
    pub source: ZoneId,
    /// The vector S of rule 11: the writes that the source zone's view contains.
    pub snapshot: VersionVector,
}

impl ShardMeta {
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
        }
    }

    /// Returns the stamp from which the shard's op ids are complete. For an older operation with an
    /// unknown op id, the shard cannot determine whether it took effect.
    pub(crate) fn op_ids_complete_since_ms(&self) -> u64 {
        self.op_floor_ms.max(self.ops_lost_before_ms)
    }

    /// Returns the rule by which applying an entry treats several siblings as one version.
    pub(crate) fn sibling_dedup(&self) -> SiblingDedup {
        if self.feature_level >= FeatureLevel::EQUAL_SIBLINGS {
            SiblingDedup::Content
        } else {
            SiblingDedup::Operation
        }
    }

    /// Returns whether merges from `incarnation` must wait until the current anti-entropy round
    /// ends.
    pub fn waits_for_anti_entropy(&self, incarnation: Incarnation) -> bool {
        let is_ahead = |round: &AntiEntropyState| {
            round.snapshot.get(incarnation) > self.received.get(incarnation)
        };
        self.anti_entropy.as_ref().is_some_and(is_ahead)
    }

    /// Records that a record with this context was dropped.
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
