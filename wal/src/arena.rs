//! Where batches are built, written from and kept for readers: aligned slabs, used in a circle.
//!
//! A slab is filled with batch after batch. What was written stays readable until its slab is
//! wanted again, so the memory of the writes is the cache of the newest entries and nothing is
//! copied between.

use std::collections::VecDeque;

use bytemuck::{Pod, Zeroable};
use memmap2::{Advice, MmapMut};

use crate::op::{SegmentId, Span};
use crate::record::{BLOCK_BYTES, whole_blocks};

/// A block of memory, aligned as direct I/O wants it.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C, align(4096))]
pub(crate) struct Block([u8; BLOCK_BYTES]);

/// Memory aligned to a block, a whole number of blocks long, zero at first.
pub struct Blocks(Memory);

enum Memory {
    Small(Vec<Block>),
    /// Whole huge pages, where the system has them.
    Huge(MmapMut),
}

/// From here on memory is asked for in huge pages, which are as long. A disk takes a write in
/// pieces, and only so many at once: of small pages each is a piece, and two long writes wait for
/// each other.
pub const HUGE_BYTES: usize = 2 << 20;

impl Blocks {
    /// At least `bytes` of memory.
    #[must_use]
    pub fn zeroed(bytes: usize) -> Self {
        let bytes = whole_blocks(bytes);
        let huge = if bytes < HUGE_BYTES { None } else { MmapMut::map_anon(bytes).ok() };
        Self(match huge {
            Some(map) => {
                // A system without huge pages has small ones.
                let _ = map.advise(Advice::HugePage);
                Memory::Huge(map)
            }
            None => Memory::Small(vec![Block::zeroed(); bytes / BLOCK_BYTES]),
        })
    }

    /// The memory.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match &self.0 {
            Memory::Small(blocks) => bytemuck::cast_slice(blocks),
            Memory::Huge(map) => map,
        }
    }

    /// The memory, to write.
    #[must_use]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Memory::Small(blocks) => bytemuck::cast_slice_mut(blocks),
            Memory::Huge(map) => map,
        }
    }

    /// Length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Whether there is no memory at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes().is_empty()
    }
}

/// How many slabs to keep for when more batches wait again.
const IDLE_MAX: usize = 4;

struct Slab {
    blocks: Blocks,
    /// Batches in it that are not durable yet: while there are any its memory is the kernel's.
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
    /// The number of the first slab; they count up for ever.
    first: u64,
    /// Where the open batch starts in the last slab.
    cursor: usize,
    bytes: usize,
    cached: VecDeque<Cached>,
    /// Slabs of the usual length that are not in use: memory that the system has given costs
    /// nothing, other memory a fault for each page.
    idle: Vec<Blocks>,
    /// Where the slabs begin that the ring knows, by their number there. They are never freed.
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

    /// Makes room for an open batch of `len` bytes, `used` of which are written already.
    pub(crate) fn reserve(&mut self, used: usize, len: usize) {
        let len = whole_blocks(len);
        if self.slabs.back().is_some_and(|slab| self.cursor + len <= slab.blocks.len()) {
            return;
        }
        let mut blocks = self.fresh(len);
        if let Some(open) = self.open().get(..used) {
            blocks.bytes_mut()[..used].copy_from_slice(open);
        }
        self.bytes += blocks.len();
        self.slabs.push_back(Slab { blocks, busy: 0 });
        self.cursor = 0;
    }

    /// Memory for a slab: that of the oldest ones when the cache is full, else new.
    fn fresh(&mut self, len: usize) -> Blocks {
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

    /// Takes the memory of the oldest batches, unless it is the kernel's or holds the open batch,
    /// which may still have to be moved out of it.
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

    /// How many slabs hold batches.
    pub(crate) fn slabs(&self) -> usize {
        self.slabs.len()
    }

    /// Gives back what only readers would use.
    pub(crate) fn rest(&mut self) {
        while let Some(blocks) = self.take_oldest() {
            if self.is_fixed(&blocks) {
                self.idle.push(blocks);
            }
        }
    }

    /// The length of a slab that will be needed next and is not there: the cache still grows. Slabs
    /// of a log that is not written to, or of one with little memory, are not worth a thought.
    pub(crate) fn wants(&self) -> Option<usize> {
        let grows = self.bytes + self.slab_bytes <= self.cache_bytes_max;
        let matters = self.slab_bytes >= HUGE_BYTES && !self.slabs.is_empty();
        (grows && matters && self.idle.is_empty()).then_some(self.slab_bytes)
    }

    /// Takes a slab that [`Arena::wants`] asked for.
    pub(crate) fn give(&mut self, slab: Blocks) {
        self.idle.push(slab);
    }

    /// How many slabs fit into so much memory, of those that the cache has as a rule.
    pub(crate) fn slabs_within(&self, bytes: usize) -> usize {
        (bytes.min(self.cache_bytes_max) / self.slab_bytes).min(IDLE_MAX)
    }

    /// Makes so many slabs for a ring to know: where they begin, and their length.
    pub(crate) fn set_fixed(&mut self, slabs: usize) -> Vec<(*const u8, usize)> {
        while self.idle.len() < slabs {
            self.idle.push(Blocks::zeroed(self.slab_bytes));
        }
        let first = self.idle.len() - slabs;
        self.fixed = self.idle[first..].iter().map(|slab| slab.bytes().as_ptr()).collect();
        self.fixed.iter().map(|&at| (at, self.slab_bytes)).collect()
    }

    /// The number of the slab of a batch, if a ring knows it.
    pub(crate) fn buffer(&self, span: Span) -> Option<u16> {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get(i as usize))?;
        let begins = slab.blocks.bytes().as_ptr();
        let at = self.fixed.iter().position(|&at| at == begins)?;
        u16::try_from(at).ok()
    }

    /// The memory of the open batch and what follows it.
    pub(crate) fn open(&self) -> &[u8] {
        self.slabs.back().map_or(&[], |slab| &slab.blocks.bytes()[self.cursor..])
    }

    /// The memory of the open batch, to write.
    #[inline]
    pub(crate) fn open_mut(&mut self) -> &mut [u8] {
        match self.slabs.back_mut() {
            Some(slab) => &mut slab.blocks.bytes_mut()[self.cursor..],
            None => &mut [],
        }
    }

    /// Ends the open batch after `len` bytes; the next one starts behind it.
    pub(crate) fn take(&mut self, len: usize) -> Span {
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

    /// The bytes of a batch; none when its slab is gone.
    pub(crate) fn bytes(&self, span: Span) -> &[u8] {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get(i as usize));
        slab.map_or(&[], |slab| &slab.blocks.bytes()[span.start as usize..][..span.len as usize])
    }

    /// The bytes of a batch, to write.
    pub(crate) fn bytes_mut(&mut self, span: Span) -> &mut [u8] {
        let first = self.first;
        let slab = span.slab.checked_sub(first).and_then(|i| self.slabs.get_mut(i as usize));
        match slab {
            Some(slab) => &mut slab.blocks.bytes_mut()[span.start as usize..][..span.len as usize],
            None => &mut [],
        }
    }

    /// Says that a batch is durable at this place of the log: it is now part of the cache.
    pub(crate) fn release(&mut self, span: Span, segment: SegmentId, offset: u64) {
        let slab = span.slab.checked_sub(self.first).and_then(|i| self.slabs.get_mut(i as usize));
        if let Some(slab) = slab {
            slab.busy -= 1;
        }
        self.cached.push_back(Cached { place: (segment, offset), span });
    }

    /// The bytes of the log from `offset` to the end of the batch they are in, if that batch is
    /// in memory.
    pub(crate) fn cached(&self, segment: SegmentId, offset: u64) -> Option<&[u8]> {
        let after = self.cached.partition_point(|batch| batch.place <= (segment, offset));
        let batch = self.cached.get(after.checked_sub(1)?)?;
        if batch.place.0 != segment {
            return None;
        }
        self.bytes(batch.span).get((offset - batch.place.1) as usize..)
    }

    /// Gives the memory up without freeing it, because the kernel may still read it.
    pub(crate) fn leak(&mut self) {
        self.cached.clear();
        for slab in self.slabs.drain(..) {
            core::mem::forget(slab.blocks);
        }
    }
}
