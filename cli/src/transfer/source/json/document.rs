//! Streams the elements of a JSON document one at a time, so that the document can be of any size.

use std::cell::Cell;
use std::io::{self, BufRead, Read};
use std::ops::ControlFlow;

use serde::de::{
    Deserialize as _, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor,
};
use serde_json::value::RawValue;

use crate::transfer::source::parsed_entry::RECORD_BYTES_MAX;

/// The fields with which DynamoDB and the AWS CLI end a result that has more pages.
const CONTINUATION_FIELDS: [&str; 2] = ["LastEvaluatedKey", "NextToken"];

/// Returns whether a continuation field says that there is no further page.
fn is_empty(value: &RawValue) -> bool {
    let compact: String = value.get().split_ascii_whitespace().collect();
    matches!(compact.as_str(), "null" | "\"\"" | "{}")
}

/// The location of the records in a JSON document.
///
/// The variant names are part of the `Debug` form of `DetectedFormat`, which is stored in resume
/// files that must keep working across releases. Do not rename them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) enum Layout {
    /// The records are objects, either in an array or concatenated.
    Values,
    /// The records are in the `kvs` array of an etcd response.
    Kvs,
    /// Each `"KEY": VALUE` member of an object is one record.
    Map,
    /// The records are in the array or object in the top-level field with this name. Other
    /// top-level fields are ignored.
    Under(String),
}

/// One element of a JSON document: a value, with its name if it is a member of an object.
pub(super) struct JsonElement<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) value: &'a RawValue,
}

type ElementSink<'s> = dyn FnMut(JsonElement<'_>) -> ControlFlow<()> + 's;

/// Parses a JSON document incrementally, and passes each array element or object member at the
/// location given by `layout` to `sink`. Stops when the text ends or `sink` returns `Break`.
pub(super) fn walk(
    text: impl BufRead,
    layout: &Layout,
    sink: &mut ElementSink<'_>,
) -> io::Result<()> {
    let remaining = Cell::new(RECORD_BYTES_MAX);
    let mut text = BoundedReader {
        text,
        remaining: &remaining,
    };
    let mut continuation = None;
    while let Some(first) = text.peek_value_start()? {
        let mut visitor = DocumentVisitor {
            layout,
            sink: &mut *sink,
            remaining: &remaining,
            is_stopped: false,
            found_records: false,
            continuation: None,
        };
        let mut json = serde_json::Deserializer::from_reader(&mut text);
        let result = match (first, layout) {
            (b'{', Layout::Values) => {
                let value = Box::<RawValue>::deserialize(&mut json);
                value.and_then(|value| visitor.emit(None, &value))
            }
            (b'{' | b'[', _) => json.deserialize_any(&mut visitor),
            (_, _) => {
                return Err(io::Error::other(
                    "invalid JSON document: expected an object or an array at the top level",
                ));
            }
        };
        if visitor.is_stopped {
            return Ok(());
        }
        result.map_err(to_io_error)?;
        if let (Layout::Under(name), false) = (layout, visitor.found_records) {
            return Err(io::Error::other(format!(
                "the JSON document has no field {name:?} at the top level; check the value of --under"
            )));
        }
        continuation = visitor.continuation;
    }

    // Only the last of several concatenated pages shows whether any is missing.
    continuation.map_or(Ok(()), |field| {
        Err(io::Error::other(format!(
            "the file is incomplete, because its last page of results has a {field}; append the remaining pages, or select only \
             the items of this one with jq"
        )))
    })
}

fn to_io_error(error: serde_json::Error) -> io::Error {
    if error.is_io() {
        return error.into();
    }
    io::Error::other(format!("invalid JSON: {error}"))
}

/// A reader that fails if a single element of a JSON document exceeds `RECORD_BYTES_MAX`.
struct BoundedReader<'l, R> {
    text: R,
    remaining: &'l Cell<usize>,
}

impl<R: BufRead> BoundedReader<'_, R> {
    /// Skips whitespace and commas, and returns the first byte of the next value without consuming
    /// it. Returns `None` at the end of the text.
    fn peek_value_start(&mut self) -> io::Result<Option<u8>> {
        loop {
            let available = self.text.fill_buf()?;
            let is_separator = |byte: &&u8| byte.is_ascii_whitespace() || **byte == b',';
            let separators = available.iter().take_while(is_separator).count();
            let next = available.get(separators).copied();
            let is_end = available.is_empty();
            self.text.consume(separators);
            if next.is_some() || is_end {
                return Ok(next);
            }
        }
    }
}

impl<R: Read> Read for BoundedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(buffer)?;
        let remaining = self.remaining.get().checked_sub(read);
        self.remaining.set(remaining.ok_or_else(|| {
            let limit_mib = RECORD_BYTES_MAX >> 20;
            io::Error::other(format!(
                "a JSON record exceeds the limit of {limit_mib} MiB"
            ))
        })?);
        Ok(read)
    }
}

struct DocumentVisitor<'s, 't> {
    layout: &'s Layout,
    sink: &'s mut ElementSink<'t>,
    remaining: &'s Cell<usize>,
    is_stopped: bool,
    /// Whether the visitor has reached the top-level field that contains the records: etcd's `kvs`,
    /// or the field named with `--under`.
    found_records: bool,
    /// The field by which the document refers to a further page of results.
    continuation: Option<&'static str>,
}

impl DocumentVisitor<'_, '_> {
    fn emit<E: Error>(&mut self, name: Option<&str>, value: &RawValue) -> Result<(), E> {
        self.remaining.set(RECORD_BYTES_MAX);
        if (self.sink)(JsonElement { name, value }).is_break() {
            self.is_stopped = true;
            return Err(E::custom("enough"));
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut DocumentVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(value) = array.next_element::<Box<RawValue>>()? {
            self.emit(None, &value)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let under = match self.layout {
            Layout::Kvs => Some("kvs"),
            Layout::Under(name) if !self.found_records => Some(name.as_str()),
            Layout::Under(_) | Layout::Values | Layout::Map => None,
        };
        while let Some(name) = object.next_key::<String>()? {
            if under == Some(&name) {
                self.found_records = true;
                object.next_value_seed(&mut *self)?;
                continue;
            }
            let value: Box<RawValue> = object.next_value()?;
            if matches!(self.layout, Layout::Under(_)) && under.is_some() {
                let field = CONTINUATION_FIELDS.into_iter().find(|field| *field == name);
                self.continuation = self.continuation.or(field.filter(|_| !is_empty(&value)));
            }
            if under.is_none() || *self.layout == Layout::Kvs {
                self.emit(Some(&name), &value)?;
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut DocumentVisitor<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, layout: &Layout) -> Result<String, String> {
        let mut found = Vec::new();
        let result = walk(text.as_bytes(), layout, &mut |element| {
            let name = element.name.unwrap_or_default();
            found.push(format!("{name}{}", element.value.get()));
            ControlFlow::Continue(())
        });
        result.map_err(|error| error.to_string())?;
        Ok(found.join(" "))
    }

    #[test]
    fn elements_are_found_in_every_layout() {
        for text in ["[{},{}]", " {}\n{} ", "{},{}", "[{}]\n[{}]"] {
            assert_eq!(
                read(text, &Layout::Values).as_deref(),
                Ok("{} {}"),
                "{text}"
            );
        }
        let response = r#"{"header":1,"kvs":[{},2],"count":2}"#;
        assert_eq!(read(response, &Layout::Kvs).unwrap(), "header1 {} 2 count2");
        assert_eq!(
            read(r#"{"a":1.50,"b":"x"}"#, &Layout::Map).unwrap(),
            "a1.50 b\"x\""
        );
        assert_eq!(read("", &Layout::Values).unwrap(), "");
        let under = Layout::Under("in".to_owned());
        assert_eq!(read(r#"{"a":1,"in":[2],"b":3}"#, &under).unwrap(), "2");
        assert_eq!(read(r#"{"in":{"in":2},"b":3}"#, &under).unwrap(), "in2");
        assert!(read(r#"{"a":1}"#, &under).unwrap_err().contains("no field"));
    }

    #[test]
    fn malformed_document_fails_with_its_line_number() {
        for text in ["[{}\n,{}", "[{},\n]", "[{}\n{}]", "[{}]\nx"] {
            assert!(read(text, &Layout::Values).is_err(), "{text}");
        }
        assert!(
            read("[{},\n]", &Layout::Values)
                .unwrap_err()
                .contains("line 2")
        );
    }

    #[test]
    fn oversized_element_is_rejected_before_it_exhausts_memory() {
        let endless = io::repeat(b'x').take(RECORD_BYTES_MAX as u64 * 2);
        let text = io::BufReader::new(b"[\"".as_slice().chain(endless));
        let result = walk(text, &Layout::Values, &mut |_| ControlFlow::Continue(()));
        assert!(result.unwrap_err().to_string().contains("MiB"));
    }
}
