//! Parses JSON Lines and JSON documents, as written by `kv export`, etcd, Consul and Redis dump
//! tools.

mod document;
mod first;
mod judge;
mod object;

use std::io;
use std::ops::ControlFlow;

use serde::de::IgnoredAny;

use self::document::{Element, Layout, walk};
pub(super) use self::first::{begins, begins_with_record};
pub(super) use self::judge::judge;
use self::object::{Object, content};
use super::dialect::{Dialect, Role};
use super::doubt::Doubt;
use super::entry::{Entry, Fault, Sink};
use super::fields::Fields;
use super::lines::Lines;
use super::rules::Rules;
use super::text::Text;
use crate::transfer::records::Record;

/// The settings for parsing a JSON file.
///
/// The names of this struct and its fields are part of the `Debug` form of `DetectedFormat`, which
/// is stored in resume files that must keep working across releases. Do not rename them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) struct Json {
    /// The layout of a JSON document, or `None` for JSON Lines (one object per line).
    layout: Option<Layout>,
    rules: Rules,
}

type Found = Result<Option<Record>, Fault>;

impl Json {
    /// Returns the word that messages use for a position in the file: "line" or "record".
    pub(super) const fn place(&self) -> &'static str {
        if self.layout.is_some() {
            "record"
        } else {
            "line"
        }
    }

    /// Returns the value of `--format` that selects this layout.
    pub(super) const fn form(&self) -> &'static str {
        match self.layout {
            None => "jsonl",
            Some(Layout::Values | Layout::Kvs | Layout::Under(_)) => "json",
            Some(Layout::Map) => "map",
        }
    }

    pub(super) const fn is_of_etcd(&self) -> bool {
        matches!(self.layout, Some(Layout::Kvs))
    }

    pub(super) fn options(&self) -> Vec<String> {
        self.rules.options()
    }

    pub(super) fn read(&self, lines: Lines<Text>, sink: &mut Sink<'_>) -> io::Result<()> {
        match &self.layout {
            None => self.read_lines(lines, sink),
            Some(layout) => self.read_document(layout, lines.into_text(), sink),
        }
    }

    fn read_lines(&self, mut lines: Lines<Text>, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut line = Vec::new();
        while lines.read(&mut line)?.is_some() {
            // Concatenated files can have a byte order mark at the start of any line.
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
            // An array that was split into lines still has a comma after each element.
            let text = text.trim_ascii();
            let text = text.strip_suffix(b",").unwrap_or(text);
            let number = lines.number();
            if !text.is_empty() {
                let record = self.line(text);
                if sink(Entry { number, record }).is_break() {
                    break;
                }
            }
            line.clear();
        }
        Ok(())
    }

    fn line(&self, line: &[u8]) -> Found {
        let Ok(text) = std::str::from_utf8(line) else {
            let why = "the line is not valid UTF-8; specify the file's encoding, for example --encoding windows-1252";
            return Err(Fault::File(why.into()));
        };
        match Object::parse(text) {
            Ok(object) => object.record(&self.rules).map_err(Fault::File),
            Err(_) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                Err(Fault::File(NO_OBJECT.into()))
            }
            Err(error) => {
                let why = error.to_string();
                let why = why.split(" at line ").next().unwrap_or_default();
                let column = error.column();
                Err(Fault::Record(format!(
                    "invalid JSON at column {column}: {why}"
                )))
            }
        }
    }

    fn read_document(&self, layout: &Layout, text: Text, sink: &mut Sink<'_>) -> io::Result<()> {
        let mut number = 0;
        let mut hand_on = |record: Found| {
            number += 1;
            sink(Entry { number, record })
        };
        walk(text, layout, &mut |element| match (layout, element.name) {
            (Layout::Map | Layout::Under(_), Some(name)) => hand_on(self.member(name, &element)),
            (Layout::Map, None) => self.members(&element, &mut hand_on),
            (Layout::Values | Layout::Kvs | Layout::Under(_), None) => {
                hand_on(self.element(&element))
            }
            (Layout::Values | Layout::Kvs, Some(name)) => match self.around(name, &element) {
                Ok(()) => ControlFlow::Continue(()),
                Err(why) => hand_on(Err(Fault::File(why))),
            },
        })
    }

    fn element(&self, element: &Element<'_>) -> Found {
        let object = Object::parse(element.value.get());
        let object = object.map_err(|_other| Fault::File(NO_OBJECT.into()))?;
        object.record(&self.rules).map_err(Fault::File)
    }

    /// Checks a top-level field of an etcd response other than the array of records. Fails if the
    /// field is unknown or indicates that the response is incomplete.
    fn around(&self, name: &str, element: &Element<'_>) -> Result<(), Doubt> {
        let role = self.rules.role(name, Dialect::Etcd);
        let role = role.filter(|role| matches!(role, Role::Nothing | Role::Zero));
        let role = role.ok_or_else(|| {
            let why = format!("the etcd output has an unknown top-level field {name}; use --ignore {name} to ignore this field");
            Doubt::new(why).or(&["--ignore", name])
        })?;
        let added =
            Fields::new(&self.rules, Dialect::Etcd).add(role, name, content(element.value)?);
        added.map_err(|_not_zero| {
            let why = format!(
                "the etcd output may be incomplete: its field {name} indicates that etcd did not return all matching keys; use \
                 --ignore {name} to import only the keys in the file"
            );
            Doubt::new(why).or(&["--ignore", name])
        })
    }

    /// Parses a member of a JSON object as a record whose key is the member's name.
    fn member(&self, name: &str, element: &Element<'_>) -> Found {
        let json = element.value.get();
        let of_redis = Object::parse(json).ok().filter(Object::is_of_redis);
        let record = match of_redis {
            Some(object) => object.with_key(Some(name), &self.rules),
            None => content(element.value)
                .map_err(Doubt::new)
                .and_then(|value| {
                    let rules = self.rules.of_member();
                    let mut fields = Fields::new(&rules, Dialect::Plain);
                    fields.add(Role::Key, "key", name.into())?;
                    fields.add(Role::Value, name, value)?;
                    fields.record()
                }),
        };
        record.map_err(|doubt| Fault::File(doubt.at(format!("{name:?}"))))
    }

    /// Parses each member of an object that is an array element as a record, and passes it to
    /// `emit`.
    fn members(
        &self,
        element: &Element<'_>,
        hand_on: &mut dyn FnMut(Found) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let Ok(object) = Object::parse(element.value.get()) else {
            return hand_on(Err(Fault::File(NO_OBJECT.into())));
        };
        object.0.iter().try_for_each(|(name, value)| {
            let name = name.as_str();
            let member = Element {
                name: Some(name),
                value,
            };
            hand_on(self.member(name, &member))
        })
    }
}

const NO_OBJECT: &str = "the record is not a JSON object such as {\"key\":\"a\",\"value\":\"1\"}";
