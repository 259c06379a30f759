//! The storage key of a shard's metadata.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read;

use super::raft_log::group_key;
use super::{RecordKind, ShardPrefix, corruption_at, kind_range};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::meta::ShardMeta;
use crate::store::record::{LeveledRecord, RecordHeader};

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
        meta.to_record(header)
    }

    /// Decodes a metadata record in any supported format.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<ShardMeta, Error> {
        let (_, meta) = ShardMeta::from_record(record).map_err(corruption_at(store_key))?;
        meta.feature_level.check_supported()?;
        Ok(meta)
    }
}
