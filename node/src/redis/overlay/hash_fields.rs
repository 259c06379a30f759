//! Reads and changes the fields of Redis hashes within a transaction. Only changed fields are
//! written, and an increment is committed as an add instead of a put of the sum.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_core::limits::{FIELD_READ_BYTES_MAX, FIELD_READ_FIELDS_MAX};

use super::TxnOverlay;
use super::key_change::{FieldChange, KeyChange, TtlChange};
use super::stored_value::{HashFields, PartialHash, RedisValue, StoredValue};
use crate::redis::protocol::errors;
use crate::redis::protocol::reply::Reply;

impl TxnOverlay {
    /// Returns all fields of a hash, which are none if the key does not exist.
    pub(in crate::redis) fn fields(&mut self, key: &Bytes) -> Result<Arc<HashFields>, Reply> {
        hash_fields(self.whole_value(key)?)
    }

    /// Returns the key's value, of either type, with all fields of a hash.
    pub(in crate::redis) fn whole_value(
        &mut self,
        key: &Bytes,
    ) -> Result<Option<RedisValue>, Reply> {
        let found = self.any_value(key)?;
        let partial = found.as_ref().and_then(|found| found.partial.as_ref());
        if partial.is_some_and(|partial| partial.request.wants_all) {
            return Err(Reply::error(format!(
                "ERR the hash has more than {FIELD_READ_FIELDS_MAX} fields or {FIELD_READ_BYTES_MAX} bytes, which is too large for this command; \
                 read it with HSCAN"
            )));
        }
        if partial.is_some() || self.missing_values.contains(key) {
            self.missing_fields
                .entry(key.clone())
                .or_default()
                .wants_all = true;
            self.unread_keys += usize::from(partial.is_some());
        }
        Ok(found)
    }

    /// Returns fields of a hash, among which are those of `names` that exist.
    pub(in crate::redis) fn named_fields<'n>(
        &mut self,
        key: &Bytes,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) -> Result<Arc<HashFields>, Reply> {
        let found = self.any_value(key)?;
        let partial = found.as_ref().and_then(|found| found.partial.as_ref());
        if partial.is_some() || self.missing_values.contains(key) {
            let is_unread = |name: &&Bytes| {
                partial.is_none_or(|partial| !partial.request.names.contains(*name))
            };
            let mut unread = names.into_iter().filter(is_unread).cloned().peekable();
            if unread.peek().is_some() {
                self.missing_fields
                    .entry(key.clone())
                    .or_default()
                    .names
                    .extend(unread);
                self.unread_keys += usize::from(partial.is_some());
            }
        }
        hash_fields(found)
    }

    /// Returns the number of fields of a hash.
    pub(in crate::redis) fn field_count(&mut self, key: &Bytes) -> Result<usize, Reply> {
        let found = self.any_value(key)?;
        let len = found
            .as_ref()
            .and_then(|found| found.partial.as_ref())
            .map(|partial| partial.len);
        Ok(len.unwrap_or(hash_fields(found)?.len()))
    }

    /// Sets each field in `values`, or deletes it if its value is `None`. Returns the number of
    /// fields that were added or removed.
    pub(in crate::redis) fn write_fields(
        &mut self,
        key: &Bytes,
        values: BTreeMap<&Bytes, Option<&Bytes>>,
    ) -> Result<usize, Reply> {
        let mut fields = Arc::unwrap_or_clone(self.named_fields(key, values.keys().copied())?);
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
        let mut fields = Arc::unwrap_or_clone(self.named_fields(key, [name])?);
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

    /// Buffers `changes` to the hash at `key`. `fields` has its fields after the changes, as far
    /// as they were read. The caller must already have looked up the key.
    fn change_fields(
        &mut self,
        key: &Bytes,
        fields: HashFields,
        mut changes: BTreeMap<Bytes, FieldChange>,
    ) {
        let found = match self.values.get(key) {
            Some(StoredValue::Present(found)) => Some(found),
            _ => None,
        };
        let old_len = found
            .and_then(|found| found.fields.as_ref())
            .map_or(0, |old| old.len());
        let partial = found.and_then(|found| found.partial.clone());
        let partial = partial.map(|partial| PartialHash {
            len: (partial.len + fields.len()).saturating_sub(old_len),
            ..partial
        });
        let found = found.map(|found| found.expires_at_ms);
        let is_empty = fields.is_empty() && partial.as_ref().is_none_or(|partial| partial.len == 0);
        let value = RedisValue {
            partial,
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

/// Returns the fields of a key's value, which are none if the key does not exist.
fn hash_fields(found: Option<RedisValue>) -> Result<Arc<HashFields>, Reply> {
    found.map_or_else(
        || Ok(Arc::default()),
        |found| found.fields.ok_or_else(errors::wrong_type),
    )
}
