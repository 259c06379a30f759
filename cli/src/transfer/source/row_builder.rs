//! Builds the record for `--row`, which stores all fields of a table row or JSON object under a key made of some of them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;

use super::ambiguous_format::Ambiguity;
use super::exporter_dialect::{ExporterDialect, FieldRole, common_role};
use super::field_content::{FieldContent, minify_json};
use super::field_mapping::Rules;
use super::lost_metadata;
use super::record_builder::RecordBuilder;
use crate::args::{Nulls, RowEncoding};
use crate::transfer::records::Record;

type RowField<'a> = (&'a str, FieldContent<'a>);

/// The wrappers with which MongoDB's Extended JSON marks the type of an id.
const ID_WRAPPERS: [&str; 4] = ["$oid", "$uuid", "$numberLong", "$numberInt"];

/// Returns the record of a row, or `None` if `--drop-marked` skips it.
pub(super) fn build_row(
    mut fields: Vec<RowField<'_>>,
    encoding: RowEncoding,
    rules: &Rules,
) -> Result<Option<Record>, Ambiguity> {
    let mut names = BTreeSet::new();
    if let Some((name, _)) = fields.iter().find(|(name, _)| !names.insert(*name)) {
        return Err(
            format!("the row has several fields named {name:?}; rename all but one").into(),
        );
    }
    if rules.is_proposed("--row") {
        lost_metadata::check_row(&fields, rules)?;
    }

    // Key and metadata go through the builder of ordinary records, so that they mean the same in both.
    let mut builder = RecordBuilder::new(rules, ExporterDialect::Plain);
    builder.add(
        FieldRole::Key,
        "key",
        FieldContent::Text(row_key(&fields, rules)?.into()),
    )?;
    for (name, content) in &fields {
        if rules.drops_marked(name) {
            builder.add(FieldRole::Deleted, name, content.clone())?;
        } else if let Some(role) =
            common_role(name).filter(|role| role.is_expiry() && rules.ttl_unit.is_some())
        {
            builder.add(role, name, content.clone())?;
        }
    }
    let Some(mut record) = builder.build()? else {
        return Ok(None);
    };
    fields.retain(|(name, content)| {
        !rules.ignores(name) && (*content != FieldContent::Null || rules.nulls != Some(Nulls::Skip))
    });
    for (_, content) in fields
        .iter_mut()
        .filter(|(_, content)| *content == FieldContent::Null)
    {
        match rules.nulls {
            Some(Nulls::Empty) => *content = "".into(),
            Some(Nulls::Text) => *content = "null".into(),
            Some(Nulls::Skip) | None => {}
        }
    }
    match encoding {
        RowEncoding::Json => record.value = to_json(&fields)?.into(),
        RowEncoding::Map => set_map(&mut record, &fields)?,
    }
    Ok(Some(record))
}

fn row_key(fields: &[RowField<'_>], rules: &Rules) -> Result<Vec<u8>, Ambiguity> {
    let selection = rules.key.as_deref().unwrap_or_default();
    let separator = rules.key_separator.as_deref().unwrap_or(":").as_bytes();
    let names: Vec<_> = if find(fields, selection).is_some() {
        vec![selection]
    } else {
        selection.split(',').collect()
    };
    let mut parts = Vec::new();
    for (number, name) in (1..).zip(&names) {
        let part = key_part(fields, name)?;
        if number < names.len()
            && part
                .windows(separator.len())
                .any(|window| window == separator)
        {
            let message = format!(
                "field {name} contains the key separator, so two rows could get the same key; choose another with --key-separator"
            );
            return Err(Ambiguity::new(message).or_each("--key-separator", &["/", "|"]));
        }
        parts.push(part);
    }
    Ok(parts.join(separator))
}

/// Finds a field by its exact name, by its name in another case, or by its 1-based number.
fn find<'f, 'a>(fields: &'f [RowField<'a>], name: &str) -> Option<&'f FieldContent<'a>> {
    let exact = fields.iter().find(|field| field.0 == name);
    let named = exact.or_else(|| {
        fields
            .iter()
            .find(|field| field.0.eq_ignore_ascii_case(name.trim()))
    });
    Some(
        &named
            .or_else(|| fields.get(name.parse::<usize>().ok()?.checked_sub(1)?))?
            .1,
    )
}

fn key_part(fields: &[RowField<'_>], name: &str) -> Result<Vec<u8>, Ambiguity> {
    let Some(content) = find(fields, name) else {
        let available: Vec<_> = fields.iter().map(|field| field.0).take(12).collect();
        return Err(format!(
            "the row has no field {name:?} (available fields: {})",
            available.join(", ")
        )
        .into());
    };
    let text = match content {
        FieldContent::Text(text) => Some(text.to_vec()),
        FieldContent::Literal(text) => Some(text.as_bytes().to_vec()),
        FieldContent::Nested(json) => unwrap_id(json).map(String::into_bytes),
        FieldContent::Null => None,
    };
    let text = text.filter(|text| !text.is_empty());
    text.ok_or_else(|| {
        format!(
            "field {name} is part of the key, so it must be a number or a string that is not empty"
        )
        .into()
    })
}

fn unwrap_id(json: &str) -> Option<String> {
    let (wrapper, id) = serde_json::from_str::<BTreeMap<String, String>>(json)
        .ok()
        .filter(|object| object.len() == 1)?
        .pop_first()?;
    ID_WRAPPERS.contains(&wrapper.as_str()).then_some(id)
}

/// Returns the row as a JSON object. A cell of a table is always a string, so that `007` stays as it is.
fn to_json(fields: &[RowField<'_>]) -> Result<String, Ambiguity> {
    let member = |(name, content): &RowField<'_>| {
        let value = match content {
            FieldContent::Text(text) => {
                let text = str::from_utf8(text).map_err(|_binary| {
                    format!("field {name} is not UTF-8 text, which JSON needs; use --row map")
                })?;
                Value::from(text).to_string()
            }
            FieldContent::Literal(text) => (*text).to_owned(),
            FieldContent::Null => "null".to_owned(),
            FieldContent::Nested(json) => minify_json(json),
        };
        Ok(format!("{}:{value}", Value::from(*name)))
    };
    let members = fields
        .iter()
        .map(member)
        .collect::<Result<Vec<_>, String>>()?;
    Ok(format!("{{{}}}", members.join(",")))
}

/// Makes `record` a map with the fields that are not null.
fn set_map(record: &mut Record, fields: &[RowField<'_>]) -> Result<(), Ambiguity> {
    let field = |(name, content): &RowField<'_>| {
        let value = match content {
            FieldContent::Text(text) => Bytes::copy_from_slice(text),
            FieldContent::Literal(text) => Bytes::copy_from_slice(text.as_bytes()),
            FieldContent::Nested(json) => minify_json(json).into(),
            FieldContent::Null => return None,
        };
        Some((Bytes::copy_from_slice(name.as_bytes()), value))
    };
    let map: BTreeMap<Bytes, Bytes> = fields.iter().filter_map(field).collect();
    if map.is_empty() {
        return Err("the row has no fields to store, and a map needs at least one".into());
    }
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    record.value = map
        .iter()
        .map(|(name, value)| (text(name), text(value)))
        .collect::<Value>()
        .to_string()
        .into();
    record.fields = Some(map);
    Ok(())
}
