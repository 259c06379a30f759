//! Wire conversions for secondary indexes: their definitions, which travel as keyspace settings, and their queries.

use meridian_core::api::index_query::IndexSelection;
use meridian_core::catalog::indexes::{IndexChanges, IndexDefinition, NamedIndexes};
use meridian_core::indexes::terms;
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_proto::kv::v1 as kv;
use serde::Deserialize;
use serde_json::json;

use super::keyspace_settings::NamedSettings;
use super::request_scope::RequestScope;
use crate::api_error::ApiError;

/// The start of the name of a setting that defines an index.
pub(crate) const SETTING_PREFIX: &str = "index.";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DefinitionText {
    prefix: String,
    fields: Vec<String>,
}

/// Removes the settings that create or drop indexes, and returns their changes.
pub(crate) fn take_changes(settings: &mut NamedSettings) -> Result<IndexChanges, ApiError> {
    let mut changes = IndexChanges::new();
    for (setting, text) in std::mem::take(settings) {
        if let Some(name) = setting.strip_prefix(SETTING_PREFIX) {
            let definition = (!text.is_empty()).then(|| parse_definition(&setting, &text));
            changes.insert(name.to_owned(), definition.transpose()?);
        } else {
            settings.insert(setting, text);
        }
    }
    Ok(changes)
}

fn parse_definition(setting: &str, text: &str) -> Result<IndexDefinition, ApiError> {
    let DefinitionText { prefix, fields } = serde_json::from_str(text).map_err(|error| {
        invalid(format!(
            r#"invalid value for {setting} ({error}): use JSON such as {{"prefix": "order/", "fields": ["total:number"]}}"#
        ))
    })?;
    IndexDefinition::parse(&prefix, &fields).map_err(ApiError::from_core)
}

/// Returns the settings that define `indexes`.
pub(crate) fn to_settings(indexes: &NamedIndexes) -> impl Iterator<Item = (String, String)> {
    indexes.iter().map(|(name, index)| {
        let text =
            json!({"prefix": index.definition.prefix(), "fields": field_texts(&index.definition)});
        (format!("{SETTING_PREFIX}{name}"), text.to_string())
    })
}

pub(crate) fn field_texts(definition: &IndexDefinition) -> Vec<String> {
    definition
        .fields()
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Returns the entries that a query selects.
pub(crate) fn selection_from_wire(
    scope: &RequestScope<'_>,
    query: &kv::Query,
) -> Result<IndexSelection, ApiError> {
    let index = scope.catalog.indexes_of(scope.keyspace).get(&query.index);
    let index =
        index.ok_or_else(|| ApiError::index_not_found(&scope.keyspace.name, &query.index))?;
    if let Some(tag) = &query.tag {
        check_tag(&query.index, &index.definition, tag)?;
    }

    let bounds = (query.from.as_deref(), query.to.as_deref());
    let terms = if !query.invalid {
        terms::range(&index.definition, &query.equal, bounds).map_err(ApiError::from_core)?
    } else if query.equal.is_empty() && bounds == (None, None) {
        terms::invalid_range()
    } else {
        return Err(invalid(
            "a query for the keys that cannot be indexed takes no values or bounds",
        ));
    };
    Ok(IndexSelection {
        index: index.clone(),
        tag: query.tag.clone(),
        terms,
    })
}

fn check_tag(name: &str, definition: &IndexDefinition, tag: &[u8]) -> Result<(), ApiError> {
    if !definition.has_tags() {
        let prefix = definition.prefix();
        return Err(invalid(format!(
            "the prefix {prefix:?} of index {name} has no {{*}}; omit the tag"
        )));
    }
    if !(1..=KEY_SIZE_BYTES_MAX).contains(&tag.len()) || tag.contains(&b'}') {
        return Err(invalid(format!(
            "invalid tag: pass the 1 to {KEY_SIZE_BYTES_MAX} bytes between the braces, such as acme for {{acme}}/ticket/17"
        )));
    }
    Ok(())
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message)
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::indexes::{Index, IndexId};

    use super::*;

    #[test]
    fn definition_is_parsed_from_its_own_setting() {
        let definition = IndexDefinition::parse("{*}/\"é\"/", &["a.b:text", "n:number"]).unwrap();
        let index = Index {
            id: IndexId(1),
            definition: definition.clone(),
        };
        let mut settings: NamedSettings =
            to_settings(&[("new".to_owned(), index)].into()).collect();
        settings.extend(
            [("index.old", ""), ("history", "1")]
                .map(|(name, text)| (name.to_owned(), text.to_owned())),
        );

        let changes = take_changes(&mut settings).unwrap();

        assert_eq!(
            changes,
            [
                ("new".to_owned(), Some(definition)),
                ("old".to_owned(), None)
            ]
            .into()
        );
        assert_eq!(settings.keys().collect::<Vec<_>>(), ["history"]);
    }

    #[test]
    fn malformed_definition_is_rejected() {
        for text in [
            "on",
            r#"{"fields":["a:text"]}"#,
            r#"{"prefix":"","fields":["a:text"],"unique":true}"#,
        ] {
            let mut settings = [("index.a".to_owned(), text.to_owned())].into();
            assert_eq!(
                take_changes(&mut settings).unwrap_err().reason(),
                "INVALID_ARGUMENT"
            );
        }
    }
}
