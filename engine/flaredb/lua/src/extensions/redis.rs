//! The `redis` library, which Valkey calls `server`.

use std::ffi::c_int;

use crate::number::Text;
use crate::vm::{Lua, Type};
use crate::{REDIS_VERSION, api, from_resp, to_resp};

const REPLICATE_ALL: f64 = 3.0;
/// The most bytes of one `redis.log` message.
const LOG_BYTES: usize = 1024;
/// The most `redis.log` messages of one run. Writing the log can block the shard.
const LOG_MESSAGES: u32 = 100;

pub(super) fn push_library(lua: &Lua) {
    lua.push_table(0, 0);
    lua.set_functions(&[
        ("acl_check_cmd", acl_check_command),
        ("breakpoint", breakpoint),
        ("call", call),
        ("debug", debug),
        ("error_reply", error_reply),
        ("log", log),
        ("pcall", pcall),
        ("replicate_commands", replicate_commands),
        ("set_repl", set_replication),
        ("setresp", set_protocol),
        ("sha1hex", sha1_hex),
        ("status_reply", status_reply),
    ]);
    let parts = REDIS_VERSION.split('.').map(|part| part.parse().unwrap_or(0.0));
    let version = parts.fold(0.0, |version, part| version * 256.0 + part);
    for (name, value) in [
        ("LOG_DEBUG", 0.0),
        ("LOG_VERBOSE", 1.0),
        ("LOG_NOTICE", 2.0),
        ("LOG_WARNING", 3.0),
        ("REPL_NONE", 0.0),
        ("REPL_AOF", 1.0),
        ("REPL_SLAVE", 2.0),
        ("REPL_REPLICA", 2.0),
        ("REPL_ALL", REPLICATE_ALL),
        ("REDIS_VERSION_NUM", version),
    ] {
        lua.push_number(value);
        lua.set_field(-2, name);
    }
    lua.push_bytes(REDIS_VERSION.as_bytes());
    lua.set_field(-2, "REDIS_VERSION");
}

/// Raises `{err = text}`.
fn raise(lua: &Lua, text: &str) -> ! {
    from_resp::push_error(lua, text.as_bytes());
    lua.raise()
}

/// Converts all arguments to the strings of a command.
fn prepare_command(lua: &Lua) -> Result<(), &'static str> {
    if lua.top() == 0 {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    for index in 1..=lua.top() {
        match lua.type_of(index) {
            Type::String => {}
            Type::Number => {
                lua.push_bytes(Text::argument(lua.number(index)).as_bytes());
                lua.replace(index);
            }
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
        }
    }
    Ok(())
}

/// Executes a command and pushes its reply. Returns false if that is an error.
fn execute(lua: &Lua) -> bool {
    if let Err(text) = prepare_command(lua) {
        from_resp::push_error(lua, text.as_bytes());
        return false;
    }
    // SAFETY: converting the reply runs no Lua code.
    let reply = unsafe { lua.call_host() };
    lua.set_top(0);
    from_resp::push(lua, reply);
    !reply.starts_with(b"-")
}

fn call(lua: &Lua) -> c_int {
    if execute(lua) { 1 } else { lua.raise() }
}

fn pcall(lua: &Lua) -> c_int {
    execute(lua);
    1
}

fn acl_check_command(lua: &Lua) -> c_int {
    prepare_command(lua).unwrap_or_else(|text| raise(lua, text));
    match lua.is_permitted() {
        Some(permitted) => lua.push_bool(permitted),
        None => raise(lua, "ERR Invalid command passed to redis.acl_check_cmd()"),
    }
    1
}

/// Returns the only argument if it is a string. Otherwise pushes an error table.
fn reply_text(lua: &Lua) -> Option<&[u8]> {
    if lua.top() == 1 && lua.type_of(1) == Type::String {
        return lua.bytes(1);
    }
    from_resp::push_error(lua, b"ERR wrong number or type of arguments");
    None
}

fn status_reply(lua: &Lua) -> c_int {
    if reply_text(lua).is_some() {
        lua.push_copy(1);
        from_resp::wrap(lua, "ok");
    }
    1
}

/// The first word is the error code. A text of one word gets the code `ERR`.
fn error_reply(lua: &Lua) -> c_int {
    let Some(text) = reply_text(lua).map(to_resp::before_zero) else { return 1 };
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, mut message) = match text.iter().position(|&byte| byte == b' ') {
        Some(space) => text.split_at(space + 1),
        None => (&b"ERR "[..], text),
    };
    while let [b'\r' | b'\n', rest @ ..] = message {
        message = rest;
    }
    lua.push_bytes(code);
    lua.push_bytes(to_resp::error_text(message));
    lua.concat(2);
    from_resp::wrap(lua, "err");
    1
}

fn sha1_hex(lua: &Lua) -> c_int {
    if lua.top() != 1 {
        raise(lua, "ERR wrong number of arguments");
    }
    let mut hasher = sha1_smol::Sha1::new();
    for chunk in lua.bytes(1).unwrap_or_default().chunks(4096) {
        lua.charge(chunk.len());
        hasher.update(chunk);
    }
    lua.push_bytes(&api::hex_digest(&hasher));
    1
}

fn log(lua: &Lua) -> c_int {
    if lua.top() < 2 {
        raise(lua, "ERR redis.log() requires two arguments or more.");
    }
    if !lua.is_numeric(1) {
        raise(lua, "ERR First argument must be a number (log level).");
    }
    let level = lua.number(1) as i64;
    if !(0..=3).contains(&level) {
        raise(lua, "ERR Invalid log level.");
    }
    let logged = &lua.session().logged;
    if logged.get() >= LOG_MESSAGES {
        return 0;
    }
    logged.set(logged.get() + 1);
    let (mut message, mut len) = ([b' '; LOG_BYTES], 0);
    for word in (2..=lua.top()).filter_map(|index| lua.bytes(index)) {
        let start = (len + usize::from(len > 0)).min(LOG_BYTES);
        len = (start + word.len()).min(LOG_BYTES);
        message[start..len].copy_from_slice(&word[..len - start]);
    }
    let text = message[..len].escape_ascii();
    match level {
        0 => tracing::trace!("script: {text}"),
        1 => tracing::debug!("script: {text}"),
        2 => tracing::info!("script: {text}"),
        _ => tracing::warn!("script: {text}"),
    }
    0
}

fn set_protocol(lua: &Lua) -> c_int {
    if lua.top() != 1 {
        raise(lua, "ERR redis.setresp() requires one argument.");
    }
    match lua.number(1) as i64 {
        version @ (2 | 3) => lua.session().resp3.set(version == 3),
        _ => raise(lua, "ERR RESP version must be 2 or 3."),
    }
    0
}

/// Validates the flags and ignores them: every write is replicated.
fn set_replication(lua: &Lua) -> c_int {
    if lua.top() != 1 {
        raise(lua, "ERR redis.set_repl() requires one argument.");
    }
    if !(0.0..=REPLICATE_ALL).contains(&lua.number(1).trunc()) {
        raise(
            lua,
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    0
}

fn replicate_commands(lua: &Lua) -> c_int {
    lua.push_bool(true);
    1
}

/// Returns false, as Redis does outside a debugging session.
fn breakpoint(lua: &Lua) -> c_int {
    lua.push_bool(false);
    1
}

fn debug(_: &Lua) -> c_int {
    0
}
