//! Runs a script as Redis does: Lua 5.1, `KEYS`, `ARGV`, `redis.call`, `redis.pcall` and `struct.unpack`.

use std::sync::{Arc, Mutex};

use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value};

use super::keyspace::{Keyspace, Resp};
use crate::sys::mutex::lock;

/// Wraps a script in Redis' environment: an uncaught error becomes the reply, and creating globals or reading unknown ones is an error.
const SANDBOX: &str = r"
    local script, execute, unpack, KEYS, ARGV = ...
    local globals = { KEYS = KEYS, ARGV = ARGV, redis = { pcall = execute }, struct = { unpack = unpack } }
    function globals.redis.call(...)
        local reply = execute(...)
        if type(reply) == 'table' and reply.err then error(reply, 0) end
        return reply
    end
    for name, value in pairs(_G) do globals[name] = value end
    setfenv(script, setmetatable(globals, {
        __index = function(_, name) error('Script attempted to access nonexistent global variable ' .. name) end,
        __newindex = function(_, name) error('Attempt to modify a readonly table: ' .. name) end,
    }))
    return function()
        local done, answer = pcall(script)
        if done or type(answer) == 'table' then return answer end
        return { err = 'ERR ' .. answer }
    end
";

/// One compiled script.
#[derive(Debug)]
pub struct Runner {
    /// Not a `RefCell`, because another crate may enable mlua's feature `send`.
    keyspace: Arc<Mutex<Keyspace>>,
    keys: Table,
    args: Table,
    script: Function,
    lua: Lua,
}

impl Runner {
    /// Compiles a script.
    pub fn new(text: &str) -> mlua::Result<Runner> {
        let lua = Lua::new_with(
            StdLib::STRING | StdLib::TABLE | StdLib::MATH,
            LuaOptions::default(),
        )?;
        let keyspace = Arc::new(Mutex::new(Keyspace::default()));
        let of = keyspace.clone();
        let ok = lua.create_table_from([("ok", "OK")])?;
        let execute = lua.create_function(move |lua, args: MultiValue| {
            let text = |arg| match arg {
                Value::String(text) => Ok(text),
                Value::Integer(number) => lua.create_string(number.to_string()),
                Value::Number(number) => lua.create_string(number.to_string()),
                _ => Err(mlua::Error::runtime("arguments must be strings or integers")),
            };
            let args = args.into_iter().map(text).collect::<mlua::Result<Vec<_>>>()?;
            let args: Vec<_> = args.iter().map(LuaString::as_bytes).collect();
            match lock(&of).execute(&args) {
                // The most common reply is allocated once. That is safe because the scripts do not modify replies.
                Resp::Status("OK") => Ok(Value::Table(ok.clone())),
                reply => into_lua(lua, reply),
            }
        })?;
        let (keys, args) = (lua.create_table()?, lua.create_table()?);
        let script = lua.load(text).set_name("@user_script").into_function()?;
        let unpack = lua.create_function(unpack)?;
        let script = lua.load(SANDBOX).call((script, execute, unpack, &keys, &args))?;
        Ok(Runner {
            keyspace,
            keys,
            args,
            script,
            lua,
        })
    }

    /// Runs the script. A failure of Lua itself is an error reply, too.
    pub fn run<'a>(
        &self,
        keyspace: &mut Keyspace,
        keys: impl Iterator<Item = &'a [u8]>,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> Resp {
        // `redis.call` works on `self.keyspace`, so the caller's keyspace is swapped in for this call.
        std::mem::swap(&mut *lock(&self.keyspace), keyspace);
        let answer = self
            .refill(&self.keys, keys)
            .and_then(|()| self.refill(&self.args, args))
            .and_then(|()| self.script.call(()))
            .and_then(from_lua);
        std::mem::swap(&mut *lock(&self.keyspace), keyspace);
        answer.unwrap_or_else(|error| Resp::Error(format!("ERR {error}").into()))
    }

    /// Sets `KEYS` or `ARGV`. The sandbox keeps the same Lua tables for all calls.
    fn refill<'a>(&self, table: &Table, mut words: impl Iterator<Item = &'a [u8]>) -> mlua::Result<()> {
        table.clear()?;
        words.try_for_each(|word| table.raw_push(self.lua.create_string(word)?))
    }
}

/// Implements `struct.unpack` for the formats that the scripts use. Returns the values, followed by the position after the last one.
fn unpack(
    lua: &Lua,
    (format, data, from): (LuaString, LuaString, Option<usize>),
) -> mlua::Result<MultiValue> {
    let (format, data) = (format.to_str()?, data.as_bytes());
    let unfit = || mlua::Error::runtime("the data does not fit the format");
    let mut format = format.strip_prefix('<').ok_or_else(unfit)?;
    let mut rest = data
        .get(from.unwrap_or(1).saturating_sub(1)..)
        .ok_or_else(unfit)?;
    let mut values = MultiValue::new();
    while let Some((kind, behind)) = format.split_at_checked(1) {
        format = behind.trim_start_matches(|next: char| next.is_ascii_digit());
        let length = match kind {
            "c" => behind[..behind.len() - format.len()]
                .parse()
                .map_err(|_| unfit())?,
            "s" => rest.iter().position(|byte| *byte == 0).ok_or_else(unfit)? + 1,
            "d" => 8,
            "B" => 1,
            _ => return Err(unfit()),
        };
        let field = rest.split_off(..length).ok_or_else(unfit)?;
        values.push_back(match kind {
            "c" => Value::String(lua.create_string(field)?),
            "s" => Value::String(lua.create_string(&field[..length - 1])?),
            "B" => Value::Number(field[0].into()),
            _ => Value::Number(f64::from_le_bytes(field.try_into().map_err(|_| unfit())?)),
        });
    }
    values.push_back(Value::Number((data.len() - rest.len() + 1) as f64));
    Ok(values)
}

fn into_lua(lua: &Lua, reply: Resp) -> mlua::Result<Value> {
    Ok(match reply {
        Resp::Nil => Value::Boolean(false),
        Resp::Integer(number) => Value::Number(number as f64),
        Resp::Bulk(bytes) => Value::String(lua.create_string(&*bytes)?),
        Resp::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Resp::Error(text) => Value::Table(lua.create_table_from([("err", &*text)])?),
        Resp::Array(items) => {
            let items = items.into_iter().map(|item| into_lua(lua, item));
            Value::Table(lua.create_sequence_from(items.collect::<mlua::Result<Vec<_>>>()?)?)
        }
    })
}

fn from_lua(answer: Value) -> mlua::Result<Resp> {
    Ok(match answer {
        Value::Integer(number) => Resp::Integer(number),
        // Redis drops the fraction.
        Value::Number(number) => Resp::Integer(number as i64),
        Value::String(text) => Resp::Bulk((*text.as_bytes()).into()),
        Value::Boolean(true) => Resp::Integer(1),
        Value::Table(table) => {
            if let Value::String(text) = table.raw_get("err")? {
                return Ok(Resp::Error(text.to_string_lossy().into()));
            }
            // "OK" is the only status reply that `Keyspace` produces.
            if let Value::String(_) = table.raw_get("ok")? {
                return Ok(Resp::Status("OK"));
            }
            let items = table.sequence_values().map(|item| from_lua(item?));
            Resp::Array(items.collect::<mlua::Result<_>>()?)
        }
        _ => Resp::Nil,
    })
}
