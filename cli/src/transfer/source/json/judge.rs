//! Detects the layout of a JSON file from its first object or, if the file has only one object,
//! from the names of all of its fields.

use std::ops::ControlFlow;

use super::Json;
use super::document::{Layout, walk};
use super::first::{begins_with_record, first_line, has_key};
use super::object::Object;
use crate::args::Form;
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::input::is_beyond;
use crate::transfer::source::opened::Opened;
use crate::transfer::source::repeats::Seen;
use crate::transfer::source::rules::Rules;
use crate::transfer::source::wanted::Refusal;

pub(in crate::transfer::source) fn judge(
    opened: &Opened,
    form: Option<Form>,
    rules: Rules,
) -> Result<Json, Refusal> {
    let with = |layout| Json {
        layout,
        rules: rules.clone(),
    };
    let line = first_line(opened.sample());
    if let Some(name) = &rules.under {
        return Ok(with(Some(Layout::Under(name.clone()))));
    }
    if form == Some(Form::Map) {
        return Ok(with(Some(Layout::Map)));
    }
    if begins_with_record(line, &rules) {
        let is_document = form == Some(Form::Json);
        return Ok(with(is_document.then_some(Layout::Values)));
    }
    let is_laid_out = line.starts_with(b"[") || line == b"{";
    let is_lines = form == Some(Form::Jsonl) && !is_laid_out;
    // An etcd response also consists of a single line.
    if is_lines && !line.starts_with(b"{\"header\"") {
        return Ok(with(None));
    }
    let outline = Outline::of(opened, &rules)?;
    if is_lines && !outline.has_header {
        return Ok(with(None));
    }
    Ok(with(Some(outline.layout(&rules, opened)?)))
}

/// The structure of the first, or only, object of a JSON document.
#[derive(Default)]
struct Outline {
    /// The layout, if the document's structure determines it conclusively.
    found: Option<Layout>,
    /// Whether a field name occurs twice, which means that there are several objects and each is a
    /// record.
    is_repeated: bool,
    /// The name of the first field that contains an object or an array.
    nested: Option<String>,
    /// The name of the first field that contains an array of objects.
    listed: Option<String>,
    has_header: bool,
}

impl Outline {
    fn of(opened: &Opened, rules: &Rules) -> Result<Self, Refusal> {
        let mut outline = Self::default();
        let mut seen = Seen::default();
        let text = opened.text()?.into_text();
        let walked = walk(text, &Layout::Kvs, &mut |element| {
            let name = element.name;
            outline.found = match name {
                // An element without a name is the first element of an array: either of `kvs`, or
                // of the top-level array.
                None if outline.has_header => Some(Layout::Kvs),
                None => Some(Layout::Values),
                Some(name) if has_key(std::iter::once(name), rules) => Some(Layout::Values),
                Some(_) => None,
            };
            let Some(name) = name.filter(|_| outline.found.is_none()) else {
                return ControlFlow::Break(());
            };
            outline.add(name, element.value.get());
            outline.is_repeated |= seen.is_again(name.as_bytes());
            ControlFlow::Continue(())
        });
        match walked {
            Err(error) if !is_beyond(&error) => Err(error.into()),
            Ok(()) | Err(_) => Ok(outline),
        }
    }

    fn add(&mut self, name: &str, json: &str) {
        if name == "header" && json.contains("\"cluster_id\"") {
            self.has_header = true;
            return;
        }
        let is_nested = json.starts_with(['{', '[']);
        let first = json.strip_prefix('[').map(str::trim_start);
        if first.is_some_and(|first| first.starts_with('{')) {
            self.listed.get_or_insert_with(|| name.to_owned());
        }
        let of_redis = || Object::parse(json).is_ok_and(|object| object.is_of_redis());
        if is_nested && self.nested.is_none() && !of_redis() {
            self.nested = Some(name.to_owned());
        }
    }

    fn layout(&self, rules: &Rules, opened: &Opened) -> Result<Layout, Refusal> {
        if let Some(found) = &self.found {
            return Ok(found.clone());
        }
        if self.has_header {
            // An etcd response that contains no keys.
            return Ok(Layout::Kvs);
        }
        if self.is_repeated {
            return Ok(Layout::Values);
        }
        if !opened.is_whole() {
            let why = "cannot detect the JSON layout from the beginning of the input; if the input is one object of the form \
                {\"KEY\": \"VALUE\", ...}, use --format map";
            return Err(Refusal::Unclear(Doubt::new(why).or(&["--format", "map"])));
        }
        match &self.nested {
            Some(name) if !rules.json_values => Err(Refusal::Unclear(self.nested(name))),
            Some(_) | None => Ok(Layout::Map),
        }
    }

    fn nested(&self, name: &str) -> Doubt {
        let under = self.listed.as_deref().unwrap_or(name);
        let doubt = Doubt::new(format!(
            "cannot determine which JSON fields to import, because field {name:?} contains a nested object or array. To import each \
             top-level field as a key with a JSON value, use --json-values. To import the records nested in {under}, use --under \
             {under}. To select the key and value fields yourself, use --key FIELD --value FIELD"
        ));
        if self.listed.is_some() {
            return doubt.or(&["--under", under]).or(&["--json-values"]);
        }
        doubt.or(&["--json-values"]).or(&["--under", under])
    }
}
