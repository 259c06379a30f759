//! Finds the TTLs and Redis types that a proposal would store as mere text.

use serde_json::Value;

use super::ambiguous_format::Ambiguity;
use super::exporter_dialect::{FieldRole, REDIS_STRING_TYPES, common_role, redis_type};
use super::field_content::FieldContent;
use super::field_mapping::Rules;

pub(super) const COLLECTION_AS_TEXT: &str = "a hash, set or list would be stored as text; import from redis://HOST:PORT/DB to keep its type";

/// Checks a row that would be stored whole.
pub(super) fn check_row(
    fields: &[(&str, FieldContent<'_>)],
    rules: &Rules,
) -> Result<(), Ambiguity> {
    let is_dump = has_value_field(fields.iter().map(|field| field.0));
    for (name, content) in fields.iter().filter(|(name, _)| !rules.ignores(name)) {
        if is_dump && is_collection_type(name, content) {
            return Err(Ambiguity::loss(COLLECTION_AS_TEXT));
        }
        if rules.ttl_unit.is_none() && is_expiry(name, content) {
            return Err(Ambiguity::loss(format!(
                "field {name} would be stored as data, and the key would never expire; use those options if that is right, or add \
                 --ttl-unit s, ms or moment to let the field set the TTL"
            )));
        }
        if is_dump && is_unknown_ttl(name, content) {
            return Err(Ambiguity::loss(format!(
                "field {name} would be stored as data, and the key would never expire; to keep TTLs, rename the field to ttl"
            )));
        }
    }
    Ok(())
}

/// Checks a value that would be stored as JSON text, and may itself consist of the records of a dump.
pub(super) fn check_json(json: &str) -> Result<(), Ambiguity> {
    serde_json::from_str(json).map_or(Ok(()), |value| check_value(&value))
}

fn check_value(value: &Value) -> Result<(), Ambiguity> {
    let Some(object) = value.as_object() else {
        return value
            .as_array()
            .into_iter()
            .flatten()
            .try_for_each(check_value);
    };
    if !has_value_field(object.keys().map(String::as_str)) {
        return object.values().try_for_each(check_value);
    }

    for (name, value) in object {
        let text = value.to_string();
        let content = FieldContent::from(text.trim_matches('"'));
        if is_collection_type(name, &content) {
            return Err(Ambiguity::loss(COLLECTION_AS_TEXT));
        }
        if is_expiry(name, &content) || is_unknown_ttl(name, &content) {
            return Err(Ambiguity::loss(format!(
                "field {name} would be stored as data, and the key would never expire; to keep TTLs, convert the file to objects with \
                 the fields key, value and ttl or expires_at"
            )));
        }
    }
    Ok(())
}

fn has_value_field<'a>(mut names: impl Iterator<Item = &'a str>) -> bool {
    names.any(|name| matches!(common_role(name), Some(FieldRole::Key | FieldRole::Value)))
}

fn is_collection_type(name: &str, content: &FieldContent<'_>) -> bool {
    let kind = content.scalar_text().and_then(|text| redis_type(&text));
    name.to_lowercase().ends_with("type")
        && kind.is_some_and(|kind| !REDIS_STRING_TYPES.contains(&kind))
}

fn is_expiry(name: &str, content: &FieldContent<'_>) -> bool {
    common_role(name).is_some_and(FieldRole::is_expiry)
        && !content.is_falsy()
        && content.scalar_text().as_deref() != Some("-1")
}

/// Returns whether a field that an import cannot interpret seems to be a TTL, such as `expiration_ttl`.
fn is_unknown_ttl(name: &str, content: &FieldContent<'_>) -> bool {
    let lower = name.to_lowercase();
    let is_positive = |text: &str| text.parse::<u64>().is_ok_and(|number| number > 0);
    common_role(name).is_none()
        && (lower.ends_with("ttl") || lower.starts_with("ttl") || lower.starts_with("expir"))
        && content.scalar_text().is_some_and(|text| is_positive(&text))
}
