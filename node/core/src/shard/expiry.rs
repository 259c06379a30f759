//! Expires versions whose TTL has passed (protocol rule 4).
//!
//! A version becomes a tombstone with the same dot when a log entry names it and the entry's own
//! timestamp has reached the version's expiry time. All replicas in a zone therefore see the
//! version as live up to the same log index. When the states of two zones are merged, the one that
//! has logged the expiry wins. Expiries are not replicated: each zone logs its own.
//!
//! An entry that carries the agreed time first expires the due versions of the keys that its client
//! operations access. A TTL therefore takes effect on time, even if the periodic expiry scan has
//! not reached the key yet.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Label, OpId, Part, Sibling, SiblingSet, key_of};
use meridian_storage::Read;

use super::step::{Held, Step};
use super::{Shard, versions};
use crate::error::Error;
use crate::store::keys::{ExpiryKey, LocalChange, Place};

/// The maximum number of passes needed to expire a key. The first expires the due versions, the
/// second assigns the expiry time to counter siblings that outlived them, and the third expires
/// those siblings.
const ROUNDS: usize = 3;

impl Shard {
    /// Returns the keys that have versions due to expire at `now_ms`, with the dots of those
    /// versions. Returns at most about `limit` keys, preferring those that have been due the
    /// longest.
    pub(crate) fn due(
        &mut self,
        read: &dyn Read,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<(Bytes, Vec<Dot>)>, Error> {
        let place = Place::from(self.group);
        let mut keys = BTreeMap::new();
        for (_, key) in self.ends_by(read, now_ms, limit)? {
            let set = versions::load_tolerant(read, place, &key)?;
            keys.insert(key, over(&set, now_ms));
        }
        Ok(keys.into_iter().collect())
    }

    /// Returns the latest time up to which no live version in this shard expires, or `u64::MAX` if
    /// none has an expiry time.
    pub(crate) fn nothing_ends_by_ms(&mut self, read: &dyn Read) -> Result<u64, Error> {
        let first = self.ends_by(read, u64::MAX - 1, 1)?;
        Ok(first
            .first()
            .map_or(u64::MAX, |(at, _)| at.saturating_sub(1)))
    }

    /// Returns the expiry time and key of the first `limit` entries of the expiry index that are
    /// due at `now_ms`.
    fn ends_by(
        &mut self,
        read: &dyn Read,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, Error> {
        let (from, to) = ExpiryKey::due(self.group.into(), now_ms);
        let from = self.fronts.ends.begin(from);
        if from >= to {
            return Ok(Vec::new());
        }
        let (mut first, mut ends) = (None, Vec::new());
        let mut outcome = Ok(());
        read.scan(&from, &to, &mut |stored, _| {
            first.get_or_insert_with(|| stored.to_vec());
            let parts = ExpiryKey::parts(stored);
            outcome = parts.map(|(at, key)| ends.push((at, Bytes::copy_from_slice(key))));
            if outcome.is_err() || ends.len() >= limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        self.fronts.ends.found(&first.unwrap_or(to));
        outcome.map(|()| ends)
    }
}

/// Returns the live siblings whose expiry time is at or before `now_ms`.
fn past(set: &SiblingSet, now_ms: u64) -> impl Iterator<Item = &Sibling> {
    let is_past = move |sibling: &&Sibling| {
        sibling.is_live() && sibling.expires_at_ms.is_some_and(|at| at <= now_ms)
    };
    set.siblings().iter().filter(is_past)
}

/// Returns the dots of all siblings that are due at `now_ms`, including counter siblings that have
/// outlived their key's expiry time.
fn over(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let mut dots: Vec<Dot> = past(set, now_ms).map(|sibling| sibling.dot).collect();
    dots.extend(outlived(set, now_ms));
    dots
}

/// Returns `set` as readers see it: versions that are due at `expire_at_ms` appear expired, even if
/// their expiry is not logged yet.
pub(crate) fn in_time(mut set: SiblingSet, ended_by_ms: Option<u64>) -> SiblingSet {
    let Some(now_ms) = ended_by_ms else {
        return set;
    };
    let dots: Vec<Dot> = past(&set, now_ms).map(|sibling| sibling.dot).collect();
    for dot in dots {
        set.expire(dot);
    }
    set
}

/// Returns the dots of the counter siblings that are still live although their key's expiry time is
/// at or before `now_ms`.
fn outlived(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let outlived = set.outlived().into_iter();
    let outlived = outlived.filter(|(end_ms, _)| *end_ms <= now_ms);
    outlived.map(|(_, dot)| dot).collect()
}

impl Step<'_, '_, '_> {
    /// Expires the listed versions that are due at the entry's timestamp. Skips locked keys, and
    /// does nothing in a sealed shard.
    pub(super) fn expire(&mut self, keys: &[(Bytes, Vec<Dot>)]) -> Result<(), Error> {
        for (key, dots) in keys {
            if !self.is_locked(key) && !self.meta.is_sealed() {
                self.expire_key(key, dots)?;
            }
        }
        Ok(())
    }

    /// Loads a key for a client operation, after expiring its due versions and the due versions of
    /// its map's expiry subkey. The key must not be locked.
    pub(super) fn hold_in_time(&mut self, key: &Bytes) -> Result<Held, Error> {
        let held = self.hold_own_in_time(key)?;
        if held.parts.is_none() {
            return Ok(held);
        }
        self.hold_own_in_time(
            &Part {
                key,
                label: Label::End,
            }
            .name(),
        )?;
        self.hold(key)
    }

    /// Expires the key's due versions, without reading a large value unless a version is due. The
    /// key must not be locked.
    pub(super) fn expire_if_due(&mut self, key: &Bytes) -> Result<(), Error> {
        let is_current = |held: Held| over(&held.set, self.agreed_ms.unwrap_or(0)).is_empty();
        if !self.hold_without_value(key)?.is_some_and(is_current) {
            self.hold_in_time(key)?;
        }
        Ok(())
    }

    fn hold_own_in_time(&mut self, key: &Bytes) -> Result<Held, Error> {
        let mut held = self.hold(key)?;
        let Some(agreed_ms) = self.agreed_ms.filter(|_| self.meta.quarantined.is_none()) else {
            return Ok(held);
        };
        for _ in 0..ROUNDS {
            let over = over(&held.set, agreed_ms);
            if over.is_empty() || self.planted.ended_lives_on.is_on() {
                break;
            }
            self.expire_held(key, held, agreed_ms, &over)?;
            held = self.hold(key)?;
        }
        Ok(held)
    }

    fn expire_key(&mut self, key: &Bytes, dots: &[Dot]) -> Result<(), Error> {
        let held = self.hold(key)?;
        let now_ms = self.header.hlc.wall_ms();
        self.expire_held(key, held, now_ms, dots)
    }

    fn expire_held(
        &mut self,
        key: &Bytes,
        mut held: Held,
        now_ms: u64,
        dots: &[Dot],
    ) -> Result<(), Error> {
        let over: Vec<(Dot, Option<OpId>)> = past(&held.set, now_ms)
            .filter(|sibling| dots.contains(&sibling.dot))
            .map(|sibling| (sibling.dot, sibling.op_id))
            .collect();
        if over.is_empty() {
            let mut outlived = outlived(&held.set, now_ms);
            outlived.retain(|dot| dots.contains(dot));
            return self.end_outlived(key, held, &outlived);
        }
        for (dot, op_id) in over {
            self.applied.ended.extend(op_id);
            held.set.expire(dot);
            self.expired(key, dot);
        }
        self.store(key, held)
    }

    /// Records the expiry of a version of `key` as a change for watchers.
    fn expired(&mut self, key: &Bytes, dot: Dot) {
        self.note_change(&LocalChange {
            key: key.clone(),
            dot,
        });
    }

    /// Returns whether a prepared transaction has locked the key, in which case only that
    /// transaction may change it.
    pub(super) fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.holder_of(key_of(key)).is_some()
    }
}
