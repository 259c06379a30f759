//! Routes a transaction to the leader of its anchor shard, which decides the commit. This minimizes
//! forwarding.
//!
//! The node determines the anchor shard itself, so a wrong guess by the client costs only one extra
//! hop.

use meridian_proto::kv::v1 as wire;

/// A shard, identified by its number or by one of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place<'a> {
    Key(&'a [u8]),
    Shard(u32),
}

/// Returns the anchor shard: that of the first written key, or else of the first comparison, or
/// else of the first key that is read.
pub(crate) fn place_of_transact(transact: &wire::Transact) -> Option<Place<'_>> {
    let actions = || transact.then.iter().chain(&transact.otherwise);
    let written = actions().find_map(|action| place_of_action(action, Reads::Skipped));
    written
        .or_else(|| place_of_compare(&transact.compare))
        .or_else(|| actions().find_map(|action| place_of_action(action, Reads::Taken)))
}

/// Returns the shard of the first comparison.
pub(crate) fn place_of_compare(compare: &[wire::Compare]) -> Option<Place<'_>> {
    use wire::compare::Compare;
    Some(match compare.first()?.compare.as_ref()? {
        Compare::Unchanged(unchanged) => Place::Key(&unchanged.key),
        Compare::RangeUnchanged(range) => Place::Shard(range.shard),
        Compare::Absent(key) | Compare::Exists(key) => Place::Key(key),
        Compare::Value(is) => Place::Key(&is.key),
        Compare::Context(is) => Place::Key(&is.key),
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reads {
    Taken,
    Skipped,
}

fn place_of_action(action: &wire::Action, reads: Reads) -> Option<Place<'_>> {
    use wire::action::Action;
    match action.action.as_ref()? {
        Action::Get(get) => (reads == Reads::Taken).then_some(Place::Key(&get.key)),
        Action::Put(put) => Some(Place::Key(&put.key)),
        Action::Delete(delete) => Some(Place::Key(&delete.key)),
        Action::Add(add) => Some(Place::Key(&add.key)),
        Action::Expire(expire) => Some(Place::Key(&expire.key)),
        Action::ChangeFields(change) => Some(Place::Key(&change.key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::{Action, Compare, Transaction};

    fn place(transaction: Transaction) -> Option<String> {
        let wire = transaction.to_wire();
        place_of_transact(&wire).map(|place| match place {
            Place::Key(key) => String::from_utf8(key.to_vec()).unwrap(),
            Place::Shard(shard) => shard.to_string(),
        })
    }

    #[test]
    fn the_first_key_written_decides_then_what_is_compared_then_what_is_read() {
        let reads = || Transaction::new().then(Action::get("read"));
        let compares = || reads().when(Compare::exists("compared"));
        assert_eq!(place(reads()).as_deref(), Some("read"));
        assert_eq!(place(compares()).as_deref(), Some("compared"));
        let writes = compares().otherwise(Action::delete("written"));
        assert_eq!(place(writes).as_deref(), Some("written"));
        assert_eq!(place(Transaction::new()), None);
    }
}
