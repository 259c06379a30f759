//! The storage key and record formats of a shard's metadata.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read;

use super::raft_log::group_key;
use super::{RecordKind, ShardPrefix, corruption_at, kind_range};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::meta::{DeletionLogState, ShardMeta};
use crate::store::record::{self, RecordHeader};

/// The record format of shard metadata from feature level 10 on. After the base fields it contains
/// `feature_level`, `members_revision`, `deletion_log`, `conflict_policy`, `increment_floor_ms`,
/// `lww_since_ms` and `ops_lost_before_ms`.
const FORMAT: u8 = 12;

/// The record format of shard metadata at feature level 9. Unlike the latest format, it lacks
/// `lww_since_ms` and `ops_lost_before_ms`.
const FORMAT_WITH_CONFLICTS: u8 = 11;

/// The record format of shard metadata at feature levels 7 and 8. After the base fields it contains
/// `feature_level`, `members_revision` and `deletion_log`.
const FORMAT_WITH_DELETIONS: u8 = 10;

/// The record format of shard metadata at feature levels 3 to 6. After the base fields it contains
/// `feature_level` and `members_revision`.
const FORMAT_WITH_MEMBERS: u8 = 9;

/// The record format of shard metadata at feature levels 1 and 2. After the base fields it contains
/// only `feature_level`.
const FORMAT_WITH_LEVEL: u8 = 8;

/// The record format of shard metadata at feature level 0, which contains only the base fields.
/// Formats below 7 are rejected, because they stored the results of operations elsewhere. A shard
/// that did not find those results would apply retries twice.
const FORMAT_OLDEST: u8 = 7;

/// Maps `[ShardMeta][keyspace][shard][zone u16 BE][epoch u32 BE]` to a [`ShardMeta`].
pub struct ShardMetaKey;

impl ShardMetaKey {
    /// Returns the storage key of a group's shard metadata.
    pub fn encode(group: GroupId) -> Vec<u8> {
        group_key(RecordKind::ShardMeta, group, 0)
    }

    /// Loads the metadata of the Raft group that currently stores a shard on this node. A recreated
    /// group has a greater epoch in its id than any leftover record of its predecessor, so the last
    /// record is the current one.
    pub fn load_latest(
        read: &dyn Read,
        shard_prefix: ShardPrefix,
    ) -> Result<Option<ShardMeta>, Error> {
        let (from, to) = kind_range(RecordKind::ShardMeta, shard_prefix);
        let mut newest = None;
        read.scan_back(&from, &to, &mut |store_key, record| {
            newest = Some(Self::decode_record(store_key, record));
            ControlFlow::Break(())
        })?;
        newest.transpose()
    }

    /// Encodes the metadata in the format of the shard's own feature level. The header identifies
    /// the last applied entry.
    pub fn encode_record(meta: &ShardMeta) -> Bytes {
        let header = RecordHeader {
            index: meta.applied,
            hlc: meta.hlc,
        };
        if meta.feature_level == FeatureLevel::FIRST {
            return record::encode(FORMAT_OLDEST, header, meta, 256);
        }
        if meta.feature_level < FeatureLevel::MEMBERS {
            return record::encode(FORMAT_WITH_LEVEL, header, &(meta, meta.feature_level), 256);
        }
        let members = (meta, meta.feature_level, meta.members_revision);
        if meta.feature_level < FeatureLevel::BACKUPS {
            return record::encode(FORMAT_WITH_MEMBERS, header, &members, 256);
        }
        let deletions = (members, &meta.deletion_log);
        if meta.feature_level < FeatureLevel::COUNTERS {
            return record::encode(FORMAT_WITH_DELETIONS, header, &deletions, 256);
        }
        let conflicts = (meta.conflict_policy, meta.increment_floor_ms);
        if meta.feature_level < FeatureLevel::AGREED_TIME {
            return record::encode(FORMAT_WITH_CONFLICTS, header, &(deletions, conflicts), 256);
        }
        let times = (meta.lww_since_ms, meta.ops_lost_before_ms);
        record::encode(FORMAT, header, &((deletions, conflicts), times), 256)
    }

    /// Decodes a metadata record in any supported format.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<ShardMeta, Error> {
        if record.first() == Some(&FORMAT_OLDEST) {
            let (_, meta) =
                record::decode(record, FORMAT_OLDEST).map_err(corruption_at(store_key))?;
            return Ok(meta);
        }
        if record.first() == Some(&FORMAT_WITH_LEVEL) {
            let (_, (meta, feature_level)): (_, (ShardMeta, FeatureLevel)) =
                record::decode(record, FORMAT_WITH_LEVEL).map_err(corruption_at(store_key))?;
            return Ok(ShardMeta {
                feature_level,
                ..meta
            });
        }
        type BodyWithMembers = (ShardMeta, FeatureLevel, u64);
        type BodyWithDeletions = (BodyWithMembers, DeletionLogState);
        type BodyWithConflicts = (BodyWithDeletions, (ConflictPolicy, u64));
        let format = record.first().copied();
        let ((((meta, feature_level, members_revision), deletion_log), conflicts), times): (
            BodyWithConflicts,
            (u64, u64),
        ) = if format == Some(FORMAT_WITH_MEMBERS) {
            let (_, members) =
                record::decode(record, FORMAT_WITH_MEMBERS).map_err(corruption_at(store_key))?;
            let deletions = (members, DeletionLogState::default());
            ((deletions, Default::default()), Default::default())
        } else if format == Some(FORMAT_WITH_DELETIONS) {
            let (_, deletions) =
                record::decode(record, FORMAT_WITH_DELETIONS).map_err(corruption_at(store_key))?;
            ((deletions, Default::default()), Default::default())
        } else if format == Some(FORMAT_WITH_CONFLICTS) {
            let (_, conflicts) =
                record::decode(record, FORMAT_WITH_CONFLICTS).map_err(corruption_at(store_key))?;
            (conflicts, Default::default())
        } else {
            record::decode(record, FORMAT)
                .map_err(corruption_at(store_key))?
                .1
        };
        Ok(ShardMeta {
            feature_level: feature_level.check_supported()?,
            members_revision,
            deletion_log,
            conflict_policy: conflicts.0,
            increment_floor_ms: conflicts.1,
            lww_since_ms: times.0,
            ops_lost_before_ms: times.1,
            ..meta
        })
    }
}
