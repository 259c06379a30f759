//! The buffered changes to the fields of one map: at most one for each field.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::field_change::Change;

use crate::reason;
use crate::values::entry::{add_to_counter, out_of_range};
use crate::values::error::{Error, ErrorKind};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct FieldChanges(pub(super) BTreeMap<Bytes, Change>);

impl FieldChanges {
    /// Returns the changes that have the effect of these followed by `later`.
    pub(super) fn then(mut self, later: Self) -> Result<Self, Error> {
        for (name, change) in later.0 {
            match self.0.entry(name) {
                Slot::Vacant(slot) => drop(slot.insert(change)),
                Slot::Occupied(mut slot) => *slot.get_mut() = combine(slot.get(), change)?,
            }
        }
        Ok(self)
    }

    /// Returns the fields of a map that had `fields` before these changes.
    pub(super) fn apply(
        &self,
        mut fields: BTreeMap<Bytes, Bytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        for (name, change) in &self.0 {
            let after = match (fields.remove(name), change) {
                (Some(_), Change::PutIfAbsent(_)) => return Err(field_exists()),
                (_, Change::Put(value) | Change::PutIfAbsent(value)) => value.clone(),
                (before, Change::Add(by)) => add_to_counter(before.as_ref(), *by)?,
                (_, Change::Delete(_)) => continue,
            };
            fields.insert(name.clone(), after);
        }
        Ok(fields)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let bytes = |(name, change): (&Bytes, &Change)| name.len() + change.encoded_len();
        self.0.iter().map(bytes).sum()
    }

    pub(super) fn to_wire(&self) -> Vec<wire::FieldChange> {
        let field = |(name, change)| wire::FieldChange {
            name,
            change: Some(change),
        };
        self.0.clone().into_iter().map(field).collect()
    }
}

/// Returns the single change that is equivalent to two successive changes of a field.
fn combine(earlier: &Change, later: Change) -> Result<Change, Error> {
    Ok(match (earlier, later) {
        (Change::Delete(_), Change::PutIfAbsent(value)) => Change::Put(value),
        (_, Change::PutIfAbsent(_)) => return Err(field_exists()),
        (Change::PutIfAbsent(_), Change::Put(value)) => Change::PutIfAbsent(value),
        (Change::PutIfAbsent(_), Change::Delete(_)) => {
            return Err(Error::invalid(
                "a transaction cannot delete a field after `put_if_absent`: read the field to check that it is absent",
            ));
        }
        (Change::PutIfAbsent(value), Change::Add(by)) => {
            Change::PutIfAbsent(add_to_counter(Some(value), by)?)
        }
        (Change::Put(value), Change::Add(by)) => Change::Put(add_to_counter(Some(value), by)?),
        (Change::Delete(_), Change::Add(by)) => Change::Put(add_to_counter(None, by)?),
        (Change::Add(before), Change::Add(by)) => {
            Change::Add(before.checked_add(by).ok_or_else(out_of_range)?)
        }
        (_, later @ (Change::Put(_) | Change::Delete(_))) => later,
    })
}

fn field_exists() -> Error {
    let message = "`put_if_absent` found that the field exists";
    Error::new(
        ErrorKind::ConditionNotMet,
        reason::VERSION_MISMATCH,
        message,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_one_field(change: &Change) -> FieldChanges {
        FieldChanges([("f".into(), change.clone())].into())
    }

    #[test]
    fn combined_changes_have_the_effect_of_both() {
        let changes = [
            Change::Put("1".into()),
            Change::Put("text".into()),
            Change::PutIfAbsent("2".into()),
            Change::Add(3),
            Change::Delete(true),
        ];
        for stored in [BTreeMap::new(), [("f".into(), "7".into())].into()] {
            for (first, second) in changes
                .iter()
                .flat_map(|first| changes.iter().map(move |second| (first, second)))
            {
                let [one, other] = [first, second].map(of_one_field);
                let stepwise = one
                    .apply(stored.clone())
                    .and_then(|fields| other.apply(fields));
                let combined = one.then(other).and_then(|both| both.apply(stored.clone()));
                if matches!((first, second), (Change::PutIfAbsent(_), Change::Delete(_))) {
                    assert_eq!(combined.unwrap_err().reason(), reason::INVALID_ARGUMENT);
                } else {
                    assert_eq!(combined.ok(), stepwise.ok(), "{first:?}, then {second:?}");
                }
            }
        }
    }
}
