//! Applies a validated write that involves a map. It is split into effects, each of which changes
//! the key itself or one subkey (a field or the map's expiry time).
//!
//! The effects are in this order: deletes of expired subkeys, deletes of replaced subkeys, the
//! key's own sibling set, the expiry subkey, and the fields. A zone that has received only some of
//! them therefore never returns a field without the expiry time that it was written with.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Clear, Content, Dot, FieldChange, Hlc, MEMBER_PREFIX, MapChange, OpId, Sibling,
    SiblingSet, Subkey, SubkeyKind, TransactionTag, VersionVector, put_context,
};

use super::collection::is_small;
use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::SUBKEYS_SWEPT_MAX;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::write::{WriteResult, incremented_value};
use crate::store::keys::{CollectionState, SubkeySummary};
use crate::store::txn_records::IntentWrite;

/// A pending change to a map's key, to one of its fields or to its expiry time, which becomes one
/// replicated write.
struct MapEdit {
    /// The key to change, or the internal key (subkey) of one of its map's fields or of the map's
    /// expiry time.
    name: Bytes,
    content: Content,
    /// The versions to replace. `None` replaces all current versions.
    replaced: Option<CausalContext>,
    /// The current versions that remain although `replaced` is `None`.
    spared: Vec<Dot>,
    expires_at_ms: Option<u64>,
}

impl MapEdit {
    fn subkey(key: &[u8], kind: SubkeyKind<'_>, content: Content) -> Self {
        Self {
            name: Subkey { key, kind }.name(),
            content,
            replaced: None,
            spared: Vec::new(),
            expires_at_ms: None,
        }
    }

    fn expiry(key: &[u8], expires_at_ms: Option<u64>) -> Self {
        Self {
            expires_at_ms,
            ..Self::subkey(key, SubkeyKind::Expiry, Content::Value(Bytes::new()))
        }
    }
}

/// The op id and the transaction tag that link a replicated write to the client operation that
/// caused it.
#[derive(Clone, Copy)]
struct EffectTags {
    op_id: Option<OpId>,
    transaction: Option<TransactionTag>,
}

impl Applier<'_, '_, '_> {
    /// Applies a write that involves a map, after `plan_map_write` has checked it. If other writes
    /// have arrived since that check and the write can no longer be applied, it changes nothing.
    /// `state` is the key's current record.
    pub(in crate::shard) fn apply_map_write(
        &mut self,
        write: &IntentWrite,
        mut state: LoadedKey,
        op_id: Option<OpId>,
        transaction: Option<TransactionTag>,
    ) -> Result<WriteResult, Error> {
        let (key, origin) = (&write.key, EffectTags { op_id, transaction });
        if state.subkeys.is_some_and(|subkeys| subkeys.cutoff_ms > 0) {
            self.delete_expired_fields(key)?;
            state = self.load_key(key)?;
        }
        let replaces_own = state
            .set
            .siblings()
            .iter()
            .any(|sibling| sibling.is_live() && write.replaced.covers(sibling.dot));
        if write.content == Content::SetExpiry
            && SubkeySummary::has_visible_fields(state.subkeys)
            && !replaces_own
        {
            let dot = self
                .apply_edit(MapEdit::expiry(key, write.expires_at_ms), origin)?
                .dot;
            return Ok(WriteResult {
                dot,
                context: CausalContext::new(),
                number: None,
            });
        }
        let mut edits = self.replaced_subkey_edits(write, &state)?;
        let change = write.content.fields();
        edits.extend(
            (change.is_some() && replaces_own).then(|| parent_key_edit(write, Content::Tombstone)),
        );
        if !edits.is_empty() {
            self.apply_edits(edits, origin.transaction)?;
            state = self.load_key(key)?;
        }
        if let Some(change) = change {
            return self.write_fields(write, &state, change, origin);
        }

        let has_fields = SubkeySummary::has_visible_fields(state.subkeys);
        let result = self.apply_edit(parent_key_edit(write, write.content.clone()), origin)?;
        // The writer has not seen the remaining fields, so the returned context must not cover
        // them.
        let exact = has_fields.then(|| put_context(&write.replaced, result.dot));
        Ok(WriteResult {
            context: exact.unwrap_or(result.context),
            ..result
        })
    }

    /// Deletes the expired fields of a map, and then the record of its expiry time. Returns the
    /// number of records deleted.
    pub(in crate::shard) fn delete_expired_fields(&mut self, key: &[u8]) -> Result<usize, Error> {
        let state = self.load_key(key)?;
        let subkeys = state.subkeys.unwrap_or_default();
        let cutoff_ms = subkeys.cutoff_ms;
        if cutoff_ms == 0 {
            return Ok(0);
        }
        let is_large = |collection: &&CollectionState| {
            collection.has_been_large
                || subkeys.records > SUBKEYS_SWEPT_MAX as u64
                || self.injected_bugs.tiny_collections.is_on()
        };
        let mut edits = if let Some(collection) = state.collection.as_deref().filter(is_large) {
            vec![self.clear_edit(
                key,
                Clear {
                    covered: collection.seen.clone(),
                    before_ms: cutoff_ms,
                },
            )]
        } else {
            let fields = self.live_fields(key)?.into_iter();
            let expired = fields.filter(|(_, set)| set.field_version(cutoff_ms).is_none());
            expired
                .map(|(name, _)| MapEdit::subkey(key, SubkeyKind::Field(&name), Content::Tombstone))
                .collect()
        };
        edits.push(MapEdit::subkey(key, SubkeyKind::Expiry, Content::Tombstone));
        let deleted = edits.len();
        self.apply_edits(edits, None).map(|()| deleted)
    }

    /// Returns the edits that delete the versions of a map's fields and expiry time that a write replaces.
    /// `parent` is the key's record.
    fn replaced_subkey_edits(
        &self,
        write: &IntentWrite,
        parent: &LoadedKey,
    ) -> Result<Vec<MapEdit>, Error> {
        let (key, mut edits) = (&write.key, Vec::new());
        let Some(subkeys) = parent.subkeys.filter(|_| !write.replaced.is_empty()) else {
            return Ok(edits);
        };
        if let Some(collection) = &parent.collection {
            edits.extend(delete_edit(
                write,
                SubkeyKind::Expiry,
                &self.load_subkey(key, SubkeyKind::Expiry)?,
            ));
            edits.extend(self.replaced_member_edits(write, subkeys, collection)?);
        } else {
            self.visit_subkeys(key, &mut |kind, set| {
                edits.extend(delete_edit(write, kind, &set));
            })?;
        }
        // The expiry subkey is scanned first, but must be deleted last.
        edits.reverse();
        Ok(edits)
    }

    /// Returns the edits that delete the replaced members of a collection with an index: one for each
    /// if they are few, and otherwise a clear.
    fn replaced_member_edits(
        &self,
        write: &IntentWrite,
        subkeys: SubkeySummary,
        collection: &CollectionState,
    ) -> Result<Vec<MapEdit>, Error> {
        let (mut edits, mut has_counter) = (Vec::new(), false);
        let is_tiny = self.injected_bugs.tiny_collections.is_on();
        if is_small(subkeys) || is_tiny {
            self.key_reader().with_stand_ins(|reader| {
                reader
                    .collection(&write.key, subkeys, collection)
                    .visit(&[], &mut |name, set| {
                        has_counter |= set
                            .versions()
                            .iter()
                            .any(meridian_causal::GroupedVersion::is_counter);
                        edits.extend(delete_edit(write, SubkeyKind::Field(name), &set));
                        ControlFlow::Continue(())
                    })
            })?;
            // The simulator's model of counters is that of small maps, where a delete cancels increments.
            if !is_tiny || has_counter {
                return Ok(edits);
            }
        }
        let mut covered = collection.seen.clone();
        covered.meet(write.replaced.vector());
        if self.injected_bugs.clear_deletes_unseen.is_on() {
            covered = VersionVector::new();
            self.meta
                .received
                .iter()
                .for_each(|(incarnation, counter)| {
                    covered.advance(incarnation, counter.saturating_add(100));
                });
        }
        let clear = (!covered.is_empty()).then_some(Clear {
            covered,
            before_ms: u64::MAX,
        });
        Ok(Vec::from_iter(
            clear.map(|clear| self.clear_edit(&write.key, clear)),
        ))
    }

    /// Returns the edit that writes `clear` to a new subkey. Later clears sort after it.
    fn clear_edit(&self, key: &[u8], clear: Clear) -> MapEdit {
        let id = [
            self.header.hlc.0.to_be_bytes(),
            self.peek_dot().counter.to_be_bytes(),
        ]
        .concat();
        MapEdit::subkey(key, SubkeyKind::Clear(&id), Content::Clear(Box::new(clear)))
    }

    fn write_fields(
        &mut self,
        write: &IntentWrite,
        parent: &LoadedKey,
        change: &MapChange,
        origin: EffectTags,
    ) -> Result<WriteResult, Error> {
        let key = &write.key;
        // During a recount the number of fields is unknown, so the map must not count as new or as emptied.
        let old_count = parent.subkeys.map_or(0, |subkeys| {
            if subkeys.is_recounting {
                u64::from(u32::MAX)
            } else {
                subkeys.fields
            }
        });
        let clears = parent
            .collection
            .as_ref()
            .map_or(&[][..], |collection| &collection.clears);
        let (mut edits, mut added, mut removed) = (Vec::new(), 0, 0);
        for (name, change) in &change.fields {
            // An increment must not build on a cleared version.
            if matches!(change, FieldChange::Add(_)) && !clears.is_empty() {
                self.remove_cleared(key, name, clears)?;
            }
            let set = self.load_field(key, parent, name)?;
            let is_delete = *change == FieldChange::Delete;
            added += u64::from(!is_delete && !set.has_live());
            removed += u64::from(is_delete && set.has_live());
            edits.extend((!is_delete || set.has_live()).then(|| MapEdit {
                spared: self.kept_lost_values(name, change, &set),
                ..field_edit(key, name, change, &set)
            }));
        }
        let new_count = (old_count + added).saturating_sub(removed);
        let has_expiry = self.load_subkey(key, SubkeyKind::Expiry)?.has_live();
        let is_new_map = old_count == 0 && (has_expiry || write.expires_at_ms.is_some());
        if new_count == 0 && has_expiry {
            edits.push(MapEdit::subkey(key, SubkeyKind::Expiry, Content::Tombstone));
        } else if new_count > 0 && (change.renews || is_new_map) {
            let persists = change.renews && has_expiry && old_count > 0;
            edits.insert(0, expiry_edit(key, write.expires_at_ms, persists));
        }
        // Every write needs a dot, so write a tombstone even if there is nothing to delete. Operations
        // on members that change nothing, such as a pop of an empty list, need no record.
        let last = edits.pop().unwrap_or_else(|| match change.fields.first() {
            Some((name, _)) => MapEdit::subkey(key, SubkeyKind::Field(name), Content::Tombstone),
            None => MapEdit::subkey(key, SubkeyKind::Field(MEMBER_PREFIX), Content::Nothing),
        });
        self.apply_edits(edits, origin.transaction)?;
        let dot = self.apply_edit(last, origin)?.dot;
        let number = match change.last_incremented() {
            Some(name) => self.field_integer(key, name)?,
            None => (added + removed).saturating_as::<i64>(),
        };
        Ok(WriteResult {
            dot,
            context: CausalContext::new(),
            number: Some(number),
        })
    }

    /// Returns the versions of a field that `change` must not replace, because no plain read has returned them. A
    /// member has none: the versions of a score are parts of one sum.
    fn kept_lost_values(&self, name: &[u8], change: &FieldChange, set: &SiblingSet) -> Vec<Dot> {
        let keeps = matches!(change, FieldChange::Put(_) | FieldChange::PutDerived(_))
            && !name.starts_with(MEMBER_PREFIX)
            && !self.meta.conflict_policy.is_lww()
            && self.meta.feature_level >= FeatureLevel::SAFE_DEFAULTS;
        if keeps {
            set.kept_lost_values()
        } else {
            Vec::new()
        }
    }

    /// Returns the integer value of a field, or 0 if the field is absent or not an integer.
    fn field_integer(&self, key: &[u8], name: &[u8]) -> Result<i64, Error> {
        let cutoff_ms = self
            .load_subkey(key, SubkeyKind::Expiry)?
            .expiry_cutoff_ms();
        let set = self.load_field(key, &self.load_key(key)?, name)?;
        Ok(set
            .field_version(cutoff_ms)
            .and_then(|version| version.number())
            .unwrap_or(0))
    }

    fn apply_edits(
        &mut self,
        edits: Vec<MapEdit>,
        transaction: Option<TransactionTag>,
    ) -> Result<(), Error> {
        let origin = EffectTags {
            op_id: None,
            transaction,
        };
        edits
            .into_iter()
            .try_for_each(|edit| self.apply_edit(edit, origin).map(drop))
    }

    fn apply_edit(&mut self, edit: MapEdit, origin: EffectTags) -> Result<WriteResult, Error> {
        let mut state = self.load_key(&edit.name)?;
        state.damaged.match_derived(&mut state.set, &edit.content);
        if edit.content == Content::SetExpiry {
            self.require_values(&state)?;
        }
        let replaced = edit
            .replaced
            .unwrap_or_else(|| context_without(&state.set, &edit.spared));
        let mut effect = Effect {
            op_id: origin.op_id,
            transaction: origin.transaction,
            ..self.build_effect(
                &edit.name,
                &state.set,
                &edit.content,
                self.extend_to_tombstones(replaced, &state.set),
                edit.expires_at_ms,
            )
        };
        if let Some(subkey) = Subkey::parse(&edit.name) {
            effect.written_at = self.subkey_timestamp(subkey, &state.set)?;
        }
        let number = incremented_value(&edit.content, &effect.content);
        let dot = self.allocate_dot();
        let context = self.apply_effect(dot, effect, state)?;
        Ok(WriteResult {
            dot,
            context,
            number,
        })
    }

    /// Returns the timestamp for a write to a subkey.
    ///
    /// These timestamps determine which fields have expired, so they use the time on which most
    /// nodes' clocks agree. The log's own clock stays ahead after a single wrong clock has advanced
    /// it. A field's timestamp is later than its existing versions and earlier than the known
    /// expiry time. The expiry subkey's timestamp is later than all fields.
    fn subkey_timestamp(&self, subkey: Subkey<'_>, current: &SiblingSet) -> Result<Hlc, Error> {
        let now_ms = self.agreed_ms.unwrap_or(self.header.hlc.wall_ms());
        let at_ms = match subkey.kind {
            SubkeyKind::Expiry => now_ms.max(
                self.load_key(subkey.key)?
                    .subkeys
                    .map_or(0, |subkeys| subkeys.written_ms),
            ),
            SubkeyKind::Clear(_) => now_ms,
            SubkeyKind::Field(_) => {
                let cutoff_ms = self
                    .load_subkey(subkey.key, SubkeyKind::Expiry)?
                    .pending_cutoff_ms();
                cutoff_ms.map_or(now_ms, |cutoff_ms| now_ms.min(cutoff_ms.saturating_sub(1)))
            }
        };
        Ok(current
            .last_written_at()
            .map_or(Hlc::new(at_ms, 0), |last| last.tick(at_ms)))
    }
}

/// Returns the edit that deletes the live versions of a subkey that `write` replaces, if there are any.
fn delete_edit(write: &IntentWrite, kind: SubkeyKind<'_>, set: &SiblingSet) -> Option<MapEdit> {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let (seen, unseen): (Vec<_>, Vec<_>) =
        live.partition(|sibling| write.replaced.covers(sibling.dot));
    (!seen.is_empty()).then(|| MapEdit {
        replaced: (!unseen.is_empty()).then(|| write.replaced.clone()),
        ..MapEdit::subkey(&write.key, kind, Content::Tombstone)
    })
}

/// Returns a context that covers all versions of `set` except those in `spared`.
fn context_without(set: &SiblingSet, spared: &[Dot]) -> CausalContext {
    if spared.is_empty() {
        return set.read_context();
    }
    Sibling::context_of(
        set.siblings()
            .iter()
            .filter(|one| !spared.contains(&one.dot)),
    )
}

fn parent_key_edit(write: &IntentWrite, content: Content) -> MapEdit {
    let expires_at_ms = write
        .expires_at_ms
        .filter(|_| write.content.fields().is_none());
    MapEdit {
        name: write.key.clone(),
        content,
        replaced: Some(write.replaced.clone()),
        spared: Vec::new(),
        expires_at_ms,
    }
}

/// Returns the edit that sets or clears a map's expiry time.
///
/// If `persists` is set, because an existing TTL is being removed, the edit writes an explicit
/// "never expires" version instead of a tombstone. That version overrides any expiry time that
/// other zones set concurrently.
fn expiry_edit(key: &[u8], expires_at_ms: Option<u64>, persists: bool) -> MapEdit {
    if expires_at_ms.is_some() || persists {
        MapEdit::expiry(key, expires_at_ms)
    } else {
        MapEdit::subkey(key, SubkeyKind::Expiry, Content::Tombstone)
    }
}

fn field_edit(key: &[u8], name: &Bytes, change: &FieldChange, current: &SiblingSet) -> MapEdit {
    let edit = |content| MapEdit::subkey(key, SubkeyKind::Field(name), content);
    match change {
        FieldChange::Put(value) | FieldChange::PutIfAbsent(value) | FieldChange::Resolve(value) => {
            edit(Content::Value(value.clone()))
        }
        FieldChange::PutDerived(value) => edit(Content::derived(value.clone())),
        FieldChange::Delete => edit(Content::Tombstone),
        FieldChange::Add(delta) => {
            // A non-integer value that is an LWW loser to the integer is not replaced, and remains
            // a sibling.
            let numbers =
                Some(current.numeric_context()).filter(|numbers| !current.is_covered_by(numbers));
            MapEdit {
                replaced: numbers,
                ..edit(Content::Add(*delta))
            }
        }
    }
}
