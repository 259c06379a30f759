//! Implements `cjson.decode`.

use mlua::{Lua, LuaString, Value};

use super::DEPTH_MAX;
use crate::scripts::run_state::{BudgetedBuffer, ScriptRun};

pub(super) fn decode(lua: &Lua, run: &ScriptRun, text: &[u8]) -> mlua::Result<Value> {
    let mut parser = JsonParser {
        lua,
        run,
        text,
        position: 0,
    };
    let value = parser.parse_value(DEPTH_MAX)?;
    match parser.peek() {
        None => Ok(value),
        Some(_) => Err(parser.expected("the end")),
    }
}

/// A recursive-descent parser that builds Lua values from JSON text.
struct JsonParser<'a> {
    lua: &'a Lua,
    run: &'a ScriptRun,
    text: &'a [u8],
    position: usize,
}

impl<'a> JsonParser<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.get(self.position..).unwrap_or_default()
    }

    fn expected(&self, what: &str) -> mlua::Error {
        let character = self.position + 1;
        mlua::Error::runtime(format!(
            "Expected {what} but found invalid token at character {character}"
        ))
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.position += self.rest().iter().take_while(is_space).count();
        self.rest().first().copied()
    }

    /// Consumes `token` if it is next.
    fn accept(&mut self, token: &[u8]) -> bool {
        let is_next = self.peek().is_some() && self.rest().starts_with(token);
        self.position += if is_next { token.len() } else { 0 };
        is_next
    }

    fn parse_value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.run.step()?;
        match self.peek() {
            Some(b'{' | b'[') if depth == 0 => Err(mlua::Error::runtime(
                "Found too many nested data structures",
            )),
            Some(b'"') => self.parse_string().map(Value::String),
            _ if self.accept(b"{") => self.parse_object(depth - 1),
            _ if self.accept(b"[") => self.parse_array(depth - 1),
            _ if self.accept(b"true") => Ok(Value::Boolean(true)),
            _ if self.accept(b"false") => Ok(Value::Boolean(false)),
            _ if self.accept(b"null") => Ok(Value::NULL),
            _ => self.parse_number().map(Value::Number),
        }
    }

    fn parse_object(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut has_ended = self.accept(b"}");
        while !has_ended {
            if self.peek() != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            let key = self.parse_string()?;
            if !self.accept(b":") {
                return Err(self.expected("colon"));
            }
            table.raw_set(key, self.parse_value(depth)?)?;
            has_ended = self.accept(b"}");
            if !has_ended && !self.accept(b",") {
                return Err(self.expected("comma or object end"));
            }
        }
        Ok(Value::Table(table))
    }

    fn parse_array(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut has_ended = self.accept(b"]");
        while !has_ended {
            table.raw_push(self.parse_value(depth)?)?;
            has_ended = self.accept(b"]");
            if !has_ended && !self.accept(b",") {
                return Err(self.expected("comma or array end"));
            }
        }
        Ok(Value::Table(table))
    }

    fn parse_number(&mut self) -> mlua::Result<f64> {
        let rest = self.rest();
        let is_number_byte =
            |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        let token = rest.get(..rest.iter().take_while(is_number_byte).count());
        let token = token.and_then(|token| std::str::from_utf8(token).ok());
        let token = token
            .filter(|token| !token.starts_with('.'))
            .unwrap_or_default();
        let number = token.parse().ok().or_else(|| parse_hex_number(token));
        let number = number.ok_or_else(|| self.expected("value"))?;
        self.position += token.len();
        Ok(number)
    }

    /// Parses a string. The parser must be positioned at the opening quote.
    fn parse_string(&mut self) -> mlua::Result<LuaString> {
        let mut out = BudgetedBuffer::new(self.lua, self.run);
        self.position += 1;
        loop {
            let rest = self.rest();
            let special = rest
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let (plain, after) = rest.split_at(special.unwrap_or(rest.len()));
            out.push(plain)?;
            self.position += plain.len();
            match after.first() {
                Some(b'"') => {
                    self.position += 1;
                    return out.finish();
                }
                Some(b'\\') => {
                    self.run.step()?;
                    let (character, length) =
                        unescape(after).ok_or_else(|| self.expected("escape code"))?;
                    out.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
                    self.position += length;
                }
                _ => return Err(self.expected("end of string")),
            }
        }
    }
}

fn parse_hex_number(token: &str) -> Option<f64> {
    let digits = token.strip_prefix(['+', '-']).unwrap_or(token);
    let digits = digits.strip_prefix("0x").or(digits.strip_prefix("0X"))?;
    let magnitude = u64::from_str_radix(digits, 16).ok()? as f64;
    Some(if token.starts_with('-') {
        -magnitude
    } else {
        magnitude
    })
}

/// Decodes the escape sequence at the start of `text`, and returns its character and its length in
/// bytes.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    let character = match text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = text.chunks(6).take(2).map_while(parse_code_unit);
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}

/// Parses a `\uXXXX` escape sequence into a UTF-16 code unit.
fn parse_code_unit(escape: &[u8]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u")?;
    let digits = Some(digits)
        .filter(|digits| digits.len() == 4 && digits.iter().all(u8::is_ascii_hexdigit))?;
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}
