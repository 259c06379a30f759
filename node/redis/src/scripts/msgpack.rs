//! The Lua library `cmsgpack`, which encodes and decodes MessagePack as in Redis.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::rc::Rc;

use az::SaturatingAs;
use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::lua_values::truncate_to_i64;
use super::run_state::{BudgetedBuffer, ScriptRun};
use crate::limits::REDIS_SCRIPT_ARGUMENTS_MAX;

/// The nesting limits for encoding and decoding. When encoding, a more deeply nested table is
/// written as nil.
const ENCODE_DEPTH_MAX: usize = 16;

const DECODE_DEPTH_MAX: usize = 100;

pub(super) fn library(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    let cmsgpack = lua.create_table()?;
    let state = Rc::clone(run);
    let pack = move |lua: &Lua, values: Variadic<Value>| {
        if values.is_empty() {
            return Err(mlua::Error::runtime("MessagePack pack needs input."));
        }
        let mut out = BudgetedBuffer::new(lua, &state);
        for value in values.iter() {
            write_value(&mut out, value, ENCODE_DEPTH_MAX)?;
        }
        out.finish()
    };
    cmsgpack.raw_set("pack", lua.create_function(pack)?)?;
    let state = Rc::clone(run);
    let unpack = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        let (mut rest, mut values) = (&text[..], Vec::new());
        while !rest.is_empty() {
            if values.len() == REDIS_SCRIPT_ARGUMENTS_MAX {
                return Err(mlua::Error::runtime("too many return values at once"));
            }
            values.push(read_value(lua, &state, &mut rest, DECODE_DEPTH_MAX)?);
        }
        Ok(MultiValue::from_vec(values))
    };
    cmsgpack.raw_set("unpack", lua.create_function(unpack)?)?;
    Ok(cmsgpack)
}

/// Writes a MessagePack type marker and `length`, in the smallest width that fits. `markers` holds
/// the type's markers for lengths of 8, 16 and 32 bits, or `None` where it has no such form.
fn write_length(out: &mut Vec<u8>, length: usize, markers: [Option<u8>; 3]) {
    let bytes = length.saturating_as::<u32>().to_be_bytes();
    let widths = [(u8::MAX.into(), 1), (u16::MAX.into(), 2), (usize::MAX, 4)];
    let mut fitting = widths.iter().zip(markers);
    let found = fitting
        .find_map(|((max, width), marker)| Some((marker?, *width)).filter(|_| length <= *max));
    if let Some((marker, width)) = found {
        out.push(marker);
        out.extend(bytes.iter().skip(4 - width));
    }
}

/// Writes a single byte that combines a MessagePack type marker and `length`, if `length` is at
/// most `max`. Returns whether it wrote the byte.
fn write_short_length(out: &mut Vec<u8>, length: usize, marker: u8, max: u8) -> bool {
    let length = u8::try_from(length).ok().filter(|length| *length <= max);
    out.extend(length.map(|length| marker | length));
    length.is_some()
}

fn write_value(out: &mut BudgetedBuffer<'_>, value: &Value, depth: usize) -> mlua::Result<()> {
    out.run.step()?;
    let mut header = Vec::new();
    match value {
        Value::Boolean(flag) => header.push(0xc2 | u8::from(*flag)),
        Value::Integer(number) => write_integer(*number, &mut header),
        Value::Number(number) => write_number(*number, &mut header),
        Value::String(text) => {
            let text = text.as_bytes();
            if !write_short_length(&mut header, text.len(), 0xa0, 31) {
                write_length(
                    &mut header,
                    text.len(),
                    [Some(0xd9), Some(0xda), Some(0xdb)],
                );
            }
            out.push(&header)?;
            return out.push(&text);
        }
        Value::Table(table) if depth > 0 => return write_table(out, table, depth - 1),
        _ => header.push(0xc0),
    }
    out.push(&header)
}

fn write_number(number: f64, out: &mut Vec<u8>) {
    #[expect(clippy::float_cmp, reason = "it is the same number or it is not")]
    let is_integer = truncate_to_i64(number) as f64 == number;
    #[expect(
        clippy::cast_possible_truncation,
        reason = "what it loses is looked at"
    )]
    let short = number as f32;
    if is_integer {
        write_integer(truncate_to_i64(number), out);
    } else if f64::from(short).to_bits() == number.to_bits() {
        out.push(0xca);
        out.extend_from_slice(&short.to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend_from_slice(&number.to_be_bytes());
    }
}

/// Writes an integer in its shortest encoding.
fn write_integer(number: i64, out: &mut Vec<u8>) {
    if (-32..128).contains(&number) {
        out.extend(number.to_be_bytes().last());
        return;
    }
    let (markers, bits) = if number < 0 {
        (0xd0, 65 - number.leading_ones())
    } else {
        (0xcc, 64 - number.leading_zeros())
    };
    let (step, width) = match bits {
        0..=8 => (0, 1),
        9..=16 => (1, 2),
        17..=32 => (2, 4),
        _ => (3, 8),
    };
    out.push(markers + step);
    out.extend(number.to_be_bytes().iter().skip(8 - width));
}

fn write_table(out: &mut BudgetedBuffer<'_>, table: &Table, depth: usize) -> mlua::Result<()> {
    // The table is an array if its keys are 1 to `length`: all are positive integers, and the
    // greatest equals the number of keys.
    let (mut length, mut greatest) = (0, Some(0));
    for pair in table.pairs::<Value, Value>() {
        out.run.step()?;
        let index = pair?.0.as_usize().filter(|index| *index > 0);
        greatest = greatest
            .zip(index)
            .map(|(greatest, index)| index.max(greatest));
        length += 1;
    }
    let is_array = greatest == Some(length);
    let (fixed, wide) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
    let mut header = Vec::new();
    if !write_short_length(&mut header, length, fixed, 15) {
        write_length(&mut header, length, [None, Some(wide), Some(wide + 1)]);
    }
    out.push(&header)?;
    if is_array {
        return (1..=length).try_for_each(|index| write_value(out, &table.raw_get(index)?, depth));
    }
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write_value(out, &key, depth)?;
        write_value(out, &value, depth)?;
    }
    Ok(())
}

fn format_error() -> mlua::Error {
    mlua::Error::runtime("Bad data format in input.")
}

fn take_bytes<'a>(rest: &mut &'a [u8], count: usize) -> mlua::Result<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(count).ok_or_else(format_error)?;
    *rest = after;
    Ok(taken)
}

/// Reads a big-endian unsigned integer of `width` bytes.
fn read_unsigned(rest: &mut &[u8], width: usize) -> mlua::Result<u64> {
    let taken = take_bytes(rest, width)?.iter();
    Ok(taken.fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn read_length(rest: &mut &[u8], width: usize) -> mlua::Result<usize> {
    usize::try_from(read_unsigned(rest, width)?).map_err(|_too_long| format_error())
}

fn read_value(lua: &Lua, run: &ScriptRun, rest: &mut &[u8], depth: usize) -> mlua::Result<Value> {
    run.step()?;
    let depth = depth.checked_sub(1).ok_or_else(format_error)?;
    let marker = take_bytes(rest, 1)?.first().copied().unwrap_or(0xc1);
    let low = |mask: u8| usize::from(marker & mask);
    let width = |first: u8| 1_usize << (marker - first);
    Ok(match marker {
        0..=0x7f => Value::Number(marker.into()),
        0x80..=0x8f => read_map(lua, run, rest, low(0x0f), depth)?,
        0x90..=0x9f => read_list(lua, run, rest, low(0x0f), depth)?,
        0xa0..=0xbf => read_string(lua, rest, low(0x1f))?,
        0xc0 => Value::Nil,
        0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
        0xc4..=0xc6 => {
            let length = read_length(rest, width(0xc4))?;
            read_string(lua, rest, length)?
        }
        0xca => {
            let bits = u32::try_from(read_unsigned(rest, 4)?).unwrap_or_default();
            Value::Number(f32::from_bits(bits).into())
        }
        0xcb => Value::Number(f64::from_bits(read_unsigned(rest, 8)?)),
        0xcc..=0xcf => Value::Number(read_unsigned(rest, width(0xcc))? as f64),
        0xd0..=0xd3 => {
            let width = width(0xd0);
            let unused_bits = 64 - 8 * width;
            Value::Number(
                ((read_unsigned(rest, width)? << unused_bits).cast_signed() >> unused_bits) as f64,
            )
        }
        0xd9..=0xdb => {
            let length = read_length(rest, width(0xd9))?;
            read_string(lua, rest, length)?
        }
        0xdc | 0xdd => {
            let length = read_length(rest, 2 * width(0xdc))?;
            read_list(lua, run, rest, length, depth)?
        }
        0xde | 0xdf => {
            let length = read_length(rest, 2 * width(0xde))?;
            read_map(lua, run, rest, length, depth)?
        }
        0xe0..=0xff => Value::Number(marker.cast_signed().into()),
        0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => return Err(format_error()),
    })
}

fn read_string(lua: &Lua, rest: &mut &[u8], length: usize) -> mlua::Result<Value> {
    lua.create_string(take_bytes(rest, length)?)
        .map(Value::String)
}

fn read_list(
    lua: &Lua,
    run: &ScriptRun,
    rest: &mut &[u8],
    count: usize,
    depth: usize,
) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for index in 1..=count {
        table.raw_set(index, read_value(lua, run, rest, depth)?)?;
    }
    Ok(Value::Table(table))
}

fn read_map(
    lua: &Lua,
    run: &ScriptRun,
    rest: &mut &[u8],
    count: usize,
    depth: usize,
) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for _ in 0..count {
        let key = read_value(lua, run, rest, depth)?;
        table.raw_set(key, read_value(lua, run, rest, depth)?)?;
    }
    Ok(Value::Table(table))
}
