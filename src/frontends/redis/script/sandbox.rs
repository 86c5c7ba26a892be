//! Runs a script in Lua 5.1, within its limits. `sandbox.lua` defines the functions that it can use, and isolates it from
//! other scripts. So a thread reuses its Lua state: a new one costs many times as much as a typical script.
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::LazyLock;

use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, IntoLuaMulti as _, Lua, LuaOptions, LuaString, MultiValue,
    StdLib, Table, Value, VmState,
};

use super::attempt::ScriptAttempt;
use super::budget::{ScriptBudget, ScriptLimits};
use super::compile::{Script, ScriptHash};
use super::convert::{format_number, string_field, to_lua, to_reply, to_single_line};
use super::pattern::{LuaPattern, PatternMatch};
use super::{json, library};
use crate::resp::Resp;

/// The name of a script in error messages.
const CHUNK_NAME: &str = "@user_script";
/// The limits are checked after this many instructions, and before each function call.
const HOOK_INTERVAL: u32 = 50;

/// A state isn't reused above this size, because its garbage would count towards the limit of the next script.
const REUSED_BYTES_MAX: usize = 2 << 20;

thread_local! {
    static IDLE: Cell<Option<Sandbox>> = const { Cell::new(None) };
}

/// A Lua state that `sandbox.lua` has prepared.
struct Sandbox {
    lua: Lua,
    budget: Rc<ScriptBudget>,
    /// Lua's own function.
    xpcall: Function,
    new_globals: Function,
    loaded: HashMap<ScriptHash, Function>,
}

impl Sandbox {
    fn new() -> mlua::Result<Self> {
        let (lua, budget) =
            (new_state(ScriptLimits::MEMORY_BYTES_MIN)?, Rc::new(ScriptBudget::unlimited()));
        let xpcall = lua.globals().raw_get("xpcall")?;
        let prelude = lua.load(&PRELUDE[..]).set_mode(ChunkMode::Binary);
        let new_globals = prelude.call(host_functions(&lua, &budget)?)?;
        install_budget_hook(&lua, budget.clone())?;
        Ok(Self { lua, budget, xpcall, new_globals, loaded: HashMap::new() })
    }

    fn function_of(&mut self, script: &Script) -> mlua::Result<Function> {
        if let Some(function) = self.loaded.get(&script.hash) {
            return Ok(function.clone());
        }
        let function = load(&self.lua, script.bytecode(), ChunkMode::Binary)?;
        self.loaded.insert(script.hash, function.clone());
        Ok(function)
    }
}

/// `sandbox.lua`, compiled once.
static PRELUDE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new();
    let compiled = lua.load(include_str!("sandbox.lua")).set_name("=sandbox").into_function();
    compiled.expect("sandbox.lua compiles").dump(true)
});

/// The error reply of a command. It aborts the script unless the script catches it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ScriptCommandError(String);

/// Compiles source code to bytecode. It rejects bytecode as input, because that can escape any sandbox.
pub(super) fn compile(source: &[u8]) -> Result<Vec<u8>, Resp> {
    let compiled = new_state(ScriptLimits::MEMORY_BYTES_MIN)
        .and_then(|lua| Ok(load(&lua, source, ChunkMode::Text)?.dump(false)));
    compiled.map_err(|error| {
        Resp::error(format!("ERR Error compiling script (new function): {}", error_message(&error)))
    })
}

/// Runs a script. If the script itself raises an error, its writes are kept, as in Redis, and the error is the reply.
/// `Err` means that the script was aborted and all its effects are discarded.
pub(super) fn run(attempt: &mut ScriptAttempt) -> Result<Resp, Resp> {
    let failure = |error| Resp::error(format!("ERR {}", error_message(&error)));
    let mut sandbox = IDLE.take().map_or_else(Sandbox::new, Ok).map_err(failure)?;
    let (limits, result) = (attempt.limits, run_in(&mut sandbox, attempt));
    let result = match result {
        _ if sandbox.budget.finish() => {
            Err(Resp::static_error("ERR Script killed by user with SCRIPT KILL..."))
        }
        _ if let Some(error) = attempt.exceeded.take() => Err(error),
        Err(Error::MemoryError(_)) => Err(limits.memory_error()),
        _ if sandbox.budget.is_exhausted() => Err(limits.time_error()),
        result => result.map_err(failure),
    };
    if result.is_ok() && sandbox.lua.used_memory() <= REUSED_BYTES_MAX {
        IDLE.set(Some(sandbox));
    }
    result
}

fn new_state(memory_bytes: usize) -> mlua::Result<Lua> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
    lua.set_memory_limit(memory_bytes)?;
    Ok(lua)
}

/// The garbage collector is paused meanwhile, because Lua 5.1 doesn't protect all strings of an unfinished function
/// from it.
fn load(lua: &Lua, code: &[u8], mode: ChunkMode) -> mlua::Result<Function> {
    lua.gc_stop();
    let function = lua.load(code).set_name(CHUNK_NAME).set_mode(mode).into_function();
    lua.gc_restart();
    function
}

fn run_in(sandbox: &mut Sandbox, attempt: &mut ScriptAttempt) -> mlua::Result<Resp> {
    let (call, limits) = (attempt.call.clone(), attempt.limits);
    sandbox.budget.reset(limits);
    sandbox.lua.set_memory_limit(limits.memory_bytes)?;
    let script = sandbox.function_of(&call.script)?;
    let Sandbox { lua, budget, xpcall, new_globals, .. } = &*sandbox;
    let (attempt, line) = (RefCell::new(attempt), Cell::new(None));
    let keys = string_table(lua, budget, call.keys.iter().map(|key| key.name()))?;
    let arguments = string_table(lua, budget, call.argv.iter().map(|it| &it[..]))?;
    let (succeeded, result) = lua.scope(|scope| {
        let redis_call = |lua: &Lua, args| match call_command(lua, &attempt, budget, args)? {
            Resp::Error(message) => Err(Error::external(ScriptCommandError(message.into()))),
            reply => to_lua(lua, reply),
        };
        let redis_pcall = |lua: &Lua, args| to_lua(lua, call_command(lua, &attempt, budget, args)?);
        let (redis_call, redis_pcall) =
            (scope.create_function(redis_call)?, scope.create_function(redis_pcall)?);
        script.set_environment(new_globals.call((keys, arguments, redis_call, redis_pcall))?)?;
        let record_line = scope.create_function(|lua, error: Value| {
            line.set(script_line(lua));
            Ok(error)
        })?;
        xpcall.call::<(bool, Value)>((script, record_line))
    })?;
    let too_large = || Error::MemoryError(String::new());
    if succeeded {
        return to_reply(&result, limits.memory_bytes).ok_or_else(too_large);
    }
    let error_text = match &result {
        Value::Table(table) => {
            string_field(table, "err").unwrap_or_else(|| "ERR unknown error".into())
        }
        Value::Error(error) => match root_cause(error) {
            Error::MemoryError(_) => return Err(too_large()),
            Error::ExternalError(failure) => failure.to_string(),
            error => {
                format!("ERR user_script:{}: {}", line.get().unwrap_or(0), error_message(error))
            }
        },
        // Lua doesn't call the error handler when it is out of memory.
        Value::String(message) if line.get().is_none() && *message == "not enough memory" => {
            return Err(too_large());
        }
        Value::String(message) => format!("ERR {}", to_single_line(&message.to_string_lossy())),
        other => format!(
            "ERR {}",
            other.as_integer().map_or(other.type_name().into(), |it| it.to_string())
        ),
    };
    let location = line.get().map(|line| format!(", on {CHUNK_NAME}:{line}")).unwrap_or_default();
    Ok(Resp::error(format!("{error_text} script: {}{location}.", call.script.hash)))
}

fn install_budget_hook(lua: &Lua, budget: Rc<ScriptBudget>) -> mlua::Result<()> {
    let triggers = HookTriggers::new().on_calls().every_nth_instruction(HOOK_INTERVAL);
    lua.set_global_hook(triggers, move |_, debug| {
        let is_call = debug.event() != mlua::debug::DebugEvent::Count;
        budget.spend(if is_call { 10 } else { HOOK_INTERVAL as usize })?;
        Ok(VmState::Continue)
    })
}

/// The host functions for `sandbox.lua` that don't access the store.
fn host_functions(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let [a, b, c, d, e] = std::array::from_fn(|_| budget.clone());
    host.raw_set(
        "search",
        lua.create_function(move |lua, (subject, pattern, from, is_plain)| {
            search(lua, &a, subject, pattern, from, is_plain)
        })?,
    )?;
    host.raw_set("encode", lua.create_function(move |lua, it| json::encode(lua, &b, &it))?)?;
    let decode = move |lua: &Lua, json: LuaString| json::decode(lua, &c, &json.as_bytes());
    host.raw_set("decode", lua.create_function(decode)?)?;
    host.raw_set(
        "caught",
        lua.create_function(move |lua, error| convert_caught_error(lua, &d, error))?,
    )?;
    let open = move |lua: &Lua, name: Value| library::open(lua, &e, &name);
    host.raw_set("open_library", lua.create_function(open)?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(ScriptHash::of(&text.as_bytes()).to_string());
    host.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    host.raw_set("null", Value::NULL)?;
    Ok(host)
}

fn string_table<'a>(
    lua: &Lua,
    budget: &ScriptBudget,
    mut args: impl Iterator<Item = &'a [u8]>,
) -> mlua::Result<Table> {
    let list = lua.create_table()?;
    args.try_for_each(|arg| budget.spend(1).and_then(|()| list.raw_push(lua.create_string(arg)?)))?;
    Ok(list)
}

/// Implements `redis.call` and `redis.pcall`.
fn call_command(
    lua: &Lua,
    attempt: &RefCell<&mut ScriptAttempt>,
    budget: &ScriptBudget,
    lua_args: MultiValue,
) -> mlua::Result<Resp> {
    let mut args = Vec::with_capacity(lua_args.len());
    for arg in lua_args {
        args.push(match arg {
            Value::String(string) => string.as_bytes(),
            Value::Integer(number) => lua.create_string(number.to_string())?.as_bytes(),
            Value::Number(number) => lua.create_string(format_number(number))?.as_bytes(),
            _ => {
                return Ok(Resp::error(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        });
    }
    let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
    if args.is_empty() {
        return Ok(Resp::error("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut attempt = attempt.borrow_mut();
    let reply = attempt.execute(&args);
    if attempt.exceeded.is_some() || attempt.must_restart() && !attempt.speculates {
        budget.exhaust();
    } else if attempt.must_restart() {
        budget.limit_to_speculation();
    }
    budget.spend(args.len()).map(|()| reply)
}

/// Converts an error to the value that `pcall` returns. The error of an exhausted budget can't be caught.
fn convert_caught_error(lua: &Lua, budget: &ScriptBudget, error: Value) -> mlua::Result<Value> {
    budget.spend(1)?;
    let message = match &error {
        Value::Error(error) => Some(error_message(error)),
        Value::Table(table) => string_field(table, "err"),
        _ => None,
    };
    message.map_or(Ok(error), |message| lua.create_string(message).map(Value::String))
}

/// Implements `string.find`. With `is_plain`, the pattern is a literal.
fn search(
    lua: &Lua,
    budget: &ScriptBudget,
    subject: LuaString,
    pattern: LuaString,
    from: Option<i64>,
    is_plain: bool,
) -> mlua::Result<MultiValue> {
    let (subject, pattern) = (subject.as_bytes(), pattern.as_bytes());
    let from = match from.unwrap_or(1) {
        from_end @ ..0 => subject.len().saturating_sub(from_end.unsigned_abs() as usize),
        position => subject.len().min((position.max(1) - 1) as usize),
    };
    let pattern =
        if is_plain { LuaPattern::literal(&pattern) } else { LuaPattern::parse(&pattern) };
    let pattern = pattern.map_err(Error::runtime)?;
    let matched = budget.spend_steps(|steps| pattern.find(&subject, from, steps))?;
    let Some(PatternMatch { whole, captures }) = matched else {
        return Value::Nil.into_lua_multi(lua);
    };
    let mut found = (whole.start + 1, whole.end).into_lua_multi(lua)?;
    for (capture, is_position) in captures.into_iter().zip(pattern.is_position) {
        found.push_back(match is_position {
            true => Value::Number((capture.start + 1) as f64),
            false => Value::String(lua.create_string(&subject[capture])?),
        });
    }
    Ok(found)
}

/// Finds the script line that raised an error. It is within the top few stack frames.
fn script_line(lua: &Lua) -> Option<usize> {
    (1..16).find_map(|level| {
        let line = lua.inspect_stack(level, |call| {
            call.current_line().filter(|_| call.source().source.as_deref() == Some(CHUNK_NAME))
        });
        line.flatten()
    })
}

fn root_cause(error: &Error) -> &Error {
    if let Error::CallbackError { cause, .. } = error { root_cause(cause) } else { error }
}

fn error_message(error: &Error) -> String {
    match root_cause(error) {
        Error::SyntaxError { message, .. } | Error::RuntimeError(message) => {
            to_single_line(message)
        }
        other => to_single_line(&other.to_string()),
    }
}
