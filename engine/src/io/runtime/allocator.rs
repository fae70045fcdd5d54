//! An allocator wrapper that keeps glommio's I/O buffer out of huge pages.

use std::alloc::{GlobalAlloc, Layout, System};

/// The size and alignment of the buffer.
const IO_BUFFER: (usize, usize) = (super::IO_MEMORY_BYTES, 4096);

/// Wraps a global allocator that uses huge pages, such as mimalloc, to save locked memory.
///
/// Each shard registers a buffer of 64 KiB with three io_uring instances. Each of them counts a
/// huge page in full, so the buffer would use 6 MiB of `ulimit -l`. This wrapper takes it from the
/// system allocator, and all other memory from `A`.
#[derive(Debug)]
pub struct SmallIoPages<A>(A);

impl<A> SmallIoPages<A> {
    /// Wraps `allocator`.
    pub const fn new(allocator: A) -> Self {
        Self(allocator)
    }
}

#[inline]
fn is_io_buffer(size: usize, align: usize) -> bool {
    (size, align) == IO_BUFFER
}

// SAFETY: the layout alone selects the allocator, so a block is freed by the one that returned it.
unsafe impl<A: GlobalAlloc> GlobalAlloc for SmallIoPages<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees hold for both allocators.
        unsafe {
            match is_io_buffer(layout.size(), layout.align()) {
                true => System.alloc(layout),
                false => self.0.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            match is_io_buffer(layout.size(), layout.align()) {
                true => System.alloc_zeroed(layout),
                false => self.0.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block was allocated with this layout, which selected the same allocator.
        unsafe {
            match is_io_buffer(layout.size(), layout.align()) {
                true => System.dealloc(block, layout),
                false => self.0.dealloc(block, layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        if !is_io_buffer(size, align) && !is_io_buffer(new_size, align) {
            // SAFETY: the block is from this allocator, and so must the new one be.
            return unsafe { self.0.realloc(block, layout, new_size) };
        }
        // SAFETY: the caller guarantees that the new layout is valid and not empty. The two blocks
        // are distinct, and both have the bytes that are copied.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(new_size, align));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(new_size));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Counts its live blocks.
    struct Counting(Cell<i32>);

    // SAFETY: every call goes to the system allocator unchanged.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            self.0.set(self.0.get() + 1);
            // SAFETY: the caller's guarantees are passed on.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
            self.0.set(self.0.get() - 1);
            // SAFETY: as above.
            unsafe { System.dealloc(block, layout) }
        }
    }

    #[test]
    fn a_resized_block_moves_between_the_allocators() {
        let allocator = SmallIoPages::new(Counting(Cell::new(0)));
        let (io_size, align) = IO_BUFFER;
        let mut layout = Layout::from_size_align(io_size, align).unwrap();
        // SAFETY: the block is always used with its current layout.
        unsafe {
            let mut block = allocator.alloc_zeroed(layout);
            block.write(7);
            for size in [2 * io_size, 1, io_size, io_size] {
                block = allocator.realloc(block, layout, size);
                layout = Layout::from_size_align(size, align).unwrap();
                assert_eq!((block.read(), allocator.0.0.get()), (7, i32::from(size != io_size)));
            }
            allocator.dealloc(block, layout);
        }
        assert_eq!(allocator.0.0.get(), 0);
    }
}
