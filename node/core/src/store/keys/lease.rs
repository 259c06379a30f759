//! The active leases of a shard, and the index of its keys that are attached to a lease of any
//! shard.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::OpId;
use meridian_storage::prefix_end;

use super::{
    RecordKind, ShardPrefix, begin_key, build_key, corruption_at, corruption_error, key_suffix,
    kind_range,
};
use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Lease][keyspace][shard][name]` to a [`LeaseRecord`].
pub struct LeaseKey;

impl LeaseKey {
    /// Returns the storage key of the lease `name`.
    pub fn encode(shard_prefix: ShardPrefix, name: &[u8]) -> Vec<u8> {
        build_key(RecordKind::Lease, shard_prefix, name)
    }

    /// Extracts the lease name from a storage key.
    pub fn name(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the key range of all leases of a shard.
    pub fn all(shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::Lease, shard_prefix)
    }

    /// Encodes the record of a lease.
    pub fn encode_record(header: RecordHeader, lease: &LeaseRecord) -> Bytes {
        record::encode(FORMAT, header, lease, 40)
    }

    /// Decodes the record of a lease.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, LeaseRecord), Error> {
        record::decode(record, FORMAT).map_err(corruption_at(store_key))
    }
}

/// Maps `[LeasedKey][keyspace][shard][length of name u16 BE][name][token u64 BE][key]` to the op id
/// of the write that attached the key to the lease. The write's dot would not do, because a group
/// that was restored from an old copy renumbers its writes.
pub struct LeasedKey;

impl LeasedKey {
    /// Returns the storage key that attaches `user_key` to `lease`.
    pub fn encode(shard_prefix: ShardPrefix, lease: &LeaseRef, user_key: &[u8]) -> Vec<u8> {
        let mut store_key = Self::lease_prefix(shard_prefix, lease);
        store_key.extend_from_slice(user_key);
        store_key
    }

    /// Returns the key range of all keys of a shard that are attached to any lease.
    pub fn all(shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::LeasedKey, shard_prefix)
    }

    /// Returns the key range of all keys of a shard that are attached to `lease`.
    pub fn range(shard_prefix: ShardPrefix, lease: &LeaseRef) -> (Vec<u8>, Vec<u8>) {
        let from = Self::lease_prefix(shard_prefix, lease);
        let to = prefix_end(&from);
        (from, to)
    }

    /// Extracts the lease and the user key from a storage key.
    pub fn decode(store_key: &[u8]) -> Result<(LeaseRef, &[u8]), Error> {
        let parts = key_suffix(store_key)?
            .split_first_chunk()
            .map(|(length, rest)| (usize::from(u16::from_be_bytes(*length)), rest))
            .and_then(|(length, rest)| rest.split_at_checked(length))
            .and_then(|(name, rest)| Some((name, rest.split_first_chunk()?)));
        let (name, (token, user_key)) =
            parts.ok_or_else(|| corruption_error(store_key, "the key is truncated"))?;
        let lease = LeaseRef {
            name: Bytes::copy_from_slice(name),
            token: u64::from_be_bytes(*token),
        };
        Ok((lease, user_key))
    }

    /// Encodes the record that attaches a key to a lease. `op_id` identifies the write that
    /// attached it.
    pub fn encode_record(header: RecordHeader, op_id: OpId) -> Bytes {
        record::encode(FORMAT, header, &op_id, 24)
    }

    /// Decodes the record that attaches a key to a lease, and returns the op id of the write that
    /// attached it.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<OpId, Error> {
        record::decode(record, FORMAT)
            .map(|(_, op_id)| op_id)
            .map_err(corruption_at(store_key))
    }

    fn lease_prefix(shard_prefix: ShardPrefix, lease: &LeaseRef) -> Vec<u8> {
        let name = lease.name.as_ref();
        let mut store_key = begin_key(
            RecordKind::LeasedKey,
            shard_prefix,
            name.len().saturating_add(64),
        );
        let length = name.len().saturating_as::<u16>();
        store_key.extend_from_slice(&length.to_be_bytes());
        store_key.extend_from_slice(name);
        store_key.extend_from_slice(&lease.token.to_be_bytes());
        store_key
    }
}
