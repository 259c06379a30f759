//! Assigns keys to shards. Clients compute the same function (`meridian_proto::routing`).
//!
//! Source: Fowler, Noll, Vo, "FNV hash", parameters for 64 bits. Hash tags follow the Redis Cluster
//! specification.

use std::ops::Range;

use crate::ids::ShardId;

/// How a keyspace assigns keys to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding {
    /// The number of shards.
    pub shards: u16,
    /// Whether only the hash tag of a key counts. It is fixed when the keyspace is created.
    pub has_hash_tags: bool,
}

impl Sharding {
    /// Returns the sharding of a keyspace without hash tags.
    pub const fn by_key(shards: u16) -> Self {
        Self {
            shards,
            has_hash_tags: false,
        }
    }

    /// Returns the shard of `key`.
    pub fn shard_of(self, key: &[u8]) -> ShardId {
        let tag = self.has_hash_tags.then(|| hash_tag(key)).flatten();
        shard_of(tag.unwrap_or(key), self.shards)
    }

    /// Returns the shards that can have keys in `[from, to)`. That is only one if all those keys begin with the same hash tag.
    pub fn shards_of_range(self, from: &[u8], to: Option<&[u8]>) -> Range<u16> {
        let tag = self.has_hash_tags.then(|| hash_tag(from)).flatten();
        let through_tag = tag.and_then(|tag| {
            from.get(..from.iter().position(|byte| *byte == b'{')? + tag.len() + 2)
        });
        match through_tag.zip(to) {
            Some((prefix, to)) if *to <= *meridian_storage::prefix_end(prefix) => {
                let shard = self.shard_of(from).0;
                shard..shard + 1
            }
            Some(_) | None => 0..self.shards,
        }
    }

    /// Returns the shard that decides the transactions with the op id `id`. After a split, it is a child of the earlier one.
    pub fn shard_of_op_id(self, id: u128) -> ShardId {
        let [high, low, rest @ ..] = id.to_be_bytes();
        let offset = u64::from(u16::from_be_bytes([high, low]));
        shard_of_hash((key_hash(&rest) >> 16) + offset, self.shards)
    }

    /// Returns whether `shard` may have the key whose [`key_hash`] is `hash`. With hash tags, any shard may.
    pub(crate) fn may_store_hash(self, shard: ShardId, hash: u64) -> bool {
        self.has_hash_tags || shard_of_hash(hash, self.shards) == shard
    }
}

/// Returns the bytes between the first `{` of `key` and the next `}`, if there are any.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
    let tag = rest.get(..rest.iter().position(|byte| *byte == b'}')?)?;
    (!tag.is_empty()).then_some(tag)
}

/// Returns the shard of a key in a keyspace with `shards` shards and without hash tags.
pub fn shard_of(key: &[u8], shards: u16) -> ShardId {
    shard_of_hash(key_hash(key), shards)
}

fn shard_of_hash(hash: u64, shards: u16) -> ShardId {
    let shard = hash.checked_rem(u64::from(shards)).unwrap_or(0);
    ShardId(u16::try_from(shard).unwrap_or(0))
}

/// Returns the 64-bit FNV-1a hash that distributes keys over shards.
pub fn key_hash(key: &[u8]) -> u64 {
    key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_within_one_hash_tag_has_one_shard() {
        let shard = TAGGED.shard_of(b"{7}").0;
        for (from, to) in [("u{7}", "u{7~"), ("u{7}/a", "u{7}/b"), ("{7}{8}", "{7}{9}")] {
            assert_eq!(
                TAGGED.shards_of_range(from.as_bytes(), Some(to.as_bytes())),
                shard..shard + 1
            );
        }
    }

    #[test]
    fn range_that_leaves_its_hash_tag_has_all_shards() {
        for (from, to) in [
            ("u{7", Some("u{8")),
            ("u{7}", Some("u{8}")),
            ("u{7}", None),
            ("u{}{7}", Some("u{}{7~")),
        ] {
            assert_eq!(
                TAGGED.shards_of_range(from.as_bytes(), to.map(str::as_bytes)),
                0..251
            );
        }
        assert_eq!(
            Sharding::by_key(251).shards_of_range(b"{7}", Some(b"{7~")),
            0..251
        );
    }

    const TAGGED: Sharding = Sharding {
        shards: 251,
        has_hash_tags: true,
    };

    #[test]
    fn only_the_first_tag_of_a_key_selects_its_shard() {
        for (key, tag) in [
            ("order/{7}", "7"),
            ("{7}/payment", "7"),
            ("a{b}{c}", "b"),
            ("a{{b}}", "{b"),
            ("}a{b}", "b"),
        ] {
            assert_eq!(
                TAGGED.shard_of(key.as_bytes()),
                shard_of(tag.as_bytes(), 251),
                "{key}"
            );
        }
    }

    #[test]
    fn key_with_an_empty_or_unclosed_tag_is_hashed_whole() {
        for key in ["order", "a{}{b}", "a{b", "a}b{", "{"] {
            assert_eq!(
                TAGGED.shard_of(key.as_bytes()),
                shard_of(key.as_bytes(), 251),
                "{key}"
            );
        }
    }

    #[test]
    fn keyspace_without_hash_tags_ignores_braces() {
        let key = b"order/{7}";
        assert_eq!(Sharding::by_key(251).shard_of(key), shard_of(key, 251));
        assert_ne!(shard_of(key, 251), shard_of(b"7", 251));
    }
}
