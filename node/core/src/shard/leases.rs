//! Applies lease operations: grants and ends leases, and deletes the keys attached to them.
//!
//! Apply does not read a clock. It ends a lease only because a log entry specifies it.
//! `leader::leases` decides when a leader may propose such an entry.
//!
//! Invariants:
//! * a fencing token is issued when a lease is granted or is blocked by a handover, and is greater
//!   than every earlier token of the shard;
//! * each attachment of a key to a lease is one record, which identifies the attaching write. The
//!   version that this write created is deleted with the lease, and later versions are not.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, OpId, SiblingSet};
use meridian_storage::Read;

use super::step::Step;
use crate::api::lease::{
    self, AcquireOp, Holding, LeaseChange, LeaseOutcome, LeaseRecord, LeaseRef,
};
use crate::api::write::Waiter;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::limits::LEASED_KEYS_VANISH_MAX;
use crate::log::command::{WriteOp, WriteOutcome};
use crate::store::keys::{HandoverKey, LeaseKey, LeasedKey, Place};

/// Loads the active lease with this name, if there is one.
pub fn load(read: &dyn Read, place: Place, name: &[u8]) -> Result<Option<LeaseRecord>, Error> {
    let stored = LeaseKey::encode(place, name);
    let record = read.get(&stored)?;
    record
        .map(|record| LeaseKey::decode_record(&stored, &record).map(|(_, lease)| lease))
        .transpose()
}

/// Returns whether `lease` is still active, that is, whether the stored lease with its name has the
/// same fencing token.
pub fn stands(read: &dyn Read, place: Place, lease: &LeaseRef) -> Result<bool, Error> {
    let held = load(read, place, &lease.name)?;
    Ok(held.is_some_and(|held| held.token == lease.token))
}

/// Returns the fencing token of a group's `counter`-th grant. The token exceeds those of all
/// predecessor groups, even one that was recreated during the alter and so reached the same epoch.
pub(super) fn token_at(
    read: &dyn Read,
    place: Place,
    epoch: u32,
    counter: u64,
) -> Result<u64, Error> {
    let floor = HandoverKey::load(read, place)?.token_floor;
    Ok(lease::token(epoch, counter).max(floor.saturating_add(counter)))
}

/// Returns every key that is attached to a lease, with the op ids of the writes that attached it.
pub(crate) fn all_attached(
    read: &dyn Read,
    place: Place,
) -> Result<BTreeMap<Bytes, Vec<OpId>>, Error> {
    let (from, to) = LeasedKey::all(place);
    let mut attached = BTreeMap::<Bytes, Vec<OpId>>::new();
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |stored, record| {
        outcome = LeasedKey::parts(stored).and_then(|(_, key)| {
            let op_id = LeasedKey::decode_record(stored, record)?;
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

impl Step<'_, '_, '_> {
    /// Grants the lease if it is free. If the requester already owns it, returns the existing
    /// grant.
    pub(super) fn lease_acquire(&mut self, op: &AcquireOp) -> Result<(), Error> {
        let outcome = match load(self.work, self.place, &op.name)? {
            _ if self.meta.is_sealed() => LeaseOutcome::Moving,
            Some(held) if held.owner == op.owner => LeaseOutcome::Granted(holding(op, &held)),
            Some(_) => LeaseOutcome::Held,
            None => LeaseOutcome::Granted(self.grant(op)?),
        };
        self.applied.leases.push((op.waiter, outcome));
        Ok(())
    }

    /// Issues the next fencing token.
    pub(super) fn next_token(&mut self) -> Result<u64, Error> {
        self.meta.fencing = self.meta.fencing.saturating_add(1);
        token_at(self.work, self.place, self.epoch, self.meta.fencing)
    }

    fn grant(&mut self, op: &AcquireOp) -> Result<Holding, Error> {
        let held = LeaseRecord {
            token: self.next_token()?,
            ttl_ms: op.ttl_ms,
            owner: op.owner,
            acquired: self.header.hlc,
        };
        let record = LeaseKey::encode_record(self.header, &held);
        self.work
            .put(LeaseKey::encode(self.place, &op.name), record);
        let granted = holding(op, &held);
        self.lease_changed(LeaseChange::Granted(granted.clone()));
        Ok(granted)
    }

    /// Ends those of `leases` that are still active, and deletes the keys attached to them in this
    /// shard.
    pub(super) fn lease_end(
        &mut self,
        leases: &[LeaseRef],
        waiter: Option<Waiter>,
    ) -> Result<(), Error> {
        let (mut outcome, ending) = if self.meta.is_sealed() {
            (LeaseOutcome::Moving, &[][..])
        } else {
            (LeaseOutcome::NotHeld, leases)
        };
        for lease in ending {
            if stands(self.work, self.place, lease)? {
                self.work.delete(LeaseKey::encode(self.place, &lease.name));
                self.lease_changed(LeaseChange::Gone(lease.clone()));
                self.vanish(lease)?;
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
    pub(super) fn lease_gone(&mut self, lease: &LeaseRef) -> Result<(), Error> {
        if self.meta.is_sealed() || stands(self.work, self.place, lease)? {
            // No leader proposes this for an active lease of this shard. The check never matches a
            // lease of another shard, whose name is not stored here.
            return Ok(());
        }
        self.vanish(lease)
    }

    /// Applies a client write and attaches its key to a lease.
    ///
    /// A lease of this shard must be active. A lease of another shard is checked with that shard
    /// afterwards.
    pub(super) fn leased_write(
        &mut self,
        lease: &LeaseRef,
        home: bool,
        op: &WriteOp,
    ) -> Result<(), Error> {
        let known = self.remembered(op.op_id, &op.key, &op.content)?;
        let refused = known.is_none()
            && home
            && !self.meta.is_sealed()
            && !stands(self.work, self.place, lease)?;
        if refused {
            let outcome = WriteOutcome::LeaseNotFound;
            self.applied.outcomes.push((op.waiter, op.op_id, outcome));
            return Ok(());
        }
        if known.is_none() && self.is_locked(&op.key) {
            // A write that waits for a lock is proposed again as a plain write, without its lease.
            // The client must retry this one instead.
            let outcome = WriteOutcome::Locked;
            self.applied.outcomes.push((op.waiter, op.op_id, outcome));
            return Ok(());
        }
        self.write(op)?;
        let written = self.applied.outcomes.last();
        let now = matches!(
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
        if now && op.content.value().is_some() {
            let stored = LeasedKey::encode(self.place, lease, &op.key);
            let record = LeasedKey::encode_record(self.header, op.op_id);
            self.work.put(stored, record);
        }
        Ok(())
    }

    /// Deletes the keys attached to an ended lease, up to the limit for one operation. The
    /// remaining keys stay in the index of attached keys.
    fn vanish(&mut self, lease: &LeaseRef) -> Result<(), Error> {
        for (stored, key, op_id) in self.attached(lease)? {
            if self.is_locked(&key) {
                continue;
            }
            self.delete_version(&key, op_id)?;
            self.work.delete(stored);
        }
        Ok(())
    }

    fn attached(&self, lease: &LeaseRef) -> Result<Vec<(Vec<u8>, Bytes, OpId)>, Error> {
        let (from, to) = LeasedKey::range(self.place, lease);
        let mut attached = Vec::new();
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |stored, record| {
            let read = LeasedKey::parts(stored).and_then(|(_, key)| {
                let op_id = LeasedKey::decode_record(stored, record)?;
                Ok((stored.to_vec(), Bytes::copy_from_slice(key), op_id))
            });
            outcome = read.map(|entry| attached.push(entry));
            if outcome.is_err() || attached.len() >= LEASED_KEYS_VANISH_MAX {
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
        let held = self.hold(key)?;
        let replaced = self.left_by(op_id, &held.set);
        if replaced.is_empty() {
            return Ok(());
        }
        let effect = self.effect(key, &held.set, &Content::Tombstone, replaced, None);
        let dot = self.next_dot();
        self.take_effect(dot, effect, held).map(drop)
    }

    fn left_by(&self, op_id: OpId, set: &SiblingSet) -> CausalContext {
        let mut context = CausalContext::new();
        for sibling in set.siblings() {
            // A key adopted in a handover was written by a predecessor group, possibly in another
            // zone.
            let own = self.meta.level >= Level::HANDOVER
                || sibling.dot.zone() == self.meta.incarnation.zone();
            if own && sibling.is_live() && sibling.op_id == Some(op_id) {
                context.insert(sibling.dot);
            }
        }
        context
    }

    fn lease_changed(&mut self, change: LeaseChange) {
        self.applied.lease_changes.push(change);
    }
}

fn holding(op: &AcquireOp, held: &LeaseRecord) -> Holding {
    Holding {
        lease: LeaseRef {
            name: op.name.clone(),
            token: held.token,
        },
        ttl_ms: held.ttl_ms,
    }
}
