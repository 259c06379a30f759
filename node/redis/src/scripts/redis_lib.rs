//! Builds the Lua table `redis`, and assembles the other libraries that Redis provides to scripts.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::rc::Rc;

use bytes::Bytes;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use meridian_node_server::redis_state::script_files::script_name;
use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::run_state::ScriptRun;
use super::{bit_lib, json, lua_values, msgpack, pattern_limits, struct_lib};
use crate::commands::{self, CommandArgs, CommandHandler, LocalCommand, StandaloneCommand};
use crate::introspection::server_commands::{self, REDIS_VERSION};
use crate::limits::REDIS_SCRIPT_ARGUMENTS_MAX;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The maximum length of a line that a script logs with `redis.log`.
const LOG_BYTES_MAX: usize = 1024;

/// The maximum number of bytes of an unknown command's name that are included in the error.
const NAME_BYTES_MAX: usize = 128;

fn redis_table(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let call_run = Rc::clone(run);
    let call = move |lua: &Lua, arguments: MultiValue| {
        call_run.reserve(lua, arguments.iter().map(lua_values::string_bytes).sum())?;
        let reply = copy_arguments(&call_run, &arguments)
            .and_then(|words| call_run.execute_command(&words));
        let reply = reply.unwrap_or_else(|error| error);
        call_run.check_after_command();
        call_run.limit_heap(lua)?;
        let has_failed = matches!(reply, Reply::Error(_));
        if let Reply::Error(message) = &reply {
            call_run.command_error.replace(Some(message.clone()));
        }
        Ok((has_failed, lua_values::reply_to_lua(lua, &call_run, reply)?))
    };
    redis.raw_set("ask", lua.create_function(call)?)?;
    let resp_run = Rc::clone(run);
    let set_resp = move |_: &Lua, version: i64| match version {
        2 | 3 => {
            resp_run.is_resp3.set(version == 3);
            Ok(())
        }
        _ => Err(mlua::Error::runtime("RESP version must be 2 or 3.")),
    };
    redis.raw_set("setresp", lua.create_function(set_resp)?)?;
    add_stateless_members(lua, &redis)?;
    Ok(redis)
}

/// Adds the functions and constants of the Lua table `redis` that do not depend on the state of the
/// running script.
fn add_stateless_members(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    let status = |lua: &Lua, text: LuaString| lua.create_table_from([("ok", text)]);
    redis.raw_set("status_reply", lua.create_function(status)?)?;
    let error = |lua: &Lua, text: LuaString| {
        let text = lua_values::with_error_code(&lua_values::copy_message(&text));
        lua.create_table_from([("err", text)])
    };
    redis.raw_set("error_reply", lua.create_function(error)?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(script_name(&text.as_bytes()));
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    // These two functions do nothing, because a transaction is always replicated as its effects.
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

/// Implements `redis.log`. Always logs at debug level, because clients could otherwise flood the
/// log that operators read.
#[expect(clippy::unnecessary_wraps, reason = "functions of Lua have one form")]
fn log(_: &Lua, (level, texts): (i64, Variadic<LuaString>)) -> mlua::Result<()> {
    let mut line = Vec::new();
    for text in texts.iter() {
        let remaining = LOG_BYTES_MAX.saturating_sub(line.len());
        line.extend(text.as_bytes().iter().chain(b" ").take(remaining));
    }
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    tracing::debug!(level, %text, "Lua script log message");
    Ok(())
}

/// Returns a Lua table with all libraries that scripts can use (`redis`, `cjson` and so on), by
/// name.
pub(super) fn libraries(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    lua.create_table_from([
        ("bit", bit_lib::library(lua)?),
        ("cjson", json::library(lua, run)?),
        ("cmsgpack", msgpack::library(lua, run)?),
        ("redis", redis_table(lua, run)?),
        ("struct", struct_lib::library(lua, run)?),
    ])
}

/// Returns the functions and limits that only `prelude.lua`, which sets up a script's sandbox, can
/// access.
pub(super) fn internals(lua: &Lua, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    let internals = lua.create_table()?;
    internals.raw_set("arguments_max", REDIS_SCRIPT_ARGUMENTS_MAX)?;
    internals.raw_set(
        "check_pattern",
        lua.create_function(pattern_limits::check_match_cost)?,
    )?;
    let (run, generator, seeded) = (Rc::clone(run), Rc::clone(run), Rc::clone(run));
    let describe = move |lua: &Lua, error: Value| {
        let Value::Error(error) = error else {
            return Ok(error);
        };
        if lua_values::is_memory_error(&error) {
            run.abort(errors::script_memory);
        }
        lua.create_string(lua_values::describe_error(&error))
            .map(Value::String)
    };
    internals.raw_set("describe", lua.create_function(describe)?)?;
    let draw = move |_: &Lua, bounds: Variadic<f64>| generator.random.draw(&bounds);
    internals.raw_set("random", lua.create_function(draw)?)?;
    let reseed = move |_: &Lua, seed: f64| {
        seeded.random.seed(lua_values::truncate_to_i64(seed));
        Ok(())
    };
    internals.raw_set("randomseed", lua.create_function(reseed)?)?;
    Ok(internals)
}

/// Copies the arguments of `redis.call` from Lua values into command arguments.
fn copy_arguments(run: &ScriptRun, arguments: &MultiValue) -> Result<Vec<Bytes>, Reply> {
    let to_arg = |value: &Value| match value {
        Value::String(text) => match &*text.as_bytes() {
            long if long.len() > VALUE_SIZE_BYTES_MAX => Err(long.len()),
            bytes => Ok(Some(Bytes::copy_from_slice(bytes))),
        },
        Value::Integer(number) => Ok(Some(number.to_string().into())),
        Value::Number(number) => Ok(Some(lua_values::format_argument(*number).into())),
        _ => Ok(None),
    };
    let args: Result<Option<Vec<Bytes>>, usize> = arguments.iter().map(to_arg).collect();
    let args = args.map_err(|bytes| {
        // Abort the entire script without effect, as for any write that the store rejects.
        run.abort(|| {
            format!("an argument of {bytes} bytes exceeds the limit of {VALUE_SIZE_BYTES_MAX}")
        });
        errors::too_long(bytes, VALUE_SIZE_BYTES_MAX)
    })?;
    args.ok_or_else(|| {
        Reply::error("ERR Lua redis lib command arguments must be strings or integers")
    })
}

impl ScriptRun {
    /// Executes one Redis command for a script, against the transaction's in-memory copy of its
    /// keys (the overlay).
    fn execute_command(&self, args: &[Bytes]) -> Result<Reply, Reply> {
        let missing = "ERR Please specify at least one argument for this redis.call() call";
        let name = args.first().ok_or_else(|| Reply::error(missing))?;
        let printable = name.get(..NAME_BYTES_MAX).unwrap_or(name).escape_ascii();
        let error = |reason: &str| Reply::error(format!("ERR {reason}: '{printable}'"));
        let unsupported = |reason: &str| {
            self.unsupported
                .replace(Some(format!("{reason}: '{printable}'")));
            error(reason)
        };
        let spec = commands::lookup(name);
        let spec = spec.ok_or_else(|| unsupported("Unknown Redis command called from script"))?;
        if !spec.accepts_arg_count(args.len()) {
            return Err(error(
                "Wrong number of args calling Redis command from script",
            ));
        }
        let mut overlay = self.overlay.borrow_mut();
        match spec.handler {
            CommandHandler::Data(_, run) => {
                if self.is_read_only.get() && !commands::is_read_only(spec.name.as_bytes()) {
                    return Err(error(
                        "Write commands are not allowed from read-only scripts",
                    ));
                }
                run(&mut overlay, CommandArgs(args))
            }
            CommandHandler::Standalone(StandaloneCommand::Keys) => overlay.keys(CommandArgs(args)),
            CommandHandler::Standalone(StandaloneCommand::Scan) => overlay.scan(CommandArgs(args)),
            CommandHandler::Local(LocalCommand::Time) => Ok(server_commands::time(overlay.time_us)),
            CommandHandler::Local(LocalCommand::Ping | LocalCommand::Echo) => {
                Ok(match args.get(1) {
                    Some(text) => Reply::Bulk(text.clone()),
                    None => Reply::Status("PONG"),
                })
            }
            CommandHandler::Subscribe(..)
            | CommandHandler::Local(_)
            | CommandHandler::Multi(_)
            | CommandHandler::Script(_)
            | CommandHandler::Standalone(_) => {
                Err(unsupported("This Redis command is not allowed from script"))
            }
        }
    }
}
