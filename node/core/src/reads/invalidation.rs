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
use meridian_causal::parent_key;
use meridian_storage::Read;

use super::watch::head_position;
use crate::api::cache_invalidation::{InvalidatedKeys, InvalidationQuery};
use crate::error::Error;
use crate::limits::{
    INVALIDATION_CHANGES_MAX, INVALIDATION_KEY_BYTES_MAX, INVALIDATION_READ_BYTES_MAX,
};
use crate::shard::ShardLocks;
use crate::shard::replication::outbox;
use crate::store::keys::{LocalChangeKey, OutboxKey, ShardMetaKey, ShardPrefix};
use crate::store::meta::ShardMeta;

/// Returns the keys that may have changed after the position in `request`, and the shard's current
/// position. `read` must be an immutable snapshot.
pub(super) fn changed_keys(
    read: &dyn Read,
    place: ShardPrefix,
    request: &InvalidationQuery,
) -> Result<InvalidatedKeys, Error> {
    let Some(meta) = ShardMetaKey::load_latest(read, place)? else {
        return Err(Error::NotLeader { leader: None });
    };
    let through = head_position(&meta);
    let oldest = meta.changes.saturating_sub(INVALIDATION_CHANGES_MAX);
    let available = oldest.max(meta.changes_floor)..=meta.changes;
    let after = request
        .after
        .filter(|after| after.incarnation == through.incarnation);
    let keys = match after.filter(|after| available.contains(&after.change)) {
        Some(after) => ChangedKeyCollector::new(&request.prefix).collect_keys(
            read,
            place,
            &meta,
            after.change,
        )?,
        None => None,
    };
    Ok(InvalidatedKeys { through, keys })
}

/// Collects the changed keys that have a given prefix.
struct ChangedKeyCollector<'q> {
    prefix: &'q [u8],
    keys: BTreeSet<Bytes>,
    key_bytes: usize,
    changes: u64,
    read_bytes: usize,
}

impl<'q> ChangedKeyCollector<'q> {
    const fn new(prefix: &'q [u8]) -> Self {
        Self {
            prefix,
            keys: BTreeSet::new(),
            key_bytes: 0,
            changes: 0,
            read_bytes: 0,
        }
    }

    fn collect_keys(
        mut self,
        read: &dyn Read,
        place: ShardPrefix,
        meta: &ShardMeta,
        after: u64,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        if after < meta.changes {
            self.add_effects(read, place, meta, after)?;
            let expirations = LocalChangeKey::range(place, after + 1, u64::MAX);
            self.add_changes(read, expirations, |stored, record| {
                Ok(LocalChangeKey::decode_record(stored, record)?.1.key)
            })?;
        }
        let locks = ShardLocks::load(read, place)?;
        for key in locks.prepared().values().flat_map(|part| &part.writes) {
            self.add_key(key);
        }
        let is_complete = self.changes == meta.changes - after;
        let is_within_limit = self.key_bytes <= INVALIDATION_KEY_BYTES_MAX;
        Ok((is_complete && is_within_limit).then(|| self.keys.into_iter().collect()))
    }

    fn add_effects(
        &mut self,
        read: &dyn Read,
        place: ShardPrefix,
        meta: &ShardMeta,
        after: u64,
    ) -> Result<(), Error> {
        for (incarnation, _) in meta.received.iter() {
            let kept @ (_, received) = meta.outbox_range(incarnation);
            let seen = outbox::find_last_matching(read, place, incarnation, kept, |frame| {
                frame.change <= after
            })?;
            if seen < received {
                let effects = OutboxKey::range(place, incarnation, seen + 1, u64::MAX);
                self.add_changes(read, effects, |stored, record| {
                    Ok(OutboxKey::parse_record(stored, record)?
                        .decode_effect(stored)?
                        .key)
                })?;
            }
        }
        Ok(())
    }

    /// Adds the keys from a range of records that each represent one change. Stops when the limit
    /// on bytes read is reached.
    fn add_changes(
        &mut self,
        read: &dyn Read,
        (from, to): (impl AsRef<[u8]>, impl AsRef<[u8]>),
        decode_key: impl Fn(&[u8], &[u8]) -> Result<Bytes, Error>,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        read.scan(from.as_ref(), to.as_ref(), &mut |stored, record| {
            if self.read_bytes > INVALIDATION_READ_BYTES_MAX || outcome.is_err() {
                return ControlFlow::Break(());
            }
            self.read_bytes += record.len();
            self.changes += 1;
            outcome = decode_key(stored, record).map(|name| self.add_key(&name));
            ControlFlow::Continue(())
        })?;
        outcome
    }

    /// Adds the key that `name` belongs to, if it has the requested prefix. `name` is a key, or a
    /// subkey that stores part of a map, or empty for a write that a split gave to another shard.
    fn add_key(&mut self, name: &[u8]) {
        let key = parent_key(name);
        if !key.is_empty()
            && key.starts_with(self.prefix)
            && self.keys.insert(Bytes::copy_from_slice(key))
        {
            self.key_bytes += key.len();
        }
    }
}
