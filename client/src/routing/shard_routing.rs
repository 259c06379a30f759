//! Chooses the shard to whose leader the client sends a transaction. This is the *anchor shard*,
//! which stores the decision to commit or abort, so sending it there minimizes forwarding.
//!
//! The node determines the anchor shard itself, so a wrong guess by the client costs only one extra
//! hop.

use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;

use crate::values::tokens_and_op_ids::OpId;

/// A shard, identified by its number, by one of its keys or by an op id that it decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardRef<'a> {
    Key(&'a [u8]),
    Shard(u32),
    OpId(u128),
}

/// Returns the key or shard by which an operation is routed, or `None` for scans and reads from a
/// snapshot (`View`), which can go to any node.
pub(crate) fn target_shard(operation: &Operation) -> Option<ShardRef<'_>> {
    if let Operation::Transact(transact) = operation {
        shard_for_transact(transact)
    } else if let Operation::Validate(validate) = operation {
        shard_for_compare(&validate.compare)
    } else {
        let reads_view = matches!(operation, Operation::Get(get) if !get.view.is_empty());
        operation
            .key()
            .filter(|_| !reads_view)
            .map(|key| ShardRef::Key(key))
    }
}

/// Returns the shard that decides whether the transaction commits (its anchor shard): that of its
/// op id. A new op id names the shard of the first written key, or else of the first comparison, or else of the first read.
fn shard_for_transact(transact: &wire::Transact) -> Option<ShardRef<'_>> {
    if let Some(op_id) = transact.op_id.as_ref().and_then(OpId::from_wire) {
        return Some(ShardRef::OpId(op_id.id));
    }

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
fn shard_for_compare(compare: &[wire::Compare]) -> Option<ShardRef<'_>> {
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
            ShardRef::OpId(id) => format!("op id {id}"),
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
