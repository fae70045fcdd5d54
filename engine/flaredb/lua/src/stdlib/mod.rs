//! Lua's standard library, restricted to the names listed here.
//!
//! A stock function is kept if it modifies no table and makes at most one pass over one value.

mod base;
mod coroutine;
mod format;
mod math;
mod pattern;
pub(super) mod readonly;
mod string;
mod table;

use super::vm::{Function, GLOBALS, Lua};

/// The contents of a library table.
struct Library {
    name: &'static str,
    /// The names of stock values that are kept, separated by spaces.
    stock: &'static str,
    /// Functions that receive the stock function of the same name as their upvalue.
    wrapped: &'static [(&'static str, Function)],
    replaced: &'static [(&'static str, Function)],
}

impl Library {
    fn push(&self, lua: &Lua) {
        lua.push_table(0, 0);
        lua.get_field(GLOBALS, self.name);
        for name in self.stock.split_ascii_whitespace() {
            lua.get_field(-1, name);
            lua.set_field(-3, name);
        }
        for &(name, function) in self.wrapped {
            lua.get_field(-1, name);
            lua.push_function(function, 1);
            lua.set_field(-3, name);
        }
        lua.pop(1);
        lua.set_functions(self.replaced);
    }
}

/// Pushes a new table of globals that holds the standard library.
pub(super) fn push_globals(lua: &Lua) {
    lua.open_stock_libraries();
    base::LIBRARY.push(lua);
    base::install_pairs(lua);
    for library in [coroutine::LIBRARY, math::LIBRARY, string::LIBRARY, table::LIBRARY] {
        library.push(lua);
        if library.name == "string" {
            readonly::install_string_metatable(lua);
        }
        readonly::protect(lua);
        lua.set_field(-2, library.name);
    }
}
