//! Lua scripts. Each runs in an interpreter of its own, so it leaves nothing behind for the next. It has no access to
//! files or bytecode. If it exceeds its budget, its transaction fails and changes nothing. See decision 0059.

mod budget;
mod json;
mod msgpack;
mod patterns;
mod source;
mod values;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value};

use super::arguments::{Args, index, refusal};
use super::context::Context;
use super::float::format_float;
use super::table::find;
use budget::{Budget, MEMORY_BYTES_MAX};
use ringkeep_base::error::Error;
use ringkeep_base::hex;
use ringkeep_base::sync::Mutex;
use ringkeep_commands::{Done, Reply, Stop, takes};

/// The most bytes of a script.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// The most bytes of the compiled scripts that a node keeps.
const COMPILED_BYTES_MAX: usize = 8 << 20;
/// The most bytes of a message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Prepares the globals, and returns the function that runs a script.
const PRELUDE: &str = include_str!("prelude.lua");
/// The name of a script in error messages.
const CHUNK_NAME: &str = "@user_script";
/// The work that each script costs its transaction, in bytes. So many short scripts in one transaction end, too.
const SCRIPT_WORK: usize = 64 << 10;
/// The work that each published message costs its transaction, besides its own bytes.
const MESSAGE_WORK: usize = 2 << 10;
/// Each command of a script counts as this many instructions.
const COMMAND_STEPS: usize = 100;
/// Hashing this many bytes counts as one instruction.
const HASHED_BYTES_PER_STEP: usize = 8;
/// The digits of a number in an argument, as in Redis. They identify every double.
const ARGUMENT_DIGITS: u8 = 17;
/// The innermost calls, among which an error looks for a line of the script.
const ERROR_FRAMES_MAX: usize = 16;

/// The bytecode of recent scripts.
#[derive(Default, Debug)]
pub(crate) struct Compiled {
    cache: Mutex<BytecodeCache>,
}

#[derive(Default, Debug)]
struct BytecodeCache {
    by_source: BTreeMap<Vec<u8>, Bytecode>,
    /// The size of the sources and their bytecode.
    bytes: usize,
}

/// Only this module produces bytecode. The interpreter does not check it.
type Bytecode = Arc<[u8]>;

/// The name by which Redis knows a script.
#[must_use]
pub fn sha1_hex(source: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source).as_ref())
}

/// Checks the syntax of a script.
///
/// # Errors
/// The error reply.
pub fn check_script(source: &[u8]) -> Result<(), Reply> {
    compile(source).map(drop)
}

fn compile(source: &[u8]) -> Result<Bytecode, Reply> {
    if source.len() > SCRIPT_BYTES_MAX {
        return Err(Reply::error(format!(
            "a script has at most {SCRIPT_BYTES_MAX} bytes"
        )));
    }
    source::check_flags(source).map_err(Reply::error)?;
    let too_long = || {
        Reply::error(format!(
            "a script has at most {} names, numbers and strings",
            source::WORDS_MAX
        ))
    };
    let (text, name) = if source == PRELUDE.as_bytes() {
        (source.to_vec(), "=library")
    } else {
        (source::adapt(source).ok_or_else(too_long)?, CHUNK_NAME)
    };
    // Errors need the line numbers.
    let strips_lines = false;
    let dump = || {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::new())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(lua
            .load(text)
            .set_name(name)
            .set_mode(ChunkMode::Text)
            .into_function()?
            .dump(strips_lines)
            .into())
    };
    dump().map_err(|error| {
        Reply::error(format!(
            "Error compiling script (new function): {}",
            describe(&error)
        ))
    })
}

impl Compiled {
    fn get(&self, source: &[u8]) -> Result<Bytecode, Reply> {
        if let Some(known) = self.cache.lock().by_source.get(source) {
            return Ok(Arc::clone(known));
        }
        let bytecode = compile(source)?;
        let mut cache = self.cache.lock();
        if cache.bytes > COMPILED_BYTES_MAX {
            *cache = BytecodeCache::default();
        }
        cache.bytes += source.len() + bytecode.len();
        cache
            .by_source
            .insert(source.to_vec(), Arc::clone(&bytecode));
        Ok(bytecode)
    }
}

/// The message of an error, without its backtrace.
fn describe(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => describe(cause),
        mlua::Error::RuntimeError(message)
        | mlua::Error::SyntaxError { message, .. }
        | mlua::Error::MemoryError(message) => message.clone(),
        other => other.to_string(),
    }
}

/// A script in progress.
struct Run<'c, 'a> {
    cx: &'c mut Context<'a>,
    may_write: bool,
    /// The channel and the content of each message that it has published. The Redis port sends them after the commit.
    messages: Vec<Reply>,
}

impl Run<'_, '_> {
    /// Runs a command of the script.
    fn command(&mut self, words: &[Bytes]) -> Done {
        let name = Args(words).word(0).to_ascii_lowercase();
        let args = Args(Args(words).from(1));
        let check = |arity, writes| {
            if !takes(arity, words.len()) {
                return Err(refusal(
                    "Wrong number of args calling Redis command from script",
                ));
            }
            if writes && !self.may_write {
                return Err(refusal(
                    "Write commands are not allowed from read-only scripts.",
                ));
            }
            Ok(())
        };
        if let Some(command) = find(&name) {
            check(command.arity, command.writes())?;
            if command.flags.contains("noscript") {
                return Err(refusal("This Redis command is not allowed from script"));
            }
            return self.cx.run(command, args);
        }
        let now_ms = self.cx.view.now_ms();
        match (&name[..], args.0) {
            (b"publish", [channel, message]) => {
                let arity = 3;
                let writes = true;
                check(arity, writes)?;
                if !(1..=self.cx.shard.key_bytes_max).contains(&channel.len())
                    || message.len() > MESSAGE_BYTES_MAX
                {
                    return Err(refusal(
                        "the channel is empty or too long, or the message has more than 1 MiB",
                    ));
                }
                self.cx
                    .view
                    .work(channel.len() + message.len() + MESSAGE_WORK)?;
                self.messages
                    .extend([channel, message].map(|part| Reply::Bulk(part.clone())));
                Ok(Reply::Integer(0))
            }
            (b"time", []) => Ok(Reply::Array(
                [now_ms / 1_000, now_ms % 1_000 * 1_000]
                    .map(|part| Reply::bulk(part.to_string()))
                    .into(),
            )),
            (b"ping", []) => Ok(Reply::simple("PONG")),
            (b"echo" | b"ping", [text]) => Ok(Reply::Bulk(text.clone())),
            _ if words.is_empty() => Err(refusal(
                "Please specify at least one argument for this redis lib call",
            )),
            _ => Err(refusal("Unknown Redis command called from script")),
        }
    }

    /// `redis.pcall`.
    fn call(&mut self, lua: &Lua, budget: &Budget, arguments: &MultiValue) -> mlua::Result<Value> {
        let mut words = Vec::with_capacity(arguments.len());
        budget.spend(COMMAND_STEPS)?;
        for argument in arguments {
            words.push(match argument {
                Value::String(text) => budget.copy(text)?,
                Value::Integer(number) => number.to_string().into(),
                Value::Number(number) => format_float(*number, ARGUMENT_DIGITS).into(),
                _ => {
                    let refusal =
                        Reply::error("Lua redis lib command arguments must be strings or integers");
                    return values::to_lua(lua, refusal, false);
                }
            });
        }
        match self.command(&words) {
            Ok(reply) | Err(Stop::Error(reply)) => values::to_lua(lua, reply, self.cx.resp3),
            Err(Stop::Failed(error)) => Err(budget.fail(error)),
            Err(Stop::Refused(_)) => {
                Err(budget.fail(Error::invalid("a script cannot refuse its transaction")))
            }
        }
    }
}

/// The functions in Rust on which the prelude builds its libraries.
fn natives(lua: &Lua, budget: &Rc<Budget>) -> mlua::Result<Table> {
    type Native = fn(&Lua, &Budget, MultiValue) -> mlua::Result<MultiValue>;
    let functions: [(&str, Native); 8] = [
        // Every function checks the budget when it returns. This one does nothing else.
        ("check", |_, _, _| Ok(MultiValue::new())),
        ("search", patterns::search),
        ("encode", json::encode),
        ("decode", json::decode),
        ("pack", msgpack::pack),
        ("unpack", msgpack::unpack),
        ("caught", budget::caught),
        ("sha1hex", |lua, budget, arguments| {
            let text: LuaString = lua.unpack_multi(arguments)?;
            budget.spend(text.as_bytes().len() / HASHED_BYTES_PER_STEP)?;
            lua.pack_multi(sha1_hex(&text.as_bytes()))
        }),
    ];
    // The room is also for `null`, and for the four entries that `interpret` adds.
    let table = lua.create_table_with_capacity(0, functions.len() + 5)?;
    for (name, native) in functions {
        let budget = Rc::clone(budget);
        let checked = move |lua: &Lua, arguments| {
            let results = native(lua, &budget, arguments)?;
            budget.check(lua).map(|()| results)
        };
        table.raw_set(name, lua.create_function(checked)?)?;
    }
    table.raw_set("null", Value::NULL)?;
    Ok(table)
}

fn current_line(lua: &Lua) -> Option<usize> {
    let line = |frame: &mlua::debug::Debug<'_>| {
        let line = frame.current_line()?;
        let is_in_script = frame.source().source.as_deref() == Some(CHUNK_NAME);
        is_in_script.then_some(line)
    };
    (0..ERROR_FRAMES_MAX).find_map(|level| lua.inspect_stack(level, line)?)
}

/// How a script has ended.
enum Ending {
    Returned(Reply),
    /// It has raised an error, and has not caught it.
    Raised {
        text: String,
        line: usize,
    },
}

/// Runs compiled code in a new interpreter.
fn interpret(
    run: &RefCell<Run<'_, '_>>,
    budget: &Rc<Budget>,
    prelude: &[u8],
    script: &[u8],
    keys: &[Bytes],
    arguments: &[Bytes],
) -> mlua::Result<Ending> {
    let lua = Lua::new_with(
        StdLib::STRING | StdLib::TABLE | StdLib::MATH,
        LuaOptions::new(),
    )?;
    lua.set_memory_limit(budget.bytes_max)?;
    let load = |bytecode: &[u8]| {
        lua.load(bytecode)
            .set_mode(ChunkMode::Binary)
            .into_function()
    };
    let list = |items: &[Bytes]| lua.create_sequence_from(items.iter().map(LuaString::wrap));
    let natives = natives(&lua, budget)?;
    let uses_resp3 = Cell::new(false);
    // The seed must be an integer of Lua, which cannot hold every `u64`.
    let seed = run.borrow().cx.shard.env.random() >> 32;
    natives.raw_set("seed", seed)?;
    let failed_line = Cell::new(None);
    let client_resp3 = run.borrow().cx.resp3;
    lua.scope(|scope| {
        let call = scope.create_function(|lua, arguments: MultiValue| {
            // Converting a reply can start the collector, but no script has finalizers that could call again.
            let mut run = run.try_borrow_mut().map_err(mlua::Error::external)?;
            run.cx.resp3 = uses_resp3.get();
            let reply = run.call(lua, budget, &arguments)?;
            budget.check(lua).map(|()| reply)
        })?;
        natives.raw_set("call", call)?;
        natives.raw_set(
            "setresp",
            scope.create_function(|_, version: u8| Ok(uses_resp3.replace(version == 3)))?,
        )?;
        // Lua calls the handler of an error again if that fails. So it is written in Rust, where a spent
        // budget cannot fail it.
        let handler = scope.create_function(|lua, failure: Value| {
            failed_line.set(current_line(lua));
            Ok(failure)
        })?;
        natives.raw_set("handler", handler)?;
        let start: Function = load(prelude)?.call((&natives, list(keys)?, list(arguments)?))?;
        budget.check(&lua)?;
        let (has_returned, value): (bool, Value) = start.call(load(script)?)?;
        if !has_returned {
            return Ok(Ending::Raised {
                text: values::text_of(&value),
                line: failed_line.get().unwrap_or(1),
            });
        }
        let depth = 0;
        values::to_reply(&value, budget, client_resp3, depth).map(Ending::Returned)
    })
}

/// `EVAL` and `EVAL_RO`. The reply is a list of the published messages and then the result.
pub(crate) fn eval(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    if !cx.shard.scripts {
        return Err(refusal(
            "this bucket does not allow scripts. Run `ringkeep buckets alter NAME --scripts true`",
        ));
    }
    let count =
        u64::try_from(args.integer(1)?).map_err(|_| refusal("Number of keys can't be negative"))?;
    let too_many = || refusal("Number of keys can't be greater than number of args");
    let (keys, arguments) = args
        .from(2)
        .split_at_checked(index(count))
        .ok_or_else(too_many)?;
    cx.view.work(SCRIPT_WORK + args.at(0).len())?;
    // The budget measures time from here on, so it includes the compilation.
    let budget = Rc::new(Budget::new(cx.shard.env, cx.shard.script_bytes_max));
    let may_write = cx.name == "eval" && !source::has_no_writes(args.at(0));
    let compiled = cx.compiled.get(args.at(0));
    if compiled.is_err() {
        // The time of the compilation counts towards the transaction's limit. The compiler's error says more, though.
        let _exceeded = cx.view.work(budget.work());
    }
    let prelude = cx.compiled.get(PRELUDE.as_bytes())?;
    let script = compiled?;
    cx.is_in_script = true;
    let run = RefCell::new(Run {
        cx,
        may_write,
        messages: Vec::new(),
    });
    let ended = interpret(&run, &budget, &prelude, &script, keys, arguments);
    let Run {
        cx, mut messages, ..
    } = run.into_inner();
    budget.end()?;
    cx.view.work(budget.work())?;
    let ended = ended
        .map_err(|error| Error::invalid(format!("the script has failed: {}", describe(&error))))?;
    let reply = match ended {
        Ending::Returned(reply) => reply,
        Ending::Raised { text, line } => Reply::Error(format!(
            "{text} script: {}, on {CHUNK_NAME}:{line}.",
            sha1_hex(args.at(0))
        )),
    };
    messages.push(reply);
    Ok(Reply::Array(messages))
}
