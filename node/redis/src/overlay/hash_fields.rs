//! Reads and changes the fields of Redis hashes within a transaction. Only changed fields are
//! written, and an increment is committed as an add instead of a put of the sum.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_core::limits::{FIELD_READ_BYTES_MAX, FIELD_READ_FIELDS_MAX};

use super::TxnOverlay;
use super::key_change::{FieldChange, KeyChange, TtlChange};
use super::stored_value::{HashFields, RedisValue, StoredValue};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

impl TxnOverlay {
    /// Returns all fields of a hash, which are none if the key does not exist.
    pub(crate) fn fields(&mut self, key: &Bytes) -> Result<Arc<HashFields>, Reply> {
        hash_fields(self.whole_value(key)?)
    }

    /// Returns the key's value, of either type, with all fields of a hash.
    pub(crate) fn whole_value(&mut self, key: &Bytes) -> Result<Option<RedisValue>, Reply> {
        let found = self.any_value(key)?;
        let partial = found.as_ref().and_then(|found| found.partial.as_ref());
        if partial.is_some_and(|partial| partial.request.wants_all) {
            return Err(errors::too_large(format!(
                "the hash has more than {FIELD_READ_FIELDS_MAX} fields or {FIELD_READ_BYTES_MAX} bytes, which is too large for this command; \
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
    pub(crate) fn named_fields<'n>(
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
    pub(crate) fn field_count(&mut self, key: &Bytes) -> Result<usize, Reply> {
        let found = self.any_value(key)?;
        let len = found
            .as_ref()
            .and_then(|found| found.partial.as_ref())
            .map(|partial| partial.len);
        Ok(len.unwrap_or(hash_fields(found)?.len()))
    }

    /// Sets each field in `values`, or deletes it if its value is `None`. Returns the number of
    /// fields that were added or removed.
    pub(crate) fn write_fields(
        &mut self,
        key: &Bytes,
        values: BTreeMap<&Bytes, Option<&Bytes>>,
    ) -> Result<usize, Reply> {
        let fields =
            self.read_unseen(key, |this| this.named_fields(key, values.keys().copied()))?;
        let (mut writes, mut count) = (Vec::new(), 0);
        for (name, value) in values {
            self.increments.forget_field(key, name);
            let exists = fields.contains_key(name);
            count += usize::from(exists != value.is_some());
            let change = value.map_or(FieldChange::Delete(true), |value| {
                FieldChange::Put(value.clone())
            });
            writes.extend((exists || value.is_some()).then(|| FieldWrite {
                name: name.clone(),
                value: value.cloned(),
                change,
            }));
        }

        drop(fields);
        if !writes.is_empty() {
            self.change_fields(key, writes);
        }
        Ok(count)
    }

    pub(crate) fn add_to_field(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        by: i64,
    ) -> Result<i64, Reply> {
        let text = self.named_fields(key, [name])?.get(name).cloned();
        let number = text.map_or(Some(0), |text| parse_integer(&text));
        let number = number.ok_or_else(errors::field_not_a_number)?;
        let sum = number.checked_add(by).ok_or_else(errors::overflow)?;

        let text = Bytes::from(sum.to_string());
        let before = match self.changes.get(key) {
            Some(KeyChange::Fields { changes, .. }) => changes.get(name),
            _ => None,
        };
        let change = match before {
            None => FieldChange::Add(by),
            Some(FieldChange::Add(before)) => {
                FieldChange::Add(before.checked_add(by).ok_or_else(errors::overflow)?)
            }
            Some(_) => FieldChange::Put(text.clone()),
        };

        let write = FieldWrite {
            name: name.clone(),
            value: Some(text),
            change,
        };
        self.change_fields(key, vec![write]);
        self.increments.record(key, Some(name.clone()), number);
        Ok(sum)
    }

    /// Buffers `writes` to the hash at `key`, which the caller must already have looked up.
    ///
    /// The fields are changed in place. They would be copied if another reference to them existed, which
    /// would make a loop of writes quadratic.
    fn change_fields(&mut self, key: &Bytes, writes: Vec<FieldWrite>) {
        let found = match self.values.remove(key) {
            Some(StoredValue::Present(found)) => Some(found),
            Some(StoredValue::Absent | StoredValue::Conflict(_)) | None => None,
        };
        let mut delta = match self.changes.remove(key) {
            None => Some((BTreeMap::new(), TtlChange::Keep)),
            Some(KeyChange::Expire(at)) => Some((BTreeMap::new(), TtlChange::Set(at))),
            Some(KeyChange::Fields { changes, ttl }) if found.is_some() => Some((changes, ttl)),
            // The transaction has already deleted or replaced the stored value, so this is a new hash.
            Some(_) => None,
        };
        if found.is_none() {
            self.resize_change(key, |_| 0);
        }

        let mut value = found.unwrap_or(RedisValue::string(Bytes::new(), None));
        let fields = Arc::make_mut(value.fields.get_or_insert_default());
        let old_len = fields.len();
        for write in writes {
            let (added, removed) = write.apply(fields, delta.as_mut().map(|(changes, _)| changes));
            self.resize_change(key, |bytes| (bytes + added).saturating_sub(removed));
        }
        let mut len = fields.len();
        if let Some(partial) = &mut value.partial {
            partial.len = (partial.len + len).saturating_sub(old_len);
            len = len.max(partial.len);
        }

        let change = match delta {
            Some((changes, ttl)) => KeyChange::Fields { changes, ttl },
            None if len == 0 => KeyChange::Delete,
            None => KeyChange::Put(value.clone()),
        };
        let stored = if len == 0 {
            self.increments.forget_key(key);
            StoredValue::Absent
        } else {
            StoredValue::Present(value)
        };
        self.members.forget(key);
        self.values.insert(key.clone(), stored);
        self.changes.insert(key.clone(), change);
    }
}

/// A change to one field of a hash.
struct FieldWrite {
    name: Bytes,
    /// The value afterwards, or `None` if the field is deleted.
    value: Option<Bytes>,
    change: FieldChange,
}

impl FieldWrite {
    /// Applies the write to `fields`, and records it in `changes` unless the whole hash is written. Returns
    /// the bytes that it adds to the commit, and those that it replaces there.
    fn apply(
        self,
        fields: &mut HashFields,
        changes: Option<&mut BTreeMap<Bytes, FieldChange>>,
    ) -> (usize, usize) {
        let name_bytes = self.name.len();
        let field_bytes = |value: &Bytes| name_bytes + value.len();
        let change_bytes = |change: &FieldChange| name_bytes + change.encoded_len();

        let added = self.value.as_ref().map_or(0, field_bytes);
        let replaced = match self.value {
            Some(value) => fields.insert(self.name.clone(), value),
            None => fields.remove(&self.name),
        };
        let Some(changes) = changes else {
            return (added, replaced.as_ref().map_or(0, field_bytes));
        };

        let added = change_bytes(&self.change);
        let replaced = changes.insert(self.name, self.change);
        (added, replaced.as_ref().map_or(0, change_bytes))
    }
}

/// Returns the fields of a key's value, which are none if the key does not exist.
fn hash_fields(found: Option<RedisValue>) -> Result<Arc<HashFields>, Reply> {
    found.map_or_else(
        || Ok(Arc::default()),
        |found| found.fields.ok_or_else(errors::wrong_type),
    )
}
