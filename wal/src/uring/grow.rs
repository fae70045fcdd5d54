//! Memory for the writes to come, made ready by another thread. When it is first touched the system
//! must find and clear it, a slab at once: a host that has to find it first takes milliseconds,
//! which an append would wait for. And memory that nothing is written from any more, given back.

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::arena::{Arena, Blocks};
use crate::op::Mark;
use crate::record::BLOCK_BYTES;

/// A log that nobody has written to for so long keeps its newest entries on the disk alone.
pub(super) const REST_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Grow {
    /// Where the slab that is being made will come from, if one is.
    coming: Option<Receiver<Blocks>>,
    /// What was durable at the last look.
    durable: Mark,
    /// When that had changed, until the memory is given back.
    changed: Option<Instant>,
}

impl Grow {
    /// Returns when [`Grow::turn`] will release the cache, if that has more than one slab.
    pub(super) fn next_deadline(&self, arena: &Arena) -> Option<Instant> {
        self.changed.filter(|_| arena.slabs() > 1).map(|at| at + REST_AFTER)
    }

    /// Hands over what is ready, and begins the next one when the arena will want it. Where there
    /// is no thread the arena helps itself, as it does when it needs a slab sooner.
    pub(super) fn turn(&mut self, arena: &mut Arena, durable: Mark, now: Instant) {
        if self.durable != durable {
            (self.durable, self.changed) = (durable, Some(now));
        } else if self.changed.is_some_and(|at| now.saturating_duration_since(at) >= REST_AFTER) {
            self.changed = None;
            arena.rest();
        }
        match self.coming.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(slab)) => arena.give(slab),
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.coming = arena.wants().and_then(|bytes| {
            let (made, slab) = channel();
            let thread = thread::Builder::new().name("wal-memory".to_owned());
            // Nobody waits for its end: that takes a while, too. A log that is gone needs no slab.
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
