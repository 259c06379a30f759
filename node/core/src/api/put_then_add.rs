//! The one case in which a transaction writes a key twice: it puts a number, and then adds to it.
//!
//! Putting the sum instead would lose increments. If two zones each create a counter and increment
//! it, only one of the two sums remains.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, parse_integer};

use super::transaction::TransactionAction;
use super::write::WriteIntent;
use crate::error::Error;

/// Rejects a list of actions that writes a key twice, unless the second write directly follows the
/// first and adds to a number that the first puts.
pub fn check_repeated_writes(list: &[TransactionAction]) -> Result<(), Error> {
    let mut written = BTreeSet::new();
    let mut previous = None;
    for action in list {
        let is_repeated = action.is_write() && !written.insert(action.key());
        if is_repeated && !previous.is_some_and(|previous| adds_to(action, previous)) {
            let message =
                "a transaction cannot write the same key twice in one branch (`then` or `otherwise`)"
                    .to_owned();
            return Err(Error::InvalidArgument { message });
        }
        previous = Some(action);
    }
    Ok(())
}

/// Returns whether `add` only adds to numbers that `put` stores in the same key, without overflow.
fn adds_to(add: &TransactionAction, put: &TransactionAction) -> bool {
    let (
        TransactionAction::Write {
            content: put_content,
            ..
        },
        TransactionAction::Write {
            content: add_content,
            intent: WriteIntent::Blind,
            ..
        },
    ) = (put, add)
    else {
        return false;
    };
    let fits = |value: Option<&Bytes>, delta: i64| {
        let number = value.and_then(|value| parse_integer(value));
        number.is_some_and(|number| number.checked_add(delta).is_some())
    };
    put.key() == add.key()
        && match (put_content, add_content) {
            (_, Content::Add(delta)) => fits(put_content.put_value(), *delta),
            (Content::Fields(puts), Content::Fields(adds)) => {
                let puts = puts.fields.iter();
                let values: BTreeMap<_, _> = puts.map(|(name, put)| (name, put.value())).collect();
                adds.fields.iter().all(|(name, change)| {
                    matches!(change, FieldChange::Add(delta) if fits(values.get(name).copied().flatten(), *delta))
                })
            }
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use meridian_causal::MapChange;

    use super::*;

    fn write(key: &'static str, content: Content) -> TransactionAction {
        TransactionAction::Write {
            key: key.into(),
            content,
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        }
    }

    fn put(key: &'static str, value: &'static str) -> TransactionAction {
        write(key, Content::Value(value.into()))
    }

    fn field(name: &'static str, change: FieldChange) -> TransactionAction {
        let change = MapChange {
            fields: vec![(name.into(), change)],
            renews: false,
        };
        write("h", Content::Fields(Box::new(change)))
    }

    #[test]
    fn add_may_follow_the_put_of_a_number() {
        for list in [
            [put("a", "100"), write("a", Content::Add(-1))],
            [
                field("n", FieldChange::Put("0".into())),
                field("n", FieldChange::Add(5)),
            ],
        ] {
            assert_eq!(check_repeated_writes(&list), Ok(()));
        }
    }

    #[test]
    fn any_other_second_write_is_rejected() {
        let add = || write("a", Content::Add(1));
        for list in [
            vec![put("a", "1"), put("a", "2")],
            vec![put("a", "text"), add()],
            vec![put("a", "9223372036854775807"), add()],
            vec![put("a", "1"), put("b", "1"), add()],
            vec![put("a", "1"), add(), add()],
            vec![
                field("n", FieldChange::Put("0".into())),
                field("other", FieldChange::Add(5)),
            ],
        ] {
            assert!(check_repeated_writes(&list).is_err(), "{list:?}");
        }
    }
}
