//! Checks that a shard stores only its own keys. After a split, a child receives its parent's whole
//! sequence of writes, with placeholders for the keys of the other children.

use meridian_core::catalog::shard_of;
use meridian_core::ids::ShardId;

use crate::violation::{CheckerResult, Violation};

/// Checks that `key`, which `shard` has applied or stored, belongs to it.
pub fn check_own_key(now: u64, key: &[u8], shard: ShardId, shards: u16) -> CheckerResult {
    let owner = shard_of(key, shards);
    if owner == shard {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    let message = format!(
        "shard {} of {shards} has key {key:?}, which belongs to shard {}",
        shard.0, owner.0
    );
    Err(Violation::new("shard-keys", now, message))
}

/// Checks that `shard` has not skipped a write to one of its own keys by applying a placeholder for it.
pub(super) fn check_placeholder(
    now: u64,
    key: &[u8],
    shard: ShardId,
    shards: u16,
) -> CheckerResult {
    if shard_of(key, shards) != shard {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    let message = format!(
        "shard {} of {shards} applied a placeholder instead of a write to its key {key:?}",
        shard.0
    );
    Err(Violation::new("shard-keys", now, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_key_and_placeholder_for_an_own_key_are_violations() {
        let own = shard_of(b"k", 2);
        let other = ShardId(1 - own.0);
        assert!(
            check_own_key(0, b"k", own, 2).is_ok() && check_own_key(0, b"k", other, 2).is_err()
        );
        assert!(
            check_placeholder(0, b"k", other, 2).is_ok()
                && check_placeholder(0, b"k", own, 2).is_err()
        );
    }
}
