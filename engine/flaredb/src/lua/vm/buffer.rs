//! Builds a string on the Lua heap, where it counts against the memory limit and needs no
//! destructor.

use std::ffi::c_int;
use std::{fmt, ptr};

use super::stack::Lua;

const INLINE: usize = 256;
/// At least the bytes that Lua adds to a userdata.
const USERDATA_HEADER: usize = 64;

/// A growing string. It occupies one stack slot, which must stay in place until `finish`.
pub(in crate::lua) struct Buffer {
    lua: Lua,
    slot: c_int,
    len: usize,
    capacity: usize,
    /// The userdata in `slot`, or null while the bytes are in `inline`.
    heap: *mut u8,
    inline: [u8; INLINE],
}

impl Buffer {
    pub(in crate::lua) fn new(lua: Lua) -> Self {
        lua.push_nil();
        let (slot, heap) = (lua.top(), ptr::null_mut());
        Self { lua, slot, len: 0, capacity: INLINE, heap, inline: [0; INLINE] }
    }

    pub(in crate::lua) fn len(&self) -> usize {
        self.len
    }

    fn start(&mut self) -> *mut u8 {
        if self.heap.is_null() { self.inline.as_mut_ptr() } else { self.heap }
    }

    /// Makes room for `additional` bytes.
    pub(in crate::lua) fn reserve(&mut self, additional: usize) {
        let needed = self.len.saturating_add(additional);
        if needed <= self.capacity {
            return;
        }
        let most = self.lua.budget().largest_block().saturating_sub(USERDATA_HEADER);
        let capacity = needed.max(most.min(self.capacity * 2)).min(isize::MAX as usize);
        let heap = api!(self.lua, lua_newuserdata(capacity)).cast();
        // SAFETY: the new block is larger than `len`, and the old one is still in its slot.
        unsafe { ptr::copy_nonoverlapping(self.start(), heap, self.len) };
        self.lua.replace(self.slot);
        (self.heap, self.capacity) = (heap, capacity);
    }

    pub(in crate::lua) fn push(&mut self, bytes: &[u8]) {
        self.lua.charge(bytes.len());
        self.reserve(bytes.len());
        // SAFETY: there is room for `bytes`, which cannot borrow from this buffer.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.start().add(self.len), bytes.len())
        };
        self.len += bytes.len();
    }

    /// Repeats the contents, the last time in part, until they have `len` bytes.
    pub(in crate::lua) fn repeat_to(&mut self, len: usize) {
        self.reserve(len.saturating_sub(self.len));
        while (1..len).contains(&self.len) {
            let (start, count) = (self.start(), self.len.min(len - self.len));
            self.lua.charge(count);
            // SAFETY: there is room for `len` bytes, and the source ends before the destination.
            unsafe { ptr::copy_nonoverlapping(start, start.add(self.len), count) };
            self.len += count;
        }
    }

    /// Leaves the string in the buffer's slot, and removes everything above it.
    pub(in crate::lua) fn finish(mut self) {
        // SAFETY: the first `len` bytes are initialized, and their block is still in its slot.
        let bytes = unsafe { std::slice::from_raw_parts(self.start(), self.len) };
        self.lua.push_bytes(bytes);
        self.lua.replace(self.slot);
        self.lua.set_top(self.slot);
    }
}

impl fmt::Write for Buffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}
