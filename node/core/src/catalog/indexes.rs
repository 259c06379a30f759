//! The definitions of secondary indexes. See `docs/internals/indexes.md`.
//!
//! They belong to a keyspace's lineage, so they survive mode changes and splits.
//!
//! Invariants:
//! * A definition never changes, and its id is never reused.
//! * A lineage without indexes has no entry in the catalog.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{INDEX_DEFINITION_PART_BYTES_MAX, INDEX_FIELDS_MAX, INDEX_PATH_NAMES_MAX};

/// The part of a prefix that stands for any hash tag.
const ANY_TAG: &str = "{*}";

/// Identifies an index among all that the cluster has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IndexId(pub u64);

/// A secondary index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The id, with which its entries begin.
    pub id: IndexId,
    /// The indexed keys and fields.
    pub definition: IndexDefinition,
}

/// The indexes of a keyspace, by name.
pub type NamedIndexes = BTreeMap<String, Index>;

/// The indexes to create, and with `None` those to drop, by name.
pub type IndexChanges = BTreeMap<String, Option<IndexDefinition>>;

/// Selects keys, and the fields by which they are sorted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexDefinition {
    /// The start of all indexed keys. With a hash tag, it ends with the opening brace.
    start: String,
    /// If the keys have any hash tag, the rest of the prefix from the closing brace on.
    after_tag: Option<String>,
    fields: Vec<IndexField>,
}

/// An indexed field of JSON values and maps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexField {
    /// The name of a map's field, or the names of nested JSON members with dots between them.
    pub path: String,
    /// The order of the values.
    pub kind: FieldType,
}

/// Determines how the values of a field are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldType {
    /// By their bytes.
    Text,
    /// As exact decimals.
    Number,
}

impl IndexDefinition {
    /// Parses a prefix, in which `{*}` stands for any hash tag, and fields of the form `PATH:TYPE`.
    pub fn parse(prefix: &str, fields: &[impl AsRef<str>]) -> Result<Self, Error> {
        check_size("the size of the index's prefix in bytes", prefix)?;
        let (start, after_tag) = match prefix.split_once(ANY_TAG) {
            None => (prefix.to_owned(), None),
            Some((head, tail)) if !head.contains('{') && !tail.contains(ANY_TAG) => {
                (format!("{head}{{"), Some(format!("}}{tail}")))
            }
            Some(_) => {
                return Err(invalid(format!(
                    "invalid prefix {prefix:?}: {ANY_TAG} stands for the hash tag, which is in the first braces of a key"
                )));
            }
        };

        if !(1..=INDEX_FIELDS_MAX).contains(&fields.len()) {
            let count = fields.len();
            return Err(invalid(format!(
                "an index has 1 to {INDEX_FIELDS_MAX} fields, but this one has {count}"
            )));
        }
        let fields = fields.iter().map(|text| IndexField::parse(text.as_ref()));
        Ok(Self {
            start,
            after_tag,
            fields: fields.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the prefix as it was parsed.
    pub fn prefix(&self) -> String {
        match &self.after_tag {
            Some(rest) => format!("{}*{rest}", self.start),
            None => self.start.clone(),
        }
    }

    /// Returns the fields, in the order by which the index is sorted.
    pub fn fields(&self) -> &[IndexField] {
        &self.fields
    }

    /// Returns whether the prefix has any hash tag, by which the index is then sorted first.
    pub const fn has_tags(&self) -> bool {
        self.after_tag.is_some()
    }

    /// Returns the bytes with which all indexed keys begin, or all that have `tag`.
    pub fn key_prefix(&self, tag: Option<&[u8]>) -> Vec<u8> {
        match tag.zip(self.after_tag.as_ref()) {
            Some((tag, rest)) => [self.start.as_bytes(), tag, rest.as_bytes()].concat(),
            None => self.start.as_bytes().to_vec(),
        }
    }

    /// Returns `None` unless `key` has the prefix. Otherwise returns its tag, which is empty in an index without tags.
    pub fn tag_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let rest = key.strip_prefix(self.start.as_bytes())?;
        let Some(after_tag) = &self.after_tag else {
            return Some(&[]);
        };

        let (tag, rest) = rest.split_at_checked(rest.iter().position(|byte| *byte == b'}')?)?;
        (!tag.is_empty() && rest.starts_with(after_tag.as_bytes())).then_some(tag)
    }

    /// Returns an upper estimate of the encoded size.
    pub(crate) const fn size_bytes(&self) -> usize {
        (self.fields.len() + 2) * INDEX_DEFINITION_PART_BYTES_MAX
    }
}

impl IndexField {
    fn parse(text: &str) -> Result<Self, Error> {
        let (path, kind) = match text.rsplit_once(':') {
            Some((path, "text")) if !path.is_empty() => (path, FieldType::Text),
            Some((path, "number")) if !path.is_empty() => (path, FieldType::Number),
            Some(_) | None => {
                return Err(invalid(format!(
                    "invalid field {text:?}: use PATH:text or PATH:number"
                )));
            }
        };

        check_size("the size of the field's path in bytes", path)?;
        let names = path.split('.').count();
        if names > INDEX_PATH_NAMES_MAX {
            let quantity = "the number of names in the field's path";
            return Err(Error::too_large(quantity, names, INDEX_PATH_NAMES_MAX));
        }
        let path = path.to_owned();
        Ok(Self { path, kind })
    }
}

impl std::fmt::Display for IndexField {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.kind {
            FieldType::Text => "text",
            FieldType::Number => "number",
        };
        write!(f, "{}:{kind}", self.path)
    }
}

fn check_size(quantity: &str, text: &str) -> Result<(), Error> {
    let limit = INDEX_DEFINITION_PART_BYTES_MAX;
    if text.len() > limit {
        return Err(Error::too_large(quantity, text.len(), limit));
    }
    Ok(())
}

const fn invalid(message: String) -> Error {
    Error::InvalidArgument { message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_with_any_tag_matches_each_tenant() {
        let definition = IndexDefinition::parse("t{*}/ticket/", &["a:b:text"]).unwrap();

        assert_eq!(definition.prefix(), "t{*}/ticket/");
        assert_eq!(definition.fields()[0].to_string(), "a:b:text");
        assert_eq!(definition.key_prefix(Some(b"acme")), b"t{acme}/ticket/");
        assert_eq!(definition.tag_of(b"t{acme}/ticket/17").unwrap(), b"acme");
        for key in [
            "t{}/ticket/1",
            "t{a}/user/1",
            "t{a}b}/ticket/",
            "{a}/ticket/",
            "t{a",
        ] {
            assert_eq!(definition.tag_of(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn malformed_or_oversized_definition_is_rejected() {
        let (long, deep) = ("a".repeat(257), format!("{}b:text", "a.".repeat(8)));
        let long_path = format!("{long}:text");
        let cases: [(&str, &[&str]); 10] = [
            ("", &[]),
            ("", &["a:text"; 5]),
            ("", &["a"]),
            ("", &[":text"]),
            ("", &["a:date"]),
            ("", &[&deep]),
            ("", &[&long_path]),
            (&long, &["a:text"]),
            ("{a}/{*}/", &["a:text"]),
            ("{*}/{*}/", &["a:text"]),
        ];
        for (prefix, fields) in cases {
            assert!(
                IndexDefinition::parse(prefix, fields).is_err(),
                "{prefix} {fields:?}"
            );
        }
    }
}
