//! Makes the tables that outlive a run read-only.
//!
//! Scripts see only an empty proxy, whose metatable leads to the real table. The registry maps each
//! proxy to its real table, so that raw reads can see through it and raw writes can be refused.

use std::ffi::c_int;

use crate::vm::{GLOBALS, Lua, REGISTRY, Type};

const MESSAGE: &str = "Attempt to modify a readonly table";

/// Replaces the table on top of the stack with a read-only proxy.
pub(crate) fn protect(lua: &Lua) {
    push_proxy(lua, true);
    lua.replace(-2);
}

/// Pushes a proxy for the table on top of the stack.
fn push_proxy(lua: &Lua, with_visible_metatable: bool) {
    let real = lua.top();
    lua.push_table(0, 0);
    lua.push_table(0, 3);
    lua.push_copy(real);
    lua.set_field(-2, "__index");
    lua.set_functions(&[("__newindex", refuse)]);
    // `getmetatable` returns this field instead of the metatable.
    if with_visible_metatable {
        lua.push_table(0, 0);
        push_proxy(lua, false);
        lua.replace(-2);
    } else {
        lua.push_bool(false);
    }
    lua.set_field(-2, "__metatable");
    lua.set_metatable(-2);
    lua.push_copy(-1);
    lua.push_copy(real);
    lua.set(REGISTRY);
}

/// Pops a table and makes its proxy the environment of all code that is compiled later.
pub(crate) fn install_globals(lua: &Lua) {
    lua.push_table(0, 1);
    lua.set_functions(&[("__index", missing_global)]);
    lua.set_metatable(-2);
    push_proxy(lua, true);
    lua.push_copy(-1);
    lua.set_field(-3, "_G");
    lua.replace(GLOBALS);
    lua.pop(1);
}

/// Makes the table on top of the stack the methods of all strings.
pub(super) fn install_string_metatable(lua: &Lua) {
    let methods = lua.top();
    lua.push_bytes(b"");
    lua.push_table(0, 2);
    lua.push_copy(methods);
    lua.set_field(-2, "__index");
    lua.push_table(0, 1);
    lua.push_copy(methods);
    protect(lua);
    lua.set_field(-2, "__index");
    protect(lua);
    lua.set_field(-2, "__metatable");
    lua.set_metatable(-2);
    lua.pop(1);
}

/// Pushes the real table of the proxy at the positive `index`. Returns false for any other table.
pub(crate) fn push_real(lua: &Lua, index: c_int) -> bool {
    if !lua.get_metatable(index) {
        return false;
    }
    lua.pop(1);
    lua.push_copy(index);
    let found = lua.get(REGISTRY) == Type::Table;
    if !found {
        lua.pop(1);
    }
    found
}

/// Checks that the first argument is a table, and replaces a proxy with its real table. The caller
/// must not pass that table to the script.
pub(super) fn check_readable(lua: &Lua) -> bool {
    lua.check_table(1);
    let is_proxy = push_real(lua, 1);
    if is_proxy {
        lua.replace(1);
    }
    is_proxy
}

/// Checks that the first argument is a table that scripts may modify.
pub(super) fn check_writable(lua: &Lua) {
    lua.check_table(1);
    if push_real(lua, 1) {
        lua.push_bytes(MESSAGE.as_bytes());
        lua.raise();
    }
}

fn refuse(lua: &Lua) -> c_int {
    lua.fail(MESSAGE)
}

fn missing_global(lua: &Lua) -> c_int {
    let Some(name) = lua.bytes(2) else {
        lua.fail("Second argument to luaProtectedTableError must be a string or number")
    };
    let name = name[..name.len().min(256)].escape_ascii();
    lua.fail(format_args!("Script attempted to access nonexistent global variable '{name}'"))
}
