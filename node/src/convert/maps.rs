//! Wire conversions for maps: field changes in writes, and fields in responses.

use meridian_causal::{Content, Field, FieldChange, Map, MapChange};
use meridian_core::api::fields::check_fields;
use meridian_proto::kv::v1 as kv;

use super::failure::Failure;
use super::scope::Scope;

/// Validates the field changes of a write and converts them to the write's content.
pub(super) fn content_of(fields: Vec<kv::FieldChange>, renews: bool) -> Result<Content, Failure> {
    let fields = fields
        .into_iter()
        .map(|one| Ok((one.name, change_of(one.change)?)));
    let fields = fields.collect::<Result<_, Failure>>()?;
    let content = Content::Fields(Box::new(MapChange { fields, renews }));
    check_fields(&content).map_err(Failure::from_core)?;
    Ok(content)
}

fn change_of(change: Option<kv::field_change::Change>) -> Result<FieldChange, Failure> {
    use kv::field_change::Change as Wire;
    match change {
        Some(Wire::Put(value)) => Ok(FieldChange::Put(value)),
        Some(Wire::PutIfAbsent(value)) => Ok(FieldChange::PutIfAbsent(value)),
        Some(Wire::Delete(true)) => Ok(FieldChange::Delete),
        Some(Wire::Add(by)) => Ok(FieldChange::Add(by)),
        Some(Wire::Delete(false)) | None => Err(Failure::missing("map field change")),
    }
}

impl Scope<'_> {
    /// Converts the fields of `content`, or returns `None` if it is not a map.
    pub(super) fn map(&self, content: &Content) -> Option<kv::Map> {
        let all = |fields: &[Field]| fields.iter().map(|field| self.field(field)).collect();
        content.map().map(|map: &Map| kv::Map {
            fields: all(map.fields()),
            lost: all(map.lost()),
        })
    }

    fn field(&self, field: &Field) -> kv::Field {
        kv::Field {
            name: field.name.clone(),
            value: field.value.clone(),
            count: field.is_count,
            zone: self.zone_name(field.dot.zone()),
            written_at_ms: field.written_at.wall_ms(),
        }
    }
}
