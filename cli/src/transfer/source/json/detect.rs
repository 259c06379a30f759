//! Detects where the records are in a JSON file: one per line, in an array, or as the members of
//! one object.
//!
//! The decision is based on the file's first object or, if the file has only one object, on the
//! names of all of its fields.

use std::ops::ControlFlow;

use super::Json;
use super::document::{Layout, walk};
use super::dynamodb::plain_item;
use super::object::JsonObject;
use super::sniff::{first_line, has_key, starts_with_record};
use crate::args::ImportFormat;
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::duplicate_detector::DuplicateDetector;
use crate::transfer::source::field_mapping::Rules;
use crate::transfer::source::input::is_end_of_buffer;
use crate::transfer::source::options::SourceError;
use crate::transfer::source::rewindable_input::RewindableInput;

pub(in crate::transfer::source) fn detect(
    input: &RewindableInput,
    format: Option<ImportFormat>,
    rules: Rules,
) -> Result<Json, SourceError> {
    let with_layout = |layout| Json {
        layout,
        rules: rules.clone(),
    };
    let line = first_line(input.sample());
    if let Some(name) = &rules.under {
        return Ok(with_layout(Some(Layout::Under(name.clone()))));
    }
    if format == Some(ImportFormat::Map) {
        return Ok(with_layout(Some(Layout::Map)));
    }
    let first_object = str::from_utf8(line)
        .ok()
        .and_then(|line| JsonObject::parse(line).ok());
    let is_row = |object: JsonObject<'_>| {
        object.field("_id").is_some()
            || (object.field("Item").is_some() && plain_item(&object).is_some())
    };
    // A single row with a nested id would otherwise look like a document with several keys.
    let is_exported_row = !rules.json_values
        && line.windows(2).any(|pair| pair == b":{")
        && first_object.is_some_and(is_row);
    if starts_with_record(line, &rules) || is_exported_row {
        let is_document = format == Some(ImportFormat::Json);
        return Ok(with_layout(is_document.then_some(Layout::Values)));
    }
    let starts_document = line.starts_with(b"[") || line == b"{";
    let is_jsonl = format == Some(ImportFormat::Jsonl) && !starts_document;
    // An etcd response also consists of a single line.
    if is_jsonl && !line.starts_with(b"{\"header\"") {
        return Ok(with_layout(None));
    }
    let outline = DocumentOutline::scan(input, &rules)?;
    if is_jsonl && !outline.has_etcd_header {
        return Ok(with_layout(None));
    }
    Ok(with_layout(Some(outline.choose_layout(&rules, input)?)))
}

/// A summary of the top-level fields of a JSON document, from which the location of its records is
/// detected.
#[derive(Default)]
struct DocumentOutline {
    /// The location of the records in the document, if its structure leaves no doubt about it.
    certain_layout: Option<Layout>,
    /// Whether the same top-level field name occurs twice in the document. If so, the document is
    /// taken to be a sequence of objects, each of which is one record.
    has_duplicate_name: bool,
    /// The name of the first top-level field whose value is an object or an array.
    nested_field: Option<String>,
    /// The name of the first top-level field whose value is an array of objects.
    array_field: Option<String>,
    has_etcd_header: bool,
}

impl DocumentOutline {
    fn scan(input: &RewindableInput, rules: &Rules) -> Result<Self, SourceError> {
        let mut outline = Self::default();
        let mut seen = DuplicateDetector::default();
        let text = input.peek_lines()?.into_text();
        let result = walk(text, &Layout::Kvs, &mut |element| {
            let name = element.name;
            outline.certain_layout = match name {
                // An element without a name is the first element of an array: either of `kvs`, or
                // of the top-level array.
                None if outline.has_etcd_header => Some(Layout::Kvs),
                None => Some(Layout::Values),
                Some(name) if has_key(std::iter::once(name), rules) => Some(Layout::Values),
                Some(_) => None,
            };
            let Some(name) = name.filter(|_| outline.certain_layout.is_none()) else {
                return ControlFlow::Break(());
            };
            outline.add(name, element.value.get());
            outline.has_duplicate_name |= seen.is_duplicate(name.as_bytes());
            ControlFlow::Continue(())
        });
        match result {
            Err(error) if !is_end_of_buffer(&error) => Err(error.into()),
            Ok(()) | Err(_) => Ok(outline),
        }
    }

    fn add(&mut self, name: &str, json: &str) {
        if name == "header" && json.contains("\"cluster_id\"") {
            self.has_etcd_header = true;
            return;
        }
        let is_nested = json.starts_with(['{', '[']);
        let first = json.strip_prefix('[').map(str::trim_start);
        if first.is_some_and(|first| first.starts_with('{')) {
            self.array_field.get_or_insert_with(|| name.to_owned());
        }
        let is_redis_value = || JsonObject::parse(json).is_ok_and(|object| object.is_redis_value());
        if is_nested && self.nested_field.is_none() && !is_redis_value() {
            self.nested_field = Some(name.to_owned());
        }
    }

    fn choose_layout(&self, rules: &Rules, input: &RewindableInput) -> Result<Layout, SourceError> {
        if let Some(layout) = &self.certain_layout {
            return Ok(layout.clone());
        }
        if self.has_etcd_header {
            // An etcd response that contains no keys.
            return Ok(Layout::Kvs);
        }
        if self.has_duplicate_name {
            return Ok(Layout::Values);
        }
        if !input.is_complete() {
            let message = "cannot detect the JSON layout from the beginning of the input; if the input is one object of the form \
                {\"KEY\": \"VALUE\", ...}, use --format map";
            return Err(SourceError::Ambiguous(
                Ambiguity::new(message).or(&["--format", "map"]),
            ));
        }
        match &self.nested_field {
            Some(name) if !rules.json_values => {
                Err(SourceError::Ambiguous(self.nested_field_error(name)))
            }
            Some(_) | None => Ok(Layout::Map),
        }
    }

    fn nested_field_error(&self, name: &str) -> Ambiguity {
        let under = self.array_field.as_deref().unwrap_or(name);
        let ambiguity = Ambiguity::new(format!(
            "cannot determine which JSON fields to import, because field {name:?} contains a nested object or array. To import each \
             top-level field as a key with a JSON value, use --json-values. To import the records nested in {under}, use --under \
             {under}. To select the key and value fields yourself, use --key FIELD --value FIELD"
        ));
        // The other fields of a DynamoDB response are not data.
        if self.array_field.as_deref() == Some("Items") {
            return ambiguity.or(&["--under", under]);
        }
        if self.array_field.is_some() {
            return ambiguity.or(&["--under", under]).or(&["--json-values"]);
        }
        ambiguity.or(&["--json-values"]).or(&["--under", under])
    }
}
