//! The `coroutine` library. Resuming is replaced, so that limits follow the running coroutine.

use std::ffi::c_int;

use super::Library;
use crate::vm::{Lua, Resumed, upvalue};

pub(super) const LIBRARY: Library = Library {
    name: "coroutine",
    stock: "create running status yield",
    wrapped: &[],
    replaced: &[("resume", resume), ("wrap", wrap)],
};

fn resume(lua: &Lua) -> c_int {
    if !lua.is_coroutine(1) {
        lua.fail_argument(1, "coroutine expected");
    }
    let (succeeded, count) = match lua.resume() {
        Resumed::Values(count) => (true, count),
        Resumed::Error => (false, 1),
    };
    lua.push_bool(succeeded);
    lua.insert(-count - 1);
    count + 1
}

fn wrap(lua: &Lua) -> c_int {
    lua.push_coroutine(1);
    lua.push_function(resume_wrapped, 1);
    1
}

fn resume_wrapped(lua: &Lua) -> c_int {
    lua.push_copy(upvalue(1));
    lua.insert(1);
    if let Resumed::Values(count) = lua.resume() {
        return count;
    }
    if lua.is_text(-1) {
        lua.push_position();
        lua.insert(-2);
        lua.concat(2);
    }
    lua.raise()
}
