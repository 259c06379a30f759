//! Checks a write that changes map fields or targets a key with subkeys, and determines which
//! versions it replaces.
//!
//! A map counts as one version of its key. A value or counter that another zone wrote concurrently
//! is a second version, and the keyspace's conflict policy determines which of them is visible. A
//! write without a context resolves this conflict, unless the write is rejected because of it.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, FieldChange, Label, MapChange, NotCounted, SiblingSet, Version,
};

use super::summary::shown_bytes;
use crate::api::write::{Crowding, WriteIntent};
use crate::error::Error;
use crate::limits::{MAP_BYTES_MAX, MAP_FIELDS_MAX};
use crate::shard::step::{Held, Step};
use crate::shard::whole::Whole;
use crate::shard::write::{Refusal, condition_holds};
use crate::store::keys::Parts;

type Planned = Result<CausalContext, Refusal>;

impl Step<'_, '_, '_> {
    /// Checks whether a write that involves subkeys can be applied now. Returns the context that it
    /// replaces in the key and its subkeys, or the reason to reject it.
    pub(in crate::shard) fn planned_with_parts(
        &self,
        key: &Bytes,
        held: &Held,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<Planned, Error> {
        let is_blind = *intent == WriteIntent::Blind;
        let is_of_map = content.fields().is_some() || *content == Content::Same;
        let planned = if is_blind && is_of_map && !held.set.has_live() {
            let is_absent = *content == Content::Same && !Parts::show(held.parts);
            (!is_absent)
                .then(CausalContext::new)
                .ok_or(Refusal::NotCounted(NotCounted::Absent))
        } else {
            let gather = |whole: Whole<'_>| whole.with_parts(key, held.set.clone(), held.parts);
            let whole = if matches!(intent, WriteIntent::IfValue(_)) {
                gather(self.whole())?
            } else {
                self.whole().tolerant(gather)?
            };
            self.planned_by_whole(&held.set, &whole, intent, content)
        };
        match (planned, content.fields()) {
            (Ok(replaced), Some(change)) => {
                let parts = held.parts.unwrap_or_default();
                let refusal = self.refusal_of(key, parts, change, &replaced, is_blind)?;
                Ok(refusal.map_or(Ok(replaced), Err))
            }
            (planned, _) => Ok(planned),
        }
    }

    fn planned_by_whole(
        &self,
        own: &SiblingSet,
        whole: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> Planned {
        if whole.map().is_none() && content.fields().is_none() {
            return self.planned(own, intent, content);
        }
        let compared = self.meta.shows.compared(whole, self.meta.level);
        if !condition_holds(intent, &compared, self.meta) {
            let found = compared.read_context();
            return Err(Refusal::Mismatch { found });
        }
        let shows = (compared.map().is_some(), compared.has_plain());
        match (content, shows) {
            (Content::Fields(_), (_, true)) if *intent == WriteIntent::Blind => {
                Err(Refusal::NotCounted(NotCounted::OtherKind))
            }
            (Content::Add(_) | Content::AddAndExpire(_), (true, _)) => {
                Err(Refusal::NotCounted(NotCounted::OtherKind))
            }
            (Content::Same, (true, true)) => Err(Refusal::NotCounted(NotCounted::Conflict)),
            (Content::Same, (true, false)) => Ok(CausalContext::new()),
            (Content::Fields(_), _) if *intent == WriteIntent::Blind => Ok(dots_of(own)),
            _ => self.replacing(own, whole, intent, content),
        }
    }

    /// Plans a write that replaces a map. It replaces the entire map, never a single subkey. A
    /// write with a context replaces only the versions that the context covers.
    fn replacing(
        &self,
        own: &SiblingSet,
        whole: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> Planned {
        let shown = self.meta.shows.shown(whole);
        let replaced = match intent {
            // The context is not used if the map is an LWW loser, because the map must not reappear
            // when the winner is deleted.
            WriteIntent::Context(context) | WriteIntent::IfContext(context)
                if shown.map().is_some() || whole.map().is_none() =>
            {
                context.clone()
            }
            WriteIntent::Blind
            | WriteIntent::Context(_)
            | WriteIntent::Overwrite
            | WriteIntent::IfAbsent
            | WriteIntent::IfContext(_)
            | WriteIntent::IfValue(_) => whole.read_context(),
        };
        if content.fields().is_some() {
            return Ok(replaced);
        }
        let replaced = self
            .with_room(own, replaced, content)
            .map_err(Refusal::Crowded)?;
        let left = own.left_by(content, &replaced, self.upcoming_dot());
        left.map(|_| replaced).map_err(Refusal::NotCounted)
    }

    /// Returns the reason, if any, why `change` cannot be applied to the fields that remain after
    /// the versions in `replaced` are removed.
    fn refusal_of(
        &self,
        key: &Bytes,
        parts: Parts,
        change: &MapChange,
        replaced: &CausalContext,
        is_blind: bool,
    ) -> Result<Option<Refusal>, Error> {
        let stays = |set: &SiblingSet| is_blind || !set.is_covered_by(replaced);
        let size = |parts: Parts| {
            [parts.fields, parts.bytes].map(|n| usize::try_from(n).unwrap_or(usize::MAX))
        };
        let [mut fields, mut bytes] = size(parts);
        if !is_blind {
            let live = self
                .live_fields(key)?
                .into_iter()
                .filter(|(_, set)| stays(set));
            let left =
                live.filter_map(|(name, set)| shown_bytes(&name, &set, parts.over_before_ms));
            (fields, bytes) = left.fold((0, 0), |(fields, sum), bytes| (fields + 1, sum + bytes));
        }
        for (name, change) in &change.fields {
            let set = Some(self.part(key, Label::Field(name))?)
                .filter(stays)
                .unwrap_or_default();
            let found = set.field_version(parts.over_before_ms);
            let left = match left_bytes(change, found.as_ref()) {
                Ok(left) => left.map(|value| name.len() + value),
                Err(refusal) => return Ok(Some(refusal)),
            };
            let was = shown_bytes(name, &set, parts.over_before_ms);
            fields = (fields + usize::from(left.is_some())).saturating_sub(was.is_some().into());
            bytes = (bytes + left.unwrap_or(0)).saturating_sub(was.unwrap_or(0));
        }
        Ok(crowding(size(parts), [fields, bytes]).map(Refusal::Crowded))
    }
}

/// Returns the map limit that a change exceeds, if any. Writes from other zones may already have
/// taken a map past its limits, and a change that does not grow it further is then allowed.
fn crowding([had_fields, had_bytes]: [usize; 2], [fields, bytes]: [usize; 2]) -> Option<Crowding> {
    if fields > MAP_FIELDS_MAX.max(had_fields) {
        return Some(Crowding::Fields(fields));
    }
    (bytes > MAP_BYTES_MAX.max(had_bytes)).then_some(Crowding::FieldBytes(bytes))
}

/// Returns the size in bytes of a field's value after `change`, or `None` if the change deletes the
/// field.
fn left_bytes(change: &FieldChange, found: Option<&Version<'_>>) -> Result<Option<usize>, Refusal> {
    match (change, found) {
        (FieldChange::PutIfAbsent(_), Some(_)) => Err(Refusal::Mismatch {
            found: CausalContext::new(),
        }),
        (FieldChange::Put(value) | FieldChange::PutIfAbsent(value), _) => Ok(Some(value.len())),
        (FieldChange::Delete, _) => Ok(None),
        (FieldChange::Add(by), found) => {
            let number = found.map_or(Some(0), Version::number);
            let number = number.ok_or(Refusal::NotCounted(NotCounted::NotANumber))?;
            let sum = number.checked_add(*by);
            let sum = sum.ok_or(Refusal::NotCounted(NotCounted::OutOfRange))?;
            Ok(Some(sum.to_string().len()))
        }
    }
}

/// Returns a context that covers exactly the siblings of `set`, and therefore no subkey.
fn dots_of(set: &SiblingSet) -> CausalContext {
    let mut context = CausalContext::new();
    for sibling in set.siblings() {
        context.insert(sibling.dot);
    }
    context
}
