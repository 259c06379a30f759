//! What commands see of their keys, and what they change: decided here first, and done as one afterwards if nothing has changed meanwhile.
//!
//! Invariants: each key has one change, however many commands have written it; a key is compared if what it held has decided anything. A
//! number that is only added to decides nothing: its sum comes with the commit.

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

/// See the module.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) now_ms: u64,
    /// The reply to `TIME` in the next script, in microseconds.
    pub(super) time_us: u64,
    held: BTreeMap<Bytes, Held>,
    looked_at: BTreeSet<Bytes>,
    /// The keys whose value was needed, but not read.
    missing_values: BTreeSet<Bytes>,
    changes: BTreeMap<Bytes, Change>,
    increments: Increments,
    /// The results of `KEYS` and `SCAN` for scripts.
    listings: Arc<Listings>,
    /// The `KEYS` or `SCAN` command whose result a script needs next.
    pub(super) missing_listing: Option<Vec<Bytes>>,
    /// Bytes of the values, key names and listings that were read or requested.
    read_bytes: usize,
    /// Bytes of the replies of earlier scripts.
    pub(super) reply_bytes: usize,
    /// Of the keys and values that are to be written.
    written_bytes: usize,
    /// Keys that were looked at, but not read: what was decided by them is a guess.
    unread: usize,
    /// Numbers may be added to before they are known.
    pub(super) adds_unseen: bool,
    /// Those, held here as what was added.
    unseen: BTreeSet<Bytes>,
    /// The last command has told such a sum.
    unseen_sum: Option<Bytes>,
    /// Keeps messages until all else is done.
    pub(super) publisher: Option<Publisher>,
    /// Why nothing at all is to be done.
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

    /// The text that the key has.
    pub(super) fn value(&mut self, key: &Bytes) -> Result<Option<Value>, Reply> {
        match self.any(key)? {
            Some(Value {
                fields: Some(_), ..
            }) => Err(refusals::wrong_type()),
            found => Ok(found),
        }
    }

    /// What the key has, of whatever type. A conflict is somebody's to settle.
    pub(super) fn any(&mut self, key: &Bytes) -> Result<Option<Value>, Reply> {
        let held = self.held.get(key).filter(|_| !self.unseen.contains(key));
        let is_omitted = held.is_some_and(|held| held.omitted_bytes().is_some());
        if (is_omitted || held.is_none()) && self.missing_values.insert(key.clone()) {
            self.unread += usize::from(is_omitted);
        }
        self.metadata(key)
    }

    /// Like [`View::any`], for a command that does not use the value, which may be omitted.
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

    /// One that expires in the past is gone.
    pub(super) fn put_any(&mut self, key: &Bytes, value: Value) {
        self.increments.forget_key(key);
        if value.expires_at_ms.is_some_and(|at| at <= self.now_ms) {
            return self.change(key, Held::Nothing, Change::Delete);
        }
        self.change(key, Held::One(value.clone()), Change::Put(value));
    }

    /// Whether anything was there.
    pub(super) fn delete(&mut self, key: &Bytes) -> bool {
        let exists = self.exists(key);
        if exists {
            self.change(key, Held::Nothing, Change::Delete);
        }
        exists
    }

    /// What was only added to, and not read.
    pub(super) fn unseen(&self, key: &Bytes) -> Option<Value> {
        match self.held.get(key) {
            Some(Held::One(value)) if self.unseen.contains(key) => Some(value.clone()),
            _ => None,
        }
    }

    /// The key whose sum the last command has told, without what the key held.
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
            // Together they may be more than one add can say.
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

    /// Another time to live for a value that was found; one that is over ends it.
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

    /// With what is to be published.
    pub(super) fn written_bytes(&self) -> usize {
        self.written_bytes + self.publisher.as_ref().map_or(0, Publisher::bytes)
    }

    /// The bytes that the transaction keeps in memory outside of Lua.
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

    /// The keys that have decided something.
    pub(super) const fn looked_at(&self) -> &BTreeSet<Bytes> {
        &self.looked_at
    }

    /// The actions that commit the changes. Without `may_put_then_add`, a number that was put and incremented is put as its sum.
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
