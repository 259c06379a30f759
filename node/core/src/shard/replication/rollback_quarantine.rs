//! Quarantines a group whose store was restored from an old copy, and gives it a new incarnation
//! (protocol rule 5).
//!
//! Let I be the old incarnation, R its last sequence number in the copy, J the new incarnation and
//! V the shard's version vector. Writes made since the restore have dots that other zones may
//! already associate with different writes, and no other zone has received them. They are therefore
//! all renamed, wherever they occur: in sibling sets, in the replication backlog and in the records
//! that deduplicate retries. The dot (I, R + n) becomes (J, n), and `V[I]` returns to R. From then
//! on, the writes that other zones know as (I, R + n) are treated as remote writes, which those
//! zones relay to this one.
//!
//! Superseded writes are renamed too, so that the versions they replaced are also replaced in other
//! zones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{ActorRenaming, Dot, Incarnation, IncrementSplit, VersionVector};
use meridian_storage::{Read, TolerantRead};

use crate::api::write::Effect;
use crate::error::Error;
use crate::log::command::WriteOutcome;
use crate::shard::applier::Applier;
use crate::shard::records::versions;
use crate::store::keys::{IntentKey, OutboxKey, VersionKey};
use crate::store::meta::ShardMeta;

impl ShardMeta {
    /// Returns whether the group may switch to the incarnation `new`. It must belong to the same
    /// zone, and the group must never have used it or received writes from it.
    pub fn can_become(&self, new: Incarnation) -> bool {
        new != self.incarnation
            && new.zone() == self.incarnation.zone()
            && !self.former_incarnations.contains(&new)
            && self.received.get(new) == 0
    }
}

/// The writes that this group made after its store was restored from an old copy, which need new
/// ids.
struct EffectsSinceRestore {
    effects: Vec<(u64, Effect)>,
    /// For each key with a counter, this group's total of increments in the restored copy. It
    /// separates the earlier increments from those made since the restore.
    counter_splits: BTreeMap<Bytes, IncrementSplit>,
    /// The cumulative size of the group's own writes that had been added to the outbox before
    /// these.
    bytes_before: Option<u64>,
}

impl Applier<'_, '_, '_> {
    /// Puts the group in quarantine because its store was restored from an old copy, until it gets
    /// a new id for its writes. `resume` is the last sequence number in the restored copy. If the
    /// group is already in quarantine, the first value is kept.
    pub(in crate::shard) fn enter_quarantine(&mut self, incarnation: Incarnation, resume: u64) {
        let last_seq = self.meta.received.get(incarnation);
        if incarnation == self.meta.incarnation
            && self.meta.quarantined.is_none()
            && resume <= last_seq
        {
            self.meta.quarantined = Some(resume);
        }
    }

    /// Changes the group's incarnation from `old` to `new`, and renames the writes made since its
    /// store was restored from an old copy. Does nothing unless the group is in quarantine under
    /// `old` and has never seen `new`.
    pub(in crate::shard) fn switch_incarnation(
        &mut self,
        old: Incarnation,
        new: Incarnation,
    ) -> Result<(), Error> {
        let Some(resume) = self.meta.quarantined else {
            return Ok(());
        };
        if old != self.meta.incarnation || !self.meta.can_become(new) {
            return Ok(());
        }
        let renaming = ActorRenaming {
            from: old,
            above: resume,
            to: new,
        };
        let restored = self.effects_since_restore(renaming)?;
        let mut keys: BTreeSet<Bytes> = restored
            .effects
            .iter()
            .map(|(_, effect)| effect.key.clone())
            .collect();
        if self.meta.outbox_floor.get(old) > resume {
            // The outbox was trimmed at its size limit, so it no longer identifies all keys that
            // were written.
            keys.extend(self.all_keys()?);
        }
        let last_seq = self.meta.received.get(old);
        self.rename_meta(renaming, restored.bytes_before);
        let parents: BTreeSet<&[u8]> = keys
            .iter()
            .filter_map(|key| Some(meridian_causal::Subkey::parse(key)?.key))
            .collect();
        parents
            .iter()
            .try_for_each(|key| self.rename_collection(renaming, key))?;
        for key in &keys {
            self.rename_key(renaming, key, restored.counter_splits.get(key).copied())?;
        }
        parents
            .iter()
            .try_for_each(|key| self.continue_recount(key))?;
        for (counter, mut effect) in restored.effects {
            effect.replaced = renaming.rename_context(&effect.replaced);
            let split = restored.counter_splits.get(&effect.key).copied();
            effect.content = renaming.rename_content(&effect.content, split);
            if let Some(op_id) = effect.op_id {
                self.rename_op_id(renaming, op_id.id)?;
            }
            self.emit_effect(renaming.rename_dot(Dot::new(old, counter)), effect)?;
        }
        let (from, to) = OutboxKey::range(self.prefix, old, resume.saturating_add(1), last_seq);
        self.work.delete_range(from, to);
        // The changes that watchers received under the old dots are no longer stored.
        self.invalidate_watches()?;
        self.rename_intents(renaming)
    }

    /// Updates the causal contexts that prepared transactions will replace, so that they use the
    /// new ids of the writes made since the store was restored.
    fn rename_intents(&mut self, renaming: ActorRenaming) -> Result<(), Error> {
        let prepared: Vec<_> = self.locks.prepared().keys().copied().collect();
        for id in prepared {
            let store_key = IntentKey::encode(self.prefix, id);
            let Some(record) = self.get(&store_key)? else {
                continue;
            };
            let (_, mut intent) = IntentKey::decode_record(&store_key, &record)?;
            for write in intent.then.iter_mut().chain(&mut intent.otherwise) {
                write.replaced = renaming.rename_context(&write.replaced);
            }
            self.work
                .put(store_key, IntentKey::encode_record(self.header, &intent));
        }
        Ok(())
    }

    fn effects_since_restore(&self, renaming: ActorRenaming) -> Result<EffectsSinceRestore, Error> {
        let first = renaming.above.saturating_add(1);
        let (from, to) = OutboxKey::range(self.prefix, renaming.from, first, u64::MAX);
        let mut restored = EffectsSinceRestore {
            effects: Vec::new(),
            counter_splits: BTreeMap::new(),
            bytes_before: None,
        };
        let mut outcome = Ok(());
        self.work.scan(&from, &to, &mut |store_key, record| {
            let decoded = OutboxKey::dot(store_key)
                .and_then(|dot| Ok((dot, OutboxKey::decode_record(store_key, record)?)));
            match decoded {
                Ok((dot, record)) => {
                    restored.bytes_before.get_or_insert(record.bytes_before);
                    restored.effects.push((dot.counter, record.effect));
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        outcome?;
        for (_, effect) in &restored.effects {
            let has_split = restored.counter_splits.contains_key(&effect.key);
            if let Some(split) = renaming.find_split(&effect.content).filter(|_| !has_split) {
                restored.counter_splits.insert(effect.key.clone(), split);
            }
        }
        Ok(restored)
    }

    fn all_keys(&self) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        versions::scan(
            &TolerantRead(&*self.work),
            self.prefix,
            (&[], None),
            &mut |store_key, _| {
                keys.push(Bytes::copy_from_slice(VersionKey::user_key(store_key)?));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(keys)
    }

    /// Updates the shard's metadata, and this log entry's results so far, for the group's new
    /// incarnation.
    fn rename_meta(&mut self, renaming: ActorRenaming, bytes_before: Option<u64>) {
        let meta = &mut *self.meta;
        let ActorRenaming { from, above, to } = renaming;
        meta.incarnation = to;
        meta.former_incarnations.insert(from);
        meta.quarantined = None;
        // A running anti-entropy round may use a view that contains the other writes of `from`,
        // which the restore lost.
        meta.anti_entropy = None;
        meta.received = renaming.rename_vector(&meta.received);
        meta.dropped = renaming.rename_vector(&meta.dropped);
        let floor = meta.outbox_floor.get(from);
        meta.outbox_floor.remove(from);
        advance_if_nonzero(&mut meta.outbox_floor, from, floor.min(above));
        advance_if_nonzero(&mut meta.outbox_floor, to, floor.saturating_sub(above));
        let totals = meta.outbox_totals.entry(from).or_default();
        let bytes_added = bytes_before.unwrap_or(totals.appended);
        let moved = totals.appended.saturating_sub(bytes_added);
        totals.appended = bytes_added;
        meta.outbox_bytes = meta.outbox_bytes.saturating_sub(moved);
        // The fencing tokens issued after the copy was taken are unknown, and none of them may be
        // issued again.
        meta.last_fencing_token = meta.last_fencing_token.max(self.header.hlc.wall_ms());
        self.applied.reincarnated = true;
        self.applied.anti_entropy_changed = true;
        // Report this entry's earlier writes under their new dots.
        for (_, _, outcome) in &mut self.applied.outcomes {
            if let WriteOutcome::Written { dot, context, .. } = outcome {
                *dot = renaming.rename_dot(*dot);
                *context = renaming.rename_context(context);
            }
        }
        self.applied
            .effects
            .retain(|(dot, _)| renaming.rename_dot(*dot) == *dot);
    }

    fn rename_key(
        &mut self,
        renaming: ActorRenaming,
        key: &[u8],
        split: Option<IncrementSplit>,
    ) -> Result<(), Error> {
        let mut state = self.load_key(key)?;
        let renamed = renaming.rename_set(&state.set, split);
        if renamed == state.set {
            return Ok(());
        }
        self.require_values(&state)?;
        let op_ids: BTreeSet<u128> = renamed
            .siblings()
            .iter()
            .filter(|sibling| sibling.dot.incarnation != renaming.to)
            .filter_map(|sibling| Some(sibling.op_id?.id))
            .collect();
        state.set = renamed;
        self.store_key_state(key, state)?;
        for id in op_ids {
            self.rename_op_id(renaming, id)?;
        }
        Ok(())
    }

    /// Renames the dots in an operation's recorded result, so that a retry is answered with the new
    /// dot. The eviction order of the recorded results is unchanged.
    fn rename_op_id(&mut self, renaming: ActorRenaming, id: u128) -> Result<(), Error> {
        self.update_op_id_record(id, |operation| {
            operation.dot = renaming.rename_dot(operation.dot);
            operation.context = renaming.rename_context(&operation.context);
        })
    }
}

fn advance_if_nonzero(vector: &mut VersionVector, incarnation: Incarnation, counter: u64) {
    if counter > 0 {
        vector.advance(incarnation, counter);
    }
}
