//! The settings of `cjson`. Each function changes its setting if it is given an argument, and
//! returns the setting. A change lasts until the script ends.

use std::ffi::c_int;

use crate::vm::{Lua, Type, upvalue};

/// The nesting that fits on the thread's stack, whatever depth a script sets.
pub(super) const MAX_DEPTH: i64 = 1000;
/// The metatable field that marks a table as an array.
pub(super) const ARRAY_MARK: &str = "__is_cjson_array";
/// The registry field that holds the read-only metatable of decoded arrays.
pub(super) const ARRAY_METATABLE: &str = "cjson array";

const MAX: i64 = i32::MAX as i64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Encode invalid numbers as `null`.
    Null,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// The run that these settings belong to.
    run: u64,
    pub(super) sparse_as_object: Switch,
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) encode_depth: i64,
    pub(super) decode_depth: i64,
    pub(super) precision: i64,
    pub(super) encode_invalid_numbers: Switch,
    pub(super) decode_invalid_numbers: Switch,
    pub(super) mark_arrays: Switch,
    /// Has no effect.
    keep_buffer: Switch,
}

impl Settings {
    pub(super) const DEFAULT: Self = Self {
        run: 0,
        sparse_as_object: Switch::Off,
        sparse_ratio: 2,
        sparse_safe: 10,
        encode_depth: MAX_DEPTH,
        decode_depth: MAX_DEPTH,
        precision: 14,
        encode_invalid_numbers: Switch::Off,
        decode_invalid_numbers: Switch::On,
        mark_arrays: Switch::Off,
        keep_buffer: Switch::On,
    };

    /// Returns the settings of the running `cjson` function.
    pub(super) fn current(lua: &Lua) -> Self {
        Self::update(lua, |_| {})
    }

    fn update(lua: &Lua, change: impl FnOnce(&mut Self)) -> Self {
        let run = lua.session().run.get();
        // SAFETY: the upvalue of every `cjson` function is a `Settings`, and is never replaced.
        unsafe {
            lua.update_data(upvalue(1), |settings: &mut Self| {
                if settings.run != run {
                    *settings = Self { run, ..Self::DEFAULT };
                }
                change(settings);
            })
        }
    }
}

/// Runs a function that takes and returns `count` settings.
fn configure(lua: &Lua, count: c_int, change: impl FnOnce(&mut Settings)) -> c_int {
    if lua.top() > count {
        lua.fail_argument(count + 1, "found too many arguments");
    }
    lua.set_top(count);
    Settings::update(lua, change);
    count
}

fn integer(lua: &Lua, index: c_int, setting: &mut i64, min: i64, max: i64) {
    *setting = lua.integer_or(index, *setting);
    if !(min..=max).contains(setting) {
        lua.fail_argument(1, format_args!("expected integer between {min} and {max}"));
    }
    lua.push_number(*setting as f64);
}

fn switch(lua: &Lua, setting: &mut Switch, names: &[&str]) {
    let values = [Switch::Off, Switch::On, Switch::Null];
    match lua.type_of(1) {
        Type::Nil => {}
        Type::Boolean => *setting = values[usize::from(lua.is_true(1))],
        _ => *setting = values[lua.check_option(1, names)],
    }
    match setting {
        Switch::Null => lua.push_bytes(b"null"),
        _ => lua.push_bool(*setting == Switch::On),
    }
}

const ON_OFF: &[&str] = &["off", "on"];

pub(super) fn encode_sparse_array(lua: &Lua) -> c_int {
    configure(lua, 3, |settings| {
        switch(lua, &mut settings.sparse_as_object, ON_OFF);
        integer(lua, 2, &mut settings.sparse_ratio, 0, MAX);
        integer(lua, 3, &mut settings.sparse_safe, 0, MAX);
    })
}

pub(super) fn encode_max_depth(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| integer(lua, 1, &mut settings.encode_depth, 1, MAX))
}

pub(super) fn decode_max_depth(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| integer(lua, 1, &mut settings.decode_depth, 1, MAX))
}

pub(super) fn encode_number_precision(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| integer(lua, 1, &mut settings.precision, 1, 14))
}

pub(super) fn encode_keep_buffer(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| switch(lua, &mut settings.keep_buffer, ON_OFF))
}

pub(super) fn encode_invalid_numbers(lua: &Lua) -> c_int {
    let names = ["off", "on", "null"];
    configure(lua, 1, |settings| switch(lua, &mut settings.encode_invalid_numbers, &names))
}

pub(super) fn decode_invalid_numbers(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| switch(lua, &mut settings.decode_invalid_numbers, ON_OFF))
}

pub(super) fn decode_array_with_array_mt(lua: &Lua) -> c_int {
    configure(lua, 1, |settings| switch(lua, &mut settings.mark_arrays, ON_OFF))
}
