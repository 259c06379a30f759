//! Chooses the shard to whose leader the client sends a transaction. This is the *anchor shard*,
//! which stores the decision to commit or abort, so sending it there minimizes forwarding.
//!
//! The node determines the anchor shard itself, so a wrong guess by the client costs only one extra
//! hop.

use meridian_proto::kv::v1 as wire;

/// A shard, identified by its number or by one of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardRef<'a> {
    Key(&'a [u8]),
    Shard(u32),
}

/// Returns the shard that decides whether the transaction commits (its anchor shard): that of the
/// first written key, or else of the first comparison, or else of the first key that is read.
pub(crate) fn shard_for_transact(transact: &wire::Transact) -> Option<ShardRef<'_>> {
    let written = transact.written_keys().next().map(|key| ShardRef::Key(key));
    written
        .or_else(|| shard_for_compare(&transact.compare))
        .or_else(|| {
            Some(ShardRef::Key(
                transact.actions().find_map(wire::Action::key)?,
            ))
        })
}

/// Returns the shard of the key or range that the first of a transaction's conditions checks.
pub(crate) fn shard_for_compare(compare: &[wire::Compare]) -> Option<ShardRef<'_>> {
    use wire::compare::Compare;
    Some(match compare.first()?.compare.as_ref()? {
        Compare::Unchanged(unchanged) => ShardRef::Key(&unchanged.key),
        Compare::RangeUnchanged(range) => ShardRef::Shard(range.shard),
        Compare::Absent(key) | Compare::Exists(key) => ShardRef::Key(key),
        Compare::Value(expected) => ShardRef::Key(&expected.key),
        Compare::Context(expected) => ShardRef::Key(&expected.key),
        Compare::Members(expected) => ShardRef::Key(&expected.key),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::{Action, Compare, Transaction};

    fn anchor_name(transaction: Transaction) -> Option<String> {
        let wire = transaction.to_wire();
        shard_for_transact(&wire).map(|anchor| match anchor {
            ShardRef::Key(key) => String::from_utf8(key.to_vec()).unwrap(),
            ShardRef::Shard(shard) => shard.to_string(),
        })
    }

    #[test]
    fn anchor_is_first_written_key_then_first_comparison_then_first_read() {
        let reads = || Transaction::new().then(Action::get("read"));
        let compares = || reads().when(Compare::exists("compared"));
        assert_eq!(anchor_name(reads()).as_deref(), Some("read"));
        assert_eq!(anchor_name(compares()).as_deref(), Some("compared"));
        let writes = compares().otherwise(Action::delete("written"));
        assert_eq!(anchor_name(writes).as_deref(), Some("written"));
        assert_eq!(anchor_name(Transaction::new()), None);
    }
}
