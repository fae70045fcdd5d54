//! The `cjson` library. Its strings are bytes and its numbers are those of the C library, so a
//! strict JSON crate would accept and produce different text.

mod decode;
mod encode;
mod settings;

use std::ffi::c_int;

use self::settings::{ARRAY_MARK, ARRAY_METATABLE, Settings};
use crate::stdlib::readonly;
use crate::vm::{Function, Lua, REGISTRY};

/// Every function has the settings as its upvalue.
const FUNCTIONS: &[(&str, Function)] = &[
    ("decode", decode::decode),
    ("decode_array_with_array_mt", settings::decode_array_with_array_mt),
    ("decode_invalid_numbers", settings::decode_invalid_numbers),
    ("decode_max_depth", settings::decode_max_depth),
    ("encode", encode::encode),
    ("encode_invalid_numbers", settings::encode_invalid_numbers),
    ("encode_keep_buffer", settings::encode_keep_buffer),
    ("encode_max_depth", settings::encode_max_depth),
    ("encode_number_precision", settings::encode_number_precision),
    ("encode_sparse_array", settings::encode_sparse_array),
    ("new", new),
];

pub(super) fn push_library(lua: &Lua) {
    lua.push_table(0, 1);
    lua.push_bool(true);
    lua.set_field(-2, ARRAY_MARK);
    readonly::protect(lua);
    lua.set_field(REGISTRY, ARRAY_METATABLE);
    new(lua);
}

/// Returns a copy of the library that has its own settings.
fn new(lua: &Lua) -> c_int {
    lua.push_table(0, 0);
    lua.push_data(Settings::DEFAULT);
    for &(name, function) in FUNCTIONS {
        lua.push_copy(-1);
        lua.push_function(function, 1);
        lua.set_field(-3, name);
    }
    lua.pop(1);
    lua.push_null();
    lua.set_field(-2, "null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        lua.push_bytes(text.as_bytes());
        lua.set_field(-2, name);
    }
    1
}
