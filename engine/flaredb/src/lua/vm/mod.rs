//! The Lua C API, with limits. Library functions are written against [`Lua`] and [`Buffer`].
//!
//! # Rules for code that holds a [`Lua`]
//! The compiler does not check these, so the type never leaves the `lua` module.
//! 1. Almost every method can raise a Lua error, which is a `longjmp`. Hold no value with a
//!    destructor across such a call. [`Buffer`] is the replacement for `Vec`.
//! 2. The bytes of a Lua string are valid only while the string is on the stack.
//! 3. A function starts with 20 free stack slots. Call [`Lua::reserve`] to use more.
//! 4. Call table methods only on a value that is known to be a table.
//! 5. Every loop must call [`Lua::charge`]. Table access, pushing a string, converting a string to
//!    a number and appending to a buffer already do.
//!
//! Debug builds compile Lua with assertions for rules 3 and 4.

/// Calls a function of the C API with the state of `$lua` as its first argument.
macro_rules! api {
    ($lua:expr, $function:ident($($argument:expr),*)) => {{
        let state = $lua.raw();
        // SAFETY: a `Lua` is a live thread in a protected call, and its users follow the rules in
        // the documentation of the `vm` module.
        unsafe { mlua::ffi::$function(state, $($argument),*) }
    }};
}

mod arguments;
mod budget;
mod buffer;
mod control;
mod stack;
mod state;

pub(super) use budget::Limit;
pub(super) use buffer::Buffer;
pub(super) use control::Resumed;
pub(super) use stack::{Function, GLOBALS, Lua, REGISTRY, Type, upvalue};
pub(super) use state::State;
