//! Owns a Lua interpreter, and enters it.

use std::ffi::c_int;
use std::ptr::NonNull;
use std::rc::Rc;

use super::budget::{self, Budget, Limit};
use super::ffi::{self, lua_State};
use super::frame::Lua;
use crate::api::{Host, Limits};

/// A Lua interpreter.
pub(crate) struct State {
    main: NonNull<lua_State>,
    /// Shared with the allocator through a raw pointer.
    budget: Rc<Budget>,
}

impl State {
    /// Creates an interpreter without libraries. Returns `None` if the system is out of memory.
    pub(crate) fn new() -> Option<Self> {
        let budget = Rc::new(Budget::default());
        budget.start(&Limits::default());
        // SAFETY: the budget is dropped after the interpreter is closed.
        let main = unsafe { ffi::lua_newstate(budget::allocate, Rc::as_ptr(&budget) as *mut _) };
        Some(Self { main: NonNull::new(main)?, budget })
    }

    /// Returns the size of the Lua heap, including garbage.
    pub(crate) fn memory(&self) -> usize {
        self.budget.used.get()
    }

    /// Runs `body` in a protected call on an empty stack. `body` catches the errors that it
    /// expects; any other error is reported as a lack of memory.
    ///
    /// # Safety
    /// Neither `body` nor a function that it gives to Lua may hold a value with a destructor while
    /// it calls a method of [`Lua`]. The state must not be entered again after a failure or panic.
    pub(crate) unsafe fn enter(
        &mut self,
        limits: &Limits,
        host: Option<&mut dyn Host>,
        mut body: &mut dyn FnMut(&Lua),
    ) -> Result<(), Limit> {
        unsafe extern "C-unwind" fn protected(state: *mut lua_State) -> c_int {
            // SAFETY: Lua has just called this function.
            let lua = unsafe { Lua::new(state) };
            let body = api!(lua, lua_touserdata(1)).cast::<&mut dyn FnMut(&Lua)>();
            lua.set_top(0);
            // SAFETY: `enter` passes a pointer to its argument, and waits for this call.
            unsafe { (*body)(&lua) };
            0
        }

        let budget = &*self.budget;
        budget.start(limits);
        budget.session.host.set(host.map(|host| {
            // SAFETY: only the lifetime changes, and the pointer is removed before `host` expires.
            unsafe { std::mem::transmute::<&mut dyn Host, NonNull<dyn Host + 'static>>(host) }
        }));
        budget.thread.set(Some(self.main));
        budget.arm();
        // SAFETY: the interpreter is idle, and `lua_cpcall` catches every error.
        let status =
            unsafe { ffi::lua_cpcall(self.main.as_ptr(), protected, (&raw mut body).cast()) };
        budget.thread.set(None);
        budget.session.host.set(None);
        // SAFETY: no library function is running, so nothing borrows the buffer.
        let reply = unsafe { &mut *budget.session.host_reply.get() };
        reply.clear();
        reply.shrink_to(64 << 10);
        match budget.exceeded.get() {
            None if status == 0 => Ok(()),
            limit => Err(limit.unwrap_or(Limit::Memory)),
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.budget.thread.set(None);
        // SAFETY: no Lua code is running, and there are no finalizers.
        unsafe { ffi::lua_close(self.main.as_ptr()) };
    }
}
