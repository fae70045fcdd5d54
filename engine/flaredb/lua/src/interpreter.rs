//! The interpreter of a thread: its environment, its compiled scripts, and one run.

use std::cell::Cell;
use std::ffi::c_int;
use std::time::Duration;

use super::api::{Host, Limits, Outcome, Script};
use super::stdlib::{self, readonly};
use super::to_resp::{self, Writer};
use super::vm::{Limit, Lua, REGISTRY, State, Type};
use super::{extensions, from_resp};

/// An idle interpreter that is larger is collected, and dropped unless that halves this size.
/// This is the bound on the cache of compiled scripts.
const IDLE_BYTES: usize = 16 << 20;

/// Positions in the registry. Compiled scripts are stored there under their digests.
const GLOBALS_SLOT: i64 = 1;
const HANDLER_SLOT: i64 = 2;
const TOSTRING_SLOT: i64 = 3;

const COMPILE_ERROR: &str = "ERR Error compiling script (new function): ";

thread_local! {
    /// Empty during a run, so that a panic in the host drops the interpreter.
    static INTERPRETER: Cell<Option<State>> = const { Cell::new(None) };
}

/// Compiles `script`. An error is the text of the error reply.
pub fn check(script: &Script) -> Result<(), String> {
    script.flags()?;
    let (limits, mut result) = (Limits::default(), Ok(()));
    enter(&limits, None, &mut |lua| {
        if !push_compiled(lua, script) {
            let error = lua.bytes(-1).unwrap_or_default();
            result = Err(format!("{COMPILE_ERROR}{}", String::from_utf8_lossy(error)));
        }
    })
    .map_err(|limit| abort_message(limit, &limits))?;
    result
}

/// Runs `script` and appends exactly one reply, in RESP3 if `resp3` is set. `seed` initializes
/// `math.random`. The caller enforces the script's flags.
#[expect(clippy::too_many_arguments, reason = "the inputs of a run are independent")]
pub fn run(
    script: &Script,
    keys: &[&[u8]],
    args: &[&[u8]],
    resp3: bool,
    seed: u64,
    limits: &Limits,
    host: &mut dyn Host,
    reply: &mut Vec<u8>,
) -> Outcome {
    if let Err(error) = script.flags() {
        to_resp::write_error(reply, error.as_bytes());
        return Outcome::Finished;
    }
    let start = reply.len();
    let result = enter(limits, Some(host), &mut |lua| {
        let mut writer = Writer::new(lua, reply, resp3, limits.reply_bytes);
        let (globals, handler) = (1, 2);
        lua.get_element(REGISTRY, GLOBALS_SLOT);
        lua.get_element(REGISTRY, HANDLER_SLOT);
        if !push_compiled(lua, script) {
            return writer.error(&[COMPILE_ERROR.as_bytes(), lua.bytes(-1).unwrap_or_default()]);
        }
        lua.session().random.set(seed);
        for (name, strings) in [("KEYS", keys), ("ARGV", args)] {
            lua.push_table(strings.len(), 0);
            for (position, string) in (1..).zip(strings) {
                lua.push_bytes(string);
                lua.set_element(-2, position);
            }
            lua.set_field(globals, name);
        }
        if lua.try_call(0, Some(1), handler) {
            writer.value(0);
        } else {
            write_failure(lua, script, &mut writer);
        }
        for name in ["KEYS", "ARGV"] {
            lua.push_bool(false);
            lua.set_field(globals, name);
        }
    });
    let Err(limit) = result else { return Outcome::Finished };
    reply.truncate(start);
    to_resp::write_error(reply, abort_message(limit, limits).as_bytes());
    Outcome::Aborted
}

/// Runs `body` in this thread's interpreter, which is dropped if a limit is exceeded.
fn enter(
    limits: &Limits,
    host: Option<&mut dyn Host>,
    body: &mut dyn FnMut(&Lua),
) -> Result<(), Limit> {
    let housekeeping = Limits { time: Duration::MAX, ..Limits::default() };
    // SAFETY: no code in this crate holds a value with a destructor while it calls Lua; the leak
    // check of `.ci/lua-memcheck` looks for one. A failure or a panic drops the state.
    let (state, keep) = unsafe {
        let mut state = match INTERPRETER.take() {
            Some(state) => state,
            None => {
                let mut state = State::new().ok_or(Limit::Memory)?;
                state.enter(&housekeeping, None, &mut build_environment)?;
                state
            }
        };
        state.enter(limits, host, body)?;
        let keep = state.memory() <= IDLE_BYTES
            || state.enter(&housekeeping, None, &mut Lua::collect_garbage).is_ok()
                && state.memory() <= IDLE_BYTES / 2;
        (state, keep)
    };
    INTERPRETER.set(keep.then_some(state));
    Ok(())
}

fn build_environment(lua: &Lua) {
    lua.pin_unprotected_errors();
    stdlib::push_globals(lua);
    extensions::install(lua);
    lua.push_copy(-1);
    lua.set_element(REGISTRY, GLOBALS_SLOT);
    lua.push_function(handle_error, 0);
    lua.set_element(REGISTRY, HANDLER_SLOT);
    lua.get_field(-1, "tostring");
    lua.set_element(REGISTRY, TOSTRING_SLOT);
    for name in ["KEYS", "ARGV"] {
        lua.push_bool(false);
        lua.set_field(-2, name);
    }
    readonly::install_globals(lua);
}

/// Pushes the function of `script`, or returns false and pushes the syntax error.
fn push_compiled(lua: &Lua, script: &Script) -> bool {
    lua.push_bytes(script.sha());
    if lua.get(REGISTRY) == Type::Function {
        return true;
    }
    lua.pop(1);
    let compiled = lua.compile(script.split().1, c"@user_script");
    if compiled {
        lua.push_bytes(script.sha());
        lua.push_copy(-2);
        lua.set(REGISTRY);
    }
    compiled
}

/// Turns an uncaught error into `{err = text, source = name, line = number}`.
fn handle_error(lua: &Lua) -> c_int {
    lua.set_top(1);
    if lua.type_of(1) == Type::Table {
        lua.get_field(1, "err");
    } else {
        lua.push_bytes(b"ERR ");
        lua.get_element(REGISTRY, TOSTRING_SLOT);
        lua.push_copy(1);
        lua.call(1, 1);
        lua.concat(2);
    }
    from_resp::wrap(lua, "err");
    if lua.push_error_origin() {
        lua.set_field(2, "line");
        lua.set_field(2, "source");
    }
    1
}

/// Writes the error on top of the stack.
fn write_failure(lua: &Lua, script: &Script, writer: &mut Writer<'_>) {
    let (error, sha) = (lua.top(), script.sha());
    if lua.type_of(error) != Type::Table {
        // The error handler itself failed, for example on a full stack.
        let text = lua.bytes(error).unwrap_or(b"execution failure");
        return writer.error(&[b"ERR Error running script f_", sha, b", ", text]);
    }
    let field = |name| {
        lua.get_field(error, name);
        lua.bytes(-1)
    };
    let (text, source, line) = (field("err"), field("source"), field("line"));
    let text = to_resp::before_zero(text.unwrap_or(b"ERR unknown error"));
    match source.zip(line) {
        Some((source, line)) => {
            writer.error(&[text, b" script: ", sha, b", on ", source, b":", line, b"."]);
        }
        None => writer.error(&[to_resp::error_text(text)]),
    }
}

fn abort_message(limit: Limit, limits: &Limits) -> String {
    let limit = match limit {
        Limit::Instructions => format!("instruction limit of {}", limits.instructions),
        Limit::Time => format!("time limit of {} ms", limits.time.as_millis()),
        Limit::Memory => format!("memory limit of {} bytes", limits.memory),
        Limit::Reply => format!("reply size limit of {} bytes", limits.reply_bytes),
    };
    format!("ERR script exceeded the {limit} and was aborted; nothing was changed")
}
