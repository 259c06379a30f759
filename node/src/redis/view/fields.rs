//! Fields of hashes, as commands read and change them. Only those that were changed are written, and an add stays an add.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::number_of;

use super::View;
use super::change::{Change, FieldChange, Lasts};
use super::held::{Fields, Held, Value};
use crate::redis::refusals;
use crate::redis::reply::Reply;

impl View {
    /// None where the key holds nothing.
    pub(in crate::redis) fn fields(&mut self, key: &Bytes) -> Result<Arc<Fields>, Reply> {
        match self.any(key)? {
            Some(found) => found.fields.ok_or_else(refusals::wrong_type),
            None => Ok(Arc::default()),
        }
    }

    /// Gives fields these values, or deletes them; how many came or went.
    pub(in crate::redis) fn write_fields(
        &mut self,
        key: &Bytes,
        values: BTreeMap<&Bytes, Option<&Bytes>>,
    ) -> Result<usize, Reply> {
        let mut fields = Arc::unwrap_or_clone(self.fields(key)?);
        let (mut changes, mut count) = (BTreeMap::new(), 0);
        for (name, value) in values {
            self.increments.forget_field(key, name);
            if let Some(value) = value {
                count += usize::from(fields.insert(name.clone(), value.clone()).is_none());
                changes.insert(name.clone(), FieldChange::Put(value.clone()));
            } else if fields.remove(name).is_some() {
                count += 1;
                changes.insert(name.clone(), FieldChange::Delete(true));
            }
        }
        if !changes.is_empty() {
            self.change_fields(key, fields, changes);
        }
        Ok(count)
    }

    pub(in crate::redis) fn add_to_field(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        by: i64,
    ) -> Result<i64, Reply> {
        let mut fields = Arc::unwrap_or_clone(self.fields(key)?);
        let number = fields.get(name).map_or(Some(0), |text| number_of(text));
        let number = number.ok_or_else(refusals::field_is_no_number)?;
        let sum = number.checked_add(by).ok_or_else(refusals::overflow)?;
        let text = Bytes::from(sum.to_string());
        fields.insert(name.clone(), text.clone());
        let before = match self.changes.get(key) {
            Some(Change::Fields { changes, .. }) => changes.get(name),
            _ => None,
        };
        let change = match before {
            None => FieldChange::Add(by),
            Some(FieldChange::Add(before)) => {
                FieldChange::Add(before.checked_add(by).ok_or_else(refusals::overflow)?)
            }
            Some(_) => FieldChange::Put(text),
        };
        self.change_fields(key, fields, [(name.clone(), change)].into());
        self.increments.record(key, Some(name.clone()), number);
        Ok(sum)
    }

    /// The key, which was looked at, has these fields by these changes.
    fn change_fields(
        &mut self,
        key: &Bytes,
        fields: Fields,
        mut changes: BTreeMap<Bytes, FieldChange>,
    ) {
        let found = match self.held.get(key) {
            Some(Held::One(found)) => Some(found.expires_at_ms),
            _ => None,
        };
        let is_empty = fields.is_empty();
        let value = Value {
            fields: Some(Arc::new(fields)),
            ..Value::text(Bytes::new(), found.flatten())
        };
        let change = match self.changes.get(key) {
            None => Change::Fields {
                changes,
                lasts: Lasts::AsBefore,
            },
            Some(Change::Expire(at)) => Change::Fields {
                changes,
                lasts: Lasts::Until(*at),
            },
            Some(Change::Fields {
                changes: before,
                lasts,
            }) if found.is_some() => {
                let mut all = before.clone();
                all.append(&mut changes);
                Change::Fields {
                    changes: all,
                    lasts: *lasts,
                }
            }
            // What was there has gone before: this is another hash.
            Some(_) if is_empty => Change::Delete,
            Some(_) => Change::Put(value.clone()),
        };
        self.change(
            key,
            if is_empty {
                Held::Nothing
            } else {
                Held::One(value)
            },
            change,
        );
    }
}
