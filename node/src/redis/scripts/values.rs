//! Between what scripts hold and what clients are told, as Redis has it.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::fmt::Write as _;

use mlua::{Lua, LuaString, Table, Value};

use super::progress::Run;
use crate::limits::REDIS_SCRIPT_REPLY_MAX;
use crate::redis::reply::Reply;

/// Tables within tables.
const DEPTH_MAX: usize = 100;

/// What an element counts beside its text.
const ELEMENT_BYTES: usize = 16;

/// What a script sees of a reply.
pub(super) fn value(lua: &Lua, reply: Reply, is_resp3: bool) -> mlua::Result<Value> {
    let named = |name: &str, text: String| {
        let table = lua.create_table_from([(name, text)]);
        table.map(Value::Table)
    };
    match reply {
        Reply::Status(status) => named("ok", status.to_owned()),
        Reply::Told(status) => named("ok", status),
        Reply::Error(message) => named("err", message),
        Reply::Number(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => lua.create_string(&bytes[..]).map(Value::String),
        Reply::Text(text) => lua.create_string(text).map(Value::String),
        Reply::Nothing | Reply::NotDone if is_resp3 => Ok(Value::Nil),
        Reply::Nothing | Reply::NotDone => Ok(Value::Boolean(false)),
        Reply::List(replies) | Reply::Push(replies) => {
            let values = replies.into_iter().map(|reply| value(lua, reply, is_resp3));
            let values = values.collect::<mlua::Result<Vec<Value>>>()?;
            lua.create_sequence_from(values).map(Value::Table)
        }
        Reply::Fields(fields) if is_resp3 => {
            let text = |bytes: &[u8]| lua.create_string(bytes);
            let pairs = fields
                .iter()
                .map(|(name, value)| Ok((text(name)?, text(value)?)));
            let map = lua.create_table_from(pairs.collect::<mlua::Result<Vec<_>>>()?)?;
            lua.create_table_from([("map", map)]).map(Value::Table)
        }
        Reply::Fields(fields) => {
            let flat = fields.into_iter().flat_map(<[_; 2]>::from);
            value(lua, Reply::List(flat.map(Reply::Bulk).collect()), is_resp3)
        }
        Reply::Map(entries) => {
            let table = lua.create_table()?;
            for (name, reply) in entries {
                table.raw_set(name, value(lua, reply, is_resp3)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// What a client is told of the value that a script returns.
pub(super) fn reply(run: &Run, value: &Value) -> mlua::Result<Reply> {
    part(run, value, (&mut REDIS_SCRIPT_REPLY_MAX.clone(), DEPTH_MAX))
}

fn part(run: &Run, value: &Value, (left, depth): (&mut usize, usize)) -> mlua::Result<Reply> {
    run.step()?;
    let bytes = if let Value::String(text) = value {
        text.as_bytes().len()
    } else {
        0
    };
    let rest = left.checked_sub(bytes + ELEMENT_BYTES);
    let rest = rest.filter(|_| depth > 0);
    *left = rest.ok_or_else(|| mlua::Error::runtime("the script's reply is too large"))?;
    Ok(match value {
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec().into()),
        Value::Integer(number) => Reply::Number(*number),
        Value::Number(number) => Reply::Number(whole(*number)),
        Value::Boolean(true) => Reply::Number(1),
        Value::Table(table) => return of_table(run, table, (left, depth - 1)),
        _ => Reply::Nothing,
    })
}

fn of_table(run: &Run, table: &Table, (left, depth): (&mut usize, usize)) -> mlua::Result<Reply> {
    if let Value::String(message) = table.raw_get("err")? {
        return Ok(Reply::Error(message.to_string_lossy()));
    }
    if let Value::String(status) = table.raw_get("ok")? {
        return Ok(Reply::Told(status.to_string_lossy()));
    }
    if let Value::Number(number) = table.raw_get("double")? {
        return Ok(Reply::text(&text_of(number)));
    }
    let mut replies = Vec::new();
    for place in 1.. {
        let value: Value = table.raw_get(place)?;
        if value.is_nil() {
            break;
        }
        replies.push(part(run, &value, (left, depth))?);
    }
    Ok(Reply::List(replies))
}

/// What a client is told of an error that nobody in the script has caught.
pub(super) fn failure(value: &Value, script: &str) -> Reply {
    let said = match value {
        Value::Table(table) => table.raw_get::<LuaString>("err").ok(),
        _ => None,
    };
    let text = match (said, value) {
        (Some(said), _) => said.to_string_lossy(),
        (None, Value::Error(error)) => format!("ERR {}", self::said(error)),
        (None, Value::String(text)) => format!("ERR {}", text.to_string_lossy()),
        (None, _) => "ERR the script has failed with an error that is no text".to_owned(),
    };
    Reply::error(format!("{text} script: {script}"))
}

/// An error in the words of a script: the first is its kind, unless it is the only one.
pub(super) fn error_text(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text);
    if text.contains(' ') {
        text.to_owned()
    } else {
        format!("ERR {text}")
    }
}

pub(super) fn is_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } => is_memory(cause),
        _ => false,
    }
}

/// Why the machine has given up.
pub(super) fn said(error: &mlua::Error) -> String {
    match error {
        mlua::Error::MemoryError(_) => {
            let limit = crate::limits::REDIS_SCRIPT_MEMORY_MAX;
            format!("the script takes more than {limit} bytes of memory")
        }
        mlua::Error::CallbackError { cause, .. } => said(cause),
        mlua::Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Without what follows the point.
pub(super) fn whole(number: f64) -> i64 {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "it ends at the nearest that there is"
    )]
    let whole = number as i64;
    whole
}

/// A number as an argument: no digit is lost.
pub(super) fn text_of(number: f64) -> String {
    general(number, 17)
}

/// A number with so many digits at most, as C's `%g` writes it; the shortest text that means the same number, where that is shorter.
pub(super) fn general(number: f64, digits: usize) -> String {
    const PLAIN: std::ops::Range<i32> = -4..17;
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
    let widest = i32::try_from(digits).unwrap_or(PLAIN.end).min(PLAIN.end);
    if (PLAIN.start..widest).contains(&exponent) {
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
    // Into memory it cannot fail.
    let _written = write!(text, "e{sign}{:02}", exponent.unsigned_abs());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_c_does() {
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
            assert_eq!(general(number, digits), text);
        }
    }

    #[test]
    fn an_error_of_one_word_gets_a_kind() {
        assert_eq!(error_text("LOCKED it is"), "LOCKED it is");
        assert_eq!(error_text("-LOCKED it is"), "LOCKED it is");
        assert_eq!(error_text("locked"), "ERR locked");
    }
}
