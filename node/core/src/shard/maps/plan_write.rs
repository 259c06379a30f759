//! Checks a write that changes map fields or targets a key that holds a map, and determines which
//! versions it replaces.
//!
//! A map counts as one version of its key. A value or counter that another zone wrote concurrently
//! is a second version, and the keyspace's conflict policy determines which of them is visible. A
//! write without a causal context resolves this conflict, unless the write is rejected because of
//! it.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, FieldChange, GroupedVersion, MapChange, Sibling, SiblingSet,
    UpdateError,
};

use crate::api::field_selection::FieldSelection;
use crate::api::write::{KeyLimitExceeded, WriteIntent};
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{MAP_FIELDS_MAX, SMALL_MAP_BYTES_MAX, SMALL_MAP_FIELDS_MAX};
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::collection_reader::visible_field_bytes;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::write::{WriteRejection, condition_holds};
use crate::store::keys::SubkeySummary;

type MapWritePlan = Result<CausalContext, WriteRejection>;

impl Applier<'_, '_, '_> {
    /// Checks whether a write that involves a map can be applied now. Returns the causal context of
    /// the versions that it replaces in the key and in the map's fields, or the reason to reject
    /// it.
    pub(in crate::shard) fn plan_map_write(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<MapWritePlan, Error> {
        let is_blind = *intent == WriteIntent::Blind;
        let has_members = state
            .collection
            .as_ref()
            .is_some_and(|collection| collection.visible_members().is_some());
        if is_blind
            && has_members
            && content
                .fields()
                .is_some_and(|change| !change.has_only_members())
        {
            return Ok(Err(WriteRejection::InvalidUpdate(UpdateError::WrongType)));
        }
        let targets_map = content.fields().is_some() || *content == Content::SetExpiry;
        let planned = if is_blind && targets_map && !state.set.has_live() {
            let is_absent =
                *content == Content::SetExpiry && !SubkeySummary::has_visible_fields(state.subkeys);
            (!is_absent)
                .then(CausalContext::new)
                .ok_or(WriteRejection::InvalidUpdate(UpdateError::Absent))
        } else {
            let assemble = |logical: LogicalKeyReader<'_>, selection| match &state.record {
                Some(record) => {
                    logical.with_map(state.set.clone(), (&state.store_key, record), selection)
                }
                None => Ok(state.set.clone()),
            };
            let no_fields = FieldSelection::NONE;
            let logical = if matches!(intent, WriteIntent::IfValue(_)) {
                assemble(self.key_reader(), None)?
            } else {
                self.key_reader()
                    .with_stand_ins(|reader| assemble(reader, Some(&no_fields)))?
            };
            self.plan_against_map(&state.set, &logical, intent, content)
        };
        match (planned, content.fields()) {
            (Ok(replaced), Some(change)) => {
                let rejection =
                    self.check_field_changes(key, state, change, &replaced, is_blind)?;
                Ok(rejection.map_or(Ok(replaced), Err))
            }
            (planned, _) => Ok(planned),
        }
    }

    fn plan_against_map(
        &self,
        own: &SiblingSet,
        logical: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> MapWritePlan {
        if logical.map().is_none() && content.fields().is_none() {
            return self.plan_plain_write(own, intent, content);
        }
        let compared = self
            .meta
            .conflict_policy
            .for_condition(logical, self.meta.feature_level);
        if !condition_holds(intent, &compared, self.meta) {
            let found = compared.read_context();
            return Err(WriteRejection::Mismatch { found });
        }
        let visible_kinds = (compared.map().is_some(), compared.has_live_non_map());
        match (content, visible_kinds) {
            (Content::Fields(_), (_, true)) if *intent == WriteIntent::Blind => {
                Err(WriteRejection::InvalidUpdate(UpdateError::WrongType))
            }
            (Content::Add(_) | Content::AddAndExpire(_), (true, _)) => {
                Err(WriteRejection::InvalidUpdate(UpdateError::WrongType))
            }
            (Content::SetExpiry, (true, true)) => {
                Err(WriteRejection::InvalidUpdate(UpdateError::Conflict))
            }
            (Content::SetExpiry, (true, false)) => Ok(CausalContext::new()),
            (Content::Fields(_), _) if *intent == WriteIntent::Blind => Ok(sibling_context(own)),
            _ => self.plan_map_replacement(own, logical, intent, content),
        }
    }

    /// Plans a write that replaces a map. It replaces the entire map, never a single field. A write
    /// with a causal context replaces only the versions that the context covers.
    fn plan_map_replacement(
        &self,
        own: &SiblingSet,
        logical: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> MapWritePlan {
        let visible = self.meta.conflict_policy.without_losers(logical);
        let replaced = match intent {
            // The context is not used if the map is an LWW loser, because the map must not reappear
            // when the winner is deleted.
            WriteIntent::Context(context) | WriteIntent::IfContext(context)
                if visible.map().is_some() || logical.map().is_none() =>
            {
                context.clone()
            }
            WriteIntent::Blind
            | WriteIntent::Context(_)
            | WriteIntent::Overwrite
            | WriteIntent::IfAbsent
            | WriteIntent::IfContext(_)
            | WriteIntent::IfWithin(_)
            | WriteIntent::BlindAfter(_)
            | WriteIntent::OverwriteAfter(_)
            | WriteIntent::IfValue(_) => logical.read_context(),
        };
        if content.fields().is_some() {
            return Ok(replaced);
        }
        let replaced = self
            .fit_sibling_limits(own, replaced, content)
            .map_err(WriteRejection::Overflow)?;
        let resolved = own.resolve_write(content, &replaced, self.peek_dot());
        resolved
            .map(|_| replaced)
            .map_err(WriteRejection::InvalidUpdate)
    }

    /// Returns the reason, if any, why `change` cannot be applied to the fields that remain after
    /// the versions in `replaced` are removed.
    fn check_field_changes(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        change: &MapChange,
        replaced: &CausalContext,
        is_blind: bool,
    ) -> Result<Option<WriteRejection>, Error> {
        let subkeys = state.subkeys.unwrap_or_default();
        let allows_large = self.meta.feature_level >= FeatureLevel::LARGE_COLLECTIONS
            || state.collection.is_some();
        let survives = |set: &SiblingSet| is_blind || !set.is_covered_by(replaced);
        let size = |subkeys: SubkeySummary| {
            [subkeys.fields, subkeys.bytes].map(SaturatingAs::saturating_as::<usize>)
        };
        let [mut fields, mut bytes] = size(subkeys);
        if !is_blind && allows_large && !replaced.is_empty() {
            // Counting the fields that survive would need all of them.
            (fields, bytes) = (0, 0);
        } else if !is_blind && !allows_large {
            let live = self
                .live_fields(key)?
                .into_iter()
                .filter(|(_, set)| survives(set));
            let new_bytes =
                live.filter_map(|(name, set)| visible_field_bytes(&name, &set, subkeys.cutoff_ms));
            (fields, bytes) =
                new_bytes.fold((0, 0), |(fields, sum), bytes| (fields + 1, sum + bytes));
        }
        for (name, change) in &change.fields {
            let set = Some(self.load_field(key, state, name)?)
                .filter(survives)
                .unwrap_or_default();
            let current = set.field_version(subkeys.cutoff_ms);
            let new_bytes = match new_value_bytes(change, current.as_ref()) {
                Ok(new_bytes) => new_bytes.map(|value| name.len() + value),
                Err(rejection) => return Ok(Some(rejection)),
            };
            let old_bytes = visible_field_bytes(name, &set, subkeys.cutoff_ms);
            fields = (fields + usize::from(new_bytes.is_some()))
                .saturating_sub(old_bytes.is_some().into());
            bytes = (bytes + new_bytes.unwrap_or(0)).saturating_sub(old_bytes.unwrap_or(0));
        }
        Ok(
            map_overflow(size(subkeys), [fields, bytes], allows_large)
                .map(WriteRejection::Overflow),
        )
    }
}

/// Returns the map limit that a change exceeds, if any. Writes from other zones may already have
/// taken a map past its limits, and a change that does not grow it further is then allowed.
fn map_overflow(
    [old_fields, old_bytes]: [usize; 2],
    [fields, bytes]: [usize; 2],
    allows_large: bool,
) -> Option<KeyLimitExceeded> {
    let (fields_max, bytes_max) = if allows_large {
        (MAP_FIELDS_MAX, usize::MAX)
    } else {
        (SMALL_MAP_FIELDS_MAX, SMALL_MAP_BYTES_MAX)
    };
    if fields > fields_max.max(old_fields) {
        return Some(KeyLimitExceeded::Fields(fields));
    }
    (bytes > bytes_max.max(old_bytes)).then_some(KeyLimitExceeded::FieldBytes(bytes))
}

/// Returns the size in bytes of a field's value after `change`, or `None` if the change deletes the
/// field.
fn new_value_bytes(
    change: &FieldChange,
    current: Option<&GroupedVersion<'_>>,
) -> Result<Option<usize>, WriteRejection> {
    match (change, current) {
        (FieldChange::PutIfAbsent(_), Some(_)) => Err(WriteRejection::Mismatch {
            found: CausalContext::new(),
        }),
        (
            FieldChange::Put(value)
            | FieldChange::PutIfAbsent(value)
            | FieldChange::PutDerived(value)
            | FieldChange::Resolve(value),
            _,
        ) => Ok(Some(value.len())),
        (FieldChange::Delete, _) => Ok(None),
        (FieldChange::Add(delta), current) => {
            let number = current.map_or(Some(0), GroupedVersion::number);
            let number = number.ok_or(WriteRejection::InvalidUpdate(UpdateError::NotANumber))?;
            let sum = number.checked_add(*delta);
            let sum = sum.ok_or(WriteRejection::InvalidUpdate(UpdateError::OutOfRange))?;
            Ok(Some(sum.to_string().len()))
        }
    }
}

/// Returns a causal context that covers exactly the siblings of `set`, and therefore none of the
/// key's map fields.
fn sibling_context(set: &SiblingSet) -> CausalContext {
    Sibling::context_of(set.siblings())
}
