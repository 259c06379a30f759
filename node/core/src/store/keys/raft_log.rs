//! The storage keys of Raft log entries and of the persistent Raft state. The groups encode the
//! values themselves.

use meridian_causal::ZoneId;

use super::{RecordKind, ShardPrefix, begin_key, corruption_error, key_suffix};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};

/// The encoded size of the zone and epoch of a group id. The epoch distinguishes successive groups
/// of the same shard and zone.
const GROUP_BYTES: usize = 2 + 4;

/// Starts a storage key whose suffix begins with the group's zone and epoch, and reserves capacity
/// for `more_bytes`.
pub(super) fn group_key(kind: RecordKind, group: GroupId, more_bytes: usize) -> Vec<u8> {
    let mut key = begin_key(kind, ShardPrefix::from(group), GROUP_BYTES + more_bytes);
    key.extend_from_slice(&group.zone.0.to_be_bytes());
    key.extend_from_slice(&group.epoch.to_be_bytes());
    key
}

/// Maps `[RaftEntry][keyspace][shard][zone u16 BE][epoch u32 BE][index u64 BE]` to a Raft log
/// entry.
pub struct RaftEntryKey;

impl RaftEntryKey {
    /// Returns the storage key of the log entry `index`.
    pub fn encode(group: GroupId, index: u64) -> Vec<u8> {
        let mut key = group_key(RecordKind::RaftEntry, group, 8);
        key.extend_from_slice(&index.to_be_bytes());
        key
    }

    /// Extracts the log index from a storage key.
    pub fn index(store_key: &[u8]) -> Result<u64, Error> {
        let index = key_suffix(store_key)?
            .get(GROUP_BYTES..)
            .and_then(|index| index.try_into().ok());
        index.map(u64::from_be_bytes).ok_or_else(|| {
            corruption_error(
                store_key,
                "the record's storage key is not a valid Raft log index",
            )
        })
    }

    /// Returns the key range of the entries with indexes in `[first, end)`.
    pub fn range(group: GroupId, first: u64, end: u64) -> (Vec<u8>, Vec<u8>) {
        (Self::encode(group, first), Self::encode(group, end))
    }

    /// Returns the key range of all entries of a group.
    pub fn all(group: GroupId) -> (Vec<u8>, Vec<u8>) {
        let from = group_key(RecordKind::RaftEntry, group, 0);
        let to = meridian_storage::prefix_end(&from);
        (from, to)
    }
}

/// Maps `[RaftState][keyspace][shard][zone u16 BE][epoch u32 BE]` to the hard state, the
/// configuration and the start of the log.
pub struct RaftStateKey;

impl RaftStateKey {
    /// Returns the storage key of a group's Raft state.
    pub fn encode(group: GroupId) -> Vec<u8> {
        group_key(RecordKind::RaftState, group, 0)
    }

    /// Returns the key range of the Raft states of all groups.
    pub fn all() -> (Vec<u8>, Vec<u8>) {
        let from = vec![RecordKind::RaftState.number()];
        let to = meridian_storage::prefix_end(&from);
        (from, to)
    }

    /// Extracts the group id from a storage key.
    pub fn group(store_key: &[u8]) -> Result<GroupId, Error> {
        let parse = || {
            let (_kind, store_key) = store_key.split_first()?;
            let (keyspace, store_key) = store_key.split_first_chunk()?;
            let (shard, store_key) = store_key.split_first_chunk()?;
            let (zone, epoch) = store_key.split_first_chunk()?;
            Some(GroupId {
                keyspace: KeyspaceId(u32::from_be_bytes(*keyspace)),
                shard: ShardId(u16::from_be_bytes(*shard)),
                zone: ZoneId(u16::from_be_bytes(*zone)),
                epoch: u32::from_be_bytes(epoch.try_into().ok()?),
            })
        };
        parse().ok_or_else(|| {
            corruption_error(
                store_key,
                "the record's storage key contains no Raft group id",
            )
        })
    }
}
