//! Wire conversions for maps: field changes in writes, and fields in responses.

use meridian_causal::{Content, FieldChange, FieldVersion, Map, MapChange};
use meridian_core::api::map_validation::check_fields;
use meridian_proto::kv::v1 as kv;

use super::api_error::ApiError;
use super::request_scope::RequestScope;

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
        content.map().map(|map: &Map| kv::Map {
            fields: convert(map.fields()),
            lost: convert(map.losers()),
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
