//! Expires versions whose TTL has passed (protocol rule 4).
//!
//! A version becomes a tombstone with the same dot when a log entry names it and the entry's own
//! timestamp has reached the version's expiry time. All replicas in a zone therefore see the
//! version as live up to the same log index. When the states of two zones are merged, the one that
//! has logged the expiry wins. Expiries are not replicated: each zone logs its own.
//!
//! An entry that carries the agreed time (on which most nodes' clocks agree) first expires the due
//! versions of the keys that its client operations access. A TTL therefore takes effect on time,
//! even if the periodic expiry scan has not reached the key yet.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, OpId, Sibling, SiblingSet, Subkey, SubkeyKind, parent_key};
use meridian_storage::Read;

use crate::error::Error;
use crate::shard::Shard;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::versions;
use crate::store::keys::{ExpiryKey, LocalChange, ShardPrefix};

/// The maximum number of passes needed to expire a key. The first expires the due versions, the
/// second assigns the expiry time to counter siblings that outlived them, and the third expires
/// those siblings.
const EXPIRY_PASSES_MAX: usize = 3;

impl Shard {
    /// Returns the keys that have versions due to expire at `now_ms`, with the dots of those
    /// versions. Returns at most about `limit` keys, preferring those that have been due the
    /// longest.
    pub(crate) fn due_keys(
        &mut self,
        read: &dyn Read,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<(Bytes, Vec<Dot>)>, Error> {
        let prefix = ShardPrefix::from(self.group);
        let mut keys = BTreeMap::new();
        for (_, key) in self.scan_expiry_index(read, now_ms, limit)? {
            let set = versions::load_tolerant(read, prefix, &key)?;
            keys.insert(key, due_dots(&set, now_ms));
        }
        Ok(keys.into_iter().collect())
    }

    /// Returns the latest time up to which no live version in this shard expires, or `u64::MAX` if
    /// none has an expiry time.
    pub(crate) fn no_expiry_until_ms(&mut self, read: &dyn Read) -> Result<u64, Error> {
        let first = self.scan_expiry_index(read, u64::MAX - 1, 1)?;
        Ok(first
            .first()
            .map_or(u64::MAX, |(at, _)| at.saturating_sub(1)))
    }

    /// Returns the expiry time and key of the first `limit` entries of the expiry index that are
    /// due at `now_ms`.
    fn scan_expiry_index(
        &mut self,
        read: &dyn Read,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, Error> {
        let (from, to) = ExpiryKey::due_range(self.group.into(), now_ms);
        let from = self.watermarks.expiries.scan_start(from);
        if from >= to {
            return Ok(Vec::new());
        }
        let (mut first, mut entries) = (None, Vec::new());
        let mut outcome = Ok(());
        read.scan(&from, &to, &mut |store_key, _| {
            first.get_or_insert_with(|| store_key.to_vec());
            let parts = ExpiryKey::decode(store_key);
            outcome = parts.map(|(at, key)| entries.push((at, Bytes::copy_from_slice(key))));
            if outcome.is_err() || entries.len() >= limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        self.watermarks.expiries.advance_to(&first.unwrap_or(to));
        outcome.map(|()| entries)
    }
}

/// Returns the live siblings whose expiry time is at or before `now_ms`.
fn due_siblings(set: &SiblingSet, now_ms: u64) -> impl Iterator<Item = &Sibling> {
    let is_due = move |sibling: &&Sibling| {
        sibling.is_live() && sibling.expires_at_ms.is_some_and(|at| at <= now_ms)
    };
    set.siblings().iter().filter(is_due)
}

/// Returns the dots of all siblings that are due to expire at `now_ms`, including counter siblings
/// that have outlived their key's expiry time.
fn due_dots(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let mut dots: Vec<Dot> = due_siblings(set, now_ms)
        .map(|sibling| sibling.dot)
        .collect();
    dots.extend(overdue_counter_dots(set, now_ms));
    dots
}

/// Returns `set` as readers see it: versions that are due at `expire_at_ms` appear expired, even if
/// their expiry is not logged yet.
pub(crate) fn with_expiry_applied(mut set: SiblingSet, expire_at_ms: Option<u64>) -> SiblingSet {
    let Some(now_ms) = expire_at_ms else {
        return set;
    };
    let dots: Vec<Dot> = due_siblings(&set, now_ms)
        .map(|sibling| sibling.dot)
        .collect();
    for dot in dots {
        set.expire(dot);
    }
    set
}

/// Returns the dots of the counter siblings that are still live although their key's expiry time is
/// at or before `now_ms`.
fn overdue_counter_dots(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let overdue = set.overdue_counters().into_iter();
    let overdue = overdue.filter(|(expiry_ms, _)| *expiry_ms <= now_ms);
    overdue.map(|(_, dot)| dot).collect()
}

impl Applier<'_, '_, '_> {
    /// Expires those of the listed versions whose TTL has passed at the log entry's timestamp.
    /// Skips keys that a transaction has locked, and does nothing while a keyspace alter has closed
    /// (sealed) the shard. A key without dots may be a collection whose recount is to continue.
    pub(in crate::shard) fn expire_keys(
        &mut self,
        keys: &[(Bytes, Vec<Dot>)],
    ) -> Result<(), Error> {
        for (key, dots) in keys {
            if !self.is_locked(key) && !self.meta.is_sealed() {
                if dots.is_empty() {
                    self.continue_recount(key)?;
                }
                self.expire_key(key, dots)?;
            }
        }
        Ok(())
    }

    /// Loads a key for a client operation, after expiring those of its versions whose TTL has
    /// passed. If the key is a map, does the same for the record that holds the map's expiry time.
    /// The key must not be locked by a transaction.
    pub(in crate::shard) fn load_and_expire(&mut self, key: &Bytes) -> Result<LoadedKey, Error> {
        let state = self.load_and_expire_record(key)?;
        if !state
            .subkeys
            .is_some_and(crate::store::keys::SubkeySummary::may_have_expiry)
        {
            return Ok(state);
        }

        let kind = SubkeyKind::Expiry;
        let expiry = self.load_and_expire_record(&Subkey { key, kind }.name())?;
        if expiry.record.is_none() {
            return Ok(state);
        }
        self.load_key(key)
    }

    /// Expires the key's due versions, without reading a large value unless a version is due. The
    /// key must not be locked.
    pub(in crate::shard) fn expire_if_due(&mut self, key: &Bytes) -> Result<(), Error> {
        let has_nothing_due =
            |state: LoadedKey| due_dots(&state.set, self.agreed_ms.unwrap_or(0)).is_empty();
        if !self
            .load_key_without_value(key)?
            .is_some_and(has_nothing_due)
        {
            self.load_and_expire(key)?;
        }
        Ok(())
    }

    fn load_and_expire_record(&mut self, key: &Bytes) -> Result<LoadedKey, Error> {
        let mut state = self.load_key(key)?;
        let Some(agreed_ms) = self.agreed_ms.filter(|_| self.meta.quarantined.is_none()) else {
            return Ok(state);
        };
        for _ in 0..EXPIRY_PASSES_MAX {
            let due = due_dots(&state.set, agreed_ms);
            if due.is_empty() || self.injected_bugs.writes_see_expired.is_on() {
                break;
            }
            self.expire_versions(key, state, agreed_ms, &due)?;
            state = self.load_key(key)?;
        }
        Ok(state)
    }

    fn expire_key(&mut self, key: &Bytes, dots: &[Dot]) -> Result<(), Error> {
        let state = self.load_key(key)?;
        let now_ms = self.header.hlc.wall_ms();
        self.expire_versions(key, state, now_ms, dots)
    }

    fn expire_versions(
        &mut self,
        key: &Bytes,
        mut state: LoadedKey,
        now_ms: u64,
        dots: &[Dot],
    ) -> Result<(), Error> {
        let due: Vec<(Dot, Option<OpId>)> = due_siblings(&state.set, now_ms)
            .filter(|sibling| dots.contains(&sibling.dot))
            // A changed expiry time does not belong to the operation that wrote the value.
            .map(|sibling| {
                (
                    sibling.dot,
                    sibling.op_id.filter(|_| sibling.ttl_change.is_none()),
                )
            })
            .collect();
        if due.is_empty() {
            let mut overdue = overdue_counter_dots(&state.set, now_ms);
            overdue.retain(|dot| dots.contains(dot));
            return self.expire_overdue_counters(key, state, &overdue);
        }
        for (dot, op_id) in due {
            self.applied.expired_op_ids.extend(op_id);
            state.set.expire(dot);
            self.record_expiry(key, dot);
        }
        self.store_key_state(key, state)
    }

    /// Records the expiry of a version of `key` as a change for watchers.
    pub(in crate::shard) fn record_expiry(&mut self, key: &Bytes, dot: Dot) {
        self.record_local_change(&LocalChange {
            key: key.clone(),
            dot,
        });
    }

    /// Returns whether a prepared transaction has locked the key, in which case only that
    /// transaction may change it.
    pub(in crate::shard) fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.holder_of(parent_key(key)).is_some()
    }
}
