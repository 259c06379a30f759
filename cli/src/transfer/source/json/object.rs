//! Converts one JSON object into a record. The object's fields are kept in their original order and
//! notation.

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::transfer::records::Record;
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::exporter_dialect::{
    ExporterDialect, FieldRole, common_role, redis_type,
};
use crate::transfer::source::field_content::FieldContent;
use crate::transfer::source::field_mapping::Rules;
use crate::transfer::source::record_builder::RecordBuilder;
use crate::transfer::source::row_builder::build_row;
use crate::transfer::source::row_keys::{suggest_pair, suggest_rows};

/// The names and raw values of a JSON object's fields. Unlike a map, it preserves duplicate names.
pub(super) struct JsonObject<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for JsonObject<'a> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = JsonObject<'de>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonObject<'de>, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(JsonObject(members))
    }
}

impl<'a> JsonObject<'a> {
    pub(super) fn parse(json: &'a str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Converts the object into a record. Returns `None` if the import options skip the record,
    /// because it is marked as deleted or has a null value.
    pub(super) fn to_record(&self, rules: &Rules) -> Result<Option<Record>, Ambiguity> {
        self.to_record_with_key(None, rules)
    }

    /// Converts the object into a record like `to_record`, but uses `key` as the record's key if it
    /// is given. This is for files of the form `{"KEY": {...}}`, where the key is outside the
    /// object.
    pub(super) fn to_record_with_key(
        &self,
        key: Option<&'a str>,
        rules: &Rules,
    ) -> Result<Option<Record>, Ambiguity> {
        if let Some(encoding) = rules.row {
            let fields = self
                .0
                .iter()
                .map(|(name, value)| Ok((name.as_str(), parse_content(value)?)));
            return build_row(fields.collect::<Result<_, String>>()?, encoding, rules);
        }
        let dialect = ExporterDialect::detect_object(self.names());
        let record = self.to_key_and_value(key, dialect, rules);
        let is_row = dialect == ExporterDialect::Plain
            || (dialect == ExporterDialect::Redis && self.redis_type().is_none());
        let has_other_fields = || {
            self.0.len() > 2
                && self
                    .names()
                    .any(|name| rules.role(name, ExporterDialect::Plain).is_none())
        };
        record.map_err(|error| {
            if is_row && !error.ends_search && key.is_none() && has_other_fields() {
                self.with_row_suggestions(error)
            } else {
                error
            }
        })
    }

    /// Adds suggestions to store whole objects to `error`, ahead of those that it has.
    fn with_row_suggestions(&self, error: Ambiguity) -> Ambiguity {
        let names: Vec<_> = self.names().collect();
        let message = format!(
            "{}. To store whole objects, use --key FIELD --row json",
            error.message
        );
        let mut combined = suggest_rows(Ambiguity::new(message), &names, false);
        combined.suggestions.extend(error.suggestions);
        combined
    }

    fn to_key_and_value(
        &self,
        key: Option<&'a str>,
        dialect: ExporterDialect,
        rules: &Rules,
    ) -> Result<Option<Record>, Ambiguity> {
        let has_plain_value = self
            .names()
            .any(|name| common_role(name) == Some(FieldRole::Value));
        let mut builder = RecordBuilder::new(rules, dialect);
        if let Some(key) = key {
            builder.add(FieldRole::Key, "key", key.into())?;
        }
        let mut unknown = Vec::new();
        for (name, value) in &self.0 {
            // Fields such as `hash` hold the value only in a dump that has no field `value`.
            let is_shadowed = dialect == ExporterDialect::Redis
                && has_plain_value
                && dialect.specific_role(name) == Some(FieldRole::Value);
            match rules.role(
                name,
                if is_shadowed {
                    ExporterDialect::Plain
                } else {
                    dialect
                },
            ) {
                Some(role) => builder.add(role, name, parse_content(value)?)?,
                None => unknown.push(name.as_str()),
            }
        }
        if !builder.has_key() || !builder.has_value() {
            let missing = if builder.has_key() { "value" } else { "key" };
            return Err(self.missing_field_error(missing, rules));
        }
        if !unknown.is_empty() {
            let unknown = unknown.join(",");
            let message = format!(
                "the record has unknown fields ({unknown}); use --ignore {unknown} to import the records without them"
            );
            return Err(Ambiguity::new(message));
        }
        builder.build()
    }

    fn missing_field_error(&self, missing: &str, rules: &Rules) -> Ambiguity {
        let selected = if missing == "key" {
            &rules.key
        } else {
            &rules.value
        };
        let field = selected.as_deref().unwrap_or(missing);
        let names: Vec<_> = self.names().take(12).collect();
        let available = match names.as_slice() {
            [] => "the object is empty".to_owned(),
            names => format!("available fields: {}", names.join(", ")),
        };
        let message = format!(
            "the record has no field {field:?} ({available}); select the fields with --key FIELD --value FIELD, or use --format map to \
             import each field as a separate key (which merges the databases of a Redis dump)"
        );
        if self.redis_type().is_some() {
            return Ambiguity::new(message);
        }
        let ambiguity = suggest_pair(Ambiguity::new(message), &names);
        if names.len() == 2 {
            suggest_rows(ambiguity, &names, false)
        } else {
            ambiguity
        }
    }

    /// Returns whether the object is a Redis value in the form that dump tools write under its key:
    /// `{"type":"string","value":…,"ttl":…}`.
    pub(super) fn is_redis_value(&self) -> bool {
        self.names()
            .all(|name| ["type", "value", "ttl", "expireat"].contains(&name))
            && self.redis_type().is_some()
    }

    /// Returns the field `type`, if it names a Redis data type.
    pub(super) fn redis_type(&self) -> Option<&str> {
        redis_type(self.field("type")?.trim_matches('"'))
    }

    /// Returns the JSON text of a field.
    pub(super) fn field(&self, name: &str) -> Option<&'a str> {
        self.0
            .iter()
            .find(|field| field.0 == name)
            .map(|field| field.1.get())
    }
}

/// Converts a raw JSON value into `FieldContent`, decoding it if it is a string.
pub(super) fn parse_content(value: &RawValue) -> Result<FieldContent<'_>, String> {
    let json = value.get();
    Ok(match json.as_bytes().first() {
        Some(b'"') => {
            let text = serde_json::from_str::<String>(json);
            let text = text
                .map_err(|error| format!("the record contains an invalid JSON string: {error}"))?;
            FieldContent::Text(text.into_bytes().into())
        }
        Some(b'{' | b'[') => FieldContent::Nested(json),
        Some(b'n') => FieldContent::Null,
        Some(_) | None => FieldContent::Literal(json),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str, rules: &Rules) -> Result<String, String> {
        let record = JsonObject::parse(json).unwrap().to_record(rules);
        let record = record.map_err(|error| error.message)?;
        Ok(record.map_or_else(String::new, |record| {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            format!("{}={}", text(&record.key), text(&record.value))
        }))
    }

    fn read_default(json: &str) -> Result<String, String> {
        read(json, &Rules::default())
    }

    #[test]
    fn records_from_other_stores_yield_the_same_key_and_value() {
        for json in [
            r#"{"key":"a","value":"1"}"#,
            r#"{"Value":1,"Key":"a"}"#,
            r#"{"key_base64":"YQ==","value_base64":"MQ=="}"#,
            r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"MQ=="}"#,
            r#"{"key":"a","flags":0,"value":"MQ=="}"#,
            r#"{"LockIndex":0,"Key":"a","Flags":0,"Value":"MQ==","CreateIndex":5,"ModifyIndex":5}"#,
            r#"{"db":0,"key":"a","ttl":-1,"type":"string","value":"1","size":1}"#,
            r#"{"key":"a","value":"1","deleted":false,"expired":false,"dot":"a.1:2","revision":"x"}"#,
        ] {
            assert_eq!(read_default(json).as_deref(), Ok("a=1"), "{json}");
        }
        let empty = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2}"#;
        assert_eq!(read_default(empty).as_deref(), Ok("a="));
    }

    #[test]
    fn unsupported_record_is_rejected_with_the_option_that_resolves_it() {
        for (json, option) in [
            (r#"{"key":"a","value":"1","note":"x"}"#, "--ignore note"),
            (r#"{"key":"a","value":"1","ttl":60}"#, "--ttl-unit"),
            (r#"{"key":"a","deleted":true}"#, "--drop-marked deleted"),
            (r#"{"key":"a","flags":42,"value":"MQ=="}"#, "--ignore flags"),
            (r#"{"key":"a","flags":0,"value":"8080"}"#, "--base64"),
            (r#"{"key":"a","flags":0,"value":"a b"}"#, "--base64"),
            (r#"{"key":"a","type":"list","value":[]}"#, "list"),
            (
                r#"{"key":"a","type":"hash","value":{}}"#,
                "at least one field",
            ),
            (r#"{"key":"a","fields":{"b":[1]}}"#, "--json-values"),
            (r#"{"key":"a","fields_base64":{"b":"1"}}"#, "base64"),
            (r#"{"key":"a","value":{"b":1}}"#, "--json-values"),
            (r#"{"key":"a","value":null}"#, "--nulls"),
            (r#"{"key":"a","key":"b","value":"1"}"#, "an earlier field"),
            (r#"{"key":"a"}"#, "--value"),
            (r#"{"id":1,"name":"x"}"#, "--key"),
            ("{}", "--key"),
        ] {
            let message = read_default(json).unwrap_err();
            assert!(message.contains(option), "{json}: {message}");
        }
        let lease = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"lease":77}"#;
        assert!(read_default(lease).unwrap_err().contains("--ignore lease"));
    }

    #[test]
    fn exported_maps_and_redis_hashes_are_imported_as_maps() {
        for json in [
            r#"{"key":"a","fields":{"n":"1.50"}}"#,
            r#"{"key":"a","fields_base64":{"bg==":"MS41MA=="}}"#,
            r#"{"key":"a","type":"hash","value":{"n":1.50}}"#,
        ] {
            let record = JsonObject::parse(json)
                .unwrap()
                .to_record(&Rules::default());
            let fields = record.unwrap().unwrap().fields;
            assert_eq!(fields, Some([("n".into(), "1.50".into())].into()), "{json}");
        }
    }

    #[test]
    fn fields_can_be_selected_and_ignored() {
        use crate::args::ParseArgs;
        let chosen = Rules::from_args(&ParseArgs {
            key: Some("id".to_owned()),
            value: Some("city".to_owned()),
            ..ParseArgs::default()
        });
        assert_eq!(
            read(r#"{"id":7,"name":"ann","city":"rome"}"#, &chosen).unwrap(),
            "7=rome"
        );
        let ignoring = Rules::from_args(&ParseArgs {
            ignore: vec!["note".to_owned(), "deleted".to_owned()],
            ..ParseArgs::default()
        });
        assert_eq!(
            read(r#"{"key":"a","value":"1","note":2}"#, &ignoring).unwrap(),
            "a=1"
        );
        assert_eq!(
            read(r#"{"key":"a","deleted":true}"#, &ignoring).unwrap(),
            ""
        );
    }
}
