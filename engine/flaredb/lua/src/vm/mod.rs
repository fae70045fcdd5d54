//! The Lua C API, with limits. Library functions are written against [`Lua`] and [`Buffer`].
//!
//! Every method checks its indices, the types that Lua does not check, and the room on the stack.
//! A borrowed string is pinned to the stack. A mistake panics, also in release builds.
//!
//! # Rules for code that holds a [`Lua`]
//! 1. Almost every method can raise a Lua error, which is a `longjmp`. Hold no value with a
//!    destructor across such a call. [`Buffer`] is the replacement for `Vec`. This is the contract
//!    of the unsafe [`State::enter`], without which there is no `Lua`.
//! 2. A frame grows to at most 8,000 values. If a script decides how many are pushed, call
//!    [`Lua::reserve`], which raises an error where a push would panic.
//! 3. Every loop must call [`Lua::charge`]. Table access, pushing a string, converting a string to
//!    a number and appending to a buffer already do.

/// Calls a function of the C API with the state of `$lua` as its first argument.
macro_rules! api {
    ($lua:expr, $function:ident($($argument:expr),*)) => {{
        let state = $lua.raw();
        // SAFETY: a `Lua` is the running frame of a protected call. Each use of this macro has
        // checked its indices and its effect on the stack with the methods in `frame`.
        unsafe { $crate::vm::ffi::$function(state, $($argument),*) }
    }};
}

mod arguments;
mod budget;
mod buffer;
mod control;
mod ffi;
mod frame;
mod stack;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use budget::Limit;
pub(crate) use buffer::Buffer;
pub(crate) use control::Resumed;
pub(crate) use frame::{Function, GLOBALS, Lua, REGISTRY, upvalue};
pub(crate) use stack::Type;
pub(crate) use state::State;
