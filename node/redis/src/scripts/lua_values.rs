//! Converts between Lua values and Redis replies, with the same rules as Redis.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::fmt::Write as _;

use mlua::{Lua, LuaString, Table, Value};

use super::run_state::ScriptRun;
use crate::limits::REDIS_SCRIPT_REPLY_MAX;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The maximum nesting depth of the tables that a script returns.
const DEPTH_MAX: usize = 100;

/// The memory that one element of a reply uses, excluding its string data.
const ELEMENT_BYTES: usize = size_of::<Reply>();

/// The maximum length of an error or status message. A longer message is truncated before it is
/// sent to the client.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Returns the length of `value` if it is a string, and 0 otherwise.
pub(super) fn string_bytes(value: &Value) -> usize {
    value.as_string().map_or(0, |text| text.as_bytes().len())
}

/// Copies an error or status message out of Lua, truncated to `MESSAGE_BYTES_MAX`.
pub(super) fn copy_message(text: &LuaString) -> String {
    let text = text.as_bytes();
    String::from_utf8_lossy(text.get(..MESSAGE_BYTES_MAX).unwrap_or(&text)).into_owned()
}

/// Converts the reply of a command into the value that `redis.call` returns.
pub(super) fn reply_to_lua(lua: &Lua, run: &ScriptRun, reply: Reply) -> mlua::Result<Value> {
    run.step()?;
    let is_resp3 = run.is_resp3.get();
    let wrap_in_table = |name: &str, text: String| {
        let table = lua.create_table_from([(name, text)]);
        table.map(Value::Table)
    };
    match reply {
        Reply::Status(status) => wrap_in_table("ok", status.to_owned()),
        Reply::ScriptStatus(status) => wrap_in_table("ok", status),
        Reply::Error(message) | Reply::ScriptError(message) => wrap_in_table("err", message),
        Reply::Number(number) => Ok(Value::Number(number as f64)),
        Reply::Boolean(flag) => Ok(Value::Boolean(flag)),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::Encoded(bytes) => {
            lua.create_string(&bytes[..]).map(Value::String)
        }
        Reply::Text(text) | Reply::Double(text) | Reply::BigNumber(text) => {
            lua.create_string(text).map(Value::String)
        }
        Reply::Null | Reply::NullArray if is_resp3 => Ok(Value::Nil),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::PairList(replies) if is_resp3 => {
            let pairs = replies.chunks(2).map(|pair| Reply::List(pair.to_vec()));
            reply_to_lua(lua, run, Reply::List(pairs.collect()))
        }
        Reply::List(replies)
        | Reply::PairList(replies)
        | Reply::Pairs(replies)
        | Reply::Push(replies)
        | Reply::Set(replies) => {
            let table = lua.create_table_with_capacity(replies.len(), 0)?;
            for (index, reply) in replies.into_iter().enumerate() {
                table.raw_set(index + 1, reply_to_lua(lua, run, reply)?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Fields(fields) if is_resp3 => {
            let map = lua.create_table()?;
            for (name, value) in fields {
                map.raw_set(
                    lua.create_string(&name[..])?,
                    lua.create_string(&value[..])?,
                )?;
            }
            lua.create_table_from([("map", map)]).map(Value::Table)
        }
        Reply::Fields(fields) => {
            let flat = fields.into_iter().flat_map(<[_; 2]>::from);
            reply_to_lua(lua, run, Reply::List(flat.map(Reply::Bulk).collect()))
        }
        Reply::Map(entries) => {
            let table = lua.create_table()?;
            for (name, reply) in entries {
                table.raw_set(name, reply_to_lua(lua, run, reply)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Converts the value that a script returns into its reply.
pub(super) fn lua_to_reply(lua: &Lua, run: &ScriptRun, value: &Value) -> mlua::Result<Reply> {
    ReplyBuilder { lua, run }.build(value, DEPTH_MAX)
}

/// Copies a Lua value into a Redis reply, and counts the size of the copy against the script's
/// limits on reply size and memory.
struct ReplyBuilder<'a> {
    lua: &'a Lua,
    run: &'a ScriptRun,
}

impl ReplyBuilder<'_> {
    fn charge_bytes(&self, bytes: usize, depth: usize) -> mlua::Result<()> {
        let total = self.run.overlay.borrow().reply_bytes + bytes;
        if total > REDIS_SCRIPT_REPLY_MAX || depth == 0 {
            return Err(mlua::Error::runtime("the script's reply is too large"));
        }
        self.run.reserve(self.lua, bytes)?;
        self.run.overlay.borrow_mut().reply_bytes = total;
        Ok(())
    }

    fn build(&self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.charge_bytes(string_bytes(value) + ELEMENT_BYTES, depth)?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(text.as_bytes().to_vec().into()),
            Value::Integer(number) => Reply::Number(*number),
            Value::Number(number) => Reply::Number(truncate_to_i64(*number)),
            Value::Boolean(flag) if self.run.is_resp3.get() => Reply::Boolean(*flag),
            Value::Boolean(true) => Reply::Number(1),
            Value::Table(table) => match self.build_scalar(table, depth)? {
                Some(reply) => reply,
                None => self.build_aggregate(table, depth - 1)?,
            },
            _ => Reply::Null,
        })
    }

    /// Returns the reply for a table that represents a scalar, such as `{ok = …}` or
    /// `{double = …}`, or `None` for any other table.
    fn build_scalar(&self, table: &Table, depth: usize) -> mlua::Result<Option<Reply>> {
        let text = |table: &Table, name: &str| -> mlua::Result<Option<LuaString>> {
            let value: Value = table.raw_get(name)?;
            self.charge_bytes(string_bytes(&value), depth)?;
            Ok(value.as_string().cloned())
        };
        if let Some(error) = text(table, "err")? {
            return Ok(Some(Reply::Error(copy_message(&error))));
        }
        if let Some(status) = text(table, "ok")? {
            return Ok(Some(Reply::ScriptStatus(copy_message(&status))));
        }
        if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Some(Reply::Double(format_argument(number))));
        }
        if let Some(digits) = text(table, "big_number")? {
            return Ok(Some(Reply::BigNumber(
                copy_message(&digits).replace(['\r', '\n'], " "),
            )));
        }
        let Value::Table(verbatim) = table.raw_get("verbatim_string")? else {
            return Ok(None);
        };
        let parts = text(&verbatim, "format")?.zip(text(&verbatim, "string")?);
        Ok(parts.map(|(format, string)| {
            let mut bytes: Vec<u8> = format
                .as_bytes()
                .iter()
                .chain(b"   ")
                .take(3)
                .copied()
                .collect();
            bytes.push(b':');
            bytes.extend_from_slice(&string.as_bytes());
            Reply::Verbatim(bytes.into())
        }))
    }

    fn build_aggregate(&self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        let mut replies = Vec::new();
        if let Value::Table(map) = table.raw_get("map")? {
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                replies.extend([self.build(&key, depth)?, self.build(&value, depth)?]);
            }
            return Ok(Reply::Pairs(replies));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            for pair in set.pairs::<Value, Value>() {
                replies.push(self.build(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(replies));
        }
        for value in table.sequence_values::<Value>() {
            replies.push(self.build(&value?, depth)?);
        }
        Ok(Reply::List(replies))
    }
}

/// Returns the value of a Lua number, which mlua represents as an integer or as a float.
pub(super) const fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Returns the error reply for an error that the script did not catch.
pub(super) fn uncaught_error_reply(value: &Value, script: &str) -> Reply {
    let err_field = match value {
        Value::Table(table) => table.raw_get::<LuaString>("err").ok(),
        _ => None,
    };
    let text = match (err_field, value) {
        (Some(err_field), _) => copy_message(&err_field),
        (None, Value::Error(error)) => format!("ERR {}", self::describe_error(error)),
        (None, Value::String(text)) => format!("ERR {}", copy_message(text)),
        (None, _) => "ERR the script raised an error that is not a string".to_owned(),
    };
    Reply::error(format!("{text} script: {script}"))
}

/// Formats the message of `redis.error_reply`. The first word is the error code, so a message of
/// only one word gets the code `ERR`.
pub(super) fn with_error_code(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text);
    if text.contains(' ') {
        text.to_owned()
    } else {
        format!("ERR {text}")
    }
}

pub(super) fn is_memory_error(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } => is_memory_error(cause),
        _ => false,
    }
}

/// Returns the message for an error of the Lua VM.
pub(super) fn describe_error(error: &mlua::Error) -> String {
    match error {
        mlua::Error::MemoryError(_) => errors::script_memory(),
        mlua::Error::CallbackError { cause, .. } => describe_error(cause),
        mlua::Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Truncates `number` towards zero, saturating at the limits of `i64`.
pub(super) fn truncate_to_i64(number: f64) -> i64 {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "it ends at the nearest that there is"
    )]
    let integer = number as i64;
    integer
}

/// Formats a number for use as a command argument, without loss of precision.
pub(super) fn format_argument(number: f64) -> String {
    format_general(number, 17)
}

/// Formats a number with at most `digits` significant digits, like C's `%g`. Uses fewer digits if
/// they are enough to represent the same number.
pub(super) fn format_general(number: f64, digits: usize) -> String {
    const FIXED_EXPONENTS: std::ops::Range<i32> = -4..17;
    if !number.is_finite() {
        let name = if number.is_nan() { "nan" } else { "inf" };
        let sign = if number < 0.0 { "-" } else { "" };
        return format!("{sign}{name}");
    }
    let exact = format!("{number:e}");
    let count = exact.bytes().take_while(|byte| *byte != b'e');
    let count = count.filter(u8::is_ascii_digit).count();
    let scientific = if count > digits {
        format!("{number:.*e}", digits.saturating_sub(1))
    } else {
        exact
    };
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let widest = i32::try_from(digits)
        .unwrap_or(FIXED_EXPONENTS.end)
        .min(FIXED_EXPONENTS.end);
    if (FIXED_EXPONENTS.start..widest).contains(&exponent) {
        let rounded: f64 = scientific.parse().unwrap_or(number);
        return rounded.to_string();
    }
    let mantissa = if mantissa.contains('.') {
        mantissa.trim_end_matches('0').trim_end_matches('.')
    } else {
        mantissa
    };
    let mut text = mantissa.to_owned();
    let sign = if exponent < 0 { '-' } else { '+' };
    // Writing to a `String` cannot fail.
    let _written = write!(text, "e{sign}{:02}", exponent.unsigned_abs());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_c() {
        for (number, digits, text) in [
            (3.0, 17, "3"),
            (-0.5, 17, "-0.5"),
            (1_700_000_000_123_456.0, 17, "1700000000123456"),
            (1_700_000_000_123_456.0, 14, "1.7000000001235e+15"),
            (1e21, 17, "1e+21"),
            (0.1, 14, "0.1"),
            (0.1 + 0.2, 14, "0.3"),
            (1.5e-7, 14, "1.5e-07"),
            (f64::NEG_INFINITY, 14, "-inf"),
        ] {
            assert_eq!(format_general(number, digits), text);
        }
    }

    #[test]
    fn one_word_error_gets_the_default_code() {
        assert_eq!(with_error_code("LOCKED it is"), "LOCKED it is");
        assert_eq!(with_error_code("-LOCKED it is"), "LOCKED it is");
        assert_eq!(with_error_code("locked"), "ERR locked");
    }
}
