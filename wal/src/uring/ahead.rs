//! Read-ahead for recovery, which overlaps disk reads with verification.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::rc::Rc;

use io_uring::{IoUring, opcode, types};

use crate::arena::Blocks;
use crate::op::SegmentId;
use crate::recover::READ_BYTES;

/// The number of reads in flight, enough to keep a disk busy.
const DEPTH: u32 = 4;

/// The free bytes before a read in its buffer, for the start of a batch that continues in the read.
pub(crate) const HEADROOM_BYTES: usize = READ_BYTES;

/// The size of a buffer: one huge page. With small pages the reads would wait for each other.
const SLOT_BYTES: usize = HEADROOM_BYTES + READ_BYTES;

/// A read that is in flight or has completed.
struct PendingRead {
    segment: SegmentId,
    offset: u64,
    slot: usize,
    len: usize,
    /// Keeps the file open until the read completes.
    _file: Rc<File>,
    result: Option<i32>,
}

/// A segment queued to be read from its start.
struct QueuedSegment {
    segment: SegmentId,
    file: Rc<File>,
    next: u64,
    end: u64,
}

/// The reads in progress, in the order in which they will be consumed.
pub(crate) struct ReadAhead {
    ring: IoUring,
    slots: Vec<Blocks>,
    free: Vec<usize>,
    reads: VecDeque<PendingRead>,
    queued: VecDeque<QueuedSegment>,
}

impl ReadAhead {
    /// Allocates the buffers and a ring. Fails if io_uring is unavailable.
    pub(crate) fn new() -> io::Result<Self> {
        let ring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(DEPTH)?;
        let slots = (0..DEPTH).map(|_| Blocks::zeroed(SLOT_BYTES)).collect();
        let free = (0..DEPTH as usize).collect();
        Ok(Self { ring, slots, free, reads: VecDeque::new(), queued: VecDeque::new() })
    }

    /// Returns whether another segment should be queued.
    pub(crate) fn wants_more(&self) -> bool {
        self.queued.len() < 2
    }

    /// Queues a segment to be read from its start to `end`.
    pub(crate) fn expect(
        &mut self,
        segment: SegmentId,
        file: Rc<File>,
        end: u64,
    ) -> io::Result<()> {
        self.queued.push_back(QueuedSegment { segment, file, next: 0, end });
        self.start()
    }

    /// Discards the queued segments and all pending reads.
    pub(crate) fn forget(&mut self) -> io::Result<()> {
        self.queued.clear();
        self.drain()
    }

    /// If the range is that of the next pending read, passes its buffer to `consume`, which may
    /// replace it. Returns whether it did.
    pub(crate) fn read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        len: usize,
        consume: impl FnOnce(&mut Blocks),
    ) -> io::Result<bool> {
        let first = self.reads.front();
        let expected = first.is_some_and(|pending| {
            (pending.segment, pending.offset, pending.len) == (segment, offset, len)
        });
        if !expected {
            return Ok(false);
        }
        while self.reads.front().is_some_and(|pending| pending.result.is_none()) {
            self.wait()?;
        }
        let Some(PendingRead { slot, len, result: Some(result), .. }) = self.reads.pop_front()
        else {
            return Ok(false);
        };
        let whole = usize::try_from(result).is_ok_and(|read| read == len);
        if whole {
            consume(&mut self.slots[slot]);
            if self.slots[slot].len() < SLOT_BYTES {
                self.slots[slot] = Blocks::zeroed(SLOT_BYTES);
            }
        }
        self.free.push(slot);
        self.start()?;
        // The caller repeats a failed read, which reports the error.
        Ok(whole)
    }

    /// Submits reads while buffers are free.
    fn start(&mut self) -> io::Result<()> {
        while let (Some(queued), Some(&slot)) = (self.queued.front_mut(), self.free.last()) {
            let len = (queued.end - queued.next).min(READ_BYTES as u64) as usize;
            if len == 0 {
                self.queued.pop_front();
                continue;
            }
            let (segment, offset, file) = (queued.segment, queued.next, Rc::clone(&queued.file));
            let bytes = &mut self.slots[slot].bytes_mut()[HEADROOM_BYTES..][..len];
            let read =
                opcode::Read::new(types::Fd(file.as_raw_fd()), bytes.as_mut_ptr(), len as u32);
            let read = read.offset(offset).build().user_data(slot as u64);
            // SAFETY: the slot's buffer is neither moved nor accessed before the read completes,
            // and the pending read keeps the file open. `Drop` waits for the read, or leaks both.
            if unsafe { self.ring.submission().push(&read) }.is_err() {
                break;
            }
            queued.next += len as u64;
            self.free.pop();
            self.reads.push_back(PendingRead {
                segment,
                offset,
                slot,
                len,
                result: None,
                _file: file,
            });
        }
        self.ring.submit().map(|_| ())
    }

    fn wait(&mut self) -> io::Result<()> {
        match self.ring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for done in self.ring.completion() {
            let slot = done.user_data() as usize;
            let mut in_flight = self.reads.iter_mut().filter(|pending| pending.result.is_none());
            if let Some(pending) = in_flight.find(|pending| pending.slot == slot) {
                pending.result = Some(done.result());
            }
        }
        Ok(())
    }

    /// Waits for the reads in flight and discards them.
    fn drain(&mut self) -> io::Result<()> {
        while self.reads.iter().any(|pending| pending.result.is_none()) {
            self.wait()?;
        }
        self.free.extend(self.reads.drain(..).map(|pending| pending.slot));
        Ok(())
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        if self.drain().is_err() {
            // Leak the buffers, because the kernel may still write to them.
            std::mem::take(&mut self.slots).into_iter().for_each(std::mem::forget);
            std::mem::take(&mut self.reads).into_iter().for_each(std::mem::forget);
        }
    }
}
