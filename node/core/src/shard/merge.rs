//! Applies effects received from another zone (protocol rule 8).

use meridian_causal::{Dot, Incarnation, Part, key_of};

use super::step::Step;
use crate::api::write::Effect;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::store::keys::OpIdRecord;

impl Step<'_, '_, '_> {
    /// Applies consecutive effects of `incarnation`, starting at sequence number `first`, and skips
    /// those already received.
    ///
    /// If there is a gap before `first`, or if a running anti-entropy round will deliver these
    /// writes, applies nothing and requests a rewind.
    pub(super) fn merge(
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
        if self.meta.has_fenced(incarnation.zone()) && !self.planted.heed_retired.is_on() {
            return Ok(());
        }
        let received = self.meta.received.get(incarnation);
        let skipped =
            usize::try_from(received.saturating_add(1).saturating_sub(first)).unwrap_or(usize::MAX);
        if skipped >= effects.len() {
            return Ok(());
        }
        if first.saturating_sub(1) > received || self.meta.waits_for_anti_entropy(incarnation) {
            self.refuse(incarnation);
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
        let held = self.hold(&effect.key)?;
        if self.planted.deletes_unseen.is_on()
            && !effect.content.is_live()
            && Part::named(&effect.key).is_some()
        {
            effect.replaced.join(held.set.context());
        }
        let known = held.set.context().covers(dot);
        self.meta.received.advance(incarnation, counter);
        let remembered = match effect.op_id {
            Some(op_id) if self.is_to_remember(op_id)? => {
                Some((op_id, key_hash(key_of(&effect.key))))
            }
            Some(_) | None => None,
        };
        let returned = (!known && self.meta.base.is_some()).then(|| effect.key.clone());
        let context = self.take_effect(dot, effect, held)?;
        if let Some(key) = returned {
            self.list_returned(&key, &[dot])?;
        }
        if let Some((op_id, key_hash)) = remembered {
            let operation = OpIdRecord {
                dot,
                context,
                key_hash,
                stamp_ms: op_id.stamp_ms,
            };
            self.enter_operation(op_id, operation);
        }
        Ok(())
    }

    fn refuse(&mut self, incarnation: Incarnation) {
        if !self.applied.rewind.contains(&incarnation) {
            self.applied.rewind.push(incarnation);
        }
    }
}
