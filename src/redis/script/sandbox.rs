//! Runs a script in a new state of Lua 5.1, within its limits. `sandbox.lua` says which functions it gets.
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::LazyLock;

use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, IntoLuaMulti as _, Lua, LuaOptions, LuaString, MultiValue,
    StdLib, Table, Value, VmState,
};

use super::budget::{self, SCRIPT_MEMORY_BYTES_MAX, ScriptBudget};
use super::json;
use super::pattern::{LuaPattern, PatternFit};
use super::replies::{line_in, number_word, one_line, to_lua, to_reply};
use super::texts::{ScriptText, sha1_hex};
use super::trial::ScriptTrial;
use crate::protocol::value::TRANSACTION_BYTES_MAX;
use crate::redis::resp::Resp;

/// The name that errors give a script.
const SOURCE: &str = "@user_script";
/// The limits are checked after so many instructions, and before each call of a function.
const CHECK_INSTRUCTIONS: u32 = 50;
/// Words of a command that a script calls. Lua has no room for many more values in one call.
const WORDS_MAX: usize = 4096;

/// `sandbox.lua`, compiled once.
static PREPARATION: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let lua = Lua::new();
    let compiled = lua.load(include_str!("sandbox.lua")).into_function();
    compiled.expect("sandbox.lua is Lua").dump(true)
});

/// The error of a command, which ends a script unless it is caught.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ScriptCommandError(String);

/// Refuses a text that isn't Lua.
pub(super) fn check(text: &ScriptText) -> Result<(), Resp> {
    new_state().and_then(|lua| compile(&lua, text).map(drop)).map_err(|error| {
        Resp::error(format!("ERR Error compiling script (new function): {}", words_of(&error)))
    })
}

/// Runs a script. After an error of the script itself its changes count, as in Redis, and that error is the reply.
/// `Err` means that it was stopped, and that nothing of it counts.
pub(super) fn run(trial: &mut ScriptTrial) -> Result<Resp, Resp> {
    let budget = Rc::new(ScriptBudget::new(trial.processor_time_max));
    match new_state().and_then(|lua| run_in(&lua, trial, &budget)) {
        Err(Error::MemoryError(_)) => Err(Resp::error(format!(
            "ERR the script needs more than {SCRIPT_MEMORY_BYTES_MAX} bytes; it has changed nothing"
        ))),
        _ if budget.is_spent() => Err(Resp::error(budget::too_long())),
        Ok(reply) => Ok(reply),
        Err(error) => Err(Resp::error(format!("ERR {}", words_of(&error)))),
    }
}

fn new_state() -> mlua::Result<Lua> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
    lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
    Ok(lua)
}

/// Takes only source text: compiled code can leave any sandbox. The collector rests meanwhile, because the compiler of
/// Lua 5.1 doesn't protect all of its strings from it.
fn compile(lua: &Lua, text: &ScriptText) -> mlua::Result<Function> {
    lua.gc_stop();
    let script = lua.load(&*text.source).set_name(SOURCE).set_mode(ChunkMode::Text).into_function();
    lua.gc_restart();
    script
}

fn run_in(lua: &Lua, trial: &mut ScriptTrial, budget: &Rc<ScriptBudget>) -> mlua::Result<Resp> {
    let call = trial.call.clone();
    let (script, trial, line) = (compile(lua, &call.text)?, RefCell::new(trial), Cell::new(None));
    let protected: Function = lua.globals().raw_get("xpcall")?;
    let host = library(lua, budget)?;
    host.raw_set("keys", list(lua, budget, call.keys.iter().map(|key| &key.name()[..]))?)?;
    host.raw_set("arguments", list(lua, budget, call.arguments.iter().map(|it| &it[..]))?)?;
    let (succeeded, result) = lua.scope(|scope| {
        let raising = |lua: &Lua, words| match command(lua, &trial, budget, words)? {
            Resp::Error(text) => Err(Error::external(ScriptCommandError(text.into()))),
            reply => to_lua(lua, reply),
        };
        let telling = |lua: &Lua, words| to_lua(lua, command(lua, &trial, budget, words)?);
        host.raw_set("call", scope.create_function(raising)?)?;
        host.raw_set("pcall", scope.create_function(telling)?)?;
        lua.load(&PREPARATION[..]).set_mode(ChunkMode::Binary).call::<()>(host)?;
        let note_line = scope.create_function(|lua, error: Value| {
            line.set(line_in_script(lua));
            Ok(error)
        })?;
        watch(lua, budget.clone())?;
        protected.call::<(bool, Value)>((script, note_line))
    })?;
    let too_large = || Error::MemoryError(String::new());
    if succeeded {
        return to_reply(&result).ok_or_else(too_large);
    }
    let said = match &result {
        Value::Table(table) => line_in(table, "err").unwrap_or_else(|| "ERR unknown error".into()),
        Value::Error(error) => match cause_of(error) {
            Error::MemoryError(_) => return Err(too_large()),
            Error::ExternalError(failure) => failure.to_string(),
            error => format!("ERR user_script:{}: {}", line.get().unwrap_or(0), words_of(error)),
        },
        // Lua calls no handler when it has no memory.
        Value::String(text) if line.get().is_none() && *text == "not enough memory" => {
            return Err(too_large());
        }
        Value::String(text) => format!("ERR {}", one_line(&text.to_string_lossy())),
        other => format!(
            "ERR {}",
            other.as_integer().map_or(other.type_name().into(), |it| it.to_string())
        ),
    };
    let place = line.get().map(|line| format!(", on {SOURCE}:{line}")).unwrap_or_default();
    Ok(Resp::error(format!("{said} script: {}{place}.", call.text.hash)))
}

fn watch(lua: &Lua, budget: Rc<ScriptBudget>) -> mlua::Result<()> {
    let triggers = HookTriggers::new().on_calls().every_nth_instruction(CHECK_INSTRUCTIONS);
    lua.set_global_hook(triggers, move |_, debug| {
        let is_call = debug.event() != mlua::debug::DebugEvent::Count;
        budget.spend(if is_call { 10 } else { CHECK_INSTRUCTIONS as usize })?;
        Ok(VmState::Continue)
    })
}

/// The functions for `sandbox.lua` that touch no value.
fn library(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let [a, b, c, d] = std::array::from_fn(|_| budget.clone());
    host.raw_set("search", lua.create_function(move |lua, given| search(lua, &a, given))?)?;
    host.raw_set("encode", lua.create_function(move |lua, it| json::encode(lua, &b, &it))?)?;
    let decode = move |lua: &Lua, text: LuaString| json::decode(lua, &c, &text.as_bytes());
    host.raw_set("decode", lua.create_function(decode)?)?;
    host.raw_set("caught", lua.create_function(move |lua, error| caught(lua, &d, error))?)?;
    host.raw_set("sha1hex", lua.create_function(|_, it: LuaString| Ok(sha1_hex(&it.as_bytes())))?)?;
    host.raw_set("null", Value::NULL)?;
    Ok(host)
}

fn list<'a>(
    lua: &Lua,
    budget: &ScriptBudget,
    mut words: impl Iterator<Item = &'a [u8]>,
) -> mlua::Result<Table> {
    let list = lua.create_table()?;
    words.try_for_each(|word| {
        budget.spend(1).and_then(|()| list.raw_push(lua.create_string(word)?))
    })?;
    Ok(list)
}

/// `redis.call` and `redis.pcall`.
fn command(
    lua: &Lua,
    trial: &RefCell<&mut ScriptTrial>,
    budget: &ScriptBudget,
    given: MultiValue,
) -> mlua::Result<Resp> {
    let mut words = Vec::with_capacity(given.len());
    for word in given {
        words.push(match word {
            Value::String(text) => text.as_bytes(),
            Value::Integer(number) => lua.create_string(number.to_string())?.as_bytes(),
            Value::Number(number) => lua.create_string(number_word(number))?.as_bytes(),
            _ => {
                return Ok(Resp::error(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        });
    }
    let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
    if words.is_empty() {
        return Ok(Resp::error("ERR Please specify at least one argument for this redis lib call"));
    } else if words.len() > WORDS_MAX
        || words.iter().map(|it| it.len()).sum::<usize>() > TRANSACTION_BYTES_MAX
    {
        return Ok(Resp::error(format!(
            "ERR a command of a script may have {WORDS_MAX} words and {TRANSACTION_BYTES_MAX} bytes"
        )));
    }
    let mut trial = trial.borrow_mut();
    let reply = trial.command(&words);
    if !trial.lacking.is_empty() {
        budget.end();
    }
    budget.spend(words.len()).map(|()| reply)
}

/// What `pcall` gives for an error. The error of a script that must stop isn't caught.
fn caught(lua: &Lua, budget: &ScriptBudget, error: Value) -> mlua::Result<Value> {
    budget.spend(1)?;
    let text = match &error {
        Value::Error(error) => Some(words_of(error)),
        Value::Table(table) => line_in(table, "err"),
        _ => None,
    };
    text.map_or(Ok(error), |text| lua.create_string(text).map(Value::String))
}

/// The arguments of `string.find`: the text, the pattern, where to begin, and whether the pattern is plain text.
type SearchArguments = (LuaString, LuaString, Option<i64>, bool);

/// `string.find`.
fn search(lua: &Lua, budget: &ScriptBudget, given: SearchArguments) -> mlua::Result<MultiValue> {
    let (text, pattern, from, is_plain) = given;
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = match from.unwrap_or(1) {
        back @ ..0 => text.len().saturating_sub(back.unsigned_abs() as usize),
        place => text.len().min((place.max(1) - 1) as usize),
    };
    let pattern = if is_plain { LuaPattern::plain(&pattern) } else { LuaPattern::parse(&pattern) };
    let pattern = pattern.map_err(Error::runtime)?;
    let fit = budget.spend_steps(|steps| pattern.find(&text, from, steps))?;
    let Some(PatternFit { whole, captures }) = fit else { return Value::Nil.into_lua_multi(lua) };
    let mut found = (whole.start + 1, whole.end).into_lua_multi(lua)?;
    for (capture, is_position) in captures.into_iter().zip(pattern.is_position) {
        found.push_back(match is_position {
            true => Value::Number((capture.start + 1) as f64),
            false => Value::String(lua.create_string(&text[capture])?),
        });
    }
    Ok(found)
}

/// The line of the script in which an error arises. It is among the last few calls.
fn line_in_script(lua: &Lua) -> Option<usize> {
    (1..16).find_map(|level| {
        let line = lua.inspect_stack(level, |call| {
            call.current_line().filter(|_| call.source().source.as_deref() == Some(SOURCE))
        });
        line.flatten()
    })
}

fn cause_of(error: &Error) -> &Error {
    if let Error::CallbackError { cause, .. } = error { cause_of(cause) } else { error }
}

fn words_of(error: &Error) -> String {
    match cause_of(error) {
        Error::SyntaxError { message, .. } | Error::RuntimeError(message) => one_line(message),
        other => one_line(&other.to_string()),
    }
}
