//! A transaction's private copy of its keys: the values that it has read, overlaid with its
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

mod change;
mod fields;
mod held;
mod increments;
mod listings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::number_of;
use meridian_proto::kv::v1 as kv;

use change::{Change, Lasts, action};
pub(super) use change::{FieldChange, change_of_fields};
pub(super) use held::{Held, Value};
use increments::Increments;
pub(super) use listings::Listings;

use super::messages::Publisher;
use super::refusals;
use super::reply::Reply;

/// The keys that one run of a transaction sees, with its buffered changes and its read
/// dependencies.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) now_ms: u64,
    /// The reply to `TIME` in the next script, in microseconds.
    pub(super) time_us: u64,
    held: BTreeMap<Bytes, Held>,
    looked_at: BTreeSet<Bytes>,
    /// The keys whose values were needed but have not been read.
    missing_values: BTreeSet<Bytes>,
    changes: BTreeMap<Bytes, Change>,
    increments: Increments,
    /// The results of `KEYS` and `SCAN` for scripts.
    listings: Arc<Listings>,
    /// The `KEYS` or `SCAN` command that a script has called and whose result has not been fetched
    /// yet.
    pub(super) missing_listing: Option<Vec<Bytes>>,
    /// The total size of the values, key names and listings that were read or requested.
    read_bytes: usize,
    /// The total size of the replies of the transaction's earlier scripts.
    pub(super) reply_bytes: usize,
    /// The total size of the keys and values in the buffered changes.
    written_bytes: usize,
    /// The number of keys that commands accessed but that have not been read. If it is not 0, the
    /// outcome of this run is speculative.
    unread: usize,
    /// Whether keys may be incremented blindly, without reading their values first.
    pub(super) adds_unseen: bool,
    /// The keys that were incremented blindly. For these keys, `values` holds only the sum of the
    /// increments.
    unseen: BTreeSet<Bytes>,
    /// The key that the last command incremented blindly, if any. That command's reply must be
    /// corrected after the commit.
    unseen_sum: Option<Bytes>,
    /// Buffers the published messages until the transaction has committed.
    pub(super) publisher: Option<Publisher>,
    /// The error that aborts the entire transaction, if any. Nothing is committed if this is set.
    pub(super) refusal: Option<Reply>,
}

impl View {
    pub(super) fn new(now_ms: u64, held: BTreeMap<Bytes, Held>) -> Self {
        Self {
            now_ms,
            time_us: now_ms * 1000,
            read_bytes: held.values().map(Held::size_bytes).sum(),
            held,
            ..Self::default()
        }
    }

    pub(super) fn held(&mut self, key: &Bytes) -> &Held {
        let is_unseen = self.unseen.contains(key);
        let decides = is_unseen || !self.changes.contains_key(key);
        if decides && self.looked_at.insert(key.clone()) {
            self.unread += usize::from(is_unseen || !self.held.contains_key(key));
            self.read_bytes += key.len();
        }
        self.held.get(key).unwrap_or(&Held::Nothing)
    }

    pub(super) fn exists(&mut self, key: &Bytes) -> bool {
        *self.held(key) != Held::Nothing
    }

    /// Returns the key's value if it is a string. Fails if it is a hash.
    pub(super) fn value(&mut self, key: &Bytes) -> Result<Option<Value>, Reply> {
        match self.any(key)? {
            Some(Value {
                fields: Some(_), ..
            }) => Err(refusals::wrong_type()),
            found => Ok(found),
        }
    }

    /// Returns the key's value, of either type. Fails if the key has conflicting versions, which
    /// the application must resolve.
    pub(super) fn any(&mut self, key: &Bytes) -> Result<Option<Value>, Reply> {
        let held = self.held.get(key).filter(|_| !self.unseen.contains(key));
        let is_omitted = held.is_some_and(|held| held.omitted_bytes().is_some());
        if (is_omitted || held.is_none()) && self.missing_values.insert(key.clone()) {
            self.unread += usize::from(is_omitted);
        }
        self.metadata(key)
    }

    /// Like [`TxnOverlay::any_value`], but for a command that does not use the value's content,
    /// which may therefore be omitted.
    pub(super) fn metadata(&mut self, key: &Bytes) -> Result<Option<Value>, Reply> {
        match self.held(key) {
            Held::Nothing => Ok(None),
            Held::One(value) => Ok(Some(value.clone())),
            Held::Several(versions) => Err(refusals::conflict(*versions)),
        }
    }

    pub(super) fn put(&mut self, key: &Bytes, bytes: Bytes, expires_at_ms: Option<u64>) {
        self.put_any(key, Value::text(bytes, expires_at_ms));
    }

    /// Writes a value of either type. If its expiry time has passed, the key is deleted instead.
    pub(super) fn put_any(&mut self, key: &Bytes, value: Value) {
        self.increments.forget_key(key);
        if value.expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return self.change(key, Held::Nothing, Change::Delete);
        }
        self.change(key, Held::One(value.clone()), Change::Put(value));
    }

    /// Deletes the key, and returns whether it existed.
    pub(super) fn delete(&mut self, key: &Bytes) -> bool {
        let exists = self.exists(key);
        if exists {
            self.change(key, Held::Nothing, Change::Delete);
        }
        exists
    }

    /// Returns the sum of the key's blind increments as a value, or `None` if the key was not
    /// incremented blindly.
    pub(super) fn unseen(&self, key: &Bytes) -> Option<Value> {
        match self.held.get(key) {
            Some(Held::One(value)) if self.unseen.contains(key) => Some(value.clone()),
            _ => None,
        }
    }

    /// Takes the key that the last command incremented blindly. That command's reply does not yet
    /// include the key's stored value.
    pub(super) const fn take_unseen_sum(&mut self) -> Option<Bytes> {
        self.unseen_sum.take()
    }

    pub(super) fn all_unseen(&self) -> impl Iterator<Item = &Bytes> {
        self.unseen.iter()
    }

    pub(super) fn add(&mut self, key: &Bytes, by: i64) -> Result<i64, Reply> {
        if self.adds_unseen && !self.held.contains_key(key) {
            self.unseen.insert(key.clone());
            self.held.insert(key.clone(), Held::Nothing);
        }
        let found = if self.unseen.contains(key) {
            self.unseen_sum = Some(key.clone());
            self.unseen(key)
        } else {
            self.value(key)?
        };
        let number = found
            .as_ref()
            .map_or(Some(0), |found| number_of(&found.bytes));
        let number = number.ok_or_else(refusals::not_a_number)?;
        let sum = number.checked_add(by).ok_or_else(refusals::overflow)?;
        let value = Value::text(
            sum.to_string().into(),
            found.and_then(|found| found.expires_at_ms),
        );
        let change = match self.changes.get(key) {
            None => Change::Add {
                by,
                lasts: Lasts::AsBefore,
            },
            Some(Change::Expire(at)) => Change::Add {
                by,
                lasts: Lasts::Until(*at),
            },
            // The combined increments may overflow the range of a single add operation.
            Some(Change::Add { by: before, lasts }) => match before.checked_add(by) {
                Some(by) => Change::Add { by, lasts: *lasts },
                None => return Err(refusals::overflow()),
            },
            Some(Change::Put(_) | Change::Delete | Change::Fields { .. }) => {
                self.increments.record(key, None, number);
                Change::Put(value.clone())
            }
        };
        self.change(key, Held::One(value), change);
        Ok(sum)
    }

    /// Changes the expiry time of `found`, the key's current value. A time that has passed deletes
    /// the key.
    pub(super) fn expire(&mut self, key: &Bytes, found: Value, expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return self.change(key, Held::Nothing, Change::Delete);
        }
        let value = Value {
            expires_at_ms,
            ..found
        };
        let change = match self.changes.get(key) {
            None | Some(Change::Expire(_) | Change::Delete) => Change::Expire(expires_at_ms),
            Some(Change::Add { by, .. }) => Change::Add {
                by: *by,
                lasts: Lasts::Until(expires_at_ms),
            },
            Some(Change::Fields { changes, .. }) => Change::Fields {
                changes: changes.clone(),
                lasts: Lasts::Until(expires_at_ms),
            },
            Some(Change::Put(_)) => Change::Put(value.clone()),
        };
        self.change(key, Held::One(value), change);
    }

    fn change(&mut self, key: &Bytes, held: Held, change: Change) {
        if held == Held::Nothing {
            self.increments.forget_key(key);
        }
        self.held.insert(key.clone(), held);
        self.written_bytes += key.len() + change.value_bytes();
        if let Some(before) = self.changes.insert(key.clone(), change) {
            self.written_bytes -= key.len() + before.value_bytes();
        }
    }

    pub(super) fn publish(&mut self, channel: &Bytes, payload: &Bytes) -> Result<Reply, Reply> {
        let nobody = || Reply::error("ERR PUBLISH is not available in this context");
        self.publisher
            .as_mut()
            .ok_or_else(nobody)?
            .keep(channel, payload)
    }

    /// Returns the total size of the buffered changes and of the messages to publish.
    pub(super) fn written_bytes(&self) -> usize {
        self.written_bytes + self.publisher.as_ref().map_or(0, Publisher::bytes)
    }

    /// Returns the number of bytes that the transaction keeps in memory outside of Lua.
    pub(super) fn retained_bytes(&self) -> usize {
        self.read_bytes + self.written_bytes() + self.reply_bytes
    }

    pub(super) const fn missing_values(&self) -> &BTreeSet<Bytes> {
        &self.missing_values
    }

    pub(super) const fn unread(&self) -> usize {
        self.unread
    }

    pub(super) fn changes_anything(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Returns the keys whose stored values have affected the outcome of a command. The commit
    /// checks that they are unchanged.
    pub(super) const fn looked_at(&self) -> &BTreeSet<Bytes> {
        &self.looked_at
    }

    /// Returns the actions that commit the changes. If `may_put_then_add` is false, a number that
    /// was put and then incremented is committed as a put of the sum.
    pub(super) fn actions(&self, may_put_then_add: bool) -> Vec<kv::Action> {
        let actions = self.changes.iter().flat_map(|(key, change)| {
            let mut change = change.clone();
            let add = may_put_then_add.then(|| self.increments.split(key, &mut change));
            let changes = std::iter::once(change).chain(add.flatten());
            changes.map(|change| kv::Action {
                action: Some(action(key.clone(), change)),
            })
        });
        actions.collect()
    }
}
