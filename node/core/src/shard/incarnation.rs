//! Quarantines a group whose store was restored from an old copy, and moves it to a new incarnation
//! (protocol rule 5).
//!
//! Let I be the old incarnation, R its last sequence number in the copy, J the new incarnation and
//! V the shard's received vector. Writes made since the restore have dots that other zones may
//! already associate with different writes, and no other zone has received them. They are therefore
//! all renamed, wherever they occur: in sibling sets, in outbox effects and in op id records. The
//! dot (I, R + n) becomes (J, n), and `V[I]` returns to R. From then on, the writes that other
//! zones know as (I, R + n) are treated as remote writes and arrive by relay.
//!
//! Superseded writes are renamed too, so that the versions they replaced are also replaced in other
//! zones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, Parted, Renaming, VersionVector};
use meridian_storage::{Read, TolerantRead};

use super::step::Step;
use super::versions;
use crate::api::write::Effect;
use crate::error::Error;
use crate::log::command::WriteOutcome;
use crate::store::keys::{IntentKey, OutboxKey, VersionKey};
use crate::store::meta::ShardMeta;

impl ShardMeta {
    /// Returns whether the group may switch to the incarnation `new`. It must belong to the same
    /// zone, and the group must never have used it or received writes from it.
    pub fn may_become(&self, new: Incarnation) -> bool {
        new != self.incarnation
            && new.zone() == self.incarnation.zone()
            && !self.former.contains(&new)
            && self.received.get(new) == 0
    }
}

/// The effects that this group wrote after its store was restored.
struct Since {
    effects: Vec<(u64, Effect)>,
    /// For each key with a counter, the point that this group's total had reached in the restored
    /// copy.
    parted: BTreeMap<Bytes, Parted>,
    /// The total bytes that the incarnation had added to the outbox before these effects.
    bytes_before: Option<u64>,
}

impl Step<'_, '_, '_> {
    /// Puts the group in quarantine. `resume` is the last sequence number in the restored copy. If
    /// the group is already in quarantine, the first value is kept.
    pub(super) fn quarantine(&mut self, incarnation: Incarnation, resume: u64) {
        let made = self.meta.received.get(incarnation);
        if incarnation == self.meta.incarnation && self.meta.quarantined.is_none() && resume <= made
        {
            self.meta.quarantined = Some(resume);
        }
    }

    /// Switches from the incarnation `old` to `new`, and renames the writes made since the restore.
    /// Does nothing unless the group is in quarantine under `old` and has never seen `new`.
    pub(super) fn take_incarnation(
        &mut self,
        old: Incarnation,
        new: Incarnation,
    ) -> Result<(), Error> {
        let Some(resume) = self.meta.quarantined else {
            return Ok(());
        };
        if old != self.meta.incarnation || !self.meta.may_become(new) {
            return Ok(());
        }
        let renaming = Renaming {
            from: old,
            above: resume,
            to: new,
        };
        let since = self.effects_since(renaming)?;
        let mut keys: BTreeSet<Bytes> = since
            .effects
            .iter()
            .map(|(_, effect)| effect.key.clone())
            .collect();
        if self.meta.outbox_floor.get(old) > resume {
            // The outbox was trimmed at its size limit, so it no longer identifies all keys that
            // were written.
            keys.extend(self.all_keys()?);
        }
        let made = self.meta.received.get(old);
        self.leave(renaming, since.bytes_before);
        for key in &keys {
            self.rename_key(renaming, key, since.parted.get(key).copied())?;
        }
        for (counter, mut effect) in since.effects {
            effect.replaced = renaming.context(&effect.replaced);
            let parted = since.parted.get(&effect.key).copied();
            effect.content = renaming.content(&effect.content, parted);
            if let Some(op_id) = effect.op_id {
                self.rename_op_id(renaming, op_id.id)?;
            }
            self.ship(renaming.dot(Dot::new(old, counter)), effect);
        }
        let (from, to) = OutboxKey::range(self.place, old, resume.saturating_add(1), made);
        self.work.delete_range(from, to);
        // The changes that watchers received under the old dots are no longer stored.
        self.lose_changes()?;
        self.rename_intents(renaming)
    }

    /// Renames the dots in the contexts that prepared transactions will replace.
    fn rename_intents(&mut self, renaming: Renaming) -> Result<(), Error> {
        let prepared: Vec<_> = self.locks.prepared().keys().copied().collect();
        for id in prepared {
            let stored = IntentKey::encode(self.place, id);
            let Some(record) = self.get(&stored)? else {
                continue;
            };
            let (_, mut intent) = IntentKey::decode_record(&stored, &record)?;
            for write in intent.then.iter_mut().chain(&mut intent.otherwise) {
                write.replaced = renaming.context(&write.replaced);
            }
            self.work
                .put(stored, IntentKey::encode_record(self.header, &intent));
        }
        Ok(())
    }

    fn effects_since(&self, renaming: Renaming) -> Result<Since, Error> {
        let first = renaming.above.saturating_add(1);
        let (from, to) = OutboxKey::range(self.place, renaming.from, first, u64::MAX);
        let mut since = Since {
            effects: Vec::new(),
            parted: BTreeMap::new(),
            bytes_before: None,
        };
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |stored, record| {
            let read = OutboxKey::dot(stored)
                .and_then(|dot| Ok((dot, OutboxKey::decode_record(stored, record)?)));
            match read {
                Ok((dot, record)) => {
                    since.bytes_before.get_or_insert(record.bytes_before);
                    since.effects.push((dot.counter, record.effect));
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        outcome?;
        for (_, effect) in &since.effects {
            let known = since.parted.contains_key(&effect.key);
            if let Some(parted) = renaming.parted(&effect.content).filter(|_| !known) {
                since.parted.insert(effect.key.clone(), parted);
            }
        }
        Ok(since)
    }

    fn all_keys(&self) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        versions::scan(
            &TolerantRead(&*self.work),
            self.place,
            (&[], None),
            &mut |stored, _| {
                keys.push(Bytes::copy_from_slice(VersionKey::user_key(stored)?));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(keys)
    }

    /// Updates the shard's metadata, and this entry's results so far, for the new incarnation.
    fn leave(&mut self, renaming: Renaming, bytes_before: Option<u64>) {
        let meta = &mut *self.meta;
        let Renaming { from, above, to } = renaming;
        meta.incarnation = to;
        meta.former.insert(from);
        meta.quarantined = None;
        // A running anti-entropy round may use a view that contains the other writes of `from`,
        // which the restore lost.
        meta.compare = None;
        meta.received = renaming.vector(&meta.received);
        meta.dropped = renaming.vector(&meta.dropped);
        let floor = meta.outbox_floor.get(from);
        meta.outbox_floor.remove(from);
        set(&mut meta.outbox_floor, from, floor.min(above));
        set(&mut meta.outbox_floor, to, floor.saturating_sub(above));
        let totals = meta.outbox_totals.entry(from).or_default();
        let entered = bytes_before.unwrap_or(totals.entered);
        let moved = totals.entered.saturating_sub(entered);
        totals.entered = entered;
        meta.outbox_bytes = meta.outbox_bytes.saturating_sub(moved);
        // The fencing tokens issued after the copy was taken are unknown, and none of them may be
        // issued again.
        meta.fencing = meta.fencing.max(self.header.hlc.wall_ms());
        self.applied.reincarnated = true;
        self.applied.compare_changed = true;
        // Report this entry's earlier writes under their new dots.
        for (_, _, outcome) in &mut self.applied.outcomes {
            if let WriteOutcome::Written { dot, context, .. } = outcome {
                *dot = renaming.dot(*dot);
                *context = renaming.context(context);
            }
        }
        self.applied
            .effects
            .retain(|(dot, _)| renaming.dot(*dot) == *dot);
    }

    fn rename_key(
        &mut self,
        renaming: Renaming,
        key: &[u8],
        parted: Option<Parted>,
    ) -> Result<(), Error> {
        let mut held = self.hold(key)?;
        let renamed = renaming.set(&held.set, parted);
        if renamed == held.set {
            return Ok(());
        }
        self.require_values(&held)?;
        let others: BTreeSet<u128> = renamed
            .siblings()
            .iter()
            .filter(|sibling| sibling.dot.incarnation != renaming.to)
            .filter_map(|sibling| Some(sibling.op_id?.id))
            .collect();
        held.set = renamed;
        self.store(key, held)?;
        for id in others {
            self.rename_op_id(renaming, id)?;
        }
        Ok(())
    }

    /// Renames the dots in an op id record, so that a retry gets a receipt with the new dot. The
    /// eviction order of op ids is unchanged.
    fn rename_op_id(&mut self, renaming: Renaming, id: u128) -> Result<(), Error> {
        self.amend_operation(id, |operation| {
            operation.dot = renaming.dot(operation.dot);
            operation.context = renaming.context(&operation.context);
        })
    }
}

fn set(vector: &mut VersionVector, incarnation: Incarnation, counter: u64) {
    if counter > 0 {
        vector.advance(incarnation, counter);
    }
}
