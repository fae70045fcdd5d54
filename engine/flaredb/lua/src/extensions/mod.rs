//! The libraries that Redis adds to Lua.

mod bit;
mod cjson;
mod cmsgpack;
mod redis;
mod structs;

use super::stdlib::readonly;
use super::vm::Lua;

/// Adds the libraries to the table of globals on top of the stack.
pub(super) fn install(lua: &Lua) {
    let add = |name, push: fn(&Lua)| {
        push(lua);
        readonly::protect(lua);
        lua.set_field(-2, name);
    };
    add("bit", bit::push_library);
    add("cjson", cjson::push_library);
    add("cmsgpack", cmsgpack::push_library);
    add("redis", redis::push_library);
    add("struct", structs::push_library);
    lua.get_field(-1, "redis");
    lua.set_field(-2, "server");
}
