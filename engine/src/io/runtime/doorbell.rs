//! The eventfd through which the shard's ring and other threads wake glommio's reactor.

use std::cell::RefCell;
use std::future::Future;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use glommio::io::BufferedFile;

use super::alarm::{is_ready, resume_loop};

pub(super) struct Doorbell {
    eventfd: Rc<BufferedFile>,
    read: RefCell<Option<Pin<Box<dyn Future<Output = ()>>>>>,
    is_reading: Arc<Reading>,
}

/// Whether a read is in flight. As a waker, it records the end of that read.
struct Reading(AtomicBool);

impl Wake for Reading {
    fn wake(self: Arc<Self>) {
        self.0.store(false, Ordering::Relaxed);
        resume_loop();
    }
}

impl Doorbell {
    pub(super) fn new(eventfd: OwnedFd) -> Self {
        // SAFETY: the descriptor is open, and its ownership passes to the file.
        let eventfd = Rc::new(unsafe { BufferedFile::from_raw_fd(eventfd.into_raw_fd()) });
        let is_reading = Arc::new(Reading(AtomicBool::new(false)));
        Self { eventfd, read: RefCell::new(None), is_reading }
    }

    /// Makes the next signal resume the loop. An eventfd counts, so an earlier signal does too.
    pub(super) fn listen(&self) {
        if self.is_reading.0.swap(true, Ordering::Relaxed) {
            return;
        }
        let eventfd = Rc::clone(&self.eventfd);
        // A failed read is a spurious wake-up.
        let mut read = Box::pin(async move { drop(eventfd.read_at(0, 8).await) });
        let has_ended = is_ready(read.as_mut(), &Waker::from(Arc::clone(&self.is_reading)));
        debug_assert!(!has_ended, "glommio submits a read after the first poll");
        self.read.replace(Some(read));
    }
}
