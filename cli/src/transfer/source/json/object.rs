//! Converts one JSON object into a record. The object's fields are kept in their original order and
//! notation.

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::transfer::records::Record;
use crate::transfer::source::content::Content;
use crate::transfer::source::dialect::{Dialect, OTHERS, Role, TEXTS};
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::fields::Fields;
use crate::transfer::source::rules::Rules;

/// The names and raw values of a JSON object's fields. Unlike a map, it preserves duplicate names.
pub(super) struct Object<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for Object<'a> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_map(Members)
    }
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Object<'de>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object<'de>, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(Object(members))
    }
}

impl<'a> Object<'a> {
    pub(super) fn parse(json: &'a str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Converts the object into a record. Returns `None` if the options exclude the record.
    pub(super) fn record(&self, rules: &Rules) -> Result<Option<Record>, Doubt> {
        self.with_key(None, rules)
    }

    /// Like `to_record`, but accepts the key separately, for an object that is the value of a
    /// member named after the key.
    pub(super) fn with_key(
        &self,
        key: Option<&'a str>,
        rules: &Rules,
    ) -> Result<Option<Record>, Doubt> {
        let dialect = Dialect::of_object(self.names());
        let mut fields = Fields::new(rules, dialect);
        if let Some(key) = key {
            fields.add(Role::Key, "key", key.into())?;
        }
        let mut unknown = Vec::new();
        for (name, value) in &self.0 {
            match rules.role(name, dialect) {
                Some(role) => fields.add(role, name, content(value)?)?,
                None => unknown.push(name.as_str()),
            }
        }
        if !fields.has_key() || !fields.has_value() {
            let lacks = if fields.has_key() { "value" } else { "key" };
            return Err(self.lacks(lacks, rules));
        }
        if !unknown.is_empty() {
            let unknown = unknown.join(",");
            let why = format!(
                "the record has unknown fields ({unknown}); use --ignore {unknown} to import the records without them"
            );
            return Err(Doubt::new(why).or(&["--ignore", &unknown]));
        }
        fields.record()
    }

    fn lacks(&self, what: &str, rules: &Rules) -> Doubt {
        let wanted = if what == "key" {
            &rules.key
        } else {
            &rules.value
        };
        let field = wanted.as_deref().unwrap_or(what);
        let names: Vec<_> = self.names().take(12).collect();
        let there = match names.as_slice() {
            [] => "the object is empty".to_owned(),
            names => format!("available fields: {}", names.join(", ")),
        };
        let why = format!(
            "the record has no field {field:?} ({there}); select the fields with --key FIELD --value FIELD, or use --format map to \
             import each field as a separate key"
        );
        Doubt::new(why).pairs(&names).or(&["--format", "map"])
    }

    /// Returns whether the object is a Redis value in the form that dump tools write under its key:
    /// `{"type":"string","value":…,"ttl":…}`.
    pub(super) fn is_of_redis(&self) -> bool {
        let is_known = |name: &str| ["type", "value", "ttl"].contains(&name);
        let kind = self.0.iter().find(|(name, _)| name == "type");
        let kind = kind.map(|(_, kind)| kind.get().trim_matches('"'));
        let kinds = || TEXTS.iter().chain(&OTHERS);
        self.names().all(is_known) && kind.is_some_and(|kind| kinds().any(|known| *known == kind))
    }
}

/// Converts a raw JSON value into `FieldContent`, decoding it if it is a string.
pub(super) fn content(value: &RawValue) -> Result<Content<'_>, String> {
    let json = value.get();
    Ok(match json.as_bytes().first() {
        Some(b'"') => {
            let text = serde_json::from_str::<String>(json);
            let text = text
                .map_err(|error| format!("the record contains an invalid JSON string: {error}"))?;
            Content::Text(text.into_bytes().into())
        }
        Some(b'{' | b'[') => Content::Nested(json),
        Some(b'n') => Content::Null,
        Some(_) | None => Content::Bare(json),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str, rules: &Rules) -> Result<String, String> {
        let record = Object::parse(json).unwrap().record(rules);
        let record = record.map_err(|doubt| doubt.why)?;
        Ok(record.map_or_else(String::new, |record| {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            format!("{}={}", text(&record.key), text(&record.value))
        }))
    }

    fn plain(json: &str) -> Result<String, String> {
        read(json, &Rules::default())
    }

    #[test]
    fn records_of_other_stores_become_the_same_keys_and_values() {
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
            assert_eq!(plain(json).as_deref(), Ok("a=1"), "{json}");
        }
        let empty = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2}"#;
        assert_eq!(plain(empty).as_deref(), Ok("a="));
    }

    #[test]
    fn what_is_not_understood_is_refused_with_the_option_that_decides() {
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
            let why = plain(json).unwrap_err();
            assert!(why.contains(option), "{json}: {why}");
        }
        let lease = r#"{"key":"YQ==","create_revision":2,"mod_revision":3,"lease":77}"#;
        assert!(plain(lease).unwrap_err().contains("--ignore lease"));
    }

    #[test]
    fn maps_of_exports_and_hashes_of_redis_become_maps() {
        for json in [
            r#"{"key":"a","fields":{"n":"1.50"}}"#,
            r#"{"key":"a","fields_base64":{"bg==":"MS41MA=="}}"#,
            r#"{"key":"a","type":"hash","value":{"n":1.50}}"#,
        ] {
            let record = Object::parse(json).unwrap().record(&Rules::default());
            let fields = record.unwrap().unwrap().fields;
            assert_eq!(fields, Some([("n".into(), "1.50".into())].into()), "{json}");
        }
    }

    #[test]
    fn fields_may_be_chosen_and_passed_over() {
        use crate::args::ReadingArgs;
        let chosen = Rules::of(&ReadingArgs {
            key: Some("id".to_owned()),
            value: Some("city".to_owned()),
            ..ReadingArgs::default()
        });
        assert_eq!(
            read(r#"{"id":7,"name":"ann","city":"rome"}"#, &chosen).unwrap(),
            "7=rome"
        );
        let ignoring = Rules::of(&ReadingArgs {
            ignore: vec!["note".to_owned(), "deleted".to_owned()],
            ..ReadingArgs::default()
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
