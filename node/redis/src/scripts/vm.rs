//! Executes one run of a script in a new Lua VM.
//!
//! The limits are enforced whatever the script does. Luau calls an interrupt handler at each
//! function call, each loop iteration and each step of a pattern match. Once a limit is exceeded,
//! every later interrupt fails too, so `pcall` cannot keep the script running. `prelude.lua`
//! prevents scripts from using operations that could run for long without an interrupt.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::compilation::compile;
use super::run_state::ScriptRun;
use super::{ScriptCall, lua_values, redis_lib};
use crate::overlay::TxnOverlay;
use crate::protocol::reply::Reply;

/// Lua's error message for a failed allocation.
const NO_MEMORY: &str = "not enough memory";

/// Runs a script against `overlay`, the transaction's in-memory copy of its keys. Returns the
/// overlay with the script's changes, and the script's reply.
pub(crate) fn run(
    call: &ScriptCall,
    overlay: TxnOverlay,
    deadline: Instant,
) -> (TxnOverlay, Reply) {
    let run = Rc::new(ScriptRun::new(overlay, call.is_read_only(), deadline));
    let reply = execute(call, &run).unwrap_or_else(|error| {
        run.abort(|| lua_values::describe_error(&error));
        Reply::Null
    });
    run.finish(reply)
}

fn execute(call: &ScriptCall, run: &Rc<ScriptRun>) -> mlua::Result<Reply> {
    let libraries = StdLib::COROUTINE | StdLib::MATH | StdLib::STRING | StdLib::TABLE;
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    run.limit_heap(&lua)?;
    let interrupt_run = Rc::clone(run);
    lua.set_interrupt(move |_| interrupt_run.step().map(|()| VmState::Continue));
    let scope = build_environment(&lua, call, run)?;
    let script = lua.load(&call.script.bytecode[..]).set_name("@user_script");
    let script = script.set_mode(ChunkMode::Binary).set_environment(scope);
    let protected: Function = lua.globals().get("pcall")?;
    let (succeeded, value): (bool, Value) = protected.call(script.into_function()?)?;
    if succeeded {
        return lua_values::lua_to_reply(&lua, run, &value);
    }
    match &value {
        Value::Error(error) if lua_values::is_memory_error(error) => Err((**error).clone()),
        Value::String(text) if *text == NO_MEMORY => {
            Err(mlua::Error::MemoryError(NO_MEMORY.to_owned()))
        }
        _ => {
            let failure = lua_values::uncaught_error_reply(&value, &call.script.name);
            if let Reply::Error(message) = &failure {
                run.overlay.borrow_mut().reply_bytes += message.len();
            }
            Ok(failure)
        }
    }
}

/// Builds the script's global environment, which contains every name that the script can access.
fn build_environment(lua: &Lua, call: &ScriptCall, run: &Rc<ScriptRun>) -> mlua::Result<Table> {
    static PRELUDE: LazyLock<Vec<u8>> =
        LazyLock::new(|| compile(include_bytes!("prelude.lua")).unwrap_or_default());
    let to_table = |args: &[Bytes]| {
        lua.create_sequence_from(args.iter().map(|arg| mlua::LuaString::wrap(&arg[..])))
    };
    let prelude = lua.load(&PRELUDE[..]).set_mode(ChunkMode::Binary);
    prelude.call((
        redis_lib::libraries(lua, run)?,
        redis_lib::internals(lua, run, call.seed)?,
        to_table(&call.keys)?,
        to_table(&call.arguments)?,
    ))
}
