//! Builds a record from its fields, independently of the file format.
//!
//! Invariant: a field that cannot be interpreted is never ignored silently. It causes an error that
//! names the option for ignoring it.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

use super::content::{Content, compact};
use super::dialect::{Dialect, OTHERS, Role, TEXTS};
use super::doubt::Doubt;
use super::rules::Rules;
use super::{expiry, map};
use crate::args::{InBase64, Nulls, TtlUnit};
use crate::transfer::records::Record;

/// Collects the fields of one record and converts them into a `Record`.
pub(super) struct Fields<'a> {
    rules: &'a Rules,
    dialect: Dialect,
    key: Option<(Content<'a>, bool)>,
    value: Option<(Content<'a>, bool)>,
    kind: Option<Cow<'a, str>>,
    is_base64: bool,
    sibling: (u32, u32),
    expiry: Option<(Role, String, Content<'a>)>,
    is_deleted: Option<String>,
}

impl<'a> Fields<'a> {
    pub(super) const fn new(rules: &'a Rules, dialect: Dialect) -> Self {
        Self {
            rules,
            dialect,
            key: None,
            value: None,
            kind: None,
            is_base64: false,
            sibling: (1, 1),
            expiry: None,
            is_deleted: None,
        }
    }

    pub(super) const fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(super) const fn has_value(&self) -> bool {
        self.value.is_some() || self.dialect.omits_empty() || self.is_deleted.is_some()
    }

    /// Adds the field `name`, interpreting its content according to `role`.
    pub(super) fn add(
        &mut self,
        role: Role,
        name: &str,
        content: Content<'a>,
    ) -> Result<(), Doubt> {
        match role {
            Role::Key => once(&mut self.key, name, (content, false)),
            Role::KeyBase64 => once(&mut self.key, name, (content, true)),
            Role::Value => once(&mut self.value, name, (content, false)),
            Role::ValueBase64 => once(&mut self.value, name, (content, true)),
            Role::IsBase64 => {
                self.is_base64 = !content.is_no();
                Ok(())
            }
            Role::ExpiresAt | Role::ExpiresAtMs | Role::Ttl | Role::TtlMs => {
                if content.is_null() {
                    return Ok(());
                }
                once(&mut self.expiry, name, (role, name.to_owned(), content))
            }
            Role::Siblings if matches!(content, Content::Nested(_)) => Err(
                "the record is output of `kv get` or `kv scan`, which cannot be imported; create the file with `kv export`"
                    .into(),
            ),
            Role::Sibling => number(name, &content).map(|number| self.sibling.0 = number),
            Role::Siblings => number(name, &content).map(|number| self.sibling.1 = number),
            Role::Deleted => {
                if !content.is_no() {
                    self.is_deleted = Some(name.to_owned());
                }
                Ok(())
            }
            Role::Type => {
                self.kind = Some(kind(name, &content)?.into());
                Ok(())
            }
            Role::Zero if content.is_no() => Ok(()),
            Role::Zero => Err(Doubt::new(format!(
                "field {name} contains etcd or Consul metadata that Meridian cannot import (only the value 0 is accepted); use \
                 --ignore {name} to import the records without this field"
            )).or(&["--ignore", name])),
            Role::Nothing => Ok(()),
        }
    }

    /// Builds the record. Returns `None` if the options exclude it.
    pub(super) fn record(self) -> Result<Option<Record>, Doubt> {
        if let Some(name) = &self.is_deleted {
            if self.rules.drops(name) {
                return Ok(None);
            }
            let why = format!(
                "field {name} marks the record as deleted; use --drop-marked {name} to skip such records"
            );
            return Err(Doubt::new(why).or(&["--drop-marked", name]));
        }
        if self.rules.nulls == Some(Nulls::Skip) && matches!(self.value, Some((Content::Null, _))) {
            return Ok(None);
        }
        let (in_key, in_value) = self.base64();
        let in_value = in_value || self.is_base64;
        let expires_at_ms = self.expires_at_ms()?;
        let key = match &self.key {
            Some((key, is_base64)) => self.bytes("key", key, *is_base64 || in_key)?,
            None => return Err("the record has no key".into()),
        };
        let fields = match &self.value {
            Some((Content::Nested(json), is_base64)) if self.is_map() => {
                Some(map::fields(json, *is_base64 || in_value)?)
            }
            Some(_) | None => None,
        };
        let value = match &self.value {
            Some((Content::Nested(json), _)) if fields.is_some() => compact(json).into(),
            Some((value, is_base64)) => self.value(value, *is_base64 || in_value)?,
            None => Bytes::new(),
        };
        Ok(Some(Record {
            expires_at_ms,
            fields,
            sibling: self.sibling,
            ..Record::new(key, value)?
        }))
    }

    /// Returns whether the value is imported as a map: the record is an exported map or a Redis
    /// hash, and `--json-values` was not given.
    fn is_map(&self) -> bool {
        let is_said = self.dialect == Dialect::Map || self.kind.as_deref() == Some("hash");
        is_said && !self.rules.json_values
    }

    /// Returns whether the key, and whether the value, is in base64.
    fn base64(&self) -> (bool, bool) {
        match self.rules.base64.unwrap_or(self.dialect.base64()) {
            InBase64::None => (false, false),
            InBase64::Key => (true, false),
            InBase64::Value => (false, true),
            InBase64::Both => (true, true),
        }
    }

    fn expires_at_ms(&self) -> Result<Option<u64>, Doubt> {
        let Some((role, name, content)) = &self.expiry else {
            return Ok(None);
        };
        let of_redis = self.kind.is_some().then_some(TtlUnit::S);
        if *role == Role::ExpiresAtMs {
            expiry::moment_ms(name, content)
        } else if *role == Role::ExpiresAt || self.rules.ttl_unit == Some(TtlUnit::Moment) {
            expiry::moment(name, content, self.rules.time_zone_ms)
        } else if *role == Role::TtlMs {
            expiry::left(name, content, Some(TtlUnit::Ms))
        } else {
            expiry::left(name, content, self.rules.ttl_unit.or(of_redis))
        }
    }

    fn value(&self, value: &Content<'_>, is_base64: bool) -> Result<Bytes, Doubt> {
        let (is_whole, nulls) = (self.rules.json_values, self.rules.nulls);
        if let Some(kind) = &self.kind
            && !TEXTS.contains(&kind.as_ref())
            && !is_whole
        {
            let why = format!(
                "the value has the Redis type {kind}, which cannot be imported as a string; use --json-values to store it as JSON text"
            );
            return Err(Doubt::new(why).or(&["--json-values"]));
        }
        match value {
            Content::Null if self.dialect.omits_empty() || nulls == Some(Nulls::Empty) => {
                Ok(Bytes::new())
            }
            Content::Null if is_whole || nulls == Some(Nulls::Text) => {
                Ok(Bytes::from_static(b"null"))
            }
            Content::Nested(json) if is_whole => Ok(compact(json).into()),
            Content::Text(_) | Content::Bare(_) | Content::Null | Content::Nested(_) => {
                self.bytes("value", value, is_base64)
            }
        }
    }

    fn bytes(&self, name: &str, content: &Content<'_>, is_base64: bool) -> Result<Bytes, Doubt> {
        let text = match content {
            Content::Text(text) => text.as_ref(),
            Content::Bare(text) => text.as_bytes(),
            Content::Null if name == "value" => {
                let why = "the value is null; use --nulls skip to skip such records, --nulls empty to store an empty value, or \
                    --nulls text to store the null as literal text";
                return Err(Doubt::new(why).either("--nulls", &["skip", "empty", "text"]));
            }
            Content::Null => return Err(not_text(name, "null")),
            Content::Nested(json) if json.starts_with('[') => {
                return Err(not_text(name, "an array"));
            }
            Content::Nested(_) => return Err(not_text(name, "an object")),
        };
        if !is_base64 {
            return Ok(Bytes::copy_from_slice(text));
        }
        let decoded = BASE64.decode(text);
        let decoded = decoded.map_err(|error| {
            let why = format!(
                "the {name} is not valid base64 ({error}); use --base64 none if it is plain text"
            );
            Doubt::new(why).or(&["--base64", "none"])
        })?;
        // Consul exports have few distinguishing fields, so the detection may be wrong. A short
        // plain word can happen to be valid base64, but it then decodes to invalid UTF-8.
        let is_sure = self.rules.base64.is_some() || self.dialect != Dialect::Consul;
        if !is_sure && std::str::from_utf8(&decoded).is_err() {
            let why = format!(
                "cannot determine whether the {name} is base64 or plain text; use `--base64 value` to decode it, or `--base64 \
                 none` to store it unchanged"
            );
            return Err(Doubt::new(why).either("--base64", &["none", "value"]));
        }
        Ok(decoded.into())
    }
}

fn not_text(name: &str, what: &str) -> Doubt {
    if name == "key" {
        return format!("the key is {what}, but must be a string or a number").into();
    }
    let why = format!(
        "the {name} is {what}, not a string; use --json-values to store such values as JSON text"
    );
    Doubt::new(why).or(&["--json-values"])
}

/// Returns an error for a field that cannot be interpreted, with a suggestion to `--ignore` it.
fn ignorable(name: &str, why: &str) -> Doubt {
    Doubt::new(format!("{why}; use --ignore {name} to ignore this field")).or(&["--ignore", name])
}

fn once<T>(place: &mut Option<T>, name: &str, content: T) -> Result<(), Doubt> {
    if place.is_some() {
        let why = format!(
            "field {name} conflicts with an earlier field: a record can have only one key, one value and one expiry time"
        );
        return Err(ignorable(name, &why));
    }
    *place = Some(content);
    Ok(())
}

fn number(name: &str, content: &Content<'_>) -> Result<u32, Doubt> {
    let number = content.plain().and_then(|text| text.parse().ok());
    number.ok_or_else(|| ignorable(name, &format!("field {name} is not a whole number")))
}

/// Parses the name of a Redis data type.
fn kind(name: &str, content: &Content<'_>) -> Result<String, Doubt> {
    let kind = content.plain().unwrap_or_default();
    if TEXTS.iter().chain(&OTHERS).any(|known| *known == kind) {
        return Ok(kind.into_owned());
    }
    Err(ignorable(
        name,
        &format!("field {name} has the value {kind:?}, which is not a known Redis data type"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_fields_that_say_the_same_are_refused() {
        let rules = Rules::default();
        let mut fields = Fields::new(&rules, Dialect::Plain);
        fields.add(Role::Key, "key", "a".into()).unwrap();
        let again = fields.add(Role::KeyBase64, "key_base64", "YQ==".into());
        assert!(again.unwrap_err().why.contains("key_base64"));
    }
}
