//! The Lua library `cjson`, which encodes and decodes JSON like the library in Redis.
//!
//! Strings are bytes and need not be UTF-8, and numbers such as `0x10` and `nan` are accepted. A
//! strict JSON parser would reject both.

mod decode;
mod encode;

use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};

use super::run_state::ScriptRun;

/// The maximum nesting depth of tables, as in Redis.
const DEPTH_MAX: usize = 1000;

pub(super) fn library(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    let state = Rc::clone(run);
    let encode = move |lua: &Lua, value: Value| encode::encode(lua, &state, &value);
    cjson.raw_set("encode", lua.create_function(encode)?)?;
    let state = Rc::clone(run);
    let decode = move |lua: &Lua, text: LuaString| decode::decode(lua, &state, &text.as_bytes());
    cjson.raw_set("decode", lua.create_function(decode)?)?;
    cjson.raw_set("null", Value::NULL)?;
    Ok(cjson)
}
