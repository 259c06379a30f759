//! Determines which keys of a shard a client's cache must invalidate.
//!
//! Invariant: a key that is not listed has the same value as at the given position, except for
//! versions whose expiry time has passed. If the list cannot be determined or would be too long,
//! none is returned, and any key may have changed. The keys of prepared transactions are always
//! listed, because such a transaction can be acknowledged before it changes anything in this shard.
//!
//! Unlike a watch (`watch`), the list has no change order and no values, and may include keys that
//! have not changed.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::key_of;
use meridian_storage::Read;

use super::changes::position_of;
use crate::api::touched::{Touched, TouchedKeys};
use crate::error::Error;
use crate::limits::{TOUCHED_CHANGES_MAX, TOUCHED_KEY_BYTES_MAX, TOUCHED_READ_BYTES_MAX};
use crate::shard::{Locks, outbox};
use crate::store::keys::{ChangeKey, OutboxKey, Place, ShardMetaKey};
use crate::store::meta::ShardMeta;

/// Returns the keys that may have changed after the position in `request`, and the shard's current
/// position. `read` must be an immutable snapshot.
pub(super) fn since(read: &dyn Read, place: Place, asked: &Touched) -> Result<TouchedKeys, Error> {
    let Some(meta) = ShardMetaKey::newest(read, place)? else {
        return Err(Error::NotLeader { leader: None });
    };
    let through = position_of(&meta);
    let oldest = meta.changes.saturating_sub(TOUCHED_CHANGES_MAX);
    let told = oldest.max(meta.changes_floor)..=meta.changes;
    let after = asked
        .after
        .filter(|after| after.incarnation == through.incarnation);
    let keys = match after.filter(|after| told.contains(&after.change)) {
        Some(after) => Found::new(&asked.prefix).all(read, place, &meta, after.change)?,
        None => None,
    };
    Ok(TouchedKeys { through, keys })
}

/// Collects the changed keys that have a given prefix.
struct Found<'q> {
    prefix: &'q [u8],
    keys: BTreeSet<Bytes>,
    key_bytes: usize,
    changes: u64,
    read_bytes: usize,
}

impl<'q> Found<'q> {
    const fn new(prefix: &'q [u8]) -> Self {
        Self {
            prefix,
            keys: BTreeSet::new(),
            key_bytes: 0,
            changes: 0,
            read_bytes: 0,
        }
    }

    fn all(
        mut self,
        read: &dyn Read,
        place: Place,
        meta: &ShardMeta,
        after: u64,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        if after < meta.changes {
            self.take_effects(read, place, meta, after)?;
            let ended = ChangeKey::range(place, after + 1, u64::MAX);
            self.take_changes(read, ended, |stored, record| {
                Ok(ChangeKey::decode_record(stored, record)?.1.key)
            })?;
        }
        let locks = Locks::load(read, place)?;
        for key in locks.prepared().values().flat_map(|part| &part.writes) {
            self.take(key);
        }
        let is_whole = self.changes == meta.changes - after;
        let is_brief = self.key_bytes <= TOUCHED_KEY_BYTES_MAX;
        Ok((is_whole && is_brief).then(|| self.keys.into_iter().collect()))
    }

    fn take_effects(
        &mut self,
        read: &dyn Read,
        place: Place,
        meta: &ShardMeta,
        after: u64,
    ) -> Result<(), Error> {
        for (incarnation, received) in meta.received.iter() {
            let kept = (meta.outbox_floor.get(incarnation), received);
            let seen = outbox::last_where(read, place, incarnation, kept, |frame| {
                frame.change <= after
            })?;
            if seen < received {
                let effects = OutboxKey::range(place, incarnation, seen + 1, u64::MAX);
                self.take_changes(read, effects, |stored, record| {
                    Ok(OutboxKey::open_record(stored, record)?.read(stored)?.key)
                })?;
            }
        }
        Ok(())
    }

    /// Adds the keys from a range of records that each represent one change. Stops when the limit
    /// on bytes read is reached.
    fn take_changes(
        &mut self,
        read: &dyn Read,
        (from, to): (impl AsRef<[u8]>, impl AsRef<[u8]>),
        key_in: impl Fn(&[u8], &[u8]) -> Result<Bytes, Error>,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        read.scan(from.as_ref(), to.as_ref(), &mut |stored, record| {
            if self.read_bytes > TOUCHED_READ_BYTES_MAX || outcome.is_err() {
                return ControlFlow::Break(());
            }
            self.read_bytes += record.len();
            self.changes += 1;
            outcome = key_in(stored, record).map(|name| self.take(&name));
            ControlFlow::Continue(())
        })?;
        outcome
    }

    /// Adds the key that `name` belongs to, if it has the prefix. `name` is a key or a subkey.
    fn take(&mut self, name: &[u8]) {
        let key = key_of(name);
        if key.starts_with(self.prefix) && self.keys.insert(Bytes::copy_from_slice(key)) {
            self.key_bytes += key.len();
        }
    }
}
