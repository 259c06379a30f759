//! Finds the indexed fields of a JSON value, without building its tree.
//!
//! `serde_json` skips the other members without recursion, so any depth is safe.

use std::borrow::Cow;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::catalog::indexes::IndexField;

/// The text of a string, number or boolean, or `None` for anything else.
pub(super) type Scalar<'a> = Option<Cow<'a, [u8]>>;

/// Returns the values of each field, or `None` if `value` is not JSON. Nulls are omitted.
pub(super) fn find<'a>(value: &'a [u8], fields: &[IndexField]) -> Option<Vec<Vec<Scalar<'a>>>> {
    let text = str::from_utf8(value).ok()?;
    let paths = fields.iter().map(|field| split_path(&field.path));
    let (names, rests): (Vec<_>, Vec<_>) = paths.unzip();

    let values = |(member, rest): (Option<&'a RawValue>, Option<&str>)| {
        let mut found = Vec::new();
        member.map_or(Ok(()), |member| descend(member, rest, &mut found))?;
        Ok(found)
    };
    let found = members(text, &names)
        .ok()?
        .into_iter()
        .zip(rests)
        .map(values);
    found.collect::<serde_json::Result<_>>().ok()
}

/// Returns the first name of a path, and the rest.
fn split_path(path: &str) -> (&str, Option<&str>) {
    let split = path.split_once('.');
    split.map_or((path, None), |(name, rest)| (name, Some(rest)))
}

/// Adds the values that `path` leads to from `value`, or from each of its elements.
fn descend<'a>(
    value: &'a RawValue,
    path: Option<&str>,
    found: &mut Vec<Scalar<'a>>,
) -> serde_json::Result<()> {
    let is_array = value.get().starts_with('[');
    let elements: Vec<&RawValue> = if is_array {
        serde_json::from_str(value.get())?
    } else {
        Vec::new()
    };

    for element in elements.into_iter().chain((!is_array).then_some(value)) {
        match path.map(split_path) {
            Some((name, rest)) => {
                if let [Some(member)] = members(element.get(), &[name])?[..] {
                    descend(member, rest, found)?;
                }
            }
            None if element.get() == "null" => {}
            None => found.push(scalar(element.get())),
        }
    }
    Ok(())
}

fn scalar(text: &str) -> Scalar<'_> {
    if text.starts_with('"') {
        let unescaped = serde_json::from_str::<String>(text).ok()?;
        return Some(unescaped.into_bytes().into());
    }
    (!text.starts_with(['[', '{'])).then(|| text.as_bytes().into())
}

/// Returns the last member with each name. Any JSON but an object has none.
fn members<'a>(text: &'a str, names: &[&str]) -> serde_json::Result<Vec<Option<&'a RawValue>>> {
    if !text.trim_ascii_start().starts_with('{') {
        return serde_json::from_str(text).map(|IgnoredAny| vec![None; names.len()]);
    }

    let mut parser = serde_json::Deserializer::from_str(text);
    let found = parser.deserialize_map(MemberSearch(names))?;
    parser.end().map(|()| found)
}

/// Visits an object, and keeps the members with these names.
struct MemberSearch<'n>(&'n [&'n str]);

impl<'a> Visitor<'a> for MemberSearch<'_> {
    type Value = Vec<Option<&'a RawValue>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut found = vec![None; self.0.len()];
        while let Some(matched) = object.next_key_seed(NameSearch(self.0))? {
            let value: &RawValue = object.next_value()?;
            // Several paths can begin with the same name.
            for (slot, name) in found.iter_mut().zip(self.0) {
                if matched == Some(*name) {
                    *slot = Some(value);
                }
            }
        }
        Ok(found)
    }
}

/// Visits the name of a member, and returns the equal one of these.
struct NameSearch<'n>(&'n [&'n str]);

impl<'a, 'n> DeserializeSeed<'a> for NameSearch<'n> {
    type Value = Option<&'n str>;

    fn deserialize<D: Deserializer<'a>>(self, parser: D) -> Result<Self::Value, D::Error> {
        parser.deserialize_str(self)
    }
}

impl<'n> Visitor<'_> for NameSearch<'n> {
    type Value = Option<&'n str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().copied().find(|known| *known == name))
    }
}
