//! The limits of a script. Once it has exceeded one, it cannot catch the error.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mlua::{HookTriggers, Lua, LuaString, MultiValue, Value, VmState};

use ringkeep_base::Env;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Error;

/// The most memory of an interpreter, and the most bytes that a script may copy out of it.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The most instructions. They take a few tenths of a second, in which the shard serves nobody else.
const STEPS_MAX: usize = 50_000_000;
/// The longest time. It stops scripts whose instructions are slow, such as comparisons of long strings.
const TIME_MAX: Duration = Duration::from_secs(5);
/// The instructions between two checks.
const CHECK_STEPS: u32 = 250;

/// The remaining work of a script.
pub(super) struct Budget {
    steps: Cell<usize>,
    bytes: Cell<usize>,
    deadline: Deadline,
    failure: OnceCell<Error>,
}

impl Budget {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            steps: Cell::new(0),
            bytes: Cell::new(0),
            deadline: env.deadline(TIME_MAX),
            failure: OnceCell::new(),
        }
    }

    /// Applies the limits to an interpreter.
    pub(super) fn watch(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        let budget = Rc::clone(self);
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        lua.set_hook(HookTriggers::new().every_nth_instruction(CHECK_STEPS), move |_, _| {
            budget.spend(CHECK_STEPS as usize)?;
            budget.check().map(|()| VmState::Continue)
        })
    }

    /// Ends the transaction with an error.
    pub(super) fn fail(&self, error: Error) -> mlua::Error {
        mlua::Error::runtime(self.failure.get_or_init(|| error).message())
    }

    fn exceed(&self, limit: &str) -> mlua::Error {
        self.fail(Error::invalid(format!(
            "the script has exceeded its limit of {limit}, and has changed nothing"
        )))
    }

    fn exceed_memory(&self) -> mlua::Error {
        self.exceed(&format!("{MEMORY_BYTES_MAX} bytes"))
    }

    fn check(&self) -> mlua::Result<()> {
        match self.failure.get() {
            Some(failure) => Err(mlua::Error::runtime(failure.message())),
            None if self.deadline.passed() => Err(self.exceed(&format!("{} seconds", TIME_MAX.as_secs()))),
            None => Ok(()),
        }
    }

    /// Counts work of a library as instructions.
    pub(super) fn spend(&self, steps: usize) -> mlua::Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > STEPS_MAX {
            Err(self.exceed(&format!("{STEPS_MAX} instructions")))
        } else {
            Ok(())
        }
    }

    /// Counts memory outside the interpreter. A table can contain the same string many times.
    pub(super) fn allocate(&self, bytes: usize) -> mlua::Result<()> {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        if self.bytes.get() > MEMORY_BYTES_MAX { Err(self.exceed_memory()) } else { Ok(()) }
    }

    /// Copies a string out of the interpreter.
    pub(super) fn copy(&self, text: &LuaString) -> mlua::Result<Bytes> {
        let bytes = text.as_bytes();
        self.allocate(bytes.len()).map(|()| Bytes::copy_from_slice(&bytes))
    }

    /// The work that counts towards the limit of the transaction.
    ///
    /// # Errors
    /// The reason for which the transaction fails.
    pub(super) fn end(&self) -> Result<usize, Error> {
        self.failure.get().cloned().map_or(Ok(self.steps.get() / 2), Err)
    }
}

/// Takes an error that `pcall` has caught. Fails if the script must end. Otherwise returns the error, as a string if it
/// comes from Rust.
pub(super) fn caught(lua: &Lua, budget: &Budget, mut arguments: MultiValue) -> mlua::Result<MultiValue> {
    let error = match arguments.pop_front().unwrap_or_default() {
        Value::Error(error) => lua.pack(super::describe(&error))?,
        error => error,
    };
    if error.as_string().is_some_and(|text| text == "not enough memory") {
        return Err(budget.exceed_memory());
    }
    budget.check().and_then(|()| lua.pack_multi(error))
}
