//! The libraries that Redis adds to Lua: `bit`, `cmsgpack` and `struct`. A library is created when a script first
//! uses it.
mod bit;
mod cmsgpack;
mod structs;

use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Table, Value};

use super::budget::ScriptBudget;
use orbweb_protocol::value::VALUE_BYTES_MAX;

/// The functions of a library, by name.
type Library = &'static [(&'static str, fn(&LibraryCall<'_>) -> mlua::Result<MultiValue>)];

/// Lua's stack holds at most this many arguments or results of one call.
const RESULTS_MAX: usize = 8000;

/// Creates the library with this global name, if there is one.
pub(super) fn open(
    lua: &Lua,
    budget: &Rc<ScriptBudget>,
    name: &Value,
) -> mlua::Result<Option<Table>> {
    let functions = match name.as_string().map(LuaString::as_bytes).as_deref() {
        Some(b"bit") => bit::FUNCTIONS,
        Some(b"cmsgpack") => cmsgpack::FUNCTIONS,
        Some(b"struct") => structs::FUNCTIONS,
        _ => return Ok(None),
    };
    let library = lua.create_table()?;
    for &(name, function) in functions {
        let budget = budget.clone();
        let call = move |lua: &Lua, args: MultiValue| {
            budget.spend(args.len())?;
            function(&LibraryCall { lua, budget: &budget, name, args })
        };
        library.raw_set(name, lua.create_function(call)?)?;
    }
    Ok(Some(library))
}

/// One call of a library function. Arguments are numbered from 1, and converted as in Lua's own libraries.
struct LibraryCall<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    name: &'static str,
    args: MultiValue,
}

impl LibraryCall<'_> {
    fn arg(&self, position: usize) -> Value {
        self.args.get(position - 1).cloned().unwrap_or(Value::Nil)
    }

    fn number(&self, position: usize) -> mlua::Result<f64> {
        let number = self.lua.coerce_number(self.arg(position))?;
        number.ok_or_else(|| self.wrong_type(position, "number"))
    }

    fn optional_integer(&self, position: usize) -> mlua::Result<Option<i64>> {
        let is_given = !self.arg(position).is_nil();
        is_given.then(|| Ok(self.number(position)? as i64)).transpose()
    }

    fn string(&self, position: usize) -> mlua::Result<LuaString> {
        let string = self.lua.coerce_string(self.arg(position))?;
        string.ok_or_else(|| self.wrong_type(position, "string"))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Error {
        let found = match self.args.get(position - 1) {
            None => "no value",
            Some(Value::Integer(_)) => "number",
            Some(value) => value.type_name(),
        };
        self.bad_argument(position, format_args!("{expected} expected, got {found}"))
    }

    fn bad_argument(&self, position: usize, problem: impl Display) -> Error {
        Error::runtime(format!("bad argument #{position} to '{}' ({problem})", self.name))
    }
}

/// Appends to the result of a `pack` function, which is outside Lua's memory limit.
fn append(out: &mut Vec<u8>, bytes: &[u8]) -> mlua::Result<()> {
    if out.len() + bytes.len() > VALUE_BYTES_MAX {
        return Err(Error::runtime(format!("can't pack more than {VALUE_BYTES_MAX} bytes")));
    }
    out.extend_from_slice(bytes);
    Ok(())
}

/// Adds a result of an `unpack` function.
fn push_result(results: &mut MultiValue, value: Value) -> mlua::Result<()> {
    if results.len() >= RESULTS_MAX {
        return Err(Error::runtime("too many results to unpack"));
    }
    results.push_back(value);
    Ok(())
}
