//! Computes the terms of versions, and the range of terms that a query selects.
//!
//! ```text
//! term  01, the escaped value of each field
//!       00                                   the version cannot be indexed
//! ```

use bytes::Bytes;
use meridian_causal::{Content, Map, Sibling};
use meridian_storage::prefix_end;

use super::decimal;
use super::json::{self, Scalar};
use crate::catalog::indexes::{FieldType, IndexDefinition, IndexField};
use crate::error::Error;
use crate::limits::{INDEX_TERMS_MAX, INDEX_VALUE_BYTES_MAX};
use crate::store::keys::escaped;

/// The first byte of a term.
pub(super) const INVALID: u8 = 0;
pub(super) const VALID: u8 = 1;

/// Returns the sorted, distinct terms of `siblings`. A map must have the indexed fields.
pub fn of_siblings<'s>(
    definition: &IndexDefinition,
    siblings: impl IntoIterator<Item = &'s Sibling>,
) -> Vec<Vec<u8>> {
    let mut terms = Vec::new();
    for sibling in siblings {
        terms.extend(of_content(definition.fields(), &sibling.content));
    }
    terms.sort_unstable();
    terms.dedup();
    terms
}

pub(super) fn of_content(fields: &[IndexField], content: &Content) -> Vec<Vec<u8>> {
    let values = match (content.map(), content.value()) {
        (Some(map), _) => Some(fields.iter().map(|field| map_values(map, field)).collect()),
        (None, Some(value)) => json::find(value, fields),
        (None, None) => return Vec::new(),
    };

    // A missing field takes precedence over an invalid one, so that an expiry can only remove terms.
    if values.iter().flatten().any(Vec::is_empty) {
        return Vec::new();
    }
    let terms = values.and_then(|values| combine(fields, &values));
    terms.unwrap_or_else(|| vec![vec![INVALID]])
}

fn map_values<'m>(map: &'m Map, field: &IndexField) -> Vec<Scalar<'m>> {
    let mut fields = map.fields().iter();
    let found = fields.find(|version| version.name == field.path.as_bytes());
    Vec::from_iter(found.map(|version| Some(version.value.as_ref().into())))
}

/// Returns a term for each combination of the fields' values. Returns `None` if a value is invalid, or if there are too
/// many combinations.
fn combine(fields: &[IndexField], values: &[Vec<Scalar<'_>>]) -> Option<Vec<Vec<u8>>> {
    let mut terms = vec![vec![VALID]];
    for (field, values) in fields.iter().zip(values) {
        if terms.len() * values.len() > INDEX_TERMS_MAX {
            return None;
        }

        let mut longer = Vec::with_capacity(terms.len() * values.len());
        for value in values {
            for term in &terms {
                longer.push(with_value(term, field.kind, value.as_deref()?)?);
            }
        }
        terms = longer;
    }
    Some(terms)
}

/// Returns `term` followed by `value`, or `None` if the value is invalid.
fn with_value(term: &[u8], kind: FieldType, value: &[u8]) -> Option<Vec<u8>> {
    if value.len() > INDEX_VALUE_BYTES_MAX {
        return None;
    }

    let mut longer = Vec::with_capacity(term.len() + value.len() + size_of::<u64>());
    longer.extend_from_slice(term);
    match kind {
        FieldType::Text => escaped::append(&mut longer, value),
        FieldType::Number => escaped::append(&mut longer, &decimal::encode(value)?),
    }
    Some(longer)
}

/// Returns the range of the term of all versions that cannot be indexed.
pub const fn invalid_range() -> (Bytes, Bytes) {
    (Bytes::from_static(&[INVALID]), Bytes::from_static(&[VALID]))
}

/// Returns the range of the terms whose leading fields have the values `equal`, and whose next field is at least `from`
/// and less than `to`.
pub fn range(
    definition: &IndexDefinition,
    equal: &[Bytes],
    (from, to): (Option<&[u8]>, Option<&[u8]>),
) -> Result<(Bytes, Bytes), Error> {
    let mut fields = definition.fields().iter();
    let extend = |term: &[u8], field: Option<&IndexField>, value: &[u8]| {
        let field = field.ok_or_else(|| too_many_values(definition))?;
        with_value(term, field.kind, value).ok_or_else(|| invalid_value(field, value))
    };

    let mut shared = vec![VALID];
    for value in equal {
        shared = extend(&shared, fields.next(), value)?;
    }

    let bounded = fields.next();
    let first = from.map_or_else(
        || Ok(shared.clone()),
        |value| extend(&shared, bounded, value),
    )?;
    let end = to.map_or_else(
        || Ok(prefix_end(&shared)),
        |value| extend(&shared, bounded, value),
    )?;
    Ok((first.into(), end.into()))
}

fn too_many_values(definition: &IndexDefinition) -> Error {
    let fields: Vec<String> = definition
        .fields()
        .iter()
        .map(ToString::to_string)
        .collect();
    let message = format!(
        "the query has more values than the index has fields ({}); a bound applies to the first field without a value",
        fields.join(", ")
    );
    Error::InvalidArgument { message }
}

fn invalid_value(field: &IndexField, value: &[u8]) -> Error {
    if value.len() > INDEX_VALUE_BYTES_MAX {
        return Error::too_large(
            "the size of the query's value in bytes",
            value.len(),
            INDEX_VALUE_BYTES_MAX,
        );
    }
    let (path, value) = (&field.path, String::from_utf8_lossy(value));
    let message = format!("the field {path} is a number, but the query has {value:?} for it");
    Error::InvalidArgument { message }
}
