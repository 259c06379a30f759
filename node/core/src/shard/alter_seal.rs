//! Seals a shard whose keyspace is being altered. A sealed shard accepts no new writes, so that the
//! shard that replaces it (its successor) can receive all existing ones.
//!
//! A sealed shard still resolves transactions that were already prepared, and still merges writes
//! from other zones. Its leases are frozen so that the successor can adopt them (`handover`). If
//! the successor will not renew the leases, sealing deletes their attached keys.
//!
//! Each attempt to seal is a *round*, identified by the revision of the catalog at which it
//! started.
//!
//! Invariant: once [`Shard::final_vector`] returns a vector, the shard's own sequence number does
//! not increase while the shard stays sealed. Only a catalog revision later than the sealing round
//! can unseal it.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{OpId, VersionVector};
use meridian_storage::Read;

use super::Shard;
use super::applier::Applier;
use crate::error::Error;
use crate::limits::LEASED_KEYS_DELETED_MAX;
use crate::store::keys::{LeasedKey, ShardPrefix};
use crate::store::meta::ShardMeta;

impl Shard {
    /// Returns the version vector of all writes that the shard has received, if the shard is sealed
    /// (closed to clients for a keyspace alter) and will make no more writes of its own. `read`
    /// must reflect the written state.
    ///
    /// All prepared transactions must be resolved first. All keys attached to leases must be
    /// deleted first too, unless `keeps_leases` is set because the replacing shard keeps the
    /// leases.
    pub fn final_vector(
        &self,
        read: &dyn Read,
        keeps_leases: bool,
    ) -> Result<Option<VersionVector>, Error> {
        let meta = self.meta();
        let can_still_write = !meta.is_sealed() || !self.locks().prepared().is_empty();
        if can_still_write
            || !(keeps_leases || scan_attached_keys(read, self.group().into(), 1)?.is_empty())
        {
            return Ok(None);
        }
        Ok(Some(meta.received.clone()))
    }
}

impl Applier<'_, '_, '_> {
    /// Closes the shard to client writes for a keyspace alter, and deletes a batch of the keys
    /// attached to leases. The leader repeats this operation until none is left.
    pub(super) fn seal(&mut self, round: u64) -> Result<(), Error> {
        self.seal_keeping_leases(round);
        for (store_key, key, op_id) in
            scan_attached_keys(self.work, self.prefix, LEASED_KEYS_DELETED_MAX)?
        {
            if !self.is_locked(&key) {
                self.delete_version(&key, op_id)?;
                self.work.delete(store_key);
            }
        }
        Ok(())
    }

    /// Closes the shard to client writes for a keyspace alter, and leaves the keys attached to
    /// leases in place.
    pub(super) fn seal_keeping_leases(&mut self, round: u64) {
        self.meta.sealed_round = self.meta.sealed_round.max(round);
    }

    /// Reopens the shard to client writes, unless the alter's attempt that sealed it started at or
    /// after `revision` of the catalog.
    pub(super) const fn unseal(&mut self, revision: u64) {
        if revision > self.meta.sealed_round {
            self.meta.sealed_round = 0;
        }
    }
}

impl ShardMeta {
    /// Returns whether the shard is sealed: it rejects client writes because its keyspace is being
    /// altered.
    pub const fn is_sealed(&self) -> bool {
        self.sealed_round > 0
    }
}

/// Returns up to `limit` attachments of keys to any lease: the store key, the user key and the op
/// id of the attaching write.
fn scan_attached_keys(
    read: &dyn Read,
    prefix: ShardPrefix,
    limit: usize,
) -> Result<Vec<(Vec<u8>, Bytes, OpId)>, Error> {
    let (from, to) = LeasedKey::all(prefix);
    let mut attached = Vec::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |store_key, record| {
        let entry = LeasedKey::decode(store_key).and_then(|(_, key)| {
            let op_id = LeasedKey::decode_record(store_key, record)?;
            Ok((store_key.to_vec(), Bytes::copy_from_slice(key), op_id))
        });
        outcome = entry.map(|entry| attached.push(entry));
        if outcome.is_err() || attached.len() >= limit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| attached)
}
