//! Tracks increments of numbers that the same transaction has set earlier, as in `SET` followed by
//! `INCR`.
//!
//! They are committed as a put of the initial number, followed by an add. A put of the sum would
//! lose concurrent increments from other zones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::parse_integer;

use super::key_change::{FieldChange, KeyChange, TtlChange};

/// The location of a number within a key: the name of a hash field, or `None` for the key's own
/// value.
type NumberLocation = Option<Bytes>;

/// For each key or hash field that a transaction has set and then incremented, its number before
/// the first increment.
#[derive(Debug, Default)]
pub(super) struct IncrementsAfterPut(BTreeMap<Bytes, BTreeMap<NumberLocation, i64>>);

impl IncrementsAfterPut {
    /// Records an increment of a number that the transaction has set earlier. `before` is the
    /// number's value before this increment.
    pub(super) fn record(&mut self, key: &Bytes, slot: NumberLocation, before: i64) {
        let slots = self.0.entry(key.clone()).or_default();
        slots.entry(slot).or_insert(before);
    }

    /// Forgets the increments of a key that is replaced or deleted.
    pub(super) fn forget_key(&mut self, key: &Bytes) {
        self.0.remove(key);
    }

    /// Forgets the increments of a field that is replaced or deleted.
    pub(super) fn forget_field(&mut self, key: &Bytes, name: &Bytes) {
        if let Some(slots) = self.0.get_mut(key) {
            slots.remove(&Some(name.clone()));
        }
    }

    /// Splits a write of numbers that were set and then incremented into a put and an add. Rewrites
    /// `change` to put the numbers as they were before the increments, and returns the add that
    /// must follow it.
    pub(super) fn split(&self, key: &Bytes, change: &mut KeyChange) -> Option<KeyChange> {
        let (mut changes, ttl) = (BTreeMap::new(), TtlChange::Keep);
        for (slot, initial) in self.0.get(key)? {
            let Some(sum) = put_value_mut(change, slot.as_ref()) else {
                continue;
            };
            let Some(by) = parse_integer(sum).and_then(|sum| sum.checked_sub(*initial)) else {
                continue;
            };
            *sum = initial.to_string().into();
            let Some(name) = slot else {
                return Some(KeyChange::Add { by, ttl });
            };
            changes.insert(name.clone(), FieldChange::Add(by));
        }
        (!changes.is_empty()).then_some(KeyChange::Fields { changes, ttl })
    }
}

/// Returns the value that `change` puts into `field`, or into the key itself if `field` is `None`.
fn put_value_mut<'a>(change: &'a mut KeyChange, field: Option<&Bytes>) -> Option<&'a mut Bytes> {
    match (change, field) {
        (KeyChange::Put(value), None) => Some(&mut value.bytes),
        (KeyChange::Put(value), Some(name)) => Arc::make_mut(value.fields.as_mut()?).get_mut(name),
        (KeyChange::Fields { changes, .. }, Some(name)) => match changes.get_mut(name)? {
            FieldChange::Put(value) => Some(value),
            FieldChange::PutIfAbsent(_) | FieldChange::Delete(_) | FieldChange::Add(_) => None,
        },
        _ => None,
    }
}
