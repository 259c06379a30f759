//! Reads and changes the fields of Redis hashes within a transaction. Only changed fields are
//! written, and an increment is committed as an add instead of a put of the sum.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::parse_integer;

use super::TxnOverlay;
use super::key_change::{FieldChange, KeyChange, TtlChange};
use super::stored_value::{HashFields, RedisValue, StoredValue};
use crate::redis::protocol::errors;
use crate::redis::protocol::reply::Reply;

impl TxnOverlay {
    /// Returns the fields of a hash, which are empty if the key does not exist.
    pub(in crate::redis) fn fields(&mut self, key: &Bytes) -> Result<Arc<HashFields>, Reply> {
        match self.any_value(key)? {
            Some(found) => found.fields.ok_or_else(errors::wrong_type),
            None => Ok(Arc::default()),
        }
    }

    /// Sets each field in `values`, or deletes it if its value is `None`. Returns the number of
    /// fields that were added or removed.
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
        let number = fields.get(name).map_or(Some(0), |text| parse_integer(text));
        let number = number.ok_or_else(errors::field_not_a_number)?;
        let sum = number.checked_add(by).ok_or_else(errors::overflow)?;
        let text = Bytes::from(sum.to_string());
        fields.insert(name.clone(), text.clone());
        let before = match self.changes.get(key) {
            Some(KeyChange::Fields { changes, .. }) => changes.get(name),
            _ => None,
        };
        let change = match before {
            None => FieldChange::Add(by),
            Some(FieldChange::Add(before)) => {
                FieldChange::Add(before.checked_add(by).ok_or_else(errors::overflow)?)
            }
            Some(_) => FieldChange::Put(text),
        };
        self.change_fields(key, fields, [(name.clone(), change)].into());
        self.increments.record(key, Some(name.clone()), number);
        Ok(sum)
    }

    /// Buffers `changes` to the hash at `key`. `fields` is the hash's complete content after the
    /// changes. The caller must already have looked up the key.
    fn change_fields(
        &mut self,
        key: &Bytes,
        fields: HashFields,
        mut changes: BTreeMap<Bytes, FieldChange>,
    ) {
        let found = match self.values.get(key) {
            Some(StoredValue::Present(found)) => Some(found.expires_at_ms),
            _ => None,
        };
        let is_empty = fields.is_empty();
        let value = RedisValue {
            fields: Some(Arc::new(fields)),
            ..RedisValue::string(Bytes::new(), found.flatten())
        };
        let change = match self.changes.get(key) {
            None => KeyChange::Fields {
                changes,
                ttl: TtlChange::Keep,
            },
            Some(KeyChange::Expire(at)) => KeyChange::Fields {
                changes,
                ttl: TtlChange::Set(*at),
            },
            Some(KeyChange::Fields {
                changes: before,
                ttl: lasts,
            }) if found.is_some() => {
                let mut all = before.clone();
                all.append(&mut changes);
                KeyChange::Fields {
                    changes: all,
                    ttl: *lasts,
                }
            }
            // The transaction has already deleted or replaced the stored value, so this is a new
            // hash.
            Some(_) if is_empty => KeyChange::Delete,
            Some(_) => KeyChange::Put(value.clone()),
        };
        self.record_change(
            key,
            if is_empty {
                StoredValue::Absent
            } else {
                StoredValue::Present(value)
            },
            change,
        );
    }
}
