//! The state of a running script, and the enforcement of its limits on time, steps, memory and
//! writes.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use meridian_core::limits::TRANSACTION_BYTES_MAX;
use mlua::{Lua, LuaString};

use crate::limits::{
    REDIS_SCRIPT_AHEAD, REDIS_SCRIPT_AHEAD_KEYS, REDIS_SCRIPT_MEMORY_MAX, REDIS_SCRIPT_STEPS_MAX,
    REDIS_SCRIPT_TIME_MAX,
};
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::View;

/// The state and the limits of one run of a script.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) view: RefCell<View>,
    pub(super) reads_only: bool,
    /// Whether the script has selected RESP3 with `redis.setresp`, which changes how values such as
    /// null are converted.
    pub(super) is_resp3: Cell<bool>,
    /// The error of the last command that Redis might have accepted, but that Meridian does not
    /// support in scripts.
    pub(super) unsupported: RefCell<Option<String>>,
    until: Cell<Instant>,
    steps: Cell<u64>,
    /// The reason why the run was aborted, if it was.
    end: RefCell<Option<String>>,
}

impl Run {
    pub(super) const fn new(view: View, reads_only: bool, until: Instant) -> Self {
        Self {
            view: RefCell::new(view),
            reads_only,
            is_resp3: Cell::new(false),
            unsupported: RefCell::new(None),
            until: Cell::new(until),
            steps: Cell::new(0),
            end: RefCell::new(None),
        }
    }

    /// Counts one execution step, and returns an error if the run has exceeded a limit or was
    /// aborted. Long-running library functions outside of Lua call this too.
    pub(super) fn step(&self) -> mlua::Result<()> {
        let steps = self.steps.get() + 1;
        self.steps.set(steps);
        if steps > REDIS_SCRIPT_STEPS_MAX {
            self.end(|| {
                format!("the script exceeded the limit of {REDIS_SCRIPT_STEPS_MAX} execution steps")
            });
        }
        // The clock is read at every step, because one step may copy or search megabytes.
        if Instant::now() > self.until.get() {
            let limit = REDIS_SCRIPT_TIME_MAX.as_millis();
            self.end(|| format!("the script exceeded the time limit of {limit} ms"));
        }
        match &*self.end.borrow() {
            None => Ok(()),
            Some(why) => Err(mlua::Error::runtime(why)),
        }
    }

    pub(super) fn end(&self, why: impl FnOnce() -> String) {
        self.end.borrow_mut().get_or_insert_with(why);
    }

    /// Aborts the script unless its memory budget allows a copy of `bytes` bytes outside of Lua.
    pub(super) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let outside = self.view.borrow().retained_bytes().saturating_add(bytes);
        let fits = || lua.used_memory().saturating_add(outside) <= REDIS_SCRIPT_MEMORY_MAX;
        if !fits() {
            lua.gc_collect()?;
            if !fits() {
                self.end(refusals::script_memory);
            }
        }
        self.step()
    }

    /// Limits the Lua heap to the part of the memory budget that the transaction does not use.
    pub(super) fn limit_heap(&self, lua: &Lua) -> mlua::Result<()> {
        let left = REDIS_SCRIPT_MEMORY_MAX.saturating_sub(self.view.borrow().retained_bytes());
        // A limit of 0 would disable the limit.
        lua.set_memory_limit(left.max(1)).map(drop)
    }

    /// Checks the overlay after a command, and aborts the run if the script has written too much.
    ///
    /// A run that has accessed an unread key is speculative. It may continue briefly to discover
    /// more keys, but is aborted if it needs too many keys or the result of a `KEYS` or `SCAN`.
    pub(super) fn heed(&self) {
        let view = self.view.borrow();
        if view.written_bytes() > TRANSACTION_BYTES_MAX {
            let limit = TRANSACTION_BYTES_MAX;
            self.end(|| format!("the script wrote more than the limit of {limit} bytes"));
        }
        if view.unread() > 0 {
            let ahead = Instant::now() + REDIS_SCRIPT_AHEAD;
            self.until.set(self.until.get().min(ahead));
        }
        if view.unread() > REDIS_SCRIPT_AHEAD_KEYS || view.missing_listing.is_some() {
            self.end(|| {
                "this run of the script was stopped so that the node can first load the keys that the script reads"
                    .to_owned()
            });
        }
    }

    /// Ends the run, and returns the overlay and the reply. If the run was aborted or failed at an
    /// unsupported command, the overlay is marked so that the transaction has no effect.
    pub(super) fn left(&self, reply: Reply) -> (View, Reply) {
        let mut view = self.view.take();
        // Redis would have run the unsupported command and the rest of the script. Committing only
        // the earlier writes would produce a state that Redis never has.
        let unsupported = self
            .unsupported
            .take()
            .filter(|_| matches!(reply, Reply::Error(_)));
        if let Some(why) = self.end.take().or(unsupported) {
            let refusal = Reply::error(format!("ERR {why}; nothing was done"));
            view.refusal = Some(refusal);
        }
        (view, reply)
    }
}

/// A byte buffer that a library function fills outside of Lua. Its size counts against the script's
/// memory budget.
pub(super) struct Buffer<'a> {
    pub(super) lua: &'a Lua,
    pub(super) run: &'a Run,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub(super) const fn new(lua: &'a Lua, run: &'a Run) -> Self {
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
