//! The global functions.

use std::ffi::{CStr, c_int};

use super::{Library, readonly};
use crate::vm::{Buffer, GLOBALS, Lua, Type, upvalue};

pub(super) const LIBRARY: Library = Library {
    name: "_G",
    stock: "_VERSION assert error gcinfo getmetatable ipairs rawequal select tonumber tostring \
            type",
    wrapped: &[("next", read), ("rawget", read), ("rawset", write), ("setmetatable", write)],
    replaced: &[
        ("collectgarbage", collect_garbage),
        ("load", load),
        ("loadstring", load_string),
        ("pcall", pcall),
        ("unpack", unpack),
        ("xpcall", xpcall),
    ],
};

/// Adds `pairs` to the table on top of the stack.
pub(super) fn install_pairs(lua: &Lua) {
    lua.get_field(GLOBALS, "next");
    lua.get_field(-2, "next");
    lua.push_function(pairs, 2);
    lua.set_field(-2, "pairs");
}

/// Iterates with the stock `next`, which is faster, unless the table is a proxy.
fn pairs(lua: &Lua) -> c_int {
    lua.check_table(1);
    lua.set_top(1);
    lua.push_copy(1);
    let is_proxy = readonly::check_readable(lua);
    lua.push_copy(upvalue(if is_proxy { 2 } else { 1 }));
    lua.insert(2);
    lua.push_nil();
    3
}

fn read(lua: &Lua) -> c_int {
    readonly::check_readable(lua);
    lua.delegate(upvalue(1))
}

/// Wraps a stock function that modifies its first argument.
fn write(lua: &Lua) -> c_int {
    readonly::check_writable(lua);
    lua.delegate(upvalue(1))
}

/// The options that tune the collector have no effect, because they would outlast the script.
fn collect_garbage(lua: &Lua) -> c_int {
    const OPTIONS: [&str; 7] =
        ["collect", "step", "count", "stop", "restart", "setpause", "setstepmul"];
    let option = OPTIONS[if lua.is_nil(1) { 0 } else { lua.check_option(1, &OPTIONS) }];
    if matches!(option, "collect" | "step") {
        lua.collect_garbage();
    }
    match option {
        "step" => lua.push_bool(true),
        "count" => lua.push_number(lua.memory() as f64 / 1024.0),
        "setpause" | "setstepmul" => lua.push_number(200.0),
        _ => lua.push_number(0.0),
    }
    1
}

fn compile(lua: &Lua, source: &[u8], name: &CStr) -> c_int {
    if lua.compile(source, name) {
        return 1;
    }
    lua.push_nil();
    lua.insert(-2);
    2
}

fn load_string(lua: &Lua) -> c_int {
    let source = lua.check_bytes(1);
    compile(lua, source, lua.check_c_string(if lua.is_nil(2) { 1 } else { 2 }))
}

/// Reads the whole source first: the parser is not safe against a collection in its reader.
fn load(lua: &Lua) -> c_int {
    lua.check_function(1);
    let name = if lua.is_nil(2) { c"=(load)" } else { lua.check_c_string(2) };
    let mut source = Buffer::new(lua);
    loop {
        lua.push_copy(1);
        if lua.try_call(0, Some(1), 0) {
            if lua.is_nil(-1) || lua.is_text(-1) && lua.len(-1) == 0 {
                break;
            } else if lua.is_text(-1) {
                lua.with_bytes(-1, |piece| source.push(piece));
                lua.pop(1);
                continue;
            }
            lua.push_bytes(b"reader function must return a string");
        }
        lua.push_nil();
        lua.insert(-2);
        return 2;
    }
    source.finish();
    compile(lua, lua.bytes(-1).unwrap_or_default(), name)
}

/// As in Redis, an error table is returned as the text of its `err` field.
fn pcall(lua: &Lua) -> c_int {
    lua.check_any(1);
    lua.push_bool(true);
    lua.insert(1);
    if lua.try_call(lua.top() - 2, None, 0) {
        return lua.top();
    }
    lua.push_bool(false);
    lua.replace(1);
    if lua.type_of(2) == Type::Table
        && matches!(lua.get_field(2, "err"), Type::String | Type::Number)
    {
        lua.replace(2);
    }
    lua.set_top(2);
    2
}

fn xpcall(lua: &Lua) -> c_int {
    lua.check_any(2);
    lua.set_top(2);
    lua.push_bool(true);
    lua.push_copy(1);
    if !lua.try_call(0, None, 2) {
        lua.push_bool(false);
        lua.replace(3);
    }
    lua.top() - 2
}

fn unpack(lua: &Lua) -> c_int {
    lua.check_table(1);
    let (first, last) = (lua.integer_or(2, 1), lua.integer_or(3, lua.len(1) as i64));
    let count = (last - first + 1).max(0);
    if !usize::try_from(count).is_ok_and(|count| lua.try_reserve(count)) {
        lua.fail("too many results to unpack");
    }
    for position in first..=last {
        lua.get_element(1, position);
    }
    count as c_int
}
