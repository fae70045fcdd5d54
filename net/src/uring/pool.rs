//! Receive buffers shared by many sockets: an io_uring provided buffer ring.
//!
//! The kernel picks a buffer only when data arrives, so an idle connection holds none.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

/// Zeroed memory that covers whole pages, as the kernel requires of a buffer ring.
#[derive(Debug, Default)]
struct Pages {
    memory: Vec<u8>,
    /// The offset of the first page boundary.
    start: usize,
}

impl Pages {
    fn new(bytes: usize, page_bytes: usize) -> Self {
        let memory = vec![0; bytes.next_multiple_of(page_bytes) + page_bytes];
        let address = memory.as_ptr().addr();
        Self { start: address.next_multiple_of(page_bytes) - address, memory }
    }

    fn as_mut_ptr(&mut self) -> *mut u8 {
        self.memory.as_mut_ptr().wrapping_add(self.start)
    }
}

/// Returns the kernel's page size: 4 KiB on x86-64, and up to 64 KiB on ARM and POWER.
fn page_bytes() -> io::Result<usize> {
    // SAFETY: the call takes no pointer.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).map_err(|_| io::Error::last_os_error())
}

/// The buffers of one ring.
#[derive(Debug)]
pub(super) struct Pool {
    /// The ring that the kernel reads, with one [`BufRingEntry`] per buffer.
    entries: Pages,
    buffers: Vec<Box<[u8]>>,
    /// The ring's tail: the number of buffers provided so far, wrapping.
    provided: u16,
}

impl Pool {
    /// Registers `count` buffers, a power of two, as buffer group `group` on the ring of
    /// `submitter`.
    pub(super) fn new(
        submitter: &Submitter<'_>,
        group: u16,
        count: u16,
        buffer_bytes: usize,
    ) -> io::Result<Self> {
        let entries_bytes = usize::from(count) * size_of::<BufRingEntry>();
        let mut pool = Self {
            entries: Pages::new(entries_bytes, page_bytes()?),
            buffers: (0..count).map(|_| vec![0; buffer_bytes].into_boxed_slice()).collect(),
            provided: 0,
        };
        let start = pool.entries.as_mut_ptr() as u64;
        // SAFETY: the pages have room for `count` entries, and stay allocated while an operation
        // may access them; see `Drop for Sockets`.
        unsafe { submitter.register_buf_ring_with_flags(start, count, group, 0)? };
        (0..count).for_each(|buffer| pool.provide(buffer));
        Ok(pool)
    }

    pub(super) fn count(&self) -> usize {
        self.buffers.len()
    }

    /// Returns the first `bytes` bytes of a buffer that a completion has returned.
    pub(super) fn filled(&self, buffer: u16, bytes: usize) -> &[u8] {
        self.buffers.get(usize::from(buffer)).and_then(|b| b.get(..bytes)).unwrap_or_default()
    }

    /// Hands a buffer to the kernel, initially or after a completion has returned it.
    pub(super) fn provide(&mut self, buffer: u16) {
        let index = usize::from(self.provided) % self.buffers.len();
        let Some(memory) = self.buffers.get_mut(usize::from(buffer)) else {
            return;
        };
        self.provided = self.provided.wrapping_add(1);
        let entries: *mut BufRingEntry = self.entries.as_mut_ptr().cast();
        // SAFETY: the index is within the pages. The kernel only reads entries, up to the tail,
        // which is stored in a reserved field of the first entry.
        unsafe {
            let entry = &mut *entries.add(index);
            entry.set_addr(memory.as_mut_ptr() as u64);
            entry.set_len(memory.len() as u32);
            entry.set_bid(buffer);
            let tail = BufRingEntry::tail(entries).cast_mut();
            AtomicU16::from_ptr(tail).store(self.provided, Ordering::Release);
        }
    }

    /// Never frees the memory: the kernel may still write to it.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.entries));
        std::mem::forget(std::mem::take(&mut self.buffers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_covers_whole_pages_of_any_size() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            for bytes in [16, page, page + 16] {
                let mut pages = Pages::new(bytes, page);
                assert_eq!(pages.as_mut_ptr().addr() % page, 0);
                assert!(pages.memory.len() - pages.start >= bytes.next_multiple_of(page));
            }
        }
    }
}
