//! Checks the arguments of library functions, and raises errors with Lua's standard texts.

use std::ffi::{CStr, c_int};
use std::fmt::{self, Write};

use super::buffer::Buffer;
use super::ffi;
use super::frame::Lua;
use super::stack::Type;

/// The values that Lua pushes to describe a bad argument.
const ERROR_SLOTS: c_int = 4;

impl Lua {
    /// Pushes formatted text.
    pub(crate) fn push_text(&self, text: fmt::Arguments<'_>) {
        let mut buffer = Buffer::new(self);
        // A buffer raises its errors.
        let _ = buffer.write_fmt(text);
        buffer.finish();
    }

    /// Replaces the top `count` strings with their concatenation.
    pub(crate) fn concat(&self, count: c_int) {
        self.prepare(count, 1);
        api!(self, lua_concat(count));
    }

    /// Pushes the position of the caller, such as `user_script:1: `.
    pub(crate) fn push_position(&self) {
        self.prepare(0, 1);
        api!(self, luaL_where(1));
    }

    /// Raises `message`, prefixed with the position of the caller.
    pub(crate) fn fail(&self, message: impl fmt::Display) -> ! {
        self.push_position();
        self.push_text(format_args!("{message}"));
        self.concat(2);
        self.raise()
    }

    /// Raises a "bad argument" error.
    pub(crate) fn fail_argument(&self, index: c_int, message: impl fmt::Display) -> ! {
        self.push_text(format_args!("{message}"));
        let message = self.check_c_string(-1).as_ptr();
        api!(self, luaL_argerror(index, message));
        unreachable!("luaL_argerror raises an error")
    }

    /// Makes room for `count` values and for raising an error, or raises "stack overflow".
    pub(crate) fn reserve(&self, count: usize, cause: &str) {
        if !self.try_reserve(count.saturating_add(8)) {
            self.fail(format_args!("stack overflow ({cause})"));
        }
    }

    /// Checks the index of an argument, and makes room for an error about it.
    fn argument(&self, index: c_int) -> c_int {
        self.prepare(0, ERROR_SLOTS);
        self.readable(index)
    }

    pub(crate) fn check_any(&self, index: c_int) {
        let index = self.argument(index);
        api!(self, luaL_checkany(index));
    }

    pub(crate) fn check_table(&self, index: c_int) {
        let index = self.argument(index);
        api!(self, luaL_checktype(index, ffi::LUA_TTABLE));
    }

    pub(crate) fn check_function(&self, index: c_int) {
        let index = self.argument(index);
        api!(self, luaL_checktype(index, ffi::LUA_TFUNCTION));
    }

    pub(crate) fn check_number(&self, index: c_int) -> f64 {
        if self.type_of(index) == Type::String {
            self.charge(self.len(index));
        }
        let index = self.argument(index);
        api!(self, luaL_checknumber(index))
    }

    /// Returns a numeric argument, truncated toward zero and limited to ±2^53.
    pub(crate) fn check_integer(&self, index: c_int) -> i64 {
        (self.check_number(index) as i64).clamp(-(1 << 53), 1 << 53)
    }

    pub(crate) fn integer_or(&self, index: c_int, default: i64) -> i64 {
        if self.is_nil(index) { default } else { self.check_integer(index) }
    }

    /// Checks for a string argument. A number is replaced with its string.
    pub(crate) fn check_string(&self, index: c_int) {
        let index = self.convertible(self.argument(index));
        api!(self, luaL_checklstring(index, std::ptr::null_mut()));
    }

    /// Returns a string argument, and pins it as [`Lua::bytes`] does.
    pub(crate) fn check_bytes(&self, index: c_int) -> &[u8] {
        self.check_string(index);
        self.bytes(index).unwrap_or_default()
    }

    pub(crate) fn bytes_or<'a>(&'a self, index: c_int, default: &'a [u8]) -> &'a [u8] {
        if self.is_nil(index) { default } else { self.check_bytes(index) }
    }

    /// Like [`Lua::check_bytes`], up to the first zero byte.
    pub(crate) fn check_c_string(&self, index: c_int) -> &CStr {
        let index = self.argument(index);
        let start = api!(self, luaL_checklstring(index, std::ptr::null_mut()));
        self.keep(index);
        self.charge(self.len(index));
        // SAFETY: Lua terminates every string, and this one is pinned for the life of `self`.
        unsafe { CStr::from_ptr(start) }
    }

    /// Returns the position of a string argument in `options`.
    pub(crate) fn check_option(&self, index: c_int, options: &[&str]) -> usize {
        let name = self.check_bytes(index);
        options.iter().position(|option| option.as_bytes() == name).unwrap_or_else(|| {
            let name = name[..name.len().min(128)].escape_ascii();
            self.fail_argument(index, format_args!("invalid option '{name}'"))
        })
    }
}
