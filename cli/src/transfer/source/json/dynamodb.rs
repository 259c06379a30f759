//! Converts the items of a DynamoDB export or scan, in which every value is wrapped in its type, into plain JSON.

use serde_json::Value;
use serde_json::value::RawValue;

use super::object::JsonObject;

/// Returns the item as a plain JSON object, or `None` if `object` is not a DynamoDB item.
pub(super) fn plain_item(object: &JsonObject<'_>) -> Option<String> {
    match object.0.as_slice() {
        [(name, item)] if name == "Item" => plain_map(&JsonObject::parse(item.get()).ok()?),
        // Every record of every JSON file gets here, and a parse error is expensive.
        [(_, first), ..] if first.get().starts_with('{') => plain_map(object),
        _ => None,
    }
}

fn plain_map(object: &JsonObject<'_>) -> Option<String> {
    let member = |(name, value): &(String, &RawValue)| {
        Some(format!(
            "{}:{}",
            Value::from(name.as_str()),
            plain_value(value)?
        ))
    };
    Some(format!(
        "{{{}}}",
        object
            .0
            .iter()
            .map(member)
            .collect::<Option<Vec<_>>>()?
            .join(",")
    ))
}

/// A set becomes an array, and binary data stays in base64.
fn plain_value(attribute: &RawValue) -> Option<String> {
    let attribute = JsonObject::parse(attribute.get()).ok()?;
    let [(kind, value)] = attribute.0.as_slice() else {
        return None;
    };
    match (kind.as_str(), value.get().as_bytes().first()?) {
        ("S" | "B", b'"') | ("BOOL", b't' | b'f') | ("SS" | "BS", b'[') => {
            Some(value.get().to_owned())
        }
        ("NULL", b't') => Some("null".to_owned()),
        ("N", _) => plain_number(value),
        ("NS", _) => plain_array(value, plain_number),
        ("L", _) => plain_array(value, plain_value),
        ("M", _) => plain_map(&JsonObject::parse(value.get()).ok()?),
        _ => None,
    }
}

/// Keeps all digits, of which DynamoDB has up to 38.
fn plain_number(quoted: &RawValue) -> Option<String> {
    let digits: String = serde_json::from_str(quoted.get()).ok()?;
    serde_json::from_str::<serde_json::Number>(&digits)
        .is_ok()
        .then_some(digits)
}

fn plain_array(array: &RawValue, convert: fn(&RawValue) -> Option<String>) -> Option<String> {
    let items: Vec<&RawValue> = serde_json::from_str(array.get()).ok()?;
    Some(format!(
        "[{}]",
        items
            .into_iter()
            .map(convert)
            .collect::<Option<Vec<_>>>()?
            .join(",")
    ))
}
