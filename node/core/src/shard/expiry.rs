//! Versions past their time (protocol rule 4).
//!
//! A version turns into a tombstone of the same dot when an entry says so and the entry's own time is past the version's.
//! So every replica of the zone sees it live up to the same index; and of two zones the one that has logged the expiry
//! wins wherever their states meet. Nothing is shipped: every zone logs it for itself.
//!
//! An entry that bears the agreed time first ends what is past it on the keys that its clients ask of. So time is up when it is up,
//! whether or not a round of expiries has come by.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Label, OpId, Part, Sibling, SiblingSet, key_of};
use meridian_storage::Read;

use super::step::{Held, Step};
use super::{Shard, versions};
use crate::error::Error;
use crate::store::keys::{ExpiryKey, LocalChange, Place};

/// Versions that are due end first, then counts that have outlived them get their end, and then those end, too.
const ROUNDS: usize = 3;

impl Shard {
    /// Keys with the dots of their versions that are due at `now_ms`, the longest due first; at most about `limit`.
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

    /// Up to what time nothing live expires here.
    pub(crate) fn nothing_ends_by_ms(&mut self, read: &dyn Read) -> Result<u64, Error> {
        let first = self.ends_by(read, u64::MAX - 1, 1)?;
        Ok(first
            .first()
            .map_or(u64::MAX, |(at, _)| at.saturating_sub(1)))
    }

    /// The first entries of the index of ends, up to `now_ms`.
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

/// The live versions whose time is over at `now_ms`.
fn past(set: &SiblingSet, now_ms: u64) -> impl Iterator<Item = &Sibling> {
    let is_past = move |sibling: &&Sibling| {
        sibling.is_live() && sibling.expires_at_ms.is_some_and(|at| at <= now_ms)
    };
    set.siblings().iter().filter(is_past)
}

/// All that has had its time at `now_ms`.
fn over(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let mut dots: Vec<Dot> = past(set, now_ms).map(|sibling| sibling.dot).collect();
    dots.extend(outlived(set, now_ms));
    dots
}

/// What a reader is shown of a key: as if what has ended by then had expired already.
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

/// Counts that have outlived their key's time.
fn outlived(set: &SiblingSet, now_ms: u64) -> Vec<Dot> {
    let outlived = set.outlived().into_iter();
    let outlived = outlived.filter(|(end_ms, _)| *end_ms <= now_ms);
    outlived.map(|(_, dot)| dot).collect()
}

impl Step<'_, '_, '_> {
    /// Expires versions of `keys` that are past their time at the time of the entry.
    pub(super) fn expire(&mut self, keys: &[(Bytes, Vec<Dot>)]) -> Result<(), Error> {
        for (key, dots) in keys {
            if !self.is_locked(key) && !self.meta.is_sealed() {
                self.expire_key(key, dots)?;
            }
        }
        Ok(())
    }

    /// Takes up a key for a client's operation, once what has had its time there has ended. The key is not locked.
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

    /// Expires the key's versions that are due, without reading a large value unless one is. The key is not locked.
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

    /// A version of `key` has expired: watchers are told.
    fn expired(&mut self, key: &Bytes, dot: Dot) {
        self.note_change(&LocalChange {
            key: key.clone(),
            dot,
        });
    }

    /// Whether a prepared transaction has locked the key: nothing but the transaction may change it then.
    pub(super) fn is_locked(&self, key: &[u8]) -> bool {
        self.locks.holder_of(key_of(key)).is_some()
    }
}
