//! The Lua library `bit`: bitwise operations on 32-bit integers, with signed results.

use mlua::{Lua, Table, Variadic};

use super::lua_values::truncate_to_i64;

type UnaryOp = fn(u32) -> u32;
type BinaryOp = fn(u32, u32) -> u32;

/// Rounds `number` to an integer and returns its low 32 bits.
fn low_bits(number: f64) -> u32 {
    let low = truncate_to_i64(number.round_ties_even()) & i64::from(u32::MAX);
    u32::try_from(low).unwrap_or(0)
}

fn to_signed(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let one: [(&str, UnaryOp); 3] = [
        ("tobit", |bits| bits),
        ("bnot", |bits| !bits),
        ("bswap", u32::swap_bytes),
    ];
    for (name, op) in one {
        let op = move |_: &Lua, number| Ok(to_signed(op(low_bits(number))));
        bit.raw_set(name, lua.create_function(op)?)?;
    }
    let variadic: [(&str, BinaryOp); 3] = [
        ("band", |one, other| one & other),
        ("bor", |one, other| one | other),
        ("bxor", |one, other| one ^ other),
    ];
    for (name, op) in variadic {
        let op = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            let rest = rest.iter().map(|number| low_bits(*number));
            Ok(to_signed(rest.fold(low_bits(first), op)))
        };
        bit.raw_set(name, lua.create_function(op)?)?;
    }
    let shifts: [(&str, BinaryOp); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| {
            (bits.cast_signed() >> by).cast_unsigned()
        }),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, op) in shifts {
        let op = move |_: &Lua, (number, by)| {
            Ok(to_signed(op(low_bits(number), low_bits(by) % u32::BITS)))
        };
        bit.raw_set(name, lua.create_function(op)?)?;
    }
    bit.raw_set("tohex", lua.create_function(to_hex)?)?;
    Ok(bit)
}

/// Implements `bit.tohex`: returns the last `digits` hexadecimal digits of `number`, in upper case
/// if `digits` is negative.
#[expect(clippy::unnecessary_wraps, reason = "functions of Lua have one form")]
fn to_hex(_: &Lua, (number, digits): (f64, Option<f64>)) -> mlua::Result<String> {
    let digits = truncate_to_i64(digits.unwrap_or(8.0)).clamp(-8, 8);
    let text = format!("{:08x}", low_bits(number));
    let count = usize::try_from(digits.unsigned_abs()).unwrap_or(8);
    let last: String = text.chars().skip(8 - count).collect();
    Ok(if digits < 0 {
        last.to_ascii_uppercase()
    } else {
        last
    })
}
