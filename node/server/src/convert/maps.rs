//! Wire conversions for maps: field changes in writes, and fields in responses.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Content, FieldChange, FieldVersion, Map, MapChange};
use meridian_core::Error;
use meridian_core::api::field_selection::FieldSelection;
use meridian_core::api::map_validation::check_fields;
use meridian_core::error::EffectStatus;
use meridian_core::limits::{FIELD_READ_FIELDS_MAX, FIELD_SIZE_BYTES_MAX};
use meridian_proto::kv::v1 as kv;

use super::request_scope::RequestScope;
use crate::api_error::ApiError;

/// Validates the field changes of a write and converts them to the write's content.
pub(super) fn content_from_wire(
    fields: Vec<kv::FieldChange>,
    renews: bool,
) -> Result<Content, ApiError> {
    let fields = fields
        .into_iter()
        .map(|field| Ok((field.name, change_from_wire(field.change)?)));
    let fields = fields.collect::<Result<_, ApiError>>()?;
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

fn change_from_wire(change: Option<kv::field_change::Change>) -> Result<FieldChange, ApiError> {
    use kv::field_change::Change as Wire;
    match change {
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
