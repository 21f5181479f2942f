//! The limits of a script. Once it has exceeded one, it cannot catch the error.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mlua::{HookTriggers, Lua, LuaString, MultiValue, Value, VmState};

use ringkeep_base::Env;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Error;

/// The most memory of an interpreter on any node.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The most instructions. They take a few tenths of a second, in which the shard serves nobody else.
const STEPS_MAX: usize = 50_000_000;
/// The longest time. It stops scripts whose instructions are slow, such as comparisons of long strings. The node may
/// answer nobody meanwhile, so it is shorter than the time after which others replace it.
const TIME_MAX: Duration = Duration::from_secs(1);
/// The most instructions between two checks.
const CHECK_STEPS_MAX: u32 = 128;
/// The most nested calls, as in Redis. Each error walks through all of them.
const DEPTH_MAX: usize = 20_000;
/// The instructions between two checks of the depth.
const DEPTH_STEPS: usize = 4_096;
/// The instructions or bytes of a library between two checks of the time.
const CLOCK_COUNT: usize = 1 << 16;
/// Transactions limit their work in bytes. A millisecond of a script counts as this many, which gives all scripts of a
/// transaction about two seconds together.
const MILLISECOND_WORK: usize = 128 << 10;
/// This many instructions count as one byte of work.
const STEPS_PER_WORK_BYTE: usize = 2;

/// The remaining work of a script.
pub(super) struct Budget {
    steps: Cell<usize>,
    /// The steps at the last check of the depth.
    depth_checked: Cell<usize>,
    bytes: Cell<usize>,
    pub(super) bytes_max: usize,
    clock: Deadline,
    last_check: Cell<Duration>,
    /// The longest gap between two checks. It does not count towards the limit, because the whole machine may have
    /// stood still.
    longest_gap: Cell<Duration>,
    /// The instructions between two checks. 0 before the first.
    interval: Cell<u32>,
    failure: OnceCell<Error>,
}

impl Budget {
    pub(super) fn new(env: &Env, bytes_max: usize) -> Self {
        Self {
            steps: Cell::new(0),
            depth_checked: Cell::new(0),
            bytes: Cell::new(0),
            bytes_max,
            clock: env.deadline(TIME_MAX),
            last_check: Cell::new(Duration::ZERO),
            longest_gap: Cell::new(Duration::ZERO),
            interval: Cell::new(0),
            failure: OnceCell::new(),
        }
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
        self.exceed(&format!("{} bytes", self.bytes_max))
    }

    /// The longest gap between two checks, including the one that lasts until now.
    fn longest_gap_until(&self, now: Duration) -> Duration {
        self.longest_gap
            .get()
            .max(now.saturating_sub(self.last_check.get()))
    }

    fn check_time(&self) -> mlua::Result<()> {
        let now = self.clock.age();
        let longest = self.longest_gap_until(now);
        self.last_check.set(now);
        self.longest_gap.set(longest);
        if let Some(failure) = self.failure.get() {
            return Err(mlua::Error::runtime(failure.message()));
        } else if now.saturating_sub(longest) > TIME_MAX {
            return Err(self.exceed(&format!("{} second", TIME_MAX.as_secs())));
        }
        Ok(())
    }

    /// Adds to a count, and looks at the clock now and then. No hook runs while a library works.
    fn count(&self, total: &Cell<usize>, more: usize) -> mlua::Result<()> {
        let before = total.replace(total.get().saturating_add(more));
        if before / CLOCK_COUNT == total.get() / CLOCK_COUNT {
            Ok(())
        } else {
            self.check_time()
        }
    }

    /// Fails if the script must end. Otherwise plans the next check. That comes sooner if the script has much memory,
    /// because a single instruction may read all of it.
    pub(super) fn check(self: &Rc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.check_time()?;
        if self.steps.get() - self.depth_checked.get() >= DEPTH_STEPS {
            self.depth_checked.set(self.steps.get());
            if lua.inspect_stack(DEPTH_MAX, |_| ()).is_some() {
                return Err(self.exceed(&format!("{DEPTH_MAX} nested calls")));
            }
        }
        let interval = MEMORY_BYTES_MAX / lua.used_memory().next_power_of_two();
        let interval = u32::try_from(interval)
            .unwrap_or(u32::MAX)
            .clamp(2, CHECK_STEPS_MAX);
        if self.interval.get() == 0 || interval < self.interval.get() {
            self.interval.set(interval);
            let budget = Rc::clone(self);
            lua.set_hook(
                HookTriggers::new().every_nth_instruction(interval),
                move |lua, _| {
                    budget.spend(interval as usize)?;
                    budget.check(lua).map(|()| VmState::Continue)
                },
            )?;
        }
        Ok(())
    }

    /// Counts work of a library as instructions. Callers pass an estimate of how many would take as long.
    pub(super) fn spend(&self, steps: usize) -> mlua::Result<()> {
        self.count(&self.steps, steps)?;
        if self.steps.get() > STEPS_MAX {
            Err(self.exceed(&format!("{STEPS_MAX} instructions")))
        } else {
            Ok(())
        }
    }

    /// Counts memory outside the interpreter. A table can contain the same string many times.
    pub(super) fn allocate(&self, bytes: usize) -> mlua::Result<()> {
        self.count(&self.bytes, bytes)?;
        if self.bytes.get() > self.bytes_max {
            Err(self.exceed_memory())
        } else {
            Ok(())
        }
    }

    /// Copies a string out of the interpreter.
    pub(super) fn copy(&self, text: &LuaString) -> mlua::Result<Bytes> {
        let bytes = text.as_bytes();
        self.allocate(bytes.len())?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    /// The bytes of work that count towards the limit of the transaction: by instructions or by time, whichever is more.
    pub(super) fn work(&self) -> usize {
        let now = self.clock.age();
        // The longest pause may be the machine's fault, so at most half of the script's time limit counts for it.
        let excused = self.longest_gap_until(now).saturating_sub(TIME_MAX / 2);
        let time = now.saturating_sub(excused);
        let work_by_time = usize::try_from(time.as_millis()).unwrap_or(0) * MILLISECOND_WORK;
        work_by_time.max(self.steps.get() / STEPS_PER_WORK_BYTE)
    }

    /// Ends the script.
    ///
    /// # Errors
    /// The reason for which the transaction fails.
    pub(super) fn end(&self) -> Result<(), Error> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// Takes an error that `pcall` has caught. Fails if the memory is used up. Otherwise returns the error, as a string
/// if it comes from Rust.
pub(super) fn caught(
    lua: &Lua,
    budget: &Budget,
    mut arguments: MultiValue,
) -> mlua::Result<MultiValue> {
    let error = match arguments.pop_front().unwrap_or_default() {
        Value::Error(error) => lua.pack(super::describe(&error))?,
        error => error,
    };
    if error
        .as_string()
        .is_some_and(|text| text == "not enough memory")
    {
        return Err(budget.exceed_memory());
    }
    lua.pack_multi(error)
}
