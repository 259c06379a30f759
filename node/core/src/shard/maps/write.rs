//! Produces the effects of a planned write that changes map fields or targets a key with subkeys.
//!
//! The effects are in this order: deletes of expired subkeys, deletes of replaced subkeys, the
//! key's own sibling set, the expiry subkey, and the fields. A zone that has received only some of
//! them therefore never returns a field without the expiry time that it was written with.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, FieldChange, Hlc, Label, MapChange, OpId, Part, SiblingSet,
    TransactionTag, put_context,
};

use crate::api::write::Effect;
use crate::error::Error;
use crate::shard::step::Step;
use crate::shard::write::{Done, number_added};
use crate::store::keys::Parts;
use crate::store::promises::IntentWrite;

/// A pending change to a key or one of its subkeys, which becomes one effect.
struct Edit {
    /// The name of the key or subkey.
    name: Bytes,
    content: Content,
    /// The versions to replace. `None` replaces all current versions.
    replaced: Option<CausalContext>,
    expires_at_ms: Option<u64>,
}

impl Edit {
    fn of(key: &[u8], label: Label<'_>, content: Content) -> Self {
        Self {
            name: Part { key, label }.name(),
            content,
            replaced: None,
            expires_at_ms: None,
        }
    }

    fn end(key: &[u8], expires_at_ms: Option<u64>) -> Self {
        Self {
            expires_at_ms,
            ..Self::of(key, Label::End, Content::Value(Bytes::new()))
        }
    }
}

/// The op id and the transaction tag to attach to an effect.
#[derive(Clone, Copy)]
struct By {
    op_id: Option<OpId>,
    transaction: Option<TransactionTag>,
}

impl Step<'_, '_, '_> {
    /// Applies a planned write that involves subkeys. If the write was planned before other writes
    /// arrived and can no longer be applied, it changes nothing.
    pub(in crate::shard) fn write_with_parts(
        &mut self,
        write: &IntentWrite,
        op_id: Option<OpId>,
        transaction: Option<TransactionTag>,
    ) -> Result<Done, Error> {
        let (key, by) = (&write.key, By { op_id, transaction });
        self.sweep(key)?;
        let held = self.hold(key)?;
        let parts = held.parts.unwrap_or_default();
        let replaces_own = held
            .set
            .siblings()
            .iter()
            .any(|one| one.is_live() && write.replaced.covers(one.dot));
        if write.content == Content::Same && parts.fields > 0 && !replaces_own {
            let dot = self.edit(Edit::end(key, write.expires_at_ms), by)?.dot;
            return Ok(Done {
                dot,
                context: CausalContext::new(),
                number: None,
            });
        }
        let (mut edits, fields_left) = self.replaced_parts(write, parts)?;
        if let Some(change) = write.content.fields() {
            edits.extend(replaces_own.then(|| own_edit(write, Content::Tombstone)));
            self.edit_all(edits, by.transaction)?;
            return self.write_fields(write, change, by);
        }
        self.edit_all(edits, by.transaction)?;
        let done = self.edit(own_edit(write, write.content.clone()), by)?;
        // The writer has not seen the remaining fields, so the returned context must not cover
        // them.
        let exact = fields_left.then(|| put_context(&write.replaced, done.dot));
        Ok(Done {
            context: exact.unwrap_or(done.context),
            ..done
        })
    }

    /// Deletes the expired fields of a map, and then its expiry subkey. Returns the number of
    /// subkeys deleted.
    pub(in crate::shard) fn sweep(&mut self, key: &[u8]) -> Result<usize, Error> {
        let over_before_ms = self
            .hold(key)?
            .parts
            .map_or(0, |parts| parts.over_before_ms);
        if over_before_ms == 0 {
            return Ok(0);
        }
        let fields = self.live_fields(key)?.into_iter();
        let over = fields.filter(|(_, set)| set.field_version(over_before_ms).is_none());
        let mut edits: Vec<Edit> = over
            .map(|(name, _)| Edit::of(key, Label::Field(&name), Content::Tombstone))
            .collect();
        edits.push(Edit::of(key, Label::End, Content::Tombstone));
        let swept = edits.len();
        self.edit_all(edits, None).map(|()| swept)
    }

    /// Returns the edits that delete the subkey versions that a write replaces, and whether any
    /// field remains afterwards.
    fn replaced_parts(
        &self,
        write: &IntentWrite,
        parts: Parts,
    ) -> Result<(Vec<Edit>, bool), Error> {
        let (mut edits, mut fields_left) = (Vec::new(), parts.fields > 0);
        if parts.records == 0 || write.replaced.is_empty() {
            return Ok((edits, fields_left));
        }
        fields_left = false;
        self.visit_parts(&write.key, &mut |label, set| {
            let live = set.siblings().iter().filter(|one| one.is_live());
            let (seen, unseen): (Vec<_>, Vec<_>) =
                live.partition(|one| write.replaced.covers(one.dot));
            fields_left |= !unseen.is_empty() && label != Label::End;
            if !seen.is_empty() {
                let replaced = (!unseen.is_empty()).then(|| write.replaced.clone());
                edits.push(Edit {
                    replaced,
                    ..Edit::of(&write.key, label, Content::Tombstone)
                });
            }
        })?;
        // The expiry subkey is scanned first, but must be deleted last.
        edits.reverse();
        Ok((edits, fields_left))
    }

    fn write_fields(
        &mut self,
        write: &IntentWrite,
        change: &MapChange,
        by: By,
    ) -> Result<Done, Error> {
        let key = &write.key;
        let had = self.hold(key)?.parts.map_or(0, |parts| parts.fields);
        let (mut edits, mut came, mut went) = (Vec::new(), 0, 0);
        for (name, change) in &change.fields {
            let set = self.part(key, Label::Field(name))?;
            let deletes = *change == FieldChange::Delete;
            came += u64::from(!deletes && !set.has_live());
            went += u64::from(deletes && set.has_live());
            edits.extend((!deletes || set.has_live()).then(|| field_edit(key, name, change, &set)));
        }
        let has = (had + came).saturating_sub(went);
        let has_end = self.part(key, Label::End)?.has_live();
        let begins = had == 0 && (has_end || write.expires_at_ms.is_some());
        if has == 0 && has_end {
            edits.push(Edit::of(key, Label::End, Content::Tombstone));
        } else if has > 0 && (change.renews || begins) {
            let stays = change.renews && has_end && had > 0;
            edits.insert(0, end_edit(key, write.expires_at_ms, stays));
        }
        // Every write needs a dot, so write a tombstone even if there is nothing to delete.
        let first = change.fields.first().map_or(&[][..], |(name, _)| name);
        let nothing = || Edit::of(key, Label::Field(first), Content::Tombstone);
        let last = edits.pop().unwrap_or_else(nothing);
        self.edit_all(edits, by.transaction)?;
        let dot = self.edit(last, by)?.dot;
        let number = match change.added_to() {
            Some(name) => self.number_of_field(key, name)?,
            None => i64::try_from(came + went).unwrap_or(i64::MAX),
        };
        Ok(Done {
            dot,
            context: CausalContext::new(),
            number: Some(number),
        })
    }

    /// Returns the integer value of a field, or 0 if the field is absent or not an integer.
    pub(in crate::shard) fn number_of_field(&self, key: &[u8], name: &[u8]) -> Result<i64, Error> {
        let over_before_ms = self.part(key, Label::End)?.over_before_ms();
        let set = self.part(key, Label::Field(name))?;
        Ok(set
            .field_version(over_before_ms)
            .and_then(|shown| shown.number())
            .unwrap_or(0))
    }

    fn edit_all(
        &mut self,
        edits: Vec<Edit>,
        transaction: Option<TransactionTag>,
    ) -> Result<(), Error> {
        let by = By {
            op_id: None,
            transaction,
        };
        edits
            .into_iter()
            .try_for_each(|edit| self.edit(edit, by).map(drop))
    }

    fn edit(&mut self, edit: Edit, by: By) -> Result<Done, Error> {
        let held = self.hold(&edit.name)?;
        if edit.content == Content::Same {
            self.require_values(&held)?;
        }
        let replaced = edit.replaced.unwrap_or_else(|| held.set.read_context());
        let mut effect = Effect {
            op_id: by.op_id,
            transaction: by.transaction,
            ..self.effect(
                &edit.name,
                &held.set,
                &edit.content,
                self.with_dropped(replaced, &held.set),
                edit.expires_at_ms,
            )
        };
        if let Some(part) = Part::named(&edit.name) {
            effect.written_at = self.written_at(part, &held.set)?;
        }
        let number = number_added(&edit.content, &effect.content);
        let dot = self.next_dot();
        let context = self.take_effect(dot, effect, held)?;
        Ok(Done {
            dot,
            context,
            number,
        })
    }

    /// Returns the timestamp for a write to a subkey.
    ///
    /// These timestamps determine which fields have expired, so they use the agreed clock. The
    /// log's own clock stays ahead after a single wrong clock has advanced it. A field's timestamp
    /// is later than its existing versions and earlier than the known expiry time. The expiry
    /// subkey's timestamp is later than all fields.
    fn written_at(&self, part: Part<'_>, found: &SiblingSet) -> Result<Hlc, Error> {
        let now_ms = self.agreed_ms.unwrap_or(self.header.hlc.wall_ms());
        let at_ms = match part.label {
            Label::End => now_ms.max(
                self.hold(part.key)?
                    .parts
                    .map_or(0, |parts| parts.written_ms),
            ),
            Label::Field(_) => {
                let over_ms = self.part(part.key, Label::End)?.will_be_over_before_ms();
                over_ms.map_or(now_ms, |over_ms| now_ms.min(over_ms.saturating_sub(1)))
            }
        };
        Ok(found
            .written_last()
            .map_or(Hlc::new(at_ms, 0), |last| last.tick(at_ms)))
    }
}

fn own_edit(write: &IntentWrite, content: Content) -> Edit {
    let expires_at_ms = write
        .expires_at_ms
        .filter(|_| write.content.fields().is_none());
    Edit {
        name: write.key.clone(),
        content,
        replaced: Some(write.replaced.clone()),
        expires_at_ms,
    }
}

/// Returns the edit that sets or clears a map's expiry time.
///
/// A version that never expires is written only over an existing expiry (`persists`). It overrides
/// any expiry time that other zones set concurrently.
fn end_edit(key: &[u8], expires_at_ms: Option<u64>, stays: bool) -> Edit {
    if expires_at_ms.is_some() || stays {
        Edit::end(key, expires_at_ms)
    } else {
        Edit::of(key, Label::End, Content::Tombstone)
    }
}

fn field_edit(key: &[u8], name: &Bytes, change: &FieldChange, found: &SiblingSet) -> Edit {
    let edit = |content| Edit::of(key, Label::Field(name), content);
    match change {
        FieldChange::Put(value) | FieldChange::PutIfAbsent(value) => {
            edit(Content::Value(value.clone()))
        }
        FieldChange::Delete => edit(Content::Tombstone),
        FieldChange::Add(by) => {
            // A non-integer value that is an LWW loser to the integer is not replaced, and remains
            // a sibling.
            let numbers = Some(found.numbers()).filter(|numbers| !found.is_covered_by(numbers));
            Edit {
                replaced: numbers,
                ..edit(Content::Add(*by))
            }
        }
    }
}
