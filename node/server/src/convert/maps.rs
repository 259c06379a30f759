//! Wire conversions for maps: field changes in writes, and fields in responses.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CollectionKind, Content, FieldChange, FieldVersion, Map, MapChange, StoredMember,
};
use meridian_core::Error;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::map_validation::check_fields;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::error::EffectStatus;
use meridian_core::limits::{FIELD_READ_FIELDS_MAX, FIELD_SIZE_BYTES_MAX};
use meridian_proto::kv::v1 as kv;

use super::request_scope::RequestScope;
use crate::api_error::ApiError;

/// Validates the field changes of a write and converts them to the write's content.
pub(super) fn content_from_wire(
    change: &mut kv::ChangeFields,
    level: FeatureLevel,
) -> Result<Content, ApiError> {
    // At an earlier level, every put replaces the lost values.
    let resolves = change.resolves && level >= FeatureLevel::SAFE_DEFAULTS;
    let fields = std::mem::take(&mut change.fields)
        .into_iter()
        .map(|field| Ok((field.name, change_from_wire(field.change, resolves)?)));
    let fields = fields.collect::<Result<_, ApiError>>()?;

    let renews = change.renews;
    let content = Content::Fields(Box::new(MapChange { fields, renews }));
    check_fields(&content).map_err(ApiError::from_core)?;
    Ok(content)
}

/// Validates and converts the fields that a read selects.
pub(super) fn selection_from_wire(
    selection: kv::FieldSelection,
) -> Result<FieldSelection, ApiError> {
    let kv::FieldSelection {
        mut names,
        from,
        limit,
    } = selection;
    if if limit == 0 {
        !from.is_empty()
    } else {
        !names.is_empty()
    } {
        let message = "a field selection has either `names`, or a page with a `limit` above 0";
        return Err(ApiError::invalid("INVALID_ARGUMENT", message));
    }
    // No field has a longer name, and the name of a subkey is bounded.
    names.retain(|name| name.len() <= FIELD_SIZE_BYTES_MAX);
    names.sort_unstable();
    names.dedup();
    let limits = [
        (
            "the number of selected fields",
            names.len(),
            FIELD_READ_FIELDS_MAX,
        ),
        (
            "the length of a field name in bytes",
            from.len(),
            FIELD_SIZE_BYTES_MAX,
        ),
    ];
    if let Some((what, found, limit)) = limits.into_iter().find(|(_, found, limit)| found > limit) {
        return Err(ApiError::from_core(Error::too_large(what, found, limit)));
    }
    Ok(match limit.saturating_as::<usize>() {
        0 => FieldSelection::Named(names),
        limit => FieldSelection::Page { from, limit },
    })
}

/// Fails if `map`, which is stored at `key`, lacks its fields because it is too large for one value.
pub(crate) fn require_whole(
    key: &[u8],
    map: Option<&Map>,
    effect: EffectStatus,
) -> Result<(), ApiError> {
    let extent = map
        .and_then(Map::extent)
        .filter(|extent| extent.is_too_large);
    extent.map_or(Ok(()), |extent| {
        Err(ApiError::map_too_large(key, extent, effect))
    })
}

/// Returns the text that takes the place of a map that is too large for one value.
pub(super) fn describe_oversized(content: &Content) -> Option<Bytes> {
    let extent = content
        .map()?
        .extent()
        .filter(|extent| extent.is_too_large)?;
    let description = match extent.members {
        Some((kind, count)) => format!("({} of {count} members)", kind.name()),
        None => format!("(map of {} fields)", extent.fields),
    };
    Some(description.into())
}

fn change_from_wire(
    change: Option<kv::field_change::Change>,
    resolves: bool,
) -> Result<FieldChange, ApiError> {
    use kv::field_change::Change as Wire;
    match change {
        Some(Wire::Put(value)) if resolves => Ok(FieldChange::Resolve(value)),
        Some(Wire::Put(value)) => Ok(FieldChange::Put(value)),
        Some(Wire::PutIfAbsent(value)) => Ok(FieldChange::PutIfAbsent(value)),
        Some(Wire::Delete(true)) => Ok(FieldChange::Delete),
        Some(Wire::Add(delta)) => Ok(FieldChange::Add(delta)),
        Some(Wire::Delete(false)) | None => Err(ApiError::missing("map field change")),
    }
}

impl RequestScope<'_> {
    /// Converts the fields of a stored map value to their protobuf form, or returns `None` if
    /// `content` is not a map.
    pub(super) fn map_to_wire(&self, content: &Content) -> Option<kv::Map> {
        let convert = |fields: &[FieldVersion]| {
            fields
                .iter()
                .map(|field| self.field_to_wire(field))
                .collect()
        };
        content
            .map()
            .filter(|map| map.kind().is_none())
            .map(|map: &Map| kv::Map {
                fields: convert(map.fields()),
                lost: convert(map.losers()),
                extent: map.extent().map(|extent| kv::MapExtent {
                    fields: extent.fields,
                    bytes: extent.bytes,
                    next: extent.next.clone(),
                }),
            })
    }

    /// Returns the entry of a scan for the fields of `map` that have lost a value.
    pub(crate) fn field_conflicts_entry(&self, key: Bytes, map: Option<&Map>) -> kv::Entry {
        let conflicts = map.into_iter().flat_map(Map::conflicts);
        let conflicts = conflicts.map(|versions| {
            let kind = versions
                .first()
                .and_then(|first| CollectionKind::of_field(&first.name));
            let collection = kind.map(|(kind, _)| super::members::kind_to_wire(kind));
            kv::FieldConflict {
                r#type: collection.unwrap_or_default().into(),
                versions: versions
                    .into_iter()
                    .map(|one| self.version_to_wire(one))
                    .collect(),
            }
        });
        kv::Entry {
            key,
            field_conflicts: conflicts.collect(),
            ..kv::Entry::default()
        }
    }

    /// Converts a version of a field. If that stores a member, the result has its content instead of its stored form.
    fn version_to_wire(&self, version: &FieldVersion) -> kv::Field {
        let field = self.field_to_wire(version);
        let Some(member) = StoredMember::decode(&version.name, [&version.value].into_iter()) else {
            return field;
        };
        let (name, value) = match member.score {
            Some(state) => (member.value, state.score().get().to_string().into()),
            None => (Bytes::new(), member.value),
        };
        kv::Field {
            name,
            value,
            ..field
        }
    }

    fn field_to_wire(&self, field: &FieldVersion) -> kv::Field {
        kv::Field {
            name: field.name.clone(),
            value: field.value.clone(),
            count: field.is_counter,
            zone: self.zone_name(field.dot.zone()),
            written_at_ms: field.written_at.wall_ms(),
        }
    }
}
