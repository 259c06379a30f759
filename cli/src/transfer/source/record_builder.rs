//! Builds a record to import (key, value and expiry time) from the fields of a table row or JSON
//! object, independently of the file format.
//!
//! Invariant: a field that cannot be interpreted is never ignored silently. It causes an error that
//! names the command-line option for ignoring it.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use meridian_client::collections::CollectionType;

use super::ambiguous_format::Ambiguity;
use super::exporter_dialect::{ExporterDialect, FieldRole, REDIS_STRING_TYPES, redis_type};
use super::field_content::{FieldContent, minify_json};
use super::field_mapping::Rules;
use super::{collection_members, expiry, lost_metadata, map_fields};
use crate::args::{Base64Fields, Nulls, TtlUnit};
use crate::transfer::records::{Record, RecordMembers};

/// Collects the fields of one record and converts them into a `Record`.
pub(super) struct RecordBuilder<'a> {
    rules: &'a Rules,
    dialect: ExporterDialect,
    key: Option<(FieldContent<'a>, bool)>,
    value: Option<(FieldContent<'a>, bool)>,
    redis_type: Option<Cow<'a, str>>,
    is_base64: bool,
    sibling: (u32, u32),
    part: u32,
    index: u32,
    expiry: Option<(FieldRole, String, FieldContent<'a>)>,
    deletion_marker: Option<String>,
}

impl<'a> RecordBuilder<'a> {
    pub(super) const fn new(rules: &'a Rules, dialect: ExporterDialect) -> Self {
        Self {
            rules,
            dialect,
            key: None,
            value: None,
            redis_type: None,
            is_base64: false,
            sibling: (1, 1),
            part: 0,
            index: 0,
            expiry: None,
            deletion_marker: None,
        }
    }

    pub(super) const fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(super) const fn has_value(&self) -> bool {
        self.value.is_some() || self.dialect.omits_empty() || self.deletion_marker.is_some()
    }

    /// Adds the field `name` to the record. `role` says whether its content is the key, the value,
    /// the expiry time or other metadata.
    pub(super) fn add(
        &mut self,
        role: FieldRole,
        name: &str,
        content: FieldContent<'a>,
    ) -> Result<(), Ambiguity> {
        match role {
            FieldRole::Key => set_once(&mut self.key, name, (content, false)),
            FieldRole::KeyBase64 => set_once(&mut self.key, name, (content, true)),
            FieldRole::Value => set_once(&mut self.value, name, (content, false)),
            FieldRole::ValueBase64 => set_once(&mut self.value, name, (content, true)),
            FieldRole::IsBase64 => {
                self.is_base64 = !content.is_falsy();
                Ok(())
            }
            FieldRole::ExpiresAt | FieldRole::ExpiresAtMs | FieldRole::Ttl | FieldRole::TtlMs => {
self.add_expiry(role, name, content)
            }
            FieldRole::Siblings if matches!(content, FieldContent::Nested(_)) => Err(
                "the record is output of `kv get` or `kv scan`, which cannot be imported; create the file with `kv export`"
                    .into(),
            ),
            FieldRole::Part => parse_number(name, &content).map(|number| self.part = number),
            FieldRole::Index => parse_number(name, &content).map(|number| self.index = number),
            FieldRole::Sibling => parse_number(name, &content).map(|number| self.sibling.0 = number),
            FieldRole::Siblings => parse_number(name, &content).map(|number| self.sibling.1 = number),
            FieldRole::Deleted => {
                if !content.is_falsy() {
                    self.deletion_marker = Some(name.to_owned());
                }
                Ok(())
            }
            FieldRole::Type => {
                self.redis_type = Some(parse_redis_type(name, &content)?.into());
                Ok(())
            }
            FieldRole::Zero if content.is_falsy() => Ok(()),
            FieldRole::Zero => Err(Ambiguity::new(format!(
                "field {name} contains etcd or Consul metadata that Meridian cannot import (only the value 0 is accepted); use \
                 --ignore {name} to import the records without this field"
            ))),
            FieldRole::Nothing => Ok(()),
        }
    }

    fn add_expiry(
        &mut self,
        role: FieldRole,
        name: &str,
        content: FieldContent<'a>,
    ) -> Result<(), Ambiguity> {
        let text = content.scalar_text().unwrap_or_default();
        if content.is_null() || text == "-1" {
            return Ok(());
        }
        if text == "0" && self.rules.is_proposed("--ttl-unit") {
            return Err(Ambiguity::loss(format!(
                "field {name} is 0, so the key would expire at once; write -1 for no expiry"
            )));
        }

        // Some dumps of Redis have both forms. The absolute time does not depend on the age of the file.
        let has_other_form = self
            .expiry
            .as_ref()
            .is_some_and(|(earlier, ..)| earlier.is_ttl() != role.is_ttl());
        if self.dialect == ExporterDialect::Redis && has_other_form {
            if role.is_ttl() {
                return Ok(());
            }
            self.expiry = None;
        }
        set_once(&mut self.expiry, name, (role, name.to_owned(), content))
    }

    /// Fails if a proposed `--json-values` would turn a collection or its metadata into text.
    fn check_proposed_json(&self) -> Result<(), Ambiguity> {
        let Some((FieldContent::Nested(json), _)) = self
            .value
            .as_ref()
            .filter(|_| self.rules.is_proposed("--json-values"))
        else {
            return Ok(());
        };
        if matches!(
            self.dialect,
            ExporterDialect::Map | ExporterDialect::Collection(_)
        ) || self
            .redis_type
            .as_deref()
            .is_some_and(|kind| !REDIS_STRING_TYPES.contains(&kind))
        {
            return Err(Ambiguity::loss(lost_metadata::COLLECTION_AS_TEXT));
        }
        lost_metadata::check_json(json)
    }

    /// Builds the record. Returns `None` if the import options skip it, because it is marked as
    /// deleted or has a null value.
    pub(super) fn build(self) -> Result<Option<Record>, Ambiguity> {
        if let Some(name) = &self.deletion_marker {
            if self.rules.skips_marked(name) {
                return Ok(None);
            }
            let message = format!(
                "field {name} marks the record as deleted; use --drop-marked {name} to skip such records"
            );
            return Err(Ambiguity::new(message).or(&["--drop-marked", name]));
        }
        if self.rules.nulls == Some(Nulls::Skip)
            && matches!(self.value, Some((FieldContent::Null, _)))
        {
            return Ok(None);
        }
        self.check_proposed_json()?;

        let (key_is_base64, value_is_base64) = self.base64_flags();
        let value_is_base64 = value_is_base64 || self.is_base64;
        let expires_at_ms = self.expires_at_ms()?;
        let key = match &self.key {
            Some((key, is_base64)) => self.decode_bytes("key", key, *is_base64 || key_is_base64)?,
            None => return Err("the record has no key".into()),
        };
        let fields = match &self.value {
            Some((FieldContent::Nested(json), is_base64)) if self.is_map() => Some(
                map_fields::parse_fields(json, *is_base64 || value_is_base64)?,
            ),
            Some(_) | None => None,
        };
        let members = self.members()?;
        let is_collection = fields.is_some() || members.is_some();
        if (self.part > 0 || self.index > 0) && !is_collection {
            return Err(
                "the record is a part of a large collection, which cannot be imported as a plain value".into(),
            );
        }
        let value = match &self.value {
            Some((FieldContent::Nested(json), _)) if is_collection => minify_json(json).into(),
            Some((value, is_base64)) => self.decode_value(value, *is_base64 || value_is_base64)?,
            None => Bytes::new(),
        };
        Ok(Some(Record {
            expires_at_ms,
            fields,
            members,
            sibling: self.sibling,
            part: self.part,
            ..Record::new(key, value)?
        }))
    }

    /// Returns the members, if the record is a set, a sorted set or a list from `kv export` or from a dump of Redis.
    fn members(&self) -> Result<Option<RecordMembers>, Ambiguity> {
        let collection = match (self.dialect, self.redis_type.as_deref()) {
            (ExporterDialect::Collection(collection), _) => collection,
            (_, Some("set")) => CollectionType::Set,
            (_, Some("zset" | "sortedset")) => CollectionType::SortedSet,
            (_, Some("list")) => CollectionType::List,
            _ => return Ok(None),
        };
        let Some((FieldContent::Nested(json), _)) =
            self.value.as_ref().filter(|_| !self.rules.json_values)
        else {
            return Ok(None);
        };
        if self.is_base64 || self.base64_flags().1 {
            return Err("--base64 cannot decode the members of a set, a sorted set or a list; import from redis://HOST:PORT/DB".into());
        }
        let members = collection_members::parse_members(json, collection)?;
        Ok(Some(RecordMembers {
            collection,
            members,
            index: self.index,
        }))
    }

    /// Returns whether the value is imported as a map with separate fields. This is the case if the
    /// record is a map from `kv export` or a Redis hash, and `--json-values` was not given.
    fn is_map(&self) -> bool {
        let is_declared =
            self.dialect == ExporterDialect::Map || self.redis_type.as_deref() == Some("hash");
        is_declared && !self.rules.json_values
    }

    /// Returns two flags: whether the key is base64-encoded, and whether the value is.
    fn base64_flags(&self) -> (bool, bool) {
        match self.rules.base64.unwrap_or(self.dialect.base64_fields()) {
            Base64Fields::None => (false, false),
            Base64Fields::Key => (true, false),
            Base64Fields::Value => (false, true),
            Base64Fields::Both => (true, true),
        }
    }

    fn expires_at_ms(&self) -> Result<Option<u64>, Ambiguity> {
        let Some((role, name, content)) = &self.expiry else {
            return Ok(None);
        };
        let redis_unit = self.redis_type.is_some().then_some(TtlUnit::S);
        if *role == FieldRole::ExpiresAtMs {
            expiry::parse_unix_ms(name, content)
        } else if *role == FieldRole::ExpiresAt || self.rules.ttl_unit == Some(TtlUnit::Moment) {
            expiry::parse_timestamp(name, content, self.rules.time_zone_ms)
        } else if *role == FieldRole::TtlMs {
            expiry::parse_ttl(name, content, Some(TtlUnit::Ms))
        } else {
            expiry::parse_ttl(name, content, self.rules.ttl_unit.or(redis_unit))
        }
    }

    fn decode_value(&self, value: &FieldContent<'_>, is_base64: bool) -> Result<Bytes, Ambiguity> {
        let (as_json, nulls) = (self.rules.json_values, self.rules.nulls);
        if let Some(kind) = &self.redis_type
            && !REDIS_STRING_TYPES.contains(&kind.as_ref())
            && !as_json
        {
            let message = format!(
                "the value has the Redis type {kind}, which cannot be imported from this file; import from redis://HOST:PORT/DB, or \
                 use --max-failures N to report such keys and import the others"
            );
            return Err(message.into());
        }
        match value {
            FieldContent::Null if self.dialect.omits_empty() || nulls == Some(Nulls::Empty) => {
                Ok(Bytes::new())
            }
            FieldContent::Null if as_json || nulls == Some(Nulls::Text) => {
                Ok(Bytes::from_static(b"null"))
            }
            FieldContent::Nested(json)
                if as_json || matches!(self.redis_type.as_deref(), Some("json" | "ReJSON-RL")) =>
            {
                Ok(minify_json(json).into())
            }
            FieldContent::Text(_)
            | FieldContent::Literal(_)
            | FieldContent::Null
            | FieldContent::Nested(_) => self.decode_bytes("value", value, is_base64),
        }
    }

    fn decode_bytes(
        &self,
        name: &str,
        content: &FieldContent<'_>,
        is_base64: bool,
    ) -> Result<Bytes, Ambiguity> {
        let text = match content {
            FieldContent::Text(text) => text.as_ref(),
            FieldContent::Literal(text) => text.as_bytes(),
            FieldContent::Null if name == "value" => {
                let message = "the value is null (or MySQL's NULL); use --nulls skip to skip such records, --nulls empty to store an empty value, or \
                    --nulls text to store the null as literal text";
                return Err(Ambiguity::new(message).or_each("--nulls", &["skip", "empty", "text"]));
            }
            FieldContent::Null => return Err(not_a_string_error(name, "null")),
            FieldContent::Nested(json) if json.starts_with('[') => {
                return Err(not_a_string_error(name, "an array"));
            }
            FieldContent::Nested(_) => return Err(not_a_string_error(name, "an object")),
        };
        if !is_base64 {
            return Ok(Bytes::copy_from_slice(text));
        }
        let decoded = BASE64.decode(text);
        let decoded = decoded.map_err(|error| {
            let message = format!(
                "the {name} is not valid base64 ({error}); use --base64 none if it is plain text"
            );
            Ambiguity::new(message).or(&["--base64", "none"])
        })?;
        // Consul exports have few distinguishing fields, so the detection may be wrong. A short
        // plain word can happen to be valid base64, but it then decodes to invalid UTF-8.
        let is_certain = self.rules.base64.is_some() || self.dialect != ExporterDialect::Consul;
        if !is_certain && std::str::from_utf8(&decoded).is_err() {
            let message = format!(
                "cannot determine whether the {name} is base64 or plain text; use `--base64 value` to decode it, or `--base64 \
                 none` to store it unchanged"
            );
            return Err(Ambiguity::new(message).or_each("--base64", &["none", "value"]));
        }
        Ok(decoded.into())
    }
}

fn not_a_string_error(name: &str, description: &str) -> Ambiguity {
    if name == "key" {
        return format!("the key is {description}, but must be a string or a number").into();
    }
    let message = format!(
        "the {name} is {description}, not a string; use --json-values to store such values as JSON text"
    );
    Ambiguity::new(message).or(&["--json-values"])
}

/// Returns an error for a field that cannot be interpreted, which mentions `--ignore`.
fn ignorable_error(name: &str, message: &str) -> Ambiguity {
    Ambiguity::new(format!(
        "{message}; use --ignore {name} to ignore this field"
    ))
}

fn set_once<T>(slot: &mut Option<T>, name: &str, content: T) -> Result<(), Ambiguity> {
    if slot.is_some() {
        let message = format!(
            "field {name} conflicts with an earlier field: a record can have only one key, one value and one expiry time"
        );
        return Err(ignorable_error(name, &message));
    }
    *slot = Some(content);
    Ok(())
}

fn parse_number(name: &str, content: &FieldContent<'_>) -> Result<u32, Ambiguity> {
    let number = content.scalar_text().and_then(|text| text.parse().ok());
    number.ok_or_else(|| ignorable_error(name, &format!("field {name} is not a whole number")))
}

/// Parses the name of a Redis data type.
fn parse_redis_type(name: &str, content: &FieldContent<'_>) -> Result<String, Ambiguity> {
    let kind = content.scalar_text().unwrap_or_default();
    if let Some(known) = redis_type(&kind) {
        return Ok(known.to_owned());
    }
    Err(ignorable_error(
        name,
        &format!("field {name} has the value {kind:?}, which is not a known Redis data type"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_fields_with_the_same_role_are_rejected() {
        let rules = Rules::default();
        let mut builder = RecordBuilder::new(&rules, ExporterDialect::Plain);
        builder.add(FieldRole::Key, "key", "a".into()).unwrap();
        let duplicate = builder.add(FieldRole::KeyBase64, "key_base64", "YQ==".into());
        assert!(duplicate.unwrap_err().message.contains("key_base64"));
    }
}
