//! What a script finds under `redis`, and the libraries that it knows from there.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::progress::Run;
use super::text::name_of;
use super::{bits, json, msgpack, packed, values};
use crate::redis::about::{self, REDIS_VERSION};
use crate::redis::commands::{self, Does, Tells, Words};
use crate::redis::reply::Reply;

/// Bytes of a line that a script has logged.
const LOG_BYTES_MAX: usize = 1024;

pub(super) fn redis(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let asked = Rc::clone(run);
    let ask = move |lua: &Lua, words: MultiValue| {
        let reply = match words.iter().map(word).collect::<Option<Vec<Bytes>>>() {
            Some(words) if !words.is_empty() => asked.ask(&words),
            Some(_) => {
                Reply::error("ERR Please specify at least one argument for this redis.call() call")
            }
            None => Reply::error("ERR Lua redis lib command arguments must be strings or integers"),
        };
        asked.heed();
        let has_failed = matches!(reply, Reply::Error(_));
        Ok((has_failed, values::value(lua, reply, asked.is_resp3.get())?))
    };
    redis.raw_set("ask", lua.create_function(ask)?)?;
    let resp = Rc::clone(run);
    let set_resp = move |_: &Lua, version: i64| match version {
        2 | 3 => {
            resp.is_resp3.set(version == 3);
            Ok(())
        }
        _ => Err(mlua::Error::runtime("RESP version must be 2 or 3.")),
    };
    redis.raw_set("setresp", lua.create_function(set_resp)?)?;
    add_plain(lua, &redis)?;
    Ok(redis)
}

/// What needs nothing of the run.
fn add_plain(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    let status = |lua: &Lua, text: LuaString| lua.create_table_from([("ok", text)]);
    redis.raw_set("status_reply", lua.create_function(status)?)?;
    let error = |lua: &Lua, text: LuaString| {
        let text = values::error_text(&text.to_string_lossy());
        lua.create_table_from([("err", text)])
    };
    redis.raw_set("error_reply", lua.create_function(error)?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(name_of(&text.as_bytes()));
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    // A transaction is replicated as what it did, in any case.
    redis.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    redis.raw_set("set_repl", lua.create_function(|_, _: i64| Ok(()))?)?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ];
    for (name, number) in numbers {
        redis.raw_set(name, number)?;
    }
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)
}

/// For whoever looks for it: clients could fill a log that others read.
#[expect(clippy::unnecessary_wraps, reason = "functions of Lua have one form")]
fn log(_: &Lua, (level, texts): (i64, mlua::Variadic<LuaString>)) -> mlua::Result<()> {
    let texts: Vec<String> = texts.iter().map(LuaString::to_string_lossy).collect();
    let text: String = texts.join(" ").chars().take(LOG_BYTES_MAX).collect();
    tracing::debug!(level, text, "a script says");
    Ok(())
}

/// Libraries by their names.
pub(super) fn libraries(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    lua.create_table_from([
        ("bit", bits::library(lua)?),
        ("cjson", json::library(lua, run)?),
        ("cmsgpack", msgpack::library(lua, run)?),
        ("struct", packed::library(lua)?),
    ])
}

fn word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(values::text_of(*number).into()),
        _ => None,
    }
}

impl Run {
    /// One command.
    fn ask(&self, words: &[Bytes]) -> Reply {
        let name = words.first().map(|name| name.escape_ascii().to_string());
        let name = name.unwrap_or_default();
        let refused = |why: &str| Reply::error(format!("ERR {why}: '{name}'"));
        let Some(spec) = words.first().and_then(|name| commands::named(name)) else {
            return refused("Unknown Redis command called from script");
        };
        if !spec.takes(words.len()) {
            return refused("Wrong number of args calling Redis command from script");
        }
        match spec.does {
            Does::Data(_, run) => {
                if self.reads_only && !commands::reads_only(spec.name.as_bytes()) {
                    return refused("Write commands are not allowed from read-only scripts");
                }
                let mut view = self.view.borrow_mut();
                run(&mut view, Words(words)).unwrap_or_else(|refused| refused)
            }
            Does::Tells(Tells::Time) => about::time(self.view.borrow().now_ms),
            Does::Tells(Tells::Ping | Tells::Echo) => match words.get(1) {
                Some(text) => Reply::Bulk(text.clone()),
                None => Reply::Status("PONG"),
            },
            Does::Listens(..)
            | Does::Tells(_)
            | Does::Gathers(_)
            | Does::Scripts(_)
            | Does::Alone(_) => refused("This Redis command is not allowed from script"),
        }
    }
}
