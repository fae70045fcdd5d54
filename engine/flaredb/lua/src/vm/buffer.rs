//! Builds a string on the Lua heap, where it counts against the memory limit and needs no
//! destructor.

use std::ffi::c_int;
use std::{fmt, ptr};

use super::frame::{Lua, Pin};

const INLINE: usize = 256;
/// At least the bytes that Lua adds to a userdata.
const USERDATA_HEADER: usize = 64;

/// A growing string. It occupies one stack slot, which is pinned until `finish`.
pub(crate) struct Buffer<'a> {
    lua: &'a Lua,
    slot: c_int,
    pin: Pin,
    len: usize,
    capacity: usize,
    /// The userdata in `slot`, or null while the bytes are in `inline`.
    heap: *mut u8,
    inline: [u8; INLINE],
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(lua: &'a Lua) -> Self {
        lua.push_nil();
        let (slot, heap) = (lua.top(), ptr::null_mut());
        Self { lua, slot, pin: lua.pin(slot), len: 0, capacity: INLINE, heap, inline: [0; INLINE] }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    fn start(&mut self) -> *mut u8 {
        if self.heap.is_null() { self.inline.as_mut_ptr() } else { self.heap }
    }

    /// Makes room for `additional` bytes.
    pub(crate) fn reserve(&mut self, additional: usize) {
        let needed = self.len.saturating_add(additional);
        if needed <= self.capacity {
            return;
        }
        let most = self.lua.budget().largest_block().saturating_sub(USERDATA_HEADER);
        let capacity = needed.max(most.min(self.capacity * 2)).min(isize::MAX as usize);
        self.lua.prepare(0, 1);
        let heap = api!(self.lua, lua_newuserdata(capacity)).cast();
        // SAFETY: the new block is larger than `len`, and the old one is still in its slot.
        unsafe { ptr::copy_nonoverlapping(self.start(), heap, self.len) };
        // The slot is pinned for this buffer, and holds no string that could be borrowed.
        api!(self.lua, lua_replace(self.slot));
        (self.heap, self.capacity) = (heap, capacity);
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.lua.charge(bytes.len());
        self.reserve(bytes.len());
        // SAFETY: there is room for `bytes`, which cannot borrow from this buffer.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.start().add(self.len), bytes.len())
        };
        self.len += bytes.len();
    }

    /// Repeats the contents, the last time in part, until they have `len` bytes.
    pub(crate) fn repeat_to(&mut self, len: usize) {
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
    pub(crate) fn finish(mut self) {
        // SAFETY: the first `len` bytes are initialized, and their block is still in its slot.
        let bytes = unsafe { std::slice::from_raw_parts(self.start(), self.len) };
        self.lua.push_bytes(bytes);
        self.lua.unpin(self.pin);
        self.lua.replace(self.slot);
        self.lua.set_top(self.slot);
    }
}

impl fmt::Write for Buffer<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}
