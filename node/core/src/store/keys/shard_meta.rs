//! The storage key and record formats of a shard's metadata.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read;

use super::raft_log::grouped;
use super::{Kind, Place, at, range};
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::meta::{GoneKeys, ShardMeta};
use crate::store::record::{self, Header};

/// The format from feature level 10 on. It contains the metadata, the feature level, the members'
/// revision, the deletion log state, the conflict policy, the increment floor, and finally
/// `lww_since_ms` and `ops_lost_before_ms`.
const FORMAT: u8 = 12;

/// The format of feature level 9, which lacks `lww_since_ms` and `ops_lost_before_ms`.
const FORMAT_OF_COUNTS: u8 = 11;

/// The format of feature levels 7 and 8, which also lacks the conflict policy and the increment
/// floor.
const FORMAT_OF_BACKUPS: u8 = 10;

/// The format of feature levels 3 to 6, which also lacks the deletion log state.
const FORMAT_OF_MEMBERS: u8 = 9;

/// The format of feature levels 1 and 2, which also lacks the members' revision.
const FORMAT_OF_LEVELS: u8 = 8;

/// The format of feature level 0, which also lacks the feature level. Formats below 7 are rejected,
/// because they stored the results of operations elsewhere. A shard that did not find those results
/// would apply retries twice.
const FORMAT_BEFORE: u8 = 7;

/// Maps `[ShardMeta][keyspace][shard][zone u16 BE][epoch u32 BE]` to a [`ShardMeta`].
pub struct ShardMetaKey;

impl ShardMetaKey {
    /// Returns the storage key of a group's shard metadata.
    pub fn encode(group: GroupId) -> Vec<u8> {
        grouped(Kind::ShardMeta, group, 0)
    }

    /// Loads the metadata of the group that currently stores a shard on this node. A recreated
    /// group has a later epoch than any leftover record of its predecessor, so the last record is
    /// the current one.
    pub fn newest(read: &dyn Read, place: Place) -> Result<Option<ShardMeta>, Error> {
        let (from, to) = range(Kind::ShardMeta, place);
        let mut newest = None;
        read.scan_back(&from, &to, &mut |stored, record| {
            newest = Some(Self::decode_record(stored, record));
            ControlFlow::Break(())
        })?;
        newest.transpose()
    }

    /// Encodes the metadata in the format of the shard's own feature level. The header identifies
    /// the last applied entry.
    pub fn encode_record(meta: &ShardMeta) -> Bytes {
        let header = Header {
            index: meta.applied,
            hlc: meta.hlc,
        };
        if meta.level == Level::FIRST {
            return record::encode(FORMAT_BEFORE, header, meta, 256);
        }
        if meta.level < Level::MEMBERS {
            return record::encode(FORMAT_OF_LEVELS, header, &(meta, meta.level), 256);
        }
        let members = (meta, meta.level, meta.members_at);
        if meta.level < Level::BACKUPS {
            return record::encode(FORMAT_OF_MEMBERS, header, &members, 256);
        }
        let backups = (members, &meta.gone);
        if meta.level < Level::COUNTS {
            return record::encode(FORMAT_OF_BACKUPS, header, &backups, 256);
        }
        let counts = (meta.shows, meta.add_floor_ms);
        if meta.level < Level::AGREED_TIME {
            return record::encode(FORMAT_OF_COUNTS, header, &(backups, counts), 256);
        }
        let times = (meta.newest_since_ms, meta.forgot_before_ms);
        record::encode(FORMAT, header, &((backups, counts), times), 256)
    }

    /// Decodes a metadata record in any supported format.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<ShardMeta, Error> {
        if record.first() == Some(&FORMAT_BEFORE) {
            let (_, meta) = record::decode(record, FORMAT_BEFORE).map_err(at(stored))?;
            return Ok(meta);
        }
        if record.first() == Some(&FORMAT_OF_LEVELS) {
            let (_, (meta, level)): (_, (ShardMeta, Level)) =
                record::decode(record, FORMAT_OF_LEVELS).map_err(at(stored))?;
            return Ok(ShardMeta { level, ..meta });
        }
        type OfMembers = (ShardMeta, Level, u64);
        type OfBackups = (OfMembers, GoneKeys);
        type OfCounts = (OfBackups, (Conflicts, u64));
        let format = record.first().copied();
        let ((((meta, level, members_at), gone), counts), times): (OfCounts, (u64, u64)) =
            if format == Some(FORMAT_OF_MEMBERS) {
                let (_, members) = record::decode(record, FORMAT_OF_MEMBERS).map_err(at(stored))?;
                let backups = (members, GoneKeys::default());
                ((backups, Default::default()), Default::default())
            } else if format == Some(FORMAT_OF_BACKUPS) {
                let (_, backups) = record::decode(record, FORMAT_OF_BACKUPS).map_err(at(stored))?;
                ((backups, Default::default()), Default::default())
            } else if format == Some(FORMAT_OF_COUNTS) {
                let (_, counts) = record::decode(record, FORMAT_OF_COUNTS).map_err(at(stored))?;
                (counts, Default::default())
            } else {
                record::decode(record, FORMAT).map_err(at(stored))?.1
            };
        Ok(ShardMeta {
            level: level.check_known()?,
            members_at,
            gone,
            shows: counts.0,
            add_floor_ms: counts.1,
            newest_since_ms: times.0,
            forgot_before_ms: times.1,
            ..meta
        })
    }
}
