//! Values, tables and errors on the stack of a Lua thread.

use std::ffi::{CStr, c_int};
use std::ptr;

use super::budget::{Limit, STEP, Session};
use super::ffi;
use super::frame::{self, Function, GLOBALS, Lua, REGISTRY};

/// The type of a Lua value. An index past the top of the stack reads as `Nil`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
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

impl Lua {
    pub(crate) fn session(&self) -> &Session {
        &self.budget().session
    }

    /// Accounts for one step that processes `bytes` bytes. Raises the abort past a limit.
    pub(crate) fn charge(&self, bytes: usize) {
        let budget = self.budget();
        if !budget.spend(bytes.saturating_add(STEP)) {
            // SAFETY: this thread is running a C function.
            unsafe { budget.check(self.raw()) };
        }
    }

    /// Checks the limits now.
    pub(crate) fn check_limits(&self) {
        self.charge(usize::MAX);
    }

    /// Aborts the run.
    pub(crate) fn abort(&self, limit: Limit) -> ! {
        self.budget().exceed(limit);
        self.check_limits();
        unreachable!("a check past a limit raises an error")
    }

    /// Returns the size of the Lua heap.
    pub(crate) fn memory(&self) -> usize {
        self.budget().used.get()
    }

    pub(crate) fn collect_garbage(&self) {
        api!(self, lua_gc(ffi::LUA_GCCOLLECT, 0));
        self.check_limits();
    }

    /// Raises the value on top of the stack as an error.
    pub(crate) fn raise(&self) -> ! {
        assert!(self.top() > 0, "there is no error to raise");
        api!(self, lua_error());
        unreachable!("lua_error raises an error")
    }

    pub(crate) fn set_top(&self, top: c_int) {
        let growth = top.saturating_sub(self.top());
        self.prepare(growth.saturating_neg().max(0), growth.max(0));
        api!(self, lua_settop(top));
    }

    pub(crate) fn pop(&self, count: c_int) {
        self.prepare(count, 0);
        api!(self, lua_settop(-count - 1));
    }

    /// Moves the top value to `index`, and shifts the values from there up.
    pub(crate) fn insert(&self, index: c_int) {
        self.prepare(self.top() - self.slot(index) + 1, 0);
        api!(self, lua_insert(index));
    }

    /// Pops the top value into a stack slot, an upvalue or the table of globals.
    pub(crate) fn replace(&self, index: c_int) {
        self.prepare(1, 0);
        if index == GLOBALS {
            self.table(-1);
        } else if frame::is_upvalue(index) {
            assert!(api!(self, lua_type(index)) != ffi::LUA_TNONE, "the upvalue does not exist");
        } else {
            self.prepare(self.top() - self.slot(index) + 1, 0);
        }
        api!(self, lua_replace(index));
    }

    pub(crate) fn type_of(&self, index: c_int) -> Type {
        let index = self.readable(index);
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

    pub(crate) fn type_name(&self, index: c_int) -> &'static str {
        let index = self.readable(index);
        let kind = api!(self, lua_type(index));
        let name = api!(self, lua_typename(kind));
        // SAFETY: type names are static C strings.
        unsafe { CStr::from_ptr(name) }.to_str().unwrap_or_default()
    }

    pub(crate) fn is_nil(&self, index: c_int) -> bool {
        self.type_of(index) == Type::Nil
    }

    pub(crate) fn is_true(&self, index: c_int) -> bool {
        let index = self.readable(index);
        api!(self, lua_toboolean(index)) != 0
    }

    /// Returns whether the value is a number or a numeric string.
    pub(crate) fn is_numeric(&self, index: c_int) -> bool {
        let index = self.readable(index);
        api!(self, lua_isnumber(index)) != 0
    }

    /// Returns a number, or the value of a numeric string, or else 0.
    pub(crate) fn number(&self, index: c_int) -> f64 {
        if self.type_of(index) == Type::String {
            self.charge(self.len(index));
        }
        api!(self, lua_tonumber(index))
    }

    /// Returns whether the value is a string or a number.
    pub(crate) fn is_text(&self, index: c_int) -> bool {
        matches!(self.type_of(index), Type::String | Type::Number)
    }

    /// Returns the bytes of a string on the stack. A number is first replaced with its string. The
    /// values up to `index` stay pinned until the function returns.
    pub(crate) fn bytes(&self, index: c_int) -> Option<&[u8]> {
        self.is_text(index).then(|| {
            self.keep(index);
            // SAFETY: the value is pinned for the life of `self`.
            unsafe { self.pinned_bytes(index) }
        })
    }

    /// Like [`Lua::bytes`], but pins the values only while `read` runs. Any other type is empty.
    pub(crate) fn with_bytes<R>(&self, index: c_int, read: impl FnOnce(&[u8]) -> R) -> R {
        let pin = self.pin(index);
        // SAFETY: the value is pinned until `read` returns.
        let result = read(unsafe { self.pinned_bytes(index) });
        self.unpin(pin);
        result
    }

    /// Returns the bytes of a string or number, and nothing for any other type.
    ///
    /// # Safety
    /// `index` must be on the stack, and its value must stay there while the result is used.
    pub(super) unsafe fn pinned_bytes(&self, index: c_int) -> &[u8] {
        let mut len = 0;
        let start = api!(self, lua_tolstring(index, &mut len));
        // SAFETY: the string has `len` bytes, and Lua neither moves nor changes it.
        if start.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(start.cast(), len) } }
    }

    /// Returns the length of a string or table.
    pub(crate) fn len(&self, index: c_int) -> usize {
        let index = self.convertible(self.readable(index));
        api!(self, lua_objlen(index))
    }

    pub(crate) fn less_than(&self, left: c_int, right: c_int) -> bool {
        let (left, right) = (self.readable(left), self.readable(right));
        api!(self, lua_lessthan(left, right)) != 0
    }

    pub(crate) fn push_copy(&self, index: c_int) {
        self.prepare(0, 1);
        let index = self.readable(index);
        api!(self, lua_pushvalue(index));
    }

    pub(crate) fn push_nil(&self) {
        self.prepare(0, 1);
        api!(self, lua_pushnil());
    }

    /// Pushes `cjson.null`.
    pub(crate) fn push_null(&self) {
        self.prepare(0, 1);
        api!(self, lua_pushlightuserdata(ptr::null_mut()));
    }

    pub(crate) fn push_bool(&self, value: bool) {
        self.prepare(0, 1);
        api!(self, lua_pushboolean(value.into()));
    }

    pub(crate) fn push_number(&self, value: f64) {
        self.prepare(0, 1);
        api!(self, lua_pushnumber(value));
    }

    pub(crate) fn push_bytes(&self, bytes: &[u8]) {
        self.charge(bytes.len());
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        self.prepare(0, 1);
        api!(self, lua_pushlstring(start, bytes.len()));
    }

    /// Pushes a table with room for `elements` array elements and `fields` other entries.
    pub(crate) fn push_table(&self, elements: usize, fields: usize) {
        self.charge(elements.saturating_add(fields));
        let hint = |count: usize| count.min(1 << 20) as c_int;
        self.prepare(0, 1);
        api!(self, lua_createtable(hint(elements), hint(fields)));
    }

    /// Pushes a userdata that holds `value`.
    pub(crate) fn push_data<T: Copy>(&self, value: T) {
        self.prepare(0, 1);
        let block = api!(self, lua_newuserdata(size_of::<T>()));
        // SAFETY: the block has the size of a `T`.
        unsafe { block.cast::<T>().write_unaligned(value) };
    }

    /// Lets `change` read and modify the value of a userdata.
    ///
    /// # Safety
    /// The value at `index` must come from [`Lua::push_data`] with the same `T`, and must stay
    /// there while `change` runs.
    pub(crate) unsafe fn update_data<T: Copy>(
        &self,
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
    pub(crate) fn index(&self, table: c_int) {
        self.charge(0);
        self.prepare(1, 1);
        let table = self.slot(table);
        api!(self, lua_gettable(table));
    }

    /// Replaces the key on top of the stack with its value in `table`. Like the remaining table
    /// methods, it ignores metamethods.
    pub(crate) fn get(&self, table: c_int) -> Type {
        self.charge(0);
        self.prepare(1, 1);
        let table = self.table(table);
        api!(self, lua_rawget(table));
        self.type_of(-1)
    }

    /// Pops a value and the key below it into `table`.
    pub(crate) fn set(&self, table: c_int) {
        self.charge(0);
        self.prepare(2, 0);
        let table = self.table(table);
        api!(self, lua_rawset(table));
    }

    /// Pushes `table[position]`.
    pub(crate) fn get_element(&self, table: c_int, position: i64) -> Type {
        let Ok(position) = c_int::try_from(position) else {
            self.push_number(position as f64);
            return self.get(below_push(table));
        };
        self.charge(0);
        self.prepare(0, 1);
        let table = self.table(table);
        api!(self, lua_rawgeti(table, position));
        self.type_of(-1)
    }

    /// Pops a value into `table[position]`.
    pub(crate) fn set_element(&self, table: c_int, position: i64) {
        let Ok(position) = c_int::try_from(position) else {
            self.push_number(position as f64);
            self.insert(-2);
            return self.set(below_push(table));
        };
        self.charge(0);
        self.prepare(1, 0);
        let table = self.table(table);
        api!(self, lua_rawseti(table, position));
    }

    /// Pushes `table[name]`.
    pub(crate) fn get_field(&self, table: c_int, name: &str) -> Type {
        self.push_bytes(name.as_bytes());
        self.get(below_push(table))
    }

    /// Pops a value into `table[name]`.
    pub(crate) fn set_field(&self, table: c_int, name: &str) {
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.set(below_push(table));
    }

    /// Stores `functions` in the table on top of the stack.
    pub(crate) fn set_functions(&self, functions: &[(&str, Function)]) {
        for &(name, function) in functions {
            self.push_function(function, 0);
            self.set_field(-2, name);
        }
    }

    /// Pops a key and pushes the next key and value of `table`. Returns false at the end.
    pub(crate) fn next(&self, table: c_int) -> bool {
        self.charge(0);
        self.prepare(1, 2);
        let table = self.table(table);
        api!(self, lua_next(table)) != 0
    }

    /// Pushes the metatable of a value, or returns false if it has none.
    pub(crate) fn get_metatable(&self, index: c_int) -> bool {
        self.prepare(0, 1);
        let index = self.readable(index);
        api!(self, lua_getmetatable(index)) != 0
    }

    /// Pops a table and makes it the metatable of a table or of all strings.
    pub(crate) fn set_metatable(&self, index: c_int) {
        // The metatable of a userdata could give it a finalizer, which any collection would run.
        assert!(matches!(self.type_of(index), Type::Table | Type::String));
        self.prepare(1, 0);
        self.table(-1);
        api!(self, lua_setmetatable(index));
    }
}

/// Returns the index that a value has after one more value is pushed.
fn below_push(index: c_int) -> c_int {
    if (REGISTRY + 1..0).contains(&index) { index - 1 } else { index }
}
