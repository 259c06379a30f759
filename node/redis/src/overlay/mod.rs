//! A Redis transaction's private copy of its keys: the values that it has read, overlaid with its
//! buffered changes.
//!
//! Commands run against the overlay first. Their changes are then committed atomically, provided
//! that the keys they depend on have not changed in the meantime.
//!
//! Invariants:
//! * Each key has one buffered change, however many commands have written it.
//! * A key is a dependency, and is compared at commit, if its stored value has affected the outcome
//!   of any command.
//! * A *blind* increment, which adds to a key that the transaction does not otherwise read, creates
//!   no dependency. The commit returns the value that is needed to compute its sum.

mod hash_fields;
mod hash_scan;
mod increments;
mod key_change;
mod key_listings;
mod members;
mod pop_guess;
mod stored_value;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_proto::kv::v1 as kv;

pub(super) use hash_scan::HashScanArgs;
use increments::IncrementsAfterPut;
pub(super) use key_change::{FieldChange, TtlChange, bounded_add, change_fields_op};
use key_change::{KeyChange, action};
pub(super) use key_listings::KeyListings;
pub(super) use members::FetchedResults;
pub(super) use stored_value::{FieldRequest, RedisValue, StoredValue, type_name};

use super::protocol::errors;
use super::protocol::reply::Reply;
use super::pubsub::Publisher;

/// A Redis transaction's private copy of its keys during one attempt: the values that it has read,
/// its buffered changes, and the keys that must be unchanged when it commits.
#[derive(Debug, Default)]
pub(super) struct TxnOverlay {
    pub(super) now_ms: u64,
    /// The time that `TIME` returns in the transaction's next Lua script, in Unix microseconds.
    pub(super) time_us: u64,
    values: BTreeMap<Bytes, StoredValue>,
    dependencies: BTreeSet<Bytes>,
    /// The keys whose content the client may have seen. What it writes to them is a read-modify-write.
    pub(super) seen_keys: BTreeSet<Bytes>,
    /// The keys whose values a command needed but that have not been fetched from the store.
    missing_values: BTreeSet<Bytes>,
    /// The fields that a command needed, if they may not have been fetched.
    missing_fields: BTreeMap<Bytes, FieldRequest>,
    changes: BTreeMap<Bytes, KeyChange>,
    increments: IncrementsAfterPut,
    /// The bounds of the last increment of each key that has had any.
    bounds: BTreeMap<Bytes, kv::Bounds>,
    pub(super) members: members::MemberState,
    /// The results that were fetched from the store for the `KEYS` and `SCAN` calls of the
    /// transaction's Lua scripts.
    listings: Arc<KeyListings>,
    /// The `KEYS` or `SCAN` command that a script has called and whose result has not been fetched
    /// yet.
    pub(super) missing_listing: Option<Vec<Bytes>>,
    /// The total size of the values, key names and `KEYS` or `SCAN` results that the transaction
    /// has read or requested.
    read_bytes: usize,
    /// The total size of the replies of the transaction's earlier scripts.
    pub(super) reply_bytes: usize,
    /// The total size of the keys and values in the buffered changes.
    written_bytes: usize,
    /// The share of each key in `written_bytes`.
    key_bytes: BTreeMap<Bytes, usize>,
    /// The number of keys that commands accessed but that have not been fetched from the store. If
    /// it is not 0, the commands ran on incomplete data, so their outcome is provisional.
    unread_keys: usize,
    /// The number of accesses to keys, fields and members, which determines how long the transaction takes.
    pub(super) accesses: usize,
    /// Whether keys may be incremented blindly, without reading their values first.
    pub(super) allows_blind_adds: bool,
    /// Whether `INCRBYFLOAT` and `HINCRBYFLOAT` are rejected.
    pub(super) rejects_float_increments: bool,
    /// The keys that were incremented without reading their stored values (blindly). For these
    /// keys, `values` holds only the sum of the increments.
    blind_keys: BTreeSet<Bytes>,
    /// The key that the last command incremented without reading its stored value, if any. That
    /// command's reply must be corrected after the commit, which reveals the value.
    last_blind_key: Option<Bytes>,
    /// Buffers the published messages until the transaction has committed.
    pub(super) publisher: Option<Publisher>,
    /// The error that aborts the entire transaction, if any. Nothing is committed if this is set.
    pub(super) abort_error: Option<Reply>,
}

impl TxnOverlay {
    pub(super) fn new(now_ms: u64, values: BTreeMap<Bytes, StoredValue>) -> Self {
        Self {
            now_ms,
            time_us: now_ms * 1000,
            read_bytes: values.values().map(StoredValue::size_bytes).sum(),
            values,
            ..Self::default()
        }
    }

    pub(super) fn lookup(&mut self, key: &Bytes) -> &StoredValue {
        self.accesses += 1;
        let is_blind = self.blind_keys.contains(key);
        let is_dependency = is_blind
            || matches!(
                self.changes.get(key),
                None | Some(KeyChange::Members {
                    replaces: false,
                    ..
                })
            );
        self.members.depend_on(key);
        if is_dependency && self.dependencies.insert(key.clone()) {
            self.unread_keys += usize::from(is_blind || !self.values.contains_key(key));
            self.read_bytes += key.len();
        }
        self.values.get(key).unwrap_or(&StoredValue::Absent)
    }

    pub(super) fn exists(&mut self, key: &Bytes) -> bool {
        *self.lookup(key) != StoredValue::Absent
    }

    /// Returns the key's value if it is a string. Fails if it has another type.
    pub(super) fn string_value(&mut self, key: &Bytes) -> Result<Option<RedisValue>, Reply> {
        match self.any_value(key)? {
            Some(found) if !found.is_string() => Err(errors::wrong_type()),
            found => Ok(found),
        }
    }

    /// Returns the key's value, of either type. A hash may lack its fields. Fails if the key has
    /// conflicting versions, which the application must resolve.
    pub(super) fn any_value(&mut self, key: &Bytes) -> Result<Option<RedisValue>, Reply> {
        if !matches!(
            self.changes.get(key),
            Some(KeyChange::Put(_) | KeyChange::Delete)
        ) {
            self.seen_keys.insert(key.clone());
        }

        let stored = self
            .values
            .get(key)
            .filter(|_| !self.blind_keys.contains(key));
        let is_omitted = stored.is_some_and(|stored| stored.omitted_bytes().is_some());
        if (is_omitted || stored.is_none()) && self.missing_values.insert(key.clone()) {
            self.unread_keys += usize::from(is_omitted);
        }
        self.metadata(key)
    }

    /// Like [`TxnOverlay::any_value`], but for a command that does not use the value's content,
    /// which may therefore be omitted.
    pub(super) fn metadata(&mut self, key: &Bytes) -> Result<Option<RedisValue>, Reply> {
        match self.lookup(key) {
            StoredValue::Absent => Ok(None),
            StoredValue::Present(value) => Ok(Some(value.clone())),
            StoredValue::Conflict(versions) => Err(errors::conflict(*versions)),
        }
    }

    /// Runs `read`, which needs the content of `key` but does not pass it to the client.
    pub(super) fn read_unseen<T>(&mut self, key: &Bytes, read: impl FnOnce(&mut Self) -> T) -> T {
        let was_seen = self.seen_keys.contains(key);
        let result = read(self);
        if !was_seen {
            self.seen_keys.remove(key);
        }
        result
    }

    pub(super) fn put(&mut self, key: &Bytes, bytes: Bytes, expires_at_ms: Option<u64>) {
        self.put_value(key, RedisValue::string(bytes, expires_at_ms));
    }

    /// Writes a value of either type. If its expiry time has passed, the key is deleted instead.
    pub(super) fn put_value(&mut self, key: &Bytes, value: RedisValue) {
        self.increments.forget_key(key);
        if value.expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return self.record_change(key, StoredValue::Absent, KeyChange::Delete);
        }
        self.record_change(
            key,
            StoredValue::Present(value.clone()),
            KeyChange::Put(value),
        );
    }

    /// Deletes the key, and returns whether it existed.
    pub(super) fn delete(&mut self, key: &Bytes) -> bool {
        let exists = self.exists(key);
        if exists {
            self.record_change(key, StoredValue::Absent, KeyChange::Delete);
        }
        exists
    }

    /// If the key was incremented without reading its stored value (blindly), returns the sum of
    /// those increments as a value.
    pub(super) fn blind_value(&self, key: &Bytes) -> Option<RedisValue> {
        match self.values.get(key) {
            Some(StoredValue::Present(value)) if self.blind_keys.contains(key) => {
                Some(value.clone())
            }
            _ => None,
        }
    }

    /// Takes the key that the last command incremented without reading it (blindly). That command's
    /// reply does not yet include the key's stored value.
    pub(super) const fn take_last_blind_key(&mut self) -> Option<Bytes> {
        self.last_blind_key.take()
    }

    pub(super) fn blind_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.blind_keys.iter().chain(&self.members.unknown_lengths)
    }

    pub(super) fn add(&mut self, key: &Bytes, by: i64) -> Result<i64, Reply> {
        if self.allows_blind_adds && !self.values.contains_key(key) {
            self.blind_keys.insert(key.clone());
            self.values.insert(key.clone(), StoredValue::Absent);
        }
        let found = if self.blind_keys.contains(key) {
            self.last_blind_key = Some(key.clone());
            self.blind_value(key)
        } else {
            self.string_value(key)?
        };
        let number = found
            .as_ref()
            .map_or(Some(0), |found| parse_integer(&found.bytes));
        let number = number.ok_or_else(errors::not_a_number)?;
        let sum = number.checked_add(by).ok_or_else(errors::overflow)?;
        let value = RedisValue::string(
            sum.to_string().into(),
            found.and_then(|found| found.expires_at_ms),
        );
        let change = match self.changes.get(key) {
            None => KeyChange::Add {
                by,
                ttl: TtlChange::Keep,
            },
            Some(KeyChange::Expire(at)) => KeyChange::Add {
                by,
                ttl: TtlChange::Set(*at),
            },
            // The combined increments may overflow the range of a single add operation.
            Some(KeyChange::Add { by: before, ttl }) => match before.checked_add(by) {
                Some(by) => KeyChange::Add { by, ttl: *ttl },
                None => return Err(errors::overflow()),
            },
            Some(
                KeyChange::Put(_)
                | KeyChange::Delete
                | KeyChange::Fields { .. }
                | KeyChange::Members { .. },
            ) => {
                self.increments.record(key, None, number);
                KeyChange::Put(value.clone())
            }
        };
        self.record_change(key, StoredValue::Present(value), change);
        Ok(sum)
    }

    /// Records the bounds of the increment that was just added to `key`. The commit carries them, because an unchanged key
    /// shows only that this zone stays within them.
    pub(super) fn set_bounds(&mut self, key: &Bytes, bounds: kv::Bounds) {
        self.bounds.insert(key.clone(), bounds);
    }

    /// Returns the write for `change`, with the key's bounds unless a later command without any has left them.
    fn bounded_action(&self, key: &Bytes, change: &KeyChange) -> Option<kv::action::Action> {
        let (KeyChange::Add { by, ttl }, Some(bounds), Some(StoredValue::Present(sum))) =
            (change, self.bounds.get(key), self.values.get(key))
        else {
            return None;
        };

        let range = bounds.min.unwrap_or(i64::MIN)..=bounds.max.unwrap_or(i64::MAX);
        let write = bounded_add(ttl.to_add(key.clone(), *by), bounds.clone());
        range
            .contains(&parse_integer(&sum.bytes)?)
            .then_some(kv::action::Action::BoundedWrite(write))
    }

    /// Changes the expiry time of a key whose current value is `found`. A time that has passed
    /// deletes the key.
    pub(super) fn expire(&mut self, key: &Bytes, found: RedisValue, expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return self.record_change(key, StoredValue::Absent, KeyChange::Delete);
        }
        let value = RedisValue {
            expires_at_ms,
            ..found
        };
        match self.changes.get_mut(key) {
            None | Some(KeyChange::Expire(_) | KeyChange::Delete) => {
                let change = KeyChange::Expire(expires_at_ms);
                return self.record_change(key, StoredValue::Present(value), change);
            }
            Some(
                KeyChange::Add { ttl, .. }
                | KeyChange::Fields { ttl, .. }
                | KeyChange::Members { ttl, .. },
            ) => *ttl = TtlChange::Set(expires_at_ms),
            Some(KeyChange::Put(put)) => *put = value.clone(),
        }
        self.values.insert(key.clone(), StoredValue::Present(value));
    }

    fn record_change(&mut self, key: &Bytes, stored: StoredValue, change: KeyChange) {
        if stored == StoredValue::Absent {
            self.increments.forget_key(key);
        }
        if !matches!(change, KeyChange::Members { .. } | KeyChange::Expire(_)) {
            self.members.forget(key);
        }
        self.values.insert(key.clone(), stored);
        self.resize_change(key, |_| change.value_bytes());
        self.changes.insert(key.clone(), change);
    }

    /// Updates the size of the buffered change to `key`, given its size so far.
    fn resize_change(&mut self, key: &Bytes, resize: impl FnOnce(usize) -> usize) {
        self.accesses += 1;
        let bytes = self.key_bytes.entry(key.clone()).or_insert_with(|| {
            self.written_bytes += key.len();
            0
        });
        let before = std::mem::replace(bytes, resize(*bytes));
        self.written_bytes = self.written_bytes + *bytes - before;
    }

    pub(super) fn publish(&mut self, channel: &Bytes, payload: &Bytes) -> Result<Reply, Reply> {
        let unavailable = || Reply::error("ERR PUBLISH is not available in this context");
        self.publisher
            .as_mut()
            .ok_or_else(unavailable)?
            .enqueue(channel, payload)
    }

    /// Returns the total size of the buffered changes and of the messages to publish.
    pub(super) fn written_bytes(&self) -> usize {
        self.written_bytes + self.publisher.as_ref().map_or(0, Publisher::size_bytes)
    }

    /// Returns the number of bytes that the transaction keeps in memory, not counting the Lua
    /// interpreter's memory.
    pub(super) fn retained_bytes(&self) -> usize {
        self.read_bytes + self.written_bytes() + self.reply_bytes
    }

    pub(super) const fn missing_values(&self) -> &BTreeSet<Bytes> {
        &self.missing_values
    }

    pub(super) const fn missing_fields(&self) -> &BTreeMap<Bytes, FieldRequest> {
        &self.missing_fields
    }

    pub(super) const fn unread_keys(&self) -> usize {
        self.unread_keys
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn is_changed(&self, key: &Bytes) -> bool {
        self.changes.contains_key(key)
    }

    /// Returns the keys whose stored values have affected the outcome of a command. The commit
    /// checks that they are unchanged.
    pub(super) const fn dependencies(&self) -> &BTreeSet<Bytes> {
        &self.dependencies
    }

    /// Returns the writes that commit the buffered changes. A number that was set and then
    /// incremented is committed as a put followed by an add.
    /// The writes to `first` precede the others.
    pub(super) fn actions(&self, first: Option<&Bytes>) -> Vec<kv::Action> {
        let leading = first.and_then(|key| self.changes.get_key_value(key));
        let others = self.changes.iter().filter(|(key, _)| Some(*key) != first);
        let actions = leading.into_iter().chain(others).flat_map(|(key, change)| {
            let mut change = change.clone();
            let add = self.increments.split(key, &mut change);
            let to_action = |change| action(key.clone(), change, !self.seen_keys.contains(key));
            let first = self
                .bounded_action(key, &change)
                .unwrap_or_else(|| to_action(change));
            let writes = std::iter::once(first).chain(add.map(to_action));
            writes.map(|write| kv::Action {
                action: Some(write),
            })
        });
        actions.collect()
    }
}
