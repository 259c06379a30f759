//! The Lua library `struct`, which packs values into bytes and unpacks them according to a format
//! such as `>I2s`.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::lua_values::truncate_to_i64;
use super::run_state::{BudgetedBuffer, ScriptRun};
use crate::limits::REDIS_SCRIPT_ARGUMENTS_MAX;

/// The maximum width in bytes of an integer in a format string. It is also the alignment that the
/// format option `!` selects if no number follows it.
const WIDTH_MAX: usize = 8;

/// The data type of one item in a format string of `struct.pack` or `struct.unpack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FormatItemKind {
    Signed,
    Unsigned,
    Float,
    Double,
    /// A string that ends with a zero byte.
    Terminated,
    /// A fixed-length string (format letter `c`). If the length is 0, `unpack` takes it from the
    /// previously unpacked value.
    Fixed,
    Padding,
}

/// One item in a format string of `struct.pack` or `struct.unpack`, such as `I2`, with its byte
/// order and alignment.
#[derive(Clone, Copy, Debug)]
struct FormatItem {
    kind: FormatItemKind,
    /// The width in bytes, or 0 if it depends on the value.
    width: usize,
    is_little_endian: bool,
    alignment_max: usize,
}

impl FormatItem {
    /// Returns the number of padding bytes that are needed before this item at `offset`.
    fn padding(self, offset: usize) -> usize {
        let alignment = self.width.min(self.alignment_max);
        if self.kind == FormatItemKind::Fixed || alignment == 0 {
            return 0;
        }
        // Redis uses this formula even for widths that are not a power of two.
        (alignment - (offset & (alignment - 1))) & (alignment - 1)
    }

    /// Returns the first `width` bytes of `bytes`, reversed if this item is big-endian.
    fn reordered(self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes: Vec<u8> = bytes.iter().take(self.width).copied().collect();
        if !self.is_little_endian {
            bytes.reverse();
        }
        bytes
    }
}

/// A parser for a format string: the unparsed input, and the options that have been set so far.
struct FormatParser<'a> {
    run: &'a ScriptRun,
    rest: &'a [u8],
    is_little_endian: bool,
    alignment_max: usize,
}

impl<'a> FormatParser<'a> {
    const fn new(run: &'a ScriptRun, format: &'a [u8]) -> Self {
        Self {
            run,
            rest: format,
            is_little_endian: true,
            alignment_max: 1,
        }
    }

    fn next_item(&mut self) -> mlua::Result<Option<FormatItem>> {
        while let Some(letter) = self.rest.split_off_first() {
            self.run.step()?;
            let integer = if letter.is_ascii_lowercase() {
                FormatItemKind::Signed
            } else {
                FormatItemKind::Unsigned
            };
            let (kind, width) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.parse_integer_width()?),
                b'f' => (FormatItemKind::Float, 4),
                b'd' | b'n' => (FormatItemKind::Double, 8),
                b's' => (FormatItemKind::Terminated, 0),
                b'c' => (FormatItemKind::Fixed, self.parse_number(1)?),
                b'x' => (FormatItemKind::Padding, 1),
                option => {
                    self.set_option(*option)?;
                    continue;
                }
            };
            let Self {
                is_little_endian,
                alignment_max,
                ..
            } = *self;
            return Ok(Some(FormatItem {
                kind,
                width,
                is_little_endian,
                alignment_max,
            }));
        }
        Ok(None)
    }

    fn set_option(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'=' | b'>' => self.is_little_endian = option != b'>',
            b'!' => {
                let alignment = self.parse_number(WIDTH_MAX)?;
                if !alignment.is_power_of_two() {
                    return Err(error(format!("alignment {alignment} is not a power of 2")));
                }
                self.alignment_max = alignment;
            }
            _ => {
                return Err(error(format!(
                    "invalid format option '{}'",
                    char::from(option)
                )));
            }
        }
        Ok(())
    }

    fn parse_integer_width(&mut self) -> mlua::Result<usize> {
        let width = self.parse_number(4)?;
        if !(1..=WIDTH_MAX).contains(&width) {
            return Err(error(format!(
                "integral size {width} is larger than limit of {WIDTH_MAX}"
            )));
        }
        Ok(width)
    }

    /// Parses the number after a format letter, or returns `default` if there is none.
    fn parse_number(&mut self, default: usize) -> mlua::Result<usize> {
        let length = self
            .rest
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = String::from_utf8_lossy(digits).parse::<u32>().ok();
        let number = number.and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| error("integral size overflow"))
    }
}

fn error(message: impl Into<String>) -> mlua::Error {
    mlua::Error::RuntimeError(message.into())
}

pub(super) fn library(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let state = Rc::clone(run);
    let packer = move |lua: &Lua, (format, values): (LuaString, Variadic<Value>)| {
        pack(lua, FormatParser::new(&state, &format.as_bytes()), values)
    };
    table.raw_set("pack", lua.create_function(packer)?)?;
    let state = Rc::clone(run);
    let unpacker = move |lua: &Lua, (format, text, from): (LuaString, LuaString, Option<usize>)| {
        let offset = from.unwrap_or(1).checked_sub(1);
        let offset = offset.ok_or_else(|| error("offset must be 1 or greater"))?;
        unpack(
            lua,
            FormatParser::new(&state, &format.as_bytes()),
            &text.as_bytes(),
            offset,
        )
    };
    table.raw_set("unpack", lua.create_function(unpacker)?)?;
    let state = Rc::clone(run);
    let sizer =
        move |_: &Lua, format: LuaString| size(FormatParser::new(&state, &format.as_bytes()));
    table.raw_set("size", lua.create_function(sizer)?)?;
    Ok(table)
}

fn size(mut format: FormatParser<'_>) -> mlua::Result<usize> {
    let mut size = 0;
    while let Some(item) = format.next_item()? {
        if item.width == 0 {
            return Err(error("variable-size format"));
        }
        size += item.padding(size) + item.width;
    }
    Ok(size)
}

fn pack(
    lua: &Lua,
    mut format: FormatParser<'_>,
    values: Variadic<Value>,
) -> mlua::Result<LuaString> {
    let (mut out, mut values) = (BudgetedBuffer::new(lua, format.run), values.into_iter());
    let mut next = || values.next().ok_or_else(|| error("a value is missing"));
    while let Some(item) = format.next_item()? {
        out.push(&vec![0; item.padding(out.len())])?;
        match item.kind {
            FormatItemKind::Padding => out.push(&[0])?,
            FormatItemKind::Signed | FormatItemKind::Unsigned => {
                out.push(&item.reordered(&integer_bytes(lua.unpack(next()?)?)))?;
            }
            FormatItemKind::Float => {
                out.push(&item.reordered(&lua.unpack::<f32>(next()?)?.to_le_bytes()))?;
            }
            FormatItemKind::Double => {
                out.push(&item.reordered(&lua.unpack::<f64>(next()?)?.to_le_bytes()))?;
            }
            FormatItemKind::Terminated | FormatItemKind::Fixed => {
                let text: LuaString = lua.unpack(next()?)?;
                let text = text.as_bytes();
                let length = if item.width == 0 {
                    text.len()
                } else {
                    item.width
                };
                out.push(
                    text.get(..length)
                        .ok_or_else(|| error("string too short"))?,
                )?;
                if item.kind == FormatItemKind::Terminated {
                    out.push(&[0])?;
                }
            }
        }
    }
    out.finish()
}

/// Returns the little-endian bytes of a number, which may be as large as an unsigned 64-bit
/// integer.
fn integer_bytes(number: f64) -> [u8; 8] {
    let wrap = if number >= 2_f64.powi(63) {
        2_f64.powi(64)
    } else {
        0.0
    };
    truncate_to_i64(number - wrap).to_le_bytes()
}

/// Implements `struct.unpack`: returns the decoded values, followed by the position of the first
/// unread byte.
fn unpack(
    lua: &Lua,
    mut format: FormatParser<'_>,
    text: &[u8],
    mut offset: usize,
) -> mlua::Result<MultiValue> {
    let too_short = || error("data string too short");
    let mut values: Vec<Value> = Vec::new();
    while let Some(item) = format.next_item()? {
        if values.len() == REDIS_SCRIPT_ARGUMENTS_MAX {
            return Err(error("too many results"));
        }
        offset = offset.saturating_add(item.padding(offset));
        let rest = text.get(offset..).ok_or_else(too_short)?;
        let length = match (item.kind, item.width) {
            (FormatItemKind::Terminated, _) => rest
                .iter()
                .position(|byte| *byte == 0)
                .ok_or_else(too_short)?,
            (FormatItemKind::Fixed, 0) => {
                let previous = lua.coerce_number(values.pop().unwrap_or(Value::Nil))?;
                let previous =
                    previous.ok_or_else(|| error("format 'c0' needs a previous size"))?;
                usize::try_from(truncate_to_i64(previous)).map_err(|_negative| too_short())?
            }
            (_, width) => width,
        };
        let bytes = rest.get(..length).ok_or_else(too_short)?;
        offset += length + usize::from(item.kind == FormatItemKind::Terminated);
        let bits = || {
            let bytes = item.reordered(bytes).into_iter().rev();
            bytes.fold(0_u64, |bits, byte| bits << 8 | u64::from(byte))
        };
        values.push(match item.kind {
            FormatItemKind::Padding => continue,
            FormatItemKind::Signed => {
                let unused = 64 - 8 * item.width;
                Value::Number(((bits() << unused).cast_signed() >> unused) as f64)
            }
            FormatItemKind::Unsigned => Value::Number(bits() as f64),
            FormatItemKind::Float => {
                Value::Number(f32::from_bits(u32::try_from(bits()).unwrap_or_default()).into())
            }
            FormatItemKind::Double => Value::Number(f64::from_bits(bits())),
            FormatItemKind::Terminated | FormatItemKind::Fixed => {
                Value::String(lua.create_string(bytes)?)
            }
        });
    }
    values.push(Value::Number(offset as f64 + 1.0));
    Ok(MultiValue::from_vec(values))
}
