//! The state of a running script, and the enforcement of its limits on time, steps, memory and
//! writes.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use meridian_core::limits::TRANSACTION_BYTES_MAX;
use meridian_node_server::limits::REDIS_SCRIPT_MEMORY_MAX;
use mlua::{Lua, LuaString};

use super::ScriptCall;
use super::random::LuaRandom;
use crate::limits::{
    REDIS_SCRIPT_STEPS_MAX, REDIS_SCRIPT_TIME_MAX, REDIS_SPECULATION_FACTOR,
    REDIS_SPECULATION_KEYS_MAX, REDIS_SPECULATION_TIME,
};
use crate::overlay::TxnOverlay;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The state and the limits of a VM's current run of a script.
#[derive(Debug)]
pub(super) struct ScriptRun {
    pub(super) overlay: RefCell<TxnOverlay>,
    pub(super) is_read_only: Cell<bool>,
    pub(super) random: LuaRandom,
    /// Whether the script has selected RESP3 with `redis.setresp`, which changes how values such as
    /// null are converted.
    pub(super) is_resp3: Cell<bool>,
    /// The error message of the script's most recent call to a command that Meridian does not
    /// support in scripts, although Redis might.
    pub(super) unsupported: RefCell<Option<String>>,
    /// The error of the last command that failed.
    pub(super) command_error: RefCell<Option<String>>,
    started_at: Cell<Instant>,
    deadline: Cell<Instant>,
    steps: Cell<u64>,
    /// The number of commands that ran before the first access to a key that has not been read.
    real_commands: Cell<usize>,
    /// The reason why the script was aborted, such as an exceeded limit, or `None` if it may
    /// continue.
    abort_reason: RefCell<Option<String>>,
}

impl ScriptRun {
    pub(super) fn new() -> Self {
        Self {
            overlay: RefCell::default(),
            is_read_only: Cell::new(true),
            random: LuaRandom::default(),
            is_resp3: Cell::new(false),
            unsupported: RefCell::new(None),
            command_error: RefCell::new(None),
            started_at: Cell::new(Instant::now()),
            deadline: Cell::new(Instant::now()),
            steps: Cell::new(0),
            real_commands: Cell::new(0),
            abort_reason: RefCell::new(None),
        }
    }

    /// Starts a run of `call`. The pattern is complete, so that no field can keep the state of the previous run.
    pub(super) fn begin(&self, call: &ScriptCall, keys: TxnOverlay, until: Instant) {
        let Self {
            overlay,
            is_read_only,
            random,
            is_resp3,
            unsupported,
            command_error,
            started_at,
            deadline,
            steps,
            real_commands,
            abort_reason,
        } = self;
        overlay.replace(keys);
        is_read_only.set(call.is_read_only());
        random.seed(call.seed.into());
        is_resp3.set(false);
        unsupported.take();
        command_error.take();
        started_at.set(Instant::now());
        deadline.set(until);
        steps.set(0);
        real_commands.set(0);
        abort_reason.take();
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.abort_reason.borrow().is_some()
    }

    /// Counts one execution step, and returns an error if the run has exceeded a limit or was
    /// aborted. Long-running library functions outside of Lua call this too.
    pub(super) fn step(&self) -> mlua::Result<()> {
        let steps = self.steps.get() + 1;
        self.steps.set(steps);
        if steps > REDIS_SCRIPT_STEPS_MAX {
            self.abort(|| {
                format!("the script exceeded the limit of {REDIS_SCRIPT_STEPS_MAX} execution steps")
            });
        }
        // The clock is read at every step, because one step may copy or search megabytes.
        if Instant::now() > self.deadline.get() {
            let limit = REDIS_SCRIPT_TIME_MAX.as_millis();
            self.abort(|| format!("the script exceeded the time limit of {limit} ms"));
        }
        match &*self.abort_reason.borrow() {
            None => Ok(()),
            Some(reason) => Err(mlua::Error::runtime(reason)),
        }
    }

    pub(super) fn abort(&self, reason: impl FnOnce() -> String) {
        self.abort_reason.borrow_mut().get_or_insert_with(reason);
    }

    /// Aborts the script unless its memory budget allows a copy of `bytes` bytes outside of Lua.
    pub(super) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let outside = self.overlay.borrow().retained_bytes().saturating_add(bytes);
        let fits = || lua.used_memory().saturating_add(outside) <= REDIS_SCRIPT_MEMORY_MAX;
        if !fits() {
            lua.gc_collect()?;
            if !fits() {
                self.abort(errors::script_memory);
            }
        }
        self.step()
    }

    /// Limits the Lua heap to the script's memory budget, minus the memory that the transaction's
    /// keys, values and replies already use.
    pub(super) fn limit_heap(&self, lua: &Lua) -> mlua::Result<()> {
        let available =
            REDIS_SCRIPT_MEMORY_MAX.saturating_sub(self.overlay.borrow().retained_bytes());
        // A limit of 0 would disable the limit.
        lua.set_memory_limit(available.max(1)).map(drop)
    }

    /// Aborts the script if the command that it just called has taken it over the limit on written
    /// bytes.
    ///
    /// A script that has accessed a key which the node has not read yet will be rerun, so this run
    /// is speculative. It may continue briefly to discover more keys, but is aborted if it needs
    /// too many keys or the result of a `KEYS` or `SCAN`.
    pub(super) fn check_after_command(&self) {
        let overlay = self.overlay.borrow();
        if overlay.written_bytes() > TRANSACTION_BYTES_MAX {
            let limit = TRANSACTION_BYTES_MAX;
            self.abort(|| format!("the script wrote more than the limit of {limit} bytes"));
        }
        if overlay.unread_keys() > 0 {
            let lookahead = REDIS_SPECULATION_TIME
                .max(self.started_at.get().elapsed() * REDIS_SPECULATION_FACTOR);
            let lookahead_end = Instant::now() + lookahead;
            self.deadline.set(self.deadline.get().min(lookahead_end));
        } else {
            self.real_commands.set(self.real_commands.get() + 1);
        }

        let unread_max = self.real_commands.get() * REDIS_SPECULATION_FACTOR as usize;
        if overlay.unread_keys() > unread_max.max(REDIS_SPECULATION_KEYS_MAX)
            || overlay.missing_listing.is_some()
        {
            self.abort(|| {
                "this run of the script was stopped so that the node can first load the keys that the script reads"
                    .to_owned()
            });
        }
    }

    /// Ends the script's run, and returns its reply and the overlay (the transaction's keys with
    /// their buffered changes). If the run was aborted or failed at an unsupported command, the
    /// overlay is marked so that the transaction has no effect.
    pub(super) fn finish(&self, reply: Reply) -> (TxnOverlay, Reply) {
        let mut overlay = self.overlay.take();
        // Redis would have run the unsupported command and the rest of the script. Committing only
        // the earlier writes would produce a state that Redis never has.
        let unsupported = self
            .unsupported
            .take()
            .filter(|_| matches!(reply, Reply::Error(_)));
        let unsupported =
            unsupported.map(|reason| errors::unsupported(format!("{reason}; nothing was done")));
        if let Some(error) = self
            .abort_reason
            .take()
            .map(errors::script_limit)
            .or(unsupported)
        {
            overlay.abort_error = Some(error);
        }
        (overlay, self.attribute_error(reply))
    }

    /// Marks an error as the script's own, unless the script only passes on that of a command.
    fn attribute_error(&self, reply: Reply) -> Reply {
        let Reply::Error(message) = reply else {
            return reply;
        };
        let added = self
            .command_error
            .take()
            .and_then(|error| message.strip_prefix(&error));
        if added.is_some_and(|added| added.is_empty() || added.starts_with(" script: ")) {
            Reply::Error(message)
        } else {
            Reply::ScriptError(message)
        }
    }
}

/// A byte buffer that a library function fills outside of Lua. Its size counts against the script's
/// memory budget.
pub(super) struct BudgetedBuffer<'a> {
    pub(super) lua: &'a Lua,
    pub(super) run: &'a ScriptRun,
    bytes: Vec<u8>,
}

impl<'a> BudgetedBuffer<'a> {
    pub(super) const fn new(lua: &'a Lua, run: &'a ScriptRun) -> Self {
        Self {
            lua,
            run,
            bytes: Vec::new(),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        let length = self.bytes.len() + bytes.len();
        if length > self.bytes.capacity() {
            let capacity = length + length / 4 + 64;
            self.run.reserve(self.lua, capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Copies the bytes into a Lua string.
    pub(super) fn finish(self) -> mlua::Result<LuaString> {
        self.run.reserve(self.lua, 2 * self.bytes.len())?;
        self.lua.create_string(self.bytes)
    }
}
