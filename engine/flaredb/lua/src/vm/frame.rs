//! The stack frame of a library function, and the checks that make the C API safe in it.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::NonNull;

use super::budget::Budget;
use super::ffi::{self, lua_State};

/// The pseudo-index of the table of globals.
pub(crate) const GLOBALS: c_int = ffi::LUA_GLOBALSINDEX;
/// The pseudo-index of the registry, which scripts cannot reach.
pub(crate) const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;
/// The hidden first upvalue of a closure, which holds its [`Function`].
const FUNCTION: c_int = GLOBALS - 1;
const MAX_UPVALUES: c_int = 254;

/// Returns the pseudo-index of an upvalue of the running function, counted from 1.
pub(crate) const fn upvalue(number: c_int) -> c_int {
    FUNCTION - number
}

/// A function that scripts call. It returns the number of results on top of the stack.
pub(crate) type Function = fn(&Lua) -> c_int;

/// The frame of the running function. See the rules in the module documentation of `vm`.
pub(crate) struct Lua {
    state: *mut lua_State,
    budget: NonNull<Budget>,
    /// The number of values for which the frame has room.
    capacity: Cell<c_int>,
    /// The values up to this index are pinned until the function returns.
    kept: Cell<c_int>,
    /// The values up to this index are pinned by a [`Pin`].
    pinned: Cell<c_int>,
    pins: Cell<usize>,
}

/// Prevents values from being popped, moved or replaced. Pins are released in reverse order.
pub(super) struct Pin {
    number: usize,
    outer: c_int,
}

impl Lua {
    /// Wraps the frame of a C function that Lua has just called.
    ///
    /// # Safety
    /// `state` must belong to an entered `State`. Only that C function may use the result.
    pub(super) unsafe fn new(state: *mut lua_State) -> Self {
        // SAFETY: guaranteed by the caller.
        let (budget, top) = unsafe { (Budget::of(state).into(), ffi::lua_gettop(state)) };
        let capacity = Cell::new(top + ffi::LUA_MINSTACK);
        Self { state, budget, capacity, kept: 0.into(), pinned: 0.into(), pins: 0.into() }
    }

    pub(super) fn raw(&self) -> *mut lua_State {
        self.state
    }

    pub(super) fn budget(&self) -> &Budget {
        // SAFETY: the budget outlives its interpreter.
        unsafe { self.budget.as_ref() }
    }

    pub(crate) fn top(&self) -> c_int {
        api!(self, lua_gettop())
    }

    /// Makes room for `count` values. Returns false if the frame would exceed 8,000 values.
    pub(crate) fn try_reserve(&self, count: usize) -> bool {
        let Ok(count) = c_int::try_from(count) else { return false };
        let has_room = api!(self, lua_checkstack(count)) != 0;
        if has_room {
            self.capacity.set(self.capacity.get().max(self.top() + count));
        }
        has_room
    }

    /// Prepares for an operation that pops or changes the top `pops` values, and leaves `pushes`.
    pub(super) fn prepare(&self, pops: c_int, pushes: c_int) {
        let top = self.top();
        let unpinned = top - self.kept.get().max(self.pinned.get());
        assert!((0..=unpinned).contains(&pops), "cannot pop {pops} of {unpinned} unpinned values");
        assert!(pushes >= 0, "cannot push {pushes} values");
        let growth = pushes - pops;
        if growth > (self.capacity.get() - top).max(0) {
            assert!(self.try_reserve(growth as usize), "no room for {growth} more values");
        }
    }

    /// Checks an index that is only read. Past the top of the stack, there is no value.
    pub(super) fn readable(&self, index: c_int) -> c_int {
        if index > self.capacity.get() {
            self.prepare(0, (index - self.top()).max(0));
        } else if index <= 0 && !matches!(index, REGISTRY | GLOBALS) && !is_upvalue(index) {
            self.slot(index);
        }
        index
    }

    /// Returns the positive index of a value on the stack.
    pub(super) fn slot(&self, index: c_int) -> c_int {
        let top = self.top();
        let slot = if (REGISTRY + 1..0).contains(&index) { top + 1 + index } else { index };
        assert!((1..=top).contains(&slot), "index {index} is outside a frame of {top} values");
        slot
    }

    /// Checks a readable index at which Lua replaces a number with its string. It does so without
    /// a write barrier, so the number must be on the stack.
    pub(super) fn convertible(&self, index: c_int) -> c_int {
        if api!(self, lua_type(index)) == ffi::LUA_TNUMBER { self.slot(index) } else { index }
    }

    /// Checks the index of a table.
    pub(super) fn table(&self, index: c_int) -> c_int {
        let index = self.readable(index);
        assert!(api!(self, lua_type(index)) == ffi::LUA_TTABLE, "index {index} is not a table");
        index
    }

    /// Pins the values up to `index` until the function returns.
    pub(super) fn keep(&self, index: c_int) {
        self.kept.set(self.kept.get().max(self.slot(index)));
    }

    /// Pins the values up to `index` until [`Lua::unpin`].
    pub(super) fn pin(&self, index: c_int) -> Pin {
        let outer = self.pinned.replace(self.pinned.get().max(self.slot(index)));
        self.pins.set(self.pins.get() + 1);
        Pin { number: self.pins.get(), outer }
    }

    pub(super) fn unpin(&self, pin: Pin) {
        assert!(pin.number == self.pins.get(), "a later pin is still in use");
        self.pins.set(pin.number - 1);
        self.pinned.set(pin.outer);
    }

    /// Pushes a function that takes the top `upvalues` values as its upvalues.
    pub(crate) fn push_function(&self, function: Function, upvalues: c_int) {
        assert!(upvalues <= MAX_UPVALUES, "a function cannot have {upvalues} upvalues");
        self.prepare(upvalues, upvalues + 1);
        api!(self, lua_pushlightuserdata(function as *mut c_void));
        api!(self, lua_insert(-upvalues - 1));
        api!(self, lua_pushcclosure(call_function, upvalues + 1));
    }
}

pub(super) fn is_upvalue(index: c_int) -> bool {
    (upvalue(MAX_UPVALUES)..=upvalue(1)).contains(&index)
}

/// The C function of every closure that [`Lua::push_function`] creates.
unsafe extern "C-unwind" fn call_function(state: *mut lua_State) -> c_int {
    // SAFETY: Lua has just called this closure, whose hidden upvalue no method can replace.
    let (lua, function) = unsafe {
        let function = ffi::lua_touserdata(state, FUNCTION);
        (Lua::new(state), std::mem::transmute::<*mut c_void, Function>(function))
    };
    let results = function(&lua);
    assert!((0..=lua.top()).contains(&results), "the frame does not hold {results} results");
    results
}
