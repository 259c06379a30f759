//! The Lua library `bit`: bitwise operations on 32-bit integers, with signed results.

use mlua::{Lua, Table, Variadic};

use super::values::whole;

type OfOne = fn(u32) -> u32;
type OfTwo = fn(u32, u32) -> u32;

/// Rounds `number` to an integer and returns its low 32 bits.
fn low(number: f64) -> u32 {
    let low = whole(number.round_ties_even()) & i64::from(u32::MAX);
    u32::try_from(low).unwrap_or(0)
}

fn signed(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let one: [(&str, OfOne); 3] = [
        ("tobit", |bits| bits),
        ("bnot", |bits| !bits),
        ("bswap", u32::swap_bytes),
    ];
    for (name, run) in one {
        let run = move |_: &Lua, number| Ok(signed(run(low(number))));
        bit.raw_set(name, lua.create_function(run)?)?;
    }
    let many: [(&str, OfTwo); 3] = [
        ("band", |one, other| one & other),
        ("bor", |one, other| one | other),
        ("bxor", |one, other| one ^ other),
    ];
    for (name, run) in many {
        let run = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            let rest = rest.iter().map(|number| low(*number));
            Ok(signed(rest.fold(low(first), run)))
        };
        bit.raw_set(name, lua.create_function(run)?)?;
    }
    let shifts: [(&str, OfTwo); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| {
            (bits.cast_signed() >> by).cast_unsigned()
        }),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, run) in shifts {
        let run = move |_: &Lua, (number, by)| Ok(signed(run(low(number), low(by) % u32::BITS)));
        bit.raw_set(name, lua.create_function(run)?)?;
    }
    bit.raw_set("tohex", lua.create_function(hex)?)?;
    Ok(bit)
}

/// Implements `bit.tohex`: returns the last `digits` hexadecimal digits of `number`, in upper case
/// if `digits` is negative.
#[expect(clippy::unnecessary_wraps, reason = "functions of Lua have one form")]
fn hex(_: &Lua, (number, digits): (f64, Option<f64>)) -> mlua::Result<String> {
    let digits = whole(digits.unwrap_or(8.0)).clamp(-8, 8);
    let text = format!("{:08x}", low(number));
    let count = usize::try_from(digits.unsigned_abs()).unwrap_or(8);
    let last: String = text.chars().skip(8 - count).collect();
    Ok(if digits < 0 {
        last.to_ascii_uppercase()
    } else {
        last
    })
}
