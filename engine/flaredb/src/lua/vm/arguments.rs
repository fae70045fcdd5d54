//! Checks the arguments of library functions, and raises errors with Lua's standard texts.

use std::ffi::{CStr, c_int};
use std::fmt::{self, Write};

use mlua::ffi;

use super::buffer::Buffer;
use super::stack::{Lua, Type};

impl Lua {
    /// Pushes formatted text.
    pub(in crate::lua) fn push_text(self, text: fmt::Arguments<'_>) {
        let mut buffer = Buffer::new(self);
        // A buffer raises its errors.
        let _ = buffer.write_fmt(text);
        buffer.finish();
    }

    /// Replaces the top `count` strings with their concatenation.
    pub(in crate::lua) fn concat(self, count: c_int) {
        api!(self, lua_concat(count));
    }

    /// Pushes the position of the caller, such as `user_script:1: `.
    pub(in crate::lua) fn push_position(self) {
        api!(self, luaL_where(1));
    }

    /// Raises `message`, prefixed with the position of the caller.
    pub(in crate::lua) fn fail(self, message: impl fmt::Display) -> ! {
        self.push_position();
        self.push_text(format_args!("{message}"));
        self.concat(2);
        self.raise()
    }

    /// Raises a "bad argument" error.
    pub(in crate::lua) fn fail_argument(self, index: c_int, message: impl fmt::Display) -> ! {
        self.push_text(format_args!("{message}"));
        let message = api!(self, lua_tostring(-1));
        api!(self, luaL_argerror(index, message));
        unreachable!("luaL_argerror raises an error")
    }

    /// Makes room for `count` values and for raising an error, or raises "stack overflow".
    pub(in crate::lua) fn reserve(self, count: usize, cause: &str) {
        if !self.try_reserve(count.saturating_add(8)) {
            self.fail(format_args!("stack overflow ({cause})"));
        }
    }

    pub(in crate::lua) fn check_any(self, index: c_int) {
        api!(self, luaL_checkany(index));
    }

    pub(in crate::lua) fn check_table(self, index: c_int) {
        api!(self, luaL_checktype(index, ffi::LUA_TTABLE));
    }

    pub(in crate::lua) fn check_function(self, index: c_int) {
        api!(self, luaL_checktype(index, ffi::LUA_TFUNCTION));
    }

    pub(in crate::lua) fn check_number(self, index: c_int) -> f64 {
        if self.type_of(index) == Type::String {
            self.charge(self.len(index));
        }
        api!(self, luaL_checknumber(index))
    }

    /// Returns a numeric argument, truncated toward zero and limited to ±2^53.
    pub(in crate::lua) fn check_integer(self, index: c_int) -> i64 {
        (self.check_number(index) as i64).clamp(-(1 << 53), 1 << 53)
    }

    pub(in crate::lua) fn integer_or(self, index: c_int, default: i64) -> i64 {
        if self.is_nil(index) { default } else { self.check_integer(index) }
    }

    pub(in crate::lua) fn check_bytes<'a>(self, index: c_int) -> &'a [u8] {
        api!(self, luaL_checkstring(index));
        self.bytes(index).unwrap_or_default()
    }

    pub(in crate::lua) fn bytes_or(self, index: c_int, default: &[u8]) -> &[u8] {
        if self.is_nil(index) { default } else { self.check_bytes(index) }
    }

    /// Returns a string argument up to its first zero byte.
    pub(in crate::lua) fn check_c_string<'a>(self, index: c_int) -> &'a CStr {
        let start = api!(self, luaL_checkstring(index));
        self.charge(self.len(index));
        // SAFETY: Lua terminates every string, and this one stays on the stack.
        unsafe { CStr::from_ptr(start) }
    }

    /// Returns the position of a string argument in `options`.
    pub(in crate::lua) fn check_option(self, index: c_int, options: &[&str]) -> usize {
        let name = self.check_bytes(index);
        options.iter().position(|option| option.as_bytes() == name).unwrap_or_else(|| {
            let name = name[..name.len().min(128)].escape_ascii();
            self.fail_argument(index, format_args!("invalid option '{name}'"))
        })
    }
}
