//! Applies effects: committed writes that another zone has replicated to this one (protocol rule
//! 8).

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, Incarnation, SiblingSet, Subkey, parent_key};

use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::shard::applier::Applier;
use crate::store::keys::OpIdRecord;

impl Applier<'_, '_, '_> {
    /// Applies consecutive replicated writes of `incarnation`, starting at sequence number `first`,
    /// and skips those already received.
    ///
    /// If there is a gap before `first`, or if a running anti-entropy round will deliver these
    /// writes, applies nothing and asks for them to be sent again.
    pub(in crate::shard) fn merge_effects(
        &mut self,
        incarnation: Incarnation,
        first: u64,
        effects: Vec<Effect>,
    ) -> Result<(), Error> {
        if incarnation == self.meta.incarnation || first == 0 {
            // This group already has all of its own effects, however many are sent back. No effect
            // has sequence number 0.
            return Ok(());
        }
        if self.meta.is_zone_fenced(incarnation.zone())
            && !self.injected_bugs.accept_retired_zone.is_on()
        {
            return Ok(());
        }
        let received = self.meta.received.get(incarnation);
        let skipped = received
            .saturating_add(1)
            .saturating_sub(first)
            .saturating_as::<usize>();
        if skipped >= effects.len() {
            return Ok(());
        }
        if first.saturating_sub(1) > received || self.meta.waits_for_anti_entropy(incarnation) {
            self.request_rewind(incarnation);
            return Ok(());
        }
        self.applied.effects.reserve(effects.len() - skipped);
        for effect in effects.into_iter().skip(skipped) {
            self.merge_effect(incarnation, effect)?;
        }
        Ok(())
    }

    fn merge_effect(&mut self, incarnation: Incarnation, mut effect: Effect) -> Result<(), Error> {
        let counter = self.meta.received.get(incarnation).checked_add(1);
        let Some(counter) = counter else {
            return Ok(());
        };
        let dot = Dot::new(incarnation, counter);
        if effect.is_placeholder() {
            // The outbox must have no gaps, so that this group can relay the incarnation.
            self.meta.received.advance(incarnation, counter);
            return self.emit_effect(dot, effect);
        }
        let state = self.load_key(&effect.key)?;
        if self.injected_bugs.delete_concurrent_fields.is_on()
            && !effect.content.is_live()
            && Subkey::parse(&effect.key).is_some()
        {
            effect.replaced.join(state.set.context());
        }
        let is_known = state.set.context().covers(dot);
        self.meta.received.advance(incarnation, counter);
        let new_op_id = match effect.op_id {
            Some(op_id) if self.should_record_op_id(op_id)? => {
                let (key, result) = (
                    parent_key(&effect.key),
                    self.replicated_result(&effect.content),
                );
                let key_start = OpIdRecord::start_of(key, &result, self.meta.feature_level);
                Some((op_id, key_hash(key), result, key_start))
            }
            Some(_) | None => None,
        };
        let recovered_key =
            (!is_known && self.meta.promotion_base.is_some()).then(|| effect.key.clone());
        let attempts = deleted_attempts(&state.set, &effect);
        let is_contested = !attempts.is_empty() || is_concurrent_with_counter(&state.set, &effect);
        let contested_key = is_contested.then(|| effect.key.clone());
        let context = self.apply_effect(dot, effect, state)?;
        if let Some(key) = contested_key {
            self.remove_obsolete(&key, attempts)?;
        }
        if let Some(key) = recovered_key {
            self.list_recovered_writes(&key, &[dot])?;
        }
        if let Some((op_id, key_hash, result, key_start)) = new_op_id {
            let operation = OpIdRecord {
                dot,
                context,
                key_hash,
                stamp_ms: op_id.stamp_ms,
                result,
                key_start,
            };
            self.record_op_id(op_id, operation);
        }
        Ok(())
    }

    /// Removes the versions in `obsolete`, and the counters that are cancelled completely. Every zone that finds them
    /// does so, and one that cannot write now leaves it to the others.
    fn remove_obsolete(&mut self, key: &Bytes, mut obsolete: CausalContext) -> Result<(), Error> {
        if self.meta.feature_level < FeatureLevel::SAFE_DEFAULTS || !self.can_write_key(key) {
            return Ok(());
        }
        let state = self.load_key(key)?;
        obsolete.join(&state.set.cancelled_counters());
        if obsolete.is_empty() {
            return Ok(());
        }
        self.remove_versions(key, obsolete, state)
    }

    fn request_rewind(&mut self, incarnation: Incarnation) {
        if !self.applied.rewind_incarnations.contains(&incarnation) {
            self.applied.rewind_incarnations.push(incarnation);
        }
    }
}

/// Returns whether `effect` is a counter that will have a sibling of another kind, or the reverse.
fn is_concurrent_with_counter(set: &SiblingSet, effect: &Effect) -> bool {
    let is_counter = |content: &Content| matches!(content, Content::Counter(_));
    set.siblings().iter().any(|one| {
        is_counter(&one.content) != is_counter(&effect.content) && !effect.replaced.covers(one.dot)
    })
}

/// Returns the other attempts of the operations that `effect` deletes. After a put, they remain as a conflict: a third
/// zone could receive their removal before that put, and would find the key absent.
fn deleted_attempts(set: &SiblingSet, effect: &Effect) -> CausalContext {
    if effect.content == Content::Tombstone && set.siblings().len() > 1 {
        set.other_attempts(&effect.replaced)
    } else {
        CausalContext::new()
    }
}
