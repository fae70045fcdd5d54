//! Preallocates slabs on a background thread, and releases the cache of an idle WAL.
//!
//! On first touch, the kernel must allocate and zero a whole slab. That can take milliseconds,
//! which would otherwise delay an append.

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::arena::{Arena, Blocks};
use crate::op::Mark;
use crate::record::BLOCK_BYTES;

/// The time without writes after which the cache of recent entries is released.
pub(super) const RELEASE_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct SlabAllocator {
    /// Receives the slab that is being allocated, if any.
    pending: Option<Receiver<Blocks>>,
    /// The durable mark at the last turn.
    durable: Mark,
    /// When `durable` last changed; `None` once the cache has been released.
    changed: Option<Instant>,
}

impl SlabAllocator {
    /// Returns when [`SlabAllocator::turn`] will release the cache, if that has more than one slab.
    pub(super) fn next_deadline(&self, arena: &Arena) -> Option<Instant> {
        self.changed.filter(|_| arena.slabs() > 1).map(|at| at + RELEASE_AFTER)
    }

    /// Passes a finished slab to the arena, and starts the next if the arena will need it. If no
    /// thread can be spawned, or the slab is needed sooner, the arena allocates it itself.
    pub(super) fn turn(&mut self, arena: &mut Arena, durable: Mark, now: Instant) {
        if self.durable != durable {
            (self.durable, self.changed) = (durable, Some(now));
        } else if self.changed.is_some_and(|at| now.saturating_duration_since(at) >= RELEASE_AFTER)
        {
            self.changed = None;
            arena.release_cache();
        }
        match self.pending.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(slab)) => arena.add_idle(slab),
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.pending = arena.wanted_slab_bytes().and_then(|bytes| {
            let (made, slab) = channel();
            let thread = thread::Builder::new().name("wal-memory".to_owned());
            // The thread is detached, because joining is slow too. If the WAL is gone, the slab is
            // dropped.
            thread.spawn(move || drop(made.send(touched(bytes)))).ok().map(|_| slab)
        });
    }
}

/// Returns zeroed memory whose pages are mapped. Writing one byte of a page is enough for that.
fn touched(bytes: usize) -> Blocks {
    let mut blocks = Blocks::zeroed(bytes);
    blocks.bytes_mut().iter_mut().step_by(BLOCK_BYTES).for_each(|byte| *byte = 0);
    blocks
}
