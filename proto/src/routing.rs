//! The mapping from keys to shards, which clients and nodes must compute identically.
//!
//! A key's shard is its 64-bit FNV-1a hash modulo the keyspace's number of shards. The hash spreads
//! ordinary keys evenly, but does not resist keys that are chosen to collide. It must never change
//! for an existing keyspace, because stored keys would become unreachable.

/// A suffix for the keyspace name in a `kv.v1` request, with which the request fails with
/// `KEYSPACE_NOT_FOUND` unless the keyspace's mode is `sync`. Earlier releases reject every such name.
///
/// A client adds it when it moves a request to another zone that only a `sync` keyspace can safely
/// serve there, because the mode may have changed since the client last read it.
pub const SYNC_ONLY_SUFFIX: &str = "@sync";

/// A suffix for the keyspace name in `KeyspaceCreate` and `RestoreBegin`, which gives the new keyspace hash
/// tags. Earlier releases reject every such name, whereas they would ignore a new field.
///
/// `Changed` requires it for a keyspace with hash tags, as proof that the backup will record them.
pub const HASH_TAGS_SUFFIX: &str = "@hash-tags";

const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

/// Returns the 64-bit FNV-1a hash of a key.
#[must_use]
pub const fn fnv1a_64(bytes: &[u8]) -> u64 {
    let mut hash = OFFSET_BASIS;
    let mut rest = bytes;
    while let [byte, tail @ ..] = rest {
        hash = (hash ^ *byte as u64).wrapping_mul(PRIME);
        rest = tail;
    }
    hash
}

/// Returns the shard of `key` in a keyspace of `shards` shards. Every keyspace has at least one
/// shard, so 0 is treated as 1.
#[must_use]
pub fn shard_of(key: &[u8], shards: u32) -> u32 {
    let shard = fnv1a_64(key) % u64::from(shards.max(1));
    u32::try_from(shard).unwrap_or(0)
}

/// Returns the shard that decides the transactions with the op id `id`: bits 16 to 63 of the hash of its last 14 bytes, plus
/// its first two bytes as a big-endian number, modulo `shards`.
#[must_use]
pub fn shard_of_op_id(id: u128, shards: u32) -> u32 {
    let [high, low, rest @ ..] = id.to_be_bytes();
    let sum = (fnv1a_64(&rest) >> 16) + u64::from(u16::from_be_bytes([high, low]));
    u32::try_from(sum % u64::from(shards.max(1))).unwrap_or(0)
}

/// Returns `id` with the first two bytes for which [`shard_of_op_id`] is `shard`. A transaction whose op id names a shard that
/// it writes needs no further one.
#[must_use]
pub fn op_id_for_shard(id: u128, shard: u32, shards: u32) -> u128 {
    const OFFSET_SHIFT: u32 = u128::BITS - u16::BITS;

    let (rest, shards) = (id & ((1 << OFFSET_SHIFT) - 1), shards.max(1));
    let offset = (shard + shards - shard_of_op_id(rest, shards)) % shards;
    u128::from(offset) << OFFSET_SHIFT | rest
}

/// Returns the part of `key` to pass to [`shard_of`] in a keyspace with hash tags: the bytes between its first
/// `{` and the next `}`, or the whole key if there are none.
#[must_use]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let tag = || {
        let rest = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
        rest.get(..rest.iter().position(|byte| *byte == b'}')?)
    };
    tag().filter(|tag| !tag.is_empty()).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_equal_the_published_test_vectors() {
        assert_eq!(fnv1a_64(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a_64(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a_64(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn op_id_names_its_shard_and_moves_to_a_child_in_a_split() {
        for (id, shards) in [(0, 1), (7, 5), (u128::MAX, 64), (1 << 100, 85)] {
            for shard in 0..shards {
                let named = op_id_for_shard(id, shard, shards);
                assert_eq!(shard_of_op_id(named, shards), shard);
                assert_eq!(shard_of_op_id(named, 3 * shards) % shards, shard);
            }
        }
    }

    #[test]
    fn every_shard_is_used_and_none_is_out_of_range() {
        let mut used = [false; 8];
        for n in 0..1_000_u32 {
            let shard = shard_of(format!("key-{n}").as_bytes(), 8);
            used[usize::try_from(shard).unwrap()] = true;
        }
        assert_eq!(used, [true; 8]);
    }

    #[test]
    fn hash_tag_is_the_content_of_the_first_braces_or_else_the_key() {
        for (key, tag) in [
            ("order/{7}", "7"),
            ("a{b}{c}", "b"),
            ("a{{b}}", "{b"),
            ("a{}{b}", "a{}{b}"),
            ("a}{b", "a}{b"),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.as_bytes());
        }
    }

    #[test]
    fn shard_count_of_zero_routes_to_the_first_shard() {
        assert_eq!(shard_of(b"k", 0), 0);
    }
}
