//! Implements `cjson.encode`. A table whose keys are all positive integers is encoded as an array,
//! and an empty table as an object.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use mlua::{Lua, LuaString, Table, Value};

use super::DEPTH_MAX;
use crate::scripts::lua_values::{self, format_general};
use crate::scripts::run_state::{BudgetedBuffer, ScriptRun};

/// The number of significant digits in an encoded number, as in Redis.
const DIGITS: usize = 14;

/// The maximum length of a Lua array that is encoded however many gaps it has. In a longer array,
/// at least half of the elements must be present.
const SPARSE_SAFE: usize = 10;

/// The number of bytes of a string that are escaped between two checks of the time limit.
const CHUNK_BYTES: usize = 16 << 10;

pub(super) fn encode(lua: &Lua, run: &ScriptRun, value: &Value) -> mlua::Result<LuaString> {
    let mut writer = JsonEncoder(BudgetedBuffer::new(lua, run));
    writer.write_value(value, DEPTH_MAX)?;
    writer.0.finish()
}

fn encode_error(message: &str) -> mlua::Error {
    mlua::Error::runtime(message)
}

/// Encodes Lua values as JSON into a buffer.
struct JsonEncoder<'a>(BudgetedBuffer<'a>);

impl JsonEncoder<'_> {
    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.0.run.step()?;
        match value {
            Value::Nil => self.write_raw("null"),
            _ if value.is_null() => self.write_raw("null"),
            Value::Boolean(flag) => self.write_raw(&flag.to_string()),
            Value::Integer(_) | Value::Number(_) => self.write_raw(&format_number(value)?),
            Value::String(text) => self.write_string(&text.as_bytes()),
            Value::Table(_) if depth == 0 => Err(encode_error("Cannot serialise, excessive depth")),
            Value::Table(table) => match array_length(self.0.run, table)? {
                Some(length) => self.write_array(table, length, depth - 1),
                None => self.write_object(table, depth - 1),
            },
            other => {
                let kind = other.type_name();
                Err(encode_error(&format!(
                    "Cannot serialise {kind}: type not supported"
                )))
            }
        }
    }

    fn write_raw(&mut self, text: &str) -> mlua::Result<()> {
        self.0.push(text.as_bytes())
    }

    fn write_array(&mut self, table: &Table, length: usize, depth: usize) -> mlua::Result<()> {
        for index in 1..=length {
            self.write_raw(if index == 1 { "[" } else { "," })?;
            self.write_value(&table.raw_get(index)?, depth)?;
        }
        self.write_raw("]")
    }

    fn write_object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let mut separator = "{";
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.write_raw(std::mem::replace(&mut separator, ","))?;
            match &key {
                Value::String(text) => self.write_string(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.write_string(format_number(&key)?.as_bytes())?;
                }
                _ => {
                    let message = "Cannot serialise table: table key must be a number or string";
                    return Err(encode_error(message));
                }
            }
            self.write_raw(":")?;
            self.write_value(&value, depth)?;
        }
        self.write_raw(if separator == "{" { "{}" } else { "}" })
    }

    fn write_string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.write_raw("\"")?;
        for chunk in text.chunks(CHUNK_BYTES) {
            self.0.run.step()?;
            let mut escaped = Vec::with_capacity(chunk.len());
            for byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => escaped.extend_from_slice(&[b'\\', *byte]),
                    0x08 => escaped.extend_from_slice(b"\\b"),
                    0x0c => escaped.extend_from_slice(b"\\f"),
                    b'\n' => escaped.extend_from_slice(b"\\n"),
                    b'\r' => escaped.extend_from_slice(b"\\r"),
                    b'\t' => escaped.extend_from_slice(b"\\t"),
                    0..0x20 | 0x7f => {
                        escaped.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                    }
                    _ => escaped.push(*byte),
                }
            }
            self.0.push(&escaped)?;
        }
        self.write_raw("\"")
    }
}

fn format_number(value: &Value) -> mlua::Result<String> {
    let number = lua_values::as_number(value).filter(|number| number.is_finite());
    let number =
        number.ok_or_else(|| encode_error("Cannot serialise number: must not be NaN or Inf"))?;
    Ok(format_general(number, DIGITS))
}

/// Returns the length of `table` if it is encoded as an array, or `None` if it is encoded as an
/// object. Fails if the array is too sparse.
fn array_length(run: &ScriptRun, table: &Table) -> mlua::Result<Option<usize>> {
    let (mut count, mut last) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        run.step()?;
        let (key, _) = pair?;
        let index = key.as_i64().and_then(|index| usize::try_from(index).ok());
        let Some(index) = index.filter(|index| *index > 0) else {
            return Ok(None);
        };
        (count, last) = (count + 1, last.max(index));
    }
    if last > SPARSE_SAFE && last > count * 2 {
        return Err(encode_error(
            "Cannot serialise table: excessively sparse array",
        ));
    }
    Ok(Some(last).filter(|last| *last > 0))
}
