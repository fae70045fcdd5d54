//! A ring of aligned slabs in which batches are built, written and cached.
//!
//! Batches are packed into a slab in order. A written batch stays readable until its slab is
//! reused, so the write buffers double as the cache of the newest entries, without a copy.

use std::collections::VecDeque;

use bytemuck::{Pod, Zeroable};
use memmap2::{Advice, MmapMut};

use crate::op::{SegmentId, Span};
use crate::record::{BLOCK_BYTES, whole_blocks};

/// A block of memory, aligned for direct I/O.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C, align(4096))]
pub(crate) struct Block([u8; BLOCK_BYTES]);

/// A block-aligned, zero-initialized buffer whose length is a whole number of blocks.
pub struct Blocks {
    memory: Memory,
    /// For a slab: how many bytes at the start of each block may differ from zero.
    dirty: Vec<u16>,
}

enum Memory {
    Small(Vec<Block>),
    /// An anonymous mapping, backed by huge pages if they are available.
    Huge(MmapMut),
}

/// The size of a huge page, and the buffer size from which huge pages are used. A disk accepts a
/// limited number of scatter-gather elements at once. Each small page takes one, so two large
/// writes would wait for each other.
pub const HUGE_BYTES: usize = 2 << 20;

impl Blocks {
    /// Allocates at least `bytes` bytes of zeroed memory.
    #[must_use]
    pub fn zeroed(bytes: usize) -> Self {
        let bytes = whole_blocks(bytes);
        let huge = if bytes < HUGE_BYTES { None } else { MmapMut::map_anon(bytes).ok() };
        let memory = match huge {
            Some(map) => {
                // Without huge page support, the mapping uses small pages.
                let _ = map.advise(Advice::HugePage);
                Memory::Huge(map)
            }
            None => Memory::Small(vec![Block::zeroed(); bytes / BLOCK_BYTES]),
        };
        Self { memory, dirty: Vec::new() }
    }

    /// Zeroes the rest of the last block of a batch. Most of it is still zero after small batches,
    /// and writing it would evict more useful data from the CPU cache. Call it for every write.
    fn pad(&mut self, start: usize, used: usize) {
        let (end, last) = (start + used, (start + used - 1) / BLOCK_BYTES);
        if self.dirty.len() <= last {
            self.dirty.resize(self.len() / BLOCK_BYTES, 0);
        }
        self.dirty[start / BLOCK_BYTES..last].fill(BLOCK_BYTES as u16);
        let block = last * BLOCK_BYTES;
        let dirty = usize::from(std::mem::replace(&mut self.dirty[last], (end - block) as u16));
        self.bytes_mut()[end..end.max(block + dirty)].fill(0);
    }

    /// Returns the buffer.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.memory {
            Memory::Small(blocks) => bytemuck::cast_slice(blocks),
            Memory::Huge(map) => map,
        }
    }

    /// Returns the buffer, mutably.
    #[must_use]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Small(blocks) => bytemuck::cast_slice_mut(blocks),
            Memory::Huge(map) => map,
        }
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Returns whether the length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes().is_empty()
    }
}

/// The maximum number of unused slabs kept for the next burst of writes.
const IDLE_MAX: usize = 4;

struct Slab {
    blocks: Blocks,
    /// The number of its batches that are not durable yet. While nonzero, the kernel may read it.
    busy: u32,
}

/// A durable batch that is still in memory.
struct Cached {
    place: (SegmentId, u64),
    span: Span,
}

/// The slabs, oldest first; the last one holds the open batch.
pub(crate) struct Arena {
    slab_bytes: usize,
    cache_bytes_max: usize,
    slabs: VecDeque<Slab>,
    /// The number of the first slab. Slab numbers only increase.
    first: u64,
    /// Where the open batch starts in the last slab.
    cursor: usize,
    bytes: usize,
    cached: VecDeque<Cached>,
    /// Unused slabs of the standard size. Reusing one avoids a page fault per page.
    idle: Vec<Blocks>,
    /// The addresses of the slabs registered with the ring, by buffer index. They are kept until
    /// the arena is dropped.
    fixed: Vec<*const u8>,
}

impl Arena {
    pub(crate) fn new(slab_bytes: usize, cache_bytes_max: usize) -> Self {
        Self {
            slab_bytes: whole_blocks(slab_bytes),
            cache_bytes_max,
            slabs: VecDeque::new(),
            first: 0,
            cursor: 0,
            bytes: 0,
            cached: VecDeque::new(),
            idle: Vec::new(),
            fixed: Vec::new(),
        }
    }

    /// Makes room for an open batch of `len` bytes, of which `used` are already filled.
    pub(crate) fn reserve(&mut self, used: usize, len: usize) {
        let len = whole_blocks(len);
        if self.slabs.back().is_some_and(|slab| self.cursor + len <= slab.blocks.len()) {
            return;
        }
        let mut blocks = self.allocate_slab(len);
        if let Some(open) = self.open().get(..used) {
            blocks.bytes_mut()[..used].copy_from_slice(open);
            self.pad_open(used);
        }
        self.bytes += blocks.len();
        self.slabs.push_back(Slab { blocks, busy: 0 });
        self.cursor = 0;
    }

    /// Returns memory for a slab of at least `len` bytes. Evicts and reuses the oldest slabs if the
    /// cache is full.
    fn allocate_slab(&mut self, len: usize) -> Blocks {
        let wanted = len.max(self.slab_bytes);
        while self.bytes + wanted > self.cache_bytes_max {
            let Some(blocks) = self.take_oldest() else { break };
            let usual = blocks.len() == self.slab_bytes && self.idle.len() < IDLE_MAX;
            if usual || self.is_fixed(&blocks) {
                self.idle.push(blocks);
            }
        }
        let idle = if wanted == self.slab_bytes { self.idle.pop() } else { None };
        idle.unwrap_or_else(|| Blocks::zeroed(wanted))
    }

    /// Evicts the oldest slab, unless the kernel may still read it or it holds the open batch,
    /// which may yet have to be copied out.
    fn take_oldest(&mut self) -> Option<Blocks> {
        if self.slabs.len() < 2 || self.slabs.front().is_some_and(|slab| slab.busy > 0) {
            return None;
        }
        let slab = self.slabs.pop_front()?;
        while self.cached.front().is_some_and(|batch| batch.span.slab == self.first) {
            self.cached.pop_front();
        }
        self.first += 1;
        self.bytes -= slab.blocks.len();
        Some(slab.blocks)
    }

    fn is_fixed(&self, blocks: &Blocks) -> bool {
        self.fixed.contains(&blocks.bytes().as_ptr())
    }

    /// Returns the number of slabs that hold batches.
    pub(crate) fn slabs(&self) -> usize {
        self.slabs.len()
    }

    /// Evicts the slabs that only serve as a read cache.
    pub(crate) fn release_cache(&mut self) {
        while let Some(blocks) = self.take_oldest() {
            if self.is_fixed(&blocks) {
                self.idle.push(blocks);
            }
        }
    }

    /// Returns the size of a slab to preallocate, if the cache is still growing and has no unused
    /// slab. Returns `None` for a WAL that was never written or whose slabs are small.
    pub(crate) fn wanted_slab_bytes(&self) -> Option<usize> {
        let grows = self.bytes + self.slab_bytes <= self.cache_bytes_max;
        let matters = self.slab_bytes >= HUGE_BYTES && !self.slabs.is_empty();
        (grows && matters && self.idle.is_empty()).then_some(self.slab_bytes)
    }

    /// Adds a slab that [`Arena::wanted_slab_bytes`] asked for.
    pub(crate) fn add_idle(&mut self, slab: Blocks) {
        self.idle.push(slab);
    }

    /// Returns how many slabs fit in both `bytes` and the cache, up to [`IDLE_MAX`].
    pub(crate) fn slabs_within(&self, bytes: usize) -> usize {
        (bytes.min(self.cache_bytes_max) / self.slab_bytes).min(IDLE_MAX)
    }

    /// Sets aside `slabs` slabs for registration with a ring. Returns their addresses and lengths.
    pub(crate) fn set_fixed(&mut self, slabs: usize) -> Vec<(*const u8, usize)> {
        while self.idle.len() < slabs {
            self.idle.push(Blocks::zeroed(self.slab_bytes));
        }
        let first = self.idle.len() - slabs;
        self.fixed = self.idle[first..].iter().map(|slab| slab.bytes().as_ptr()).collect();
        self.fixed.iter().map(|&at| (at, self.slab_bytes)).collect()
    }

    /// Returns the buffer index of a batch's slab, if that is registered with the ring.
    pub(crate) fn buffer(&self, span: Span) -> Option<u16> {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get(i as usize))?;
        let begins = slab.blocks.bytes().as_ptr();
        let at = self.fixed.iter().position(|&at| at == begins)?;
        u16::try_from(at).ok()
    }

    /// Returns the last slab from the start of the open batch.
    pub(crate) fn open(&self) -> &[u8] {
        self.slabs.back().map_or(&[], |slab| &slab.blocks.bytes()[self.cursor..])
    }

    /// Like [`Arena::open`], but mutable.
    #[inline]
    pub(crate) fn open_mut(&mut self) -> &mut [u8] {
        match self.slabs.back_mut() {
            Some(slab) => &mut slab.blocks.bytes_mut()[self.cursor..],
            None => &mut [],
        }
    }

    fn pad_open(&mut self, used: usize) {
        if let Some(slab) = self.slabs.back_mut().filter(|_| used > 0) {
            slab.blocks.pad(self.cursor, used);
        }
    }

    /// Ends the open batch after `used` bytes, and pads it with zeros to whole blocks.
    pub(crate) fn take(&mut self, used: usize) -> Span {
        self.pad_open(used);
        let len = whole_blocks(used);
        let span = Span {
            slab: self.first + self.slabs.len().saturating_sub(1) as u64,
            // A slab is never larger than a segment.
            start: self.cursor as u32,
            len: len as u32,
        };
        if let Some(slab) = self.slabs.back_mut() {
            slab.busy += 1;
        }
        self.cursor += len;
        span
    }

    /// Returns the bytes of a batch, or an empty slice if its slab was evicted.
    pub(crate) fn bytes(&self, span: Span) -> &[u8] {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get(i as usize));
        slab.map_or(&[], |slab| &slab.blocks.bytes()[span.start as usize..][..span.len as usize])
    }

    /// Like [`Arena::bytes`], but mutable.
    pub(crate) fn bytes_mut(&mut self, span: Span) -> &mut [u8] {
        let first = self.first;
        let slab = span.slab.checked_sub(first).and_then(|i| self.slabs.get_mut(i as usize));
        match slab {
            Some(slab) => &mut slab.blocks.bytes_mut()[span.start as usize..][..span.len as usize],
            None => &mut [],
        }
    }

    /// Adds a batch to the cache once it is durable at `offset` in `segment`.
    pub(crate) fn release(&mut self, span: Span, segment: SegmentId, offset: u64) {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get_mut(i as usize));
        if let Some(slab) = slab {
            slab.busy -= 1;
        }
        self.cached.push_back(Cached { place: (segment, offset), span });
    }

    /// Returns the bytes from `offset` to the end of the enclosing batch, if that batch is cached.
    pub(crate) fn cached(&self, segment: SegmentId, offset: u64) -> Option<&[u8]> {
        let after = self.cached.partition_point(|batch| batch.place <= (segment, offset));
        let batch = self.cached.get(after.checked_sub(1)?)?;
        if batch.place.0 != segment {
            return None;
        }
        self.bytes(batch.span).get((offset - batch.place.1) as usize..)
    }

    /// Leaks the slabs in use, because the kernel may still read them.
    pub(crate) fn leak(&mut self) {
        self.cached.clear();
        for slab in self.slabs.drain(..) {
            core::mem::forget(slab.blocks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_is_zero_in_reused_slabs_and_where_a_batch_was_moved_away() {
        let (mut arena, mut random) = (Arena::new(4 * BLOCK_BYTES, 8 * BLOCK_BYTES), 1_usize);
        for offset in 0..5000 {
            let mut used = 0;
            for _ in 0..=offset % 3 {
                random = random * 48_271 % 0x7fff_ffff;
                let more = [64, BLOCK_BYTES, 1 + random % 5000][random % 3];
                arena.reserve(used, used + more);
                arena.open_mut()[used..][..more].fill(7);
                used += more;
            }
            let span = arena.take(used);
            let (data, padding) = arena.bytes(span).split_at(used);
            assert!(!data.contains(&0) && crate::batch::is_zero(padding));
            arena.release(span, SegmentId(1), offset);
        }
    }
}
