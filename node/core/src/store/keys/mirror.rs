//! The records that a node stores for its mirror of a `snapshot` keyspace. A mirror receives
//! numbered snapshots of the home zone, called *generations*. It stores the versions by key and
//! generation, the keys that each generation changed, the progress of each shard, and the
//! generation that the zone serves.
//!
//! A user key may contain any byte, so it is escaped if another field follows it. A zero byte
//! becomes `00 ff`, and `00 01` terminates the key. Escaping preserves the sort order.

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector};
use meridian_storage::prefix_end;
use serde::{Deserialize, Serialize};

use super::{
    PREFIX_BYTES, RecordKind, ShardPrefix, begin_key, build_key, corruption_at, corruption_error,
    key_suffix, kind_range, successor,
};
use crate::api::mirror::ServedGeneration;
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// The format of a mirrored shard's progress record. In format 2, each received generation includes
/// the version vector of the writes that it contains.
const SHARD_FORMAT: u8 = 2;

/// Maps `[MirrorVersion][keyspace][shard][key, escaped][generation u64 BE,
/// inverted]` to a record in the format of [`VersionKey`](super::VersionKey). A key's newest
/// generation sorts first.
pub struct MirrorVersionKey;

impl MirrorVersionKey {
    /// Returns the storage key of `user_key` in the mirrored snapshot with the number `generation`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8], generation: u64) -> Vec<u8> {
        let mut store_key = Self::key_prefix(shard_prefix, user_key);
        store_key.extend_from_slice(&(!generation).to_be_bytes());
        store_key
    }

    /// Returns the prefix that the storage keys of `user_key` in all mirrored snapshots share. A
    /// scan from it visits that key and all greater ones.
    pub fn key_prefix(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        let mut store_key = begin_key(RecordKind::MirrorVersion, shard_prefix, user_key.len() + 10);
        super::escaped::append(&mut store_key, user_key);
        store_key
    }

    /// Returns the bytes with which the storage keys of all user keys that have `prefix` begin.
    pub fn open_prefix(shard_prefix: ShardPrefix, prefix: &[u8]) -> Vec<u8> {
        let mut store_key = Self::key_prefix(shard_prefix, prefix);
        store_key.truncate(store_key.len() - super::escaped::TERMINATOR_BYTES);
        store_key
    }

    /// Returns the key range of `user_key` in the mirrored snapshots numbered up to `through`,
    /// newest first.
    pub fn versions_range(
        shard_prefix: ShardPrefix,
        user_key: &[u8],
        through: u64,
    ) -> (Vec<u8>, Vec<u8>) {
        let end = prefix_end(&Self::key_prefix(shard_prefix, user_key));
        (Self::encode(shard_prefix, user_key, through), end)
    }

    /// Returns the key range of all mirrored versions of a shard.
    pub fn all(shard_prefix: ShardPrefix) -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::MirrorVersion, shard_prefix)
    }

    /// Extracts the user key and the generation from a storage key.
    pub fn decode(store_key: &[u8]) -> Result<(Vec<u8>, u64), Error> {
        let damaged = || {
            corruption_error(
                store_key,
                "the storage key of a mirrored record is too short to end in the 8-byte number of its snapshot",
            )
        };
        let (escaped, generation) = key_suffix(store_key)?
            .split_last_chunk::<8>()
            .ok_or_else(damaged)?;
        let Some((user_key, [])) = super::escaped::split(escaped) else {
            return Err(damaged());
        };
        Ok((user_key, !u64::from_be_bytes(*generation)))
    }
}

/// Maps `[MirrorChange][keyspace][shard][generation u64 BE][key]` to an empty body. These records
/// list the keys that each generation changed.
pub struct MirrorChangeKey;

impl MirrorChangeKey {
    /// Returns the storage key that marks `user_key` as changed in the mirrored snapshot with the
    /// number `generation`.
    pub fn encode(shard_prefix: ShardPrefix, generation: u64, user_key: &[u8]) -> Vec<u8> {
        let mut store_key = begin_key(RecordKind::MirrorChange, shard_prefix, 8 + user_key.len());
        store_key.extend_from_slice(&generation.to_be_bytes());
        store_key.extend_from_slice(user_key);
        store_key
    }

    /// Returns the range of the records that list the changed keys of the mirrored snapshots
    /// `first` to `last`, inclusive.
    pub fn range(shard_prefix: ShardPrefix, first: u64, last: u64) -> (Vec<u8>, Vec<u8>) {
        let from = Self::encode(shard_prefix, first, &[]);
        let to = match last.checked_add(1) {
            Some(next) => Self::encode(shard_prefix, next, &[]),
            None => kind_range(RecordKind::MirrorChange, shard_prefix).1,
        };
        (from, to)
    }

    /// Extracts the generation and the user key from a storage key.
    pub fn decode(store_key: &[u8]) -> Result<(u64, &[u8]), Error> {
        let (generation, user_key) = key_suffix(store_key)?.split_first_chunk::<8>().ok_or_else(|| {
            corruption_error(
                store_key,
                "the storage key of a mirrored record is too short to start with the 8-byte number of its snapshot",
            )
        })?;
        Ok((u64::from_be_bytes(*generation), user_key))
    }

    /// Encodes the record that marks a key as changed. It has no body.
    pub fn encode_record() -> Bytes {
        Bytes::from(record::begin(FORMAT, RecordHeader::default(), 0))
    }
}

/// Maps `[MirrorShard][keyspace][shard]` to a [`MirrorShardRecord`].
pub struct MirrorShardKey;

/// The stored progress of this node in receiving the generations of one mirrored shard.
///
/// Invariants:
/// * `complete` is sorted by generation and has no duplicates.
/// * `partial` has a greater generation than every element of `complete`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorShardRecord {
    /// The snapshots of the home zone's shard that have been received completely.
    pub complete: Vec<CompleteGeneration>,
    /// The snapshot of the home zone's shard that is being received, if any.
    pub partial: Option<PartialGeneration>,
    /// The number of the snapshot up to which garbage collection is done: keys changed in this or
    /// an earlier snapshot have no older versions left.
    pub swept_through: u64,
}

/// A generation of a shard that a mirror has received completely from the home zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteGeneration {
    /// The number that the mirror zone has given to this snapshot.
    pub generation: u64,
    /// The id of the read view that the home zone opened to take this snapshot.
    pub view: u64,
    /// The time at which the snapshot was taken, by the wall clock of the home zone.
    pub cut_ms: u64,
    /// The incarnation of the home zone's Raft group (an id that changes if the group loses data),
    /// which identifies the log that `index` refers to.
    pub source: Incarnation,
    /// The Raft log index of the home zone's group at which the snapshot was taken.
    pub index: u64,
    /// The version vector of the writes that the home zone's shard had received when the snapshot
    /// was taken.
    pub received: VersionVector,
    /// The total size of the messages received for this snapshot.
    pub bytes: u64,
    /// The number of keys received for this snapshot.
    pub keys: u64,
}

/// A generation of a shard that a mirror is still receiving, page by page, from the home zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialGeneration {
    /// The number that the mirror zone has given to this snapshot.
    pub generation: u64,
    /// The id of the read view in the home zone from which the snapshot is being read.
    pub view: u64,
    /// The first key that has not been requested yet.
    pub from: Bytes,
    /// The total size of the messages received so far.
    pub bytes: u64,
    /// The number of keys received so far.
    pub keys: u64,
}

impl MirrorShardKey {
    /// Returns the storage key of a mirrored shard's progress.
    pub fn encode(shard_prefix: ShardPrefix) -> Vec<u8> {
        build_key(RecordKind::MirrorShard, shard_prefix, &[])
    }

    /// Extracts the keyspace and shard from a storage key.
    pub fn shard_prefix(store_key: &[u8]) -> Result<ShardPrefix, Error> {
        decode_shard_prefix(store_key)
    }

    /// Returns the key range of the progress records of all keyspaces.
    pub fn all() -> (Vec<u8>, Vec<u8>) {
        kind_range_of_all_keyspaces(RecordKind::MirrorShard)
    }

    /// Encodes the progress record of a mirrored shard.
    pub fn encode_record(progress: &MirrorShardRecord) -> Bytes {
        record::encode(SHARD_FORMAT, RecordHeader::default(), progress, 128)
    }

    /// Decodes the progress record of a mirrored shard.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<MirrorShardRecord, Error> {
        record::decode(record, SHARD_FORMAT)
            .map(|(_, progress)| progress)
            .map_err(corruption_at(store_key))
    }
}

/// Maps `[MirrorPointer][keyspace][0]` to a [`MirrorPointer`], the record of which snapshot a
/// mirror zone serves.
pub struct MirrorPointerKey;

impl MirrorPointerKey {
    /// Returns the storage key of a keyspace's mirror pointer, the record of which snapshot this
    /// zone serves.
    pub fn encode(keyspace: KeyspaceId) -> Vec<u8> {
        build_key(RecordKind::MirrorPointer, first_shard(keyspace), &[])
    }

    /// Extracts the keyspace from a storage key.
    pub fn keyspace(store_key: &[u8]) -> Result<KeyspaceId, Error> {
        decode_shard_prefix(store_key).map(|shard_prefix| shard_prefix.keyspace)
    }

    /// Returns the key range of the mirror pointers (the records of which snapshot this zone
    /// serves) of all keyspaces.
    pub fn all() -> (Vec<u8>, Vec<u8>) {
        kind_range_of_all_keyspaces(RecordKind::MirrorPointer)
    }

    /// Encodes the record of which snapshot a mirror zone serves.
    pub fn encode_record(pointer: &ServedGeneration) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), pointer, 64)
    }

    /// Decodes the record of which snapshot a mirror zone serves.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<ServedGeneration, Error> {
        record::decode(record, FORMAT)
            .map(|(_, pointer)| pointer)
            .map_err(corruption_at(store_key))
    }
}

const fn first_shard(keyspace: KeyspaceId) -> ShardPrefix {
    ShardPrefix {
        keyspace,
        shard: crate::ids::ShardId(0),
    }
}

fn kind_range_of_all_keyspaces(kind: RecordKind) -> (Vec<u8>, Vec<u8>) {
    let from = vec![kind.number()];
    let to = prefix_end(&from);
    (from, to)
}

/// Extracts the keyspace and shard from a storage key of any kind.
pub(crate) fn decode_shard_prefix(store_key: &[u8]) -> Result<ShardPrefix, Error> {
    match store_key.first_chunk::<PREFIX_BYTES>() {
        Some(&[_, k0, k1, k2, k3, s0, s1]) => Ok(ShardPrefix {
            keyspace: KeyspaceId(u32::from_be_bytes([k0, k1, k2, k3])),
            shard: crate::ids::ShardId(u16::from_be_bytes([s0, s1])),
        }),
        None => Err(corruption_error(store_key, "the key is truncated")),
    }
}

/// Returns the key ranges of all records that a mirror stores for one shard, excluding the
/// keyspace-wide record of which snapshot it serves.
pub fn mirror_shard_ranges(shard_prefix: ShardPrefix) -> Vec<(Vec<u8>, Vec<u8>)> {
    let progress = MirrorShardKey::encode(shard_prefix);
    vec![
        MirrorVersionKey::all(shard_prefix),
        kind_range(RecordKind::MirrorChange, shard_prefix),
        (progress.clone(), successor(&progress)),
    ]
}

/// Returns the key ranges of all records that a mirror stores for one shard. For shard 0, they
/// include the keyspace-wide record of which snapshot it serves.
pub fn mirror_ranges(shard_prefix: ShardPrefix) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut ranges = mirror_shard_ranges(shard_prefix);
    if shard_prefix.shard.0 == 0 {
        let pointer = MirrorPointerKey::encode(shard_prefix.keyspace);
        let end = successor(&pointer);
        ranges.push((pointer, end));
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::mirror::Cut;
    use crate::ids::ShardId;
    use proptest::prelude::*;

    const PREFIX: ShardPrefix = ShardPrefix {
        keyspace: KeyspaceId(7),
        shard: ShardId(3),
    };

    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xff), any::<u8>()], 0..6)
    }

    proptest! {
        #[test]
        fn version_key_round_trips(user_key in any_key(), generation: u64) {
            let stored = MirrorVersionKey::encode(PREFIX, &user_key, generation);
            prop_assert_eq!(MirrorVersionKey::decode(&stored), Ok((user_key, generation)));
        }

        #[test]
        fn versions_sort_by_key_then_newest_generation_first(a in any_key(), b in any_key(), m: u64, n: u64) {
            let stored = MirrorVersionKey::encode(PREFIX, &a, m).cmp(&MirrorVersionKey::encode(PREFIX, &b, n));
            prop_assert_eq!(stored, (a, !m).cmp(&(b, !n)));
        }

        #[test]
        fn versions_range_covers_one_key_up_to_the_generation(a in any_key(), b in any_key(), m: u64, n: u64) {
            let (from, to) = MirrorVersionKey::versions_range(PREFIX, &a, m);
            let stored = MirrorVersionKey::encode(PREFIX, &b, n);
            prop_assert_eq!(from <= stored && stored < to, a == b && n <= m);
        }

        #[test]
        fn change_key_round_trips_and_is_in_its_generation_range(key in any_key(), n: u64, first: u64, last: u64) {
            let stored = MirrorChangeKey::encode(PREFIX, n, &key);
            prop_assert_eq!(MirrorChangeKey::decode(&stored), Ok((n, key.as_slice())));
            let (from, to) = MirrorChangeKey::range(PREFIX, first, last);
            prop_assert_eq!(from <= stored && stored < to, first <= n && n <= last);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(stored: Vec<u8>) {
            let _version = MirrorVersionKey::decode(&stored).is_ok();
            let _change = MirrorChangeKey::decode(&stored).is_ok();
            let _place = decode_shard_prefix(&stored).is_ok();
        }
    }

    #[test]
    fn version_key_without_terminator_is_rejected() {
        let store_key = MirrorVersionKey::encode(PREFIX, b"k", 4);
        assert!(MirrorVersionKey::decode(&store_key[..store_key.len() - 9]).is_err());
    }

    #[test]
    fn mirror_progress_and_pointer_round_trip() {
        let progress = MirrorShardRecord {
            complete: vec![CompleteGeneration {
                generation: 3,
                view: 9,
                cut_ms: 4,
                source: Incarnation::from_raw(5),
                index: 6,
                received: VersionVector::new(),
                bytes: 7,
                keys: 8,
            }],
            partial: Some(PartialGeneration {
                generation: 4,
                view: 10,
                from: Bytes::from_static(b"k"),
                bytes: 1,
                keys: 2,
            }),
            swept_through: 2,
        };
        let store_key = MirrorShardKey::encode(PREFIX);
        let record = MirrorShardKey::encode_record(&progress);
        assert_eq!(
            MirrorShardKey::decode_record(&store_key, &record),
            Ok(progress)
        );
        assert!(MirrorShardKey::decode_record(&store_key, &record[..4]).is_err());
        assert_eq!(MirrorShardKey::shard_prefix(&store_key), Ok(PREFIX));

        let pointer = ServedGeneration {
            generation: 4,
            cut: Cut::default(),
            bytes: 1,
            keys: 2,
        };
        let store_key = MirrorPointerKey::encode(PREFIX.keyspace);
        let record = MirrorPointerKey::encode_record(&pointer);
        assert_eq!(
            MirrorPointerKey::decode_record(&store_key, &record),
            Ok(pointer)
        );
        assert_eq!(MirrorPointerKey::keyspace(&store_key), Ok(PREFIX.keyspace));
    }

    #[test]
    fn mirror_ranges_cover_exactly_one_shard() {
        let keys_of = |shard_prefix: ShardPrefix| {
            [
                MirrorVersionKey::encode(shard_prefix, b"k", 4),
                MirrorChangeKey::encode(shard_prefix, 4, b"k"),
                MirrorShardKey::encode(shard_prefix),
            ]
        };
        let within = |store_key: &Vec<u8>| {
            mirror_ranges(PREFIX)
                .iter()
                .any(|(from, to)| from <= store_key && store_key < to)
        };
        assert!(keys_of(PREFIX).iter().all(within));
        let other = ShardPrefix {
            shard: ShardId(4),
            ..PREFIX
        };
        assert!(!keys_of(other).iter().any(within));
    }
}
