//! Applies lease operations: grants and ends leases, and deletes the keys attached to them.
//!
//! Apply does not read a clock. It ends a lease only because a log entry specifies it.
//! `leader::leases` decides when a leader may propose such an entry.
//!
//! Invariants:
//! * a fencing token is issued when a lease is granted, or when a keyspace alter blocks a lease's
//!   name instead of transferring the lease. It is greater than every earlier token of the shard;
//! * each attachment of a key to a lease is one record, which identifies the attaching write. The
//!   version that this write created is deleted with the lease, and later versions are not.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, OpId, SiblingSet};
use meridian_storage::Read;

use super::applier::Applier;
use crate::api::lease::{
    self, AcquireLeaseOp, LeaseChange, LeaseGrant, LeaseOutcome, LeaseRecord, LeaseRef,
};
use crate::api::write::ProposalWaiter;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::LEASED_KEYS_DELETED_MAX;
use crate::log::command::{WriteOp, WriteOutcome};
use crate::store::keys::{AlterHandoverKey, LeaseKey, LeasedKey, ShardPrefix};

/// Loads the active lease with this name, if there is one.
pub fn load(
    read: &dyn Read,
    prefix: ShardPrefix,
    name: &[u8],
) -> Result<Option<LeaseRecord>, Error> {
    let store_key = LeaseKey::encode(prefix, name);
    let record = read.get(&store_key)?;
    record
        .map(|record| LeaseKey::decode_record(&store_key, &record).map(|(_, lease)| lease))
        .transpose()
}

/// Returns up to `SCAN_KEYS_MAX` leases with their names, starting at the name `from`.
pub(crate) fn read_page(
    read: &dyn Read,
    prefix: ShardPrefix,
    from: &[u8],
) -> Result<Vec<(Bytes, LeaseRecord)>, Error> {
    let mut page = Vec::new();
    read.scan(
        &LeaseKey::encode(prefix, from),
        &LeaseKey::all(prefix).1,
        &mut |store_key, record| {
            let name = LeaseKey::name(store_key).map(Bytes::copy_from_slice);
            page.push(
                name.and_then(|name| Ok((name, LeaseKey::decode_record(store_key, record)?.1))),
            );
            if page.len() < crate::limits::SCAN_KEYS_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        },
    )?;
    page.into_iter().collect()
}

/// Returns whether `lease` is still active, that is, whether the stored lease with its name has the
/// same fencing token.
pub fn is_active(read: &dyn Read, prefix: ShardPrefix, lease: &LeaseRef) -> Result<bool, Error> {
    let current = load(read, prefix, &lease.name)?;
    Ok(current.is_some_and(|current| current.token == lease.token))
}

/// Returns the fencing token of a group's `counter`-th lease grant. The token exceeds those of all
/// groups that this one replaced in a keyspace alter, even one that was recreated during the alter
/// and so reached the same `epoch`.
pub(super) fn token_at(
    read: &dyn Read,
    prefix: ShardPrefix,
    epoch: u32,
    counter: u64,
) -> Result<u64, Error> {
    let floor = AlterHandoverKey::load(read, prefix)?.token_floor;
    Ok(lease::fencing_token(epoch, counter).max(floor.saturating_add(counter)))
}

/// Returns every key that is attached to a lease, with the op ids of the writes that attached it.
pub(crate) fn all_attached_keys(
    read: &dyn Read,
    prefix: ShardPrefix,
) -> Result<BTreeMap<Bytes, Vec<OpId>>, Error> {
    let (from, to) = LeasedKey::all(prefix);
    let mut attached = BTreeMap::<Bytes, Vec<OpId>>::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |store_key, record| {
        outcome = LeasedKey::decode(store_key).and_then(|(_, key)| {
            let op_id = LeasedKey::decode_record(store_key, record)?;
            let key = Bytes::copy_from_slice(key);
            attached.entry(key).or_default().push(op_id);
            Ok(())
        });
        if outcome.is_err() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| attached)
}

impl Applier<'_, '_, '_> {
    /// Grants the lease if it is free. If the requester already owns it, returns the existing
    /// grant.
    pub(super) fn acquire_lease(&mut self, op: &AcquireLeaseOp) -> Result<(), Error> {
        let outcome = match load(self.work, self.prefix, &op.name)? {
            _ if self.meta.is_sealed() => LeaseOutcome::Moving,
            Some(current) if current.owner == op.owner => {
                LeaseOutcome::Granted(to_grant(op, &current))
            }
            Some(_) => LeaseOutcome::HeldByOther,
            None => LeaseOutcome::Granted(self.grant_lease(op)?),
        };
        self.applied.leases.push((op.waiter, outcome));
        Ok(())
    }

    /// Issues the next fencing token.
    pub(super) fn next_fencing_token(&mut self) -> Result<u64, Error> {
        // Two clusters that restore the same backup choose the same epoch. The clock orders their tokens.
        let may_be_restored =
            self.epoch > 0 && self.meta.feature_level >= FeatureLevel::RESTORED_TOKENS;
        if may_be_restored && self.meta.last_fencing_token == 0 {
            self.meta.last_fencing_token = self.header.hlc.wall_ms();
        }

        self.meta.last_fencing_token = self.meta.last_fencing_token.saturating_add(1);
        token_at(
            self.work,
            self.prefix,
            self.epoch,
            self.meta.last_fencing_token,
        )
    }

    fn grant_lease(&mut self, op: &AcquireLeaseOp) -> Result<LeaseGrant, Error> {
        let lease = LeaseRecord {
            token: self.next_fencing_token()?,
            ttl_ms: op.ttl_ms,
            owner: op.owner,
            acquired: self.header.hlc,
        };
        let record = LeaseKey::encode_record(self.header, &lease);
        self.work
            .put(LeaseKey::encode(self.prefix, &op.name), record);
        let granted = to_grant(op, &lease);
        self.record_lease_change(LeaseChange::Granted(granted.clone()));
        Ok(granted)
    }

    /// Ends those of `leases` that are still active, and deletes the keys attached to them in this
    /// shard.
    pub(super) fn end_leases(
        &mut self,
        leases: &[LeaseRef],
        waiter: Option<ProposalWaiter>,
    ) -> Result<(), Error> {
        let (mut outcome, ending) = if self.meta.is_sealed() {
            (LeaseOutcome::Moving, &[][..])
        } else {
            (LeaseOutcome::NotHeld, leases)
        };
        for lease in ending {
            if is_active(self.work, self.prefix, lease)? {
                self.work.delete(LeaseKey::encode(self.prefix, &lease.name));
                self.record_lease_change(LeaseChange::Ended(lease.clone()));
                self.delete_attached_keys(lease)?;
                outcome = LeaseOutcome::Ended;
            }
        }
        if let Some(waiter) = waiter {
            self.applied.leases.push((waiter, outcome));
        }
        Ok(())
    }

    /// Deletes the keys attached to a lease that has ended. The lease belongs either to another
    /// shard, or to this shard if it had more keys than one entry may delete.
    pub(super) fn clean_up_ended_lease(&mut self, lease: &LeaseRef) -> Result<(), Error> {
        if self.meta.is_sealed() || is_active(self.work, self.prefix, lease)? {
            // No leader proposes this for an active lease of this shard. The check never matches a
            // lease of another shard, whose name is not stored here.
            return Ok(());
        }
        self.delete_attached_keys(lease)
    }

    /// Applies a client write and attaches its key to a lease.
    ///
    /// A lease of this shard must be active. A lease of another shard is checked with that shard
    /// afterwards.
    pub(super) fn apply_leased_write(
        &mut self,
        lease: &LeaseRef,
        is_local_lease: bool,
        op: &WriteOp,
    ) -> Result<(), Error> {
        let previous = self.retry_outcome(op.op_id, &op.key, &op.content)?;
        let is_rejected = previous.is_none()
            && !self.meta.is_sealed()
            && if is_local_lease {
                !is_active(self.work, self.prefix, lease)?
            } else {
                self.has_successor(lease)?
            };
        if is_rejected {
            let outcome = WriteOutcome::LeaseNotFound;
            self.applied.outcomes.push((op.waiter, op.op_id, outcome));
            return Ok(());
        }
        if previous.is_none() && self.is_locked(&op.key) {
            // A write that waits for a lock is proposed again as a plain write, without its lease.
            // The client must retry this one instead.
            let outcome = WriteOutcome::Locked;
            self.applied.outcomes.push((op.waiter, op.op_id, outcome));
            return Ok(());
        }
        self.apply_write(op)?;
        let written = self.applied.outcomes.last();
        let is_first_attempt = matches!(
            written,
            Some((
                _,
                _,
                WriteOutcome::Written {
                    repeated: false,
                    ..
                }
            ))
        );
        if is_first_attempt && op.content.value().is_some() {
            let store_key = LeasedKey::encode(self.prefix, lease, &op.key);
            let record = LeasedKey::encode_record(self.header, op.op_id);
            self.work.put(store_key, record);
        }
        Ok(())
    }

    /// Returns whether a later holder of `lease` has attached a key of this shard. The leader has checked the lease
    /// before it proposed a put, but the lease may have passed on since.
    fn has_successor(&self, lease: &LeaseRef) -> Result<bool, Error> {
        if self.meta.feature_level < FeatureLevel::SAFE_DEFAULTS {
            return Ok(false);
        }
        let last = LeaseRef {
            name: lease.name.clone(),
            token: u64::MAX,
        };
        let [(_, from), (_, to)] = [lease, &last].map(|lease| LeasedKey::range(self.prefix, lease));

        let mut is_found = false;
        self.work.scan(&from, &to, &mut |_, _| {
            is_found = true;
            ControlFlow::Break(())
        })?;
        Ok(is_found)
    }

    /// Deletes the keys attached to an ended lease, up to the limit for one operation. The
    /// remaining keys stay in the index of attached keys.
    fn delete_attached_keys(&mut self, lease: &LeaseRef) -> Result<(), Error> {
        for (store_key, key, op_id) in self.attached_keys(lease)? {
            if self.is_locked(&key) {
                continue;
            }
            self.delete_version(&key, op_id)?;
            self.work.delete(store_key);
        }
        Ok(())
    }

    fn attached_keys(&self, lease: &LeaseRef) -> Result<Vec<(Vec<u8>, Bytes, OpId)>, Error> {
        let (from, to) = LeasedKey::range(self.prefix, lease);
        let mut attached = Vec::new();
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |store_key, record| {
            let decoded = LeasedKey::decode(store_key).and_then(|(_, key)| {
                let op_id = LeasedKey::decode_record(store_key, record)?;
                Ok((store_key.to_vec(), Bytes::copy_from_slice(key), op_id))
            });
            outcome = decoded.map(|entry| attached.push(entry));
            if outcome.is_err() || attached.len() >= LEASED_KEYS_DELETED_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        outcome.map(|()| attached)
    }

    /// Replaces the version that the write `op_id` created with a tombstone, and leaves the key's
    /// other siblings unchanged.
    pub(super) fn delete_version(&mut self, key: &Bytes, op_id: OpId) -> Result<(), Error> {
        let state = self.load_key(key)?;
        let replaced = self.context_written_by(op_id, &state.set);
        if replaced.is_empty() {
            return Ok(());
        }
        let effect = self.build_effect(key, &state.set, &Content::Tombstone, replaced, None);
        let dot = self.allocate_dot();
        self.apply_effect(dot, effect, state).map(drop)
    }

    fn context_written_by(&self, op_id: OpId, set: &SiblingSet) -> CausalContext {
        let mut context = CausalContext::new();
        for sibling in set.siblings() {
            // A key adopted in a handover was written by a predecessor group, possibly in another
            // zone.
            let is_eligible = self.meta.feature_level >= FeatureLevel::HANDOVER
                || sibling.dot.zone() == self.meta.incarnation.zone();
            if is_eligible && sibling.is_live() && sibling.op_id == Some(op_id) {
                context.insert(sibling.dot);
            }
        }
        context
    }

    fn record_lease_change(&mut self, change: LeaseChange) {
        self.applied.lease_changes.push(change);
    }
}

fn to_grant(op: &AcquireLeaseOp, lease: &LeaseRecord) -> LeaseGrant {
    LeaseGrant {
        lease: LeaseRef {
            name: op.name.clone(),
            token: lease.token,
        },
        ttl_ms: lease.ttl_ms,
    }
}
