//! Executes one run of a script in its thread's Lua VM. Each run has new globals, and all else that it can reach is read-only.
//!
//! The limits are enforced whatever the script does. Luau calls an interrupt handler at each
//! function call, each loop iteration and each step of a pattern match. Once a limit is exceeded,
//! every later interrupt fails too, so `pcall` cannot keep the script running. `prelude.lua`
//! prevents scripts from using operations that could run for long without an interrupt.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are not ours: all others are alike"
)]

use std::cell::Cell;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::compilation::compile;
use super::run_state::ScriptRun;
use super::{ScriptCall, lua_values, redis_lib};
use crate::limits::REDIS_KEPT_VM_BYTES_MAX;
use crate::overlay::TxnOverlay;
use crate::protocol::reply::Reply;

/// Lua's error message for a failed allocation.
const NO_MEMORY: &str = "not enough memory";

thread_local! {
    static IDLE_VM: Cell<Option<Vm>> = const { Cell::new(None) };
}

struct Vm {
    lua: Lua,
    run: Rc<ScriptRun>,
    /// Returns the globals of a run, given its keys and arguments.
    new_globals: Function,
    pcall: Function,
}

/// Runs a script against `overlay`, the transaction's in-memory copy of its keys. Returns the
/// overlay with the script's changes, and the script's reply.
pub(crate) fn run(
    call: &ScriptCall,
    overlay: TxnOverlay,
    deadline: Instant,
) -> (TxnOverlay, Reply) {
    let idle = IDLE_VM.take();
    let run = idle
        .as_ref()
        .map_or_else(|| Rc::new(ScriptRun::new()), |vm| Rc::clone(&vm.run));
    run.begin(call, overlay, deadline);

    let vm = idle.map_or_else(|| Vm::new(&run), Ok);
    let reply = vm.and_then(|vm| {
        let reply = vm.execute(call)?;
        let is_reusable = !run.is_aborted() && vm.lua.used_memory() <= REDIS_KEPT_VM_BYTES_MAX;
        IDLE_VM.set(is_reusable.then_some(vm));
        Ok(reply)
    });
    let reply = reply.unwrap_or_else(|error| {
        run.abort(|| lua_values::describe_error(&error));
        Reply::Null
    });
    run.finish(reply)
}

impl Vm {
    fn new(run: &Rc<ScriptRun>) -> mlua::Result<Self> {
        static PRELUDE: LazyLock<Vec<u8>> =
            LazyLock::new(|| compile(include_bytes!("prelude.lua")).unwrap_or_default());
        let libraries = StdLib::COROUTINE | StdLib::MATH | StdLib::STRING | StdLib::TABLE;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;

        let prelude = lua.load(&PRELUDE[..]).set_mode(ChunkMode::Binary);
        let new_globals = prelude.call((
            redis_lib::libraries(&lua, run)?,
            redis_lib::internals(&lua, run)?,
        ))?;
        let pcall = lua.globals().get("pcall")?;
        let interrupt_run = Rc::clone(run);
        lua.set_interrupt(move |_| interrupt_run.step().map(|()| VmState::Continue));
        Ok(Self {
            lua,
            run: Rc::clone(run),
            new_globals,
            pcall,
        })
    }

    fn execute(&self, call: &ScriptCall) -> mlua::Result<Reply> {
        let Self { lua, run, .. } = self;
        run.limit_heap(lua)?;
        let to_table = |args: &[Bytes]| {
            lua.create_sequence_from(args.iter().map(|arg| mlua::LuaString::wrap(&arg[..])))
        };
        let globals: Table = self
            .new_globals
            .call((to_table(&call.keys)?, to_table(&call.arguments)?))?;

        let script = lua.load(&call.script.bytecode[..]).set_name("@user_script");
        let script = script.set_mode(ChunkMode::Binary).set_environment(globals);
        let (succeeded, value): (bool, Value) = self.pcall.call(script.into_function()?)?;
        if succeeded {
            return lua_values::lua_to_reply(lua, run, &value);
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
}
