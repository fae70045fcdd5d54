//! The memory that many sockets receive into.
//!
//! It is lent to the kernel, which takes a buffer when bytes have come and not before: a connection
//! that says nothing needs none.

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
    /// Where the kernel finds the buffers: a ring of [`BufRingEntry`], as many as there are
    /// buffers.
    entries: Pages,
    buffers: Vec<Box<[u8]>>,
    /// How often one was lent; it wraps.
    lent: u16,
}

impl Pool {
    /// Lends `count` buffers, a power of two, to the ring that `submitter` belongs to, under the
    /// name `group`.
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
            lent: 0,
        };
        let start = pool.entries.as_mut_ptr() as u64;
        // SAFETY: the pages have room for so many entries. They stay as long as an operation may
        // look at them: see `Drop for Sockets`.
        unsafe { submitter.register_buf_ring_with_flags(start, count, group, 0)? };
        (0..count).for_each(|buffer| pool.lend(buffer));
        Ok(pool)
    }

    /// How many buffers there are.
    pub(super) fn count(&self) -> usize {
        self.buffers.len()
    }

    /// What the kernel has put into a buffer that a completion has brought back.
    pub(super) fn filled(&self, buffer: u16, bytes: usize) -> &[u8] {
        self.buffers.get(usize::from(buffer)).and_then(|b| b.get(..bytes)).unwrap_or_default()
    }

    /// Lends a buffer that a completion has brought back.
    pub(super) fn lend(&mut self, buffer: u16) {
        let place = usize::from(self.lent) % self.buffers.len();
        let Some(memory) = self.buffers.get_mut(usize::from(buffer)) else {
            return;
        };
        self.lent = self.lent.wrapping_add(1);
        let entries: *mut BufRingEntry = self.entries.as_mut_ptr().cast();
        // SAFETY: the place lies within the pages. The kernel only reads them, up to the tail,
        // which stands in an unused part of the first entry.
        unsafe {
            let entry = &mut *entries.add(place);
            entry.set_addr(memory.as_mut_ptr() as u64);
            entry.set_len(memory.len() as u32);
            entry.set_bid(buffer);
            let tail = BufRingEntry::tail(entries).cast_mut();
            AtomicU16::from_ptr(tail).store(self.lent, Ordering::Release);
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
