//! Values, tables and errors on the stack of a Lua thread.

use std::ffi::{CStr, c_int};
use std::ptr;

use mlua::ffi::{self, lua_State};

use super::budget::{Budget, Limit, STEP, Session};

/// The pseudo-index of the table of globals.
pub(in crate::lua) const GLOBALS: c_int = ffi::LUA_GLOBALSINDEX;
/// The pseudo-index of the registry, which scripts cannot reach.
pub(in crate::lua) const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// Returns the pseudo-index of an upvalue of the running function, counted from 1.
pub(in crate::lua) const fn upvalue(number: c_int) -> c_int {
    ffi::lua_upvalueindex(number)
}

/// A function that scripts call. It returns the number of results on top of the stack.
pub(in crate::lua) type Function = extern "C-unwind" fn(Lua) -> c_int;

/// The type of a Lua value. An index past the top of the stack reads as `Nil`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::lua) enum Type {
    Nil,
    Boolean,
    /// `cjson.null`, the only light userdata.
    Null,
    Number,
    String,
    Table,
    Function,
    Other,
}

/// The running Lua thread. See the rules in the module documentation of `vm`.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(in crate::lua) struct Lua(*mut lua_State);

impl Lua {
    pub(super) fn raw(self) -> *mut lua_State {
        self.0
    }

    pub(super) fn c_function(function: Function) -> ffi::lua_CFunction {
        // SAFETY: `Lua` is a transparent wrapper of the state pointer.
        unsafe { std::mem::transmute::<Function, ffi::lua_CFunction>(function) }
    }

    pub(super) fn budget<'a>(self) -> &'a Budget {
        // SAFETY: every `Lua` comes from a `State`, and is used only while that is entered.
        unsafe { Budget::of(self.0) }
    }

    pub(in crate::lua) fn session<'a>(self) -> &'a Session {
        &self.budget().session
    }

    /// Accounts for one step that processes `bytes` bytes. Raises the abort past a limit.
    pub(in crate::lua) fn charge(self, bytes: usize) {
        let budget = self.budget();
        if !budget.spend(bytes.saturating_add(STEP)) {
            // SAFETY: this thread is running a C function.
            unsafe { budget.check(self.0) };
        }
    }

    /// Checks the limits now.
    pub(in crate::lua) fn check_limits(self) {
        self.charge(usize::MAX);
    }

    /// Aborts the run.
    pub(in crate::lua) fn abort(self, limit: Limit) -> ! {
        self.budget().exceed(limit);
        self.check_limits();
        unreachable!("a check past a limit raises an error")
    }

    /// Returns the size of the Lua heap.
    pub(in crate::lua) fn memory(self) -> usize {
        self.budget().used.get()
    }

    pub(in crate::lua) fn collect_garbage(self) {
        api!(self, lua_gc(ffi::LUA_GCCOLLECT, 0));
        self.check_limits();
    }

    /// Raises the value on top of the stack as an error.
    pub(in crate::lua) fn raise(self) -> ! {
        api!(self, lua_error())
    }

    pub(in crate::lua) fn top(self) -> c_int {
        api!(self, lua_gettop())
    }

    pub(in crate::lua) fn set_top(self, top: c_int) {
        api!(self, lua_settop(top));
    }

    pub(in crate::lua) fn pop(self, count: c_int) {
        self.set_top(-count - 1);
    }

    /// Moves the top value to `index`, and shifts the values from there up.
    pub(in crate::lua) fn insert(self, index: c_int) {
        api!(self, lua_insert(index));
    }

    /// Pops the top value into `index`.
    pub(in crate::lua) fn replace(self, index: c_int) {
        api!(self, lua_replace(index));
    }

    /// Makes room for `count` values. Returns false if the frame would exceed 8,000 values.
    pub(in crate::lua) fn try_reserve(self, count: usize) -> bool {
        c_int::try_from(count).is_ok_and(|count| api!(self, lua_checkstack(count)) != 0)
    }

    pub(in crate::lua) fn type_of(self, index: c_int) -> Type {
        match api!(self, lua_type(index)) {
            ffi::LUA_TNONE | ffi::LUA_TNIL => Type::Nil,
            ffi::LUA_TBOOLEAN => Type::Boolean,
            ffi::LUA_TLIGHTUSERDATA => Type::Null,
            ffi::LUA_TNUMBER => Type::Number,
            ffi::LUA_TSTRING => Type::String,
            ffi::LUA_TTABLE => Type::Table,
            ffi::LUA_TFUNCTION => Type::Function,
            _ => Type::Other,
        }
    }

    pub(in crate::lua) fn type_name(self, index: c_int) -> &'static str {
        let name = api!(self, luaL_typename(index));
        // SAFETY: type names are static C strings.
        unsafe { CStr::from_ptr(name) }.to_str().unwrap_or_default()
    }

    pub(in crate::lua) fn is_nil(self, index: c_int) -> bool {
        self.type_of(index) == Type::Nil
    }

    pub(in crate::lua) fn is_true(self, index: c_int) -> bool {
        api!(self, lua_toboolean(index)) != 0
    }

    /// Returns whether the value is a number or a numeric string.
    pub(in crate::lua) fn is_numeric(self, index: c_int) -> bool {
        api!(self, lua_isnumber(index)) != 0
    }

    /// Returns a number, or the value of a numeric string, or else 0.
    pub(in crate::lua) fn number(self, index: c_int) -> f64 {
        if self.type_of(index) == Type::String {
            self.charge(self.len(index));
        }
        api!(self, lua_tonumber(index))
    }

    /// Returns the bytes of a string. A number is first replaced with its string.
    pub(in crate::lua) fn bytes<'a>(self, index: c_int) -> Option<&'a [u8]> {
        let mut len = 0;
        let start = api!(self, lua_tolstring(index, &mut len));
        // SAFETY: the string has `len` bytes, and stays on the stack while they are used.
        (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), len) })
    }

    /// Returns the length of a string or table.
    pub(in crate::lua) fn len(self, index: c_int) -> usize {
        api!(self, lua_objlen(index))
    }

    pub(in crate::lua) fn less_than(self, left: c_int, right: c_int) -> bool {
        api!(self, lua_lessthan(left, right)) != 0
    }

    pub(in crate::lua) fn push_copy(self, index: c_int) {
        api!(self, lua_pushvalue(index));
    }

    pub(in crate::lua) fn push_nil(self) {
        api!(self, lua_pushnil());
    }

    /// Pushes `cjson.null`.
    pub(in crate::lua) fn push_null(self) {
        api!(self, lua_pushlightuserdata(ptr::null_mut()));
    }

    pub(in crate::lua) fn push_bool(self, value: bool) {
        api!(self, lua_pushboolean(value.into()));
    }

    pub(in crate::lua) fn push_number(self, value: f64) {
        api!(self, lua_pushnumber(value));
    }

    pub(in crate::lua) fn push_bytes(self, bytes: &[u8]) {
        self.charge(bytes.len());
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        api!(self, lua_pushlstring_(start, bytes.len()));
    }

    /// Pushes a function that takes the top `upvalues` values as its upvalues.
    pub(in crate::lua) fn push_function(self, function: Function, upvalues: c_int) {
        let function = Self::c_function(function);
        api!(self, lua_pushcclosure(function, upvalues));
    }

    /// Pushes a table with room for `elements` array elements and `fields` other entries.
    pub(in crate::lua) fn push_table(self, elements: usize, fields: usize) {
        self.charge(elements.saturating_add(fields));
        let hint = |count: usize| count.min(1 << 20) as c_int;
        api!(self, lua_createtable(hint(elements), hint(fields)));
    }

    /// Pushes a userdata that holds `value`.
    pub(in crate::lua) fn push_data<T: Copy>(self, value: T) {
        let block = api!(self, lua_newuserdata(size_of::<T>()));
        // SAFETY: the block has the size of a `T`.
        unsafe { block.cast::<T>().write_unaligned(value) };
    }

    /// Lets `change` read and modify the value of a userdata.
    ///
    /// # Safety
    /// The value at `index` must come from [`Lua::push_data`] with the same `T`.
    pub(in crate::lua) unsafe fn update_data<T: Copy>(
        self,
        index: c_int,
        change: impl FnOnce(&mut T),
    ) -> T {
        let block = api!(self, lua_touserdata(index)).cast::<T>();
        // SAFETY: guaranteed by the caller.
        let mut value = unsafe { block.read_unaligned() };
        change(&mut value);
        // SAFETY: as above.
        unsafe { block.write_unaligned(value) };
        value
    }

    /// Replaces the key on top of the stack with its value in `table`, using metamethods.
    pub(in crate::lua) fn index(self, table: c_int) {
        self.charge(0);
        api!(self, lua_gettable_(table));
    }

    /// Replaces the key on top of the stack with its value in `table`. Like the remaining table
    /// methods, it ignores metamethods.
    pub(in crate::lua) fn get(self, table: c_int) -> Type {
        self.charge(0);
        api!(self, lua_rawget_(table));
        self.type_of(-1)
    }

    /// Pops a value and the key below it into `table`.
    pub(in crate::lua) fn set(self, table: c_int) {
        self.charge(0);
        api!(self, lua_rawset(table));
    }

    /// Pushes `table[position]`.
    pub(in crate::lua) fn get_element(self, table: c_int, position: i64) -> Type {
        let Ok(position) = c_int::try_from(position) else {
            self.push_number(position as f64);
            return self.get(below_push(table));
        };
        self.charge(0);
        api!(self, lua_rawgeti_(table, position));
        self.type_of(-1)
    }

    /// Pops a value into `table[position]`.
    pub(in crate::lua) fn set_element(self, table: c_int, position: i64) {
        let Ok(position) = c_int::try_from(position) else {
            self.push_number(position as f64);
            self.insert(-2);
            return self.set(below_push(table));
        };
        self.charge(0);
        api!(self, lua_rawseti_(table, position));
    }

    /// Pushes `table[name]`.
    pub(in crate::lua) fn get_field(self, table: c_int, name: &str) -> Type {
        self.push_bytes(name.as_bytes());
        self.get(below_push(table))
    }

    /// Pops a value into `table[name]`.
    pub(in crate::lua) fn set_field(self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.set(below_push(table));
    }

    /// Stores `functions` in the table on top of the stack.
    pub(in crate::lua) fn set_functions(self, functions: &[(&str, Function)]) {
        for &(name, function) in functions {
            self.push_function(function, 0);
            self.set_field(-2, name);
        }
    }

    /// Pops a key and pushes the next key and value of `table`. Returns false at the end.
    pub(in crate::lua) fn next(self, table: c_int) -> bool {
        self.charge(0);
        api!(self, lua_next(table)) != 0
    }

    /// Pushes the metatable of a value, or returns false if it has none.
    pub(in crate::lua) fn get_metatable(self, index: c_int) -> bool {
        api!(self, lua_getmetatable(index)) != 0
    }

    /// Pops a table and makes it the metatable of a value.
    pub(in crate::lua) fn set_metatable(self, index: c_int) {
        api!(self, lua_setmetatable(index));
    }
}

/// Returns the index that a value has after one more value is pushed.
fn below_push(index: c_int) -> c_int {
    if (REGISTRY + 1..0).contains(&index) { index - 1 } else { index }
}
