//! The record formats of a shard's metadata.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Hlc, Incarnation, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use super::body::{BodyReader, BodyWriter};
use crate::catalog::feature_level::FeatureLevel;
use crate::store::meta::{AntiEntropyState, OutboxBytes, PromotedMirrorState, ShardMeta};
use crate::store::record::{LeveledRecord, RecordError, RecordHeader};
use crate::store::shard_indexes::ShardIndexes;

/// Formats below this one are rejected, because they stored the results of operations elsewhere. A
/// shard that did not find those results would apply retries twice.
const OLDEST: u8 = 7;
const WITH_LEVEL: u8 = 8;
const WITH_MEMBERS: u8 = 9;
const WITH_DELETIONS: u8 = 10;
const WITH_CONFLICTS: u8 = 11;
const WITH_TIMES: u8 = 12;
const WITH_LIVE_BYTES: u8 = 13;
const WITH_VISIBLE_BYTES: u8 = 14;
const WITH_INDEXES: u8 = 15;

fn format_at(level: FeatureLevel) -> u8 {
    if level >= FeatureLevel::VISIBLE_BYTES {
        WITH_VISIBLE_BYTES
    } else if level >= FeatureLevel::LIVE_BYTES {
        WITH_LIVE_BYTES
    } else if level >= FeatureLevel::AGREED_TIME {
        WITH_TIMES
    } else if level >= FeatureLevel::COUNTERS {
        WITH_CONFLICTS
    } else if level >= FeatureLevel::BACKUPS {
        WITH_DELETIONS
    } else if level >= FeatureLevel::MEMBERS {
        WITH_MEMBERS
    } else if level > FeatureLevel::FIRST {
        WITH_LEVEL
    } else {
        OLDEST
    }
}

impl LeveledRecord for ShardMeta {
    fn to_record(&self, header: RecordHeader) -> Bytes {
        // A shard that has never had an index keeps the smaller format.
        let format = if self.indexes == ShardIndexes::default() {
            format_at(self.feature_level)
        } else {
            WITH_INDEXES
        };
        let mut body = BodyWriter::new(format, header, 256);
        body.put_since(OLDEST, &ShardMetaBase::from(self));
        body.put_since(WITH_LEVEL, &self.feature_level);
        body.put_since(WITH_MEMBERS, &self.members_revision);
        body.put_since(WITH_DELETIONS, &self.deletion_log);
        body.put_since(WITH_CONFLICTS, &self.conflict_policy);
        body.put_since(WITH_CONFLICTS, &self.increment_floor_ms);
        body.put_since(WITH_TIMES, &self.lww_since_ms);
        body.put_since(WITH_TIMES, &self.ops_lost_before_ms);
        body.put_since(WITH_LIVE_BYTES, &self.live_bytes);
        body.put_since(WITH_VISIBLE_BYTES, &self.visible_bytes);
        body.put_since(WITH_VISIBLE_BYTES, &self.loser_bytes);
        body.put_since(WITH_VISIBLE_BYTES, &self.staged);
        body.put_since(WITH_VISIBLE_BYTES, &self.inexact_hashes_before_ms);
        body.put_since(WITH_INDEXES, &self.indexes);
        body.finish()
    }

    fn from_record(record: &[u8]) -> Result<(RecordHeader, Self), RecordError> {
        let (header, mut body) = BodyReader::new(record, OLDEST..=WITH_INDEXES)?;

        let mut meta = Self::from(body.take::<ShardMetaBase<'_>>()?);
        meta.feature_level = body.take_since(WITH_LEVEL)?;
        meta.members_revision = body.take_since(WITH_MEMBERS)?;
        meta.deletion_log = body.take_since(WITH_DELETIONS)?;
        meta.conflict_policy = body.take_since(WITH_CONFLICTS)?;
        meta.increment_floor_ms = body.take_since(WITH_CONFLICTS)?;
        meta.lww_since_ms = body.take_since(WITH_TIMES)?;
        meta.ops_lost_before_ms = body.take_since(WITH_TIMES)?;
        meta.live_bytes = body.take_since(WITH_LIVE_BYTES)?;
        meta.visible_bytes = body.take_since(WITH_VISIBLE_BYTES)?;
        meta.loser_bytes = body.take_since(WITH_VISIBLE_BYTES)?;
        meta.staged = body.take_since(WITH_VISIBLE_BYTES)?;
        meta.inexact_hashes_before_ms = body.take_since(WITH_VISIBLE_BYTES)?;
        meta.indexes = body.take_since(WITH_INDEXES)?;

        body.finish()?;
        Ok((header, meta))
    }
}

/// The fields of [`ShardMeta`] with which every format begins. It borrows, because the record is
/// written in every turn.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShardMetaBase<'a> {
    applied: u64,
    hlc: Hlc,
    incarnation: Incarnation,
    received: Cow<'a, VersionVector>,
    dropped: Cow<'a, VersionVector>,
    outbox_floor: Cow<'a, VersionVector>,
    outbox_bytes: u64,
    outbox_totals: Cow<'a, BTreeMap<Incarnation, OutboxBytes>>,
    op_floor_ms: u64,
    op_count: u64,
    op_first_index: u64,
    keys: u64,
    conflicts: u64,
    tombstones: u64,
    anti_entropy: Cow<'a, Option<AntiEntropyState>>,
    final_counters: Cow<'a, BTreeMap<Incarnation, u64>>,
    fenced: bool,
    quarantined: Option<u64>,
    former_incarnations: Cow<'a, BTreeSet<Incarnation>>,
    changes: u64,
    changes_floor: u64,
    last_fencing_token: u64,
    sealed_round: u64,
    degraded_zones: Cow<'a, BTreeSet<ZoneId>>,
    promotion_base: Cow<'a, Option<PromotedMirrorState>>,
}

impl<'a> From<&'a ShardMeta> for ShardMetaBase<'a> {
    fn from(meta: &'a ShardMeta) -> Self {
        Self {
            applied: meta.applied,
            hlc: meta.hlc,
            incarnation: meta.incarnation,
            received: Cow::Borrowed(&meta.received),
            dropped: Cow::Borrowed(&meta.dropped),
            outbox_floor: Cow::Borrowed(&meta.outbox_floor),
            outbox_bytes: meta.outbox_bytes,
            outbox_totals: Cow::Borrowed(&meta.outbox_totals),
            op_floor_ms: meta.op_floor_ms,
            op_count: meta.op_count,
            op_first_index: meta.op_first_index,
            keys: meta.keys,
            conflicts: meta.conflicts,
            tombstones: meta.tombstones,
            anti_entropy: Cow::Borrowed(&meta.anti_entropy),
            final_counters: Cow::Borrowed(&meta.final_counters),
            fenced: meta.fenced,
            quarantined: meta.quarantined,
            former_incarnations: Cow::Borrowed(&meta.former_incarnations),
            changes: meta.changes,
            changes_floor: meta.changes_floor,
            last_fencing_token: meta.last_fencing_token,
            sealed_round: meta.sealed_round,
            degraded_zones: Cow::Borrowed(&meta.degraded_zones),
            promotion_base: Cow::Borrowed(&meta.promotion_base),
        }
    }
}

impl From<ShardMetaBase<'_>> for ShardMeta {
    fn from(base: ShardMetaBase<'_>) -> Self {
        Self {
            applied: base.applied,
            hlc: base.hlc,
            incarnation: base.incarnation,
            received: base.received.into_owned(),
            dropped: base.dropped.into_owned(),
            outbox_floor: base.outbox_floor.into_owned(),
            outbox_bytes: base.outbox_bytes,
            outbox_totals: base.outbox_totals.into_owned(),
            op_floor_ms: base.op_floor_ms,
            op_count: base.op_count,
            op_first_index: base.op_first_index,
            keys: base.keys,
            conflicts: base.conflicts,
            tombstones: base.tombstones,
            anti_entropy: base.anti_entropy.into_owned(),
            final_counters: base.final_counters.into_owned(),
            fenced: base.fenced,
            quarantined: base.quarantined,
            former_incarnations: base.former_incarnations.into_owned(),
            changes: base.changes,
            changes_floor: base.changes_floor,
            last_fencing_token: base.last_fencing_token,
            sealed_round: base.sealed_round,
            degraded_zones: base.degraded_zones.into_owned(),
            promotion_base: base.promotion_base.into_owned(),
            ..Self::new(base.incarnation)
        }
    }
}
