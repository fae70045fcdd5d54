//! The io_uring instance of a shard, through which it submits I/O and sleeps.
//!
//! WAL writes, sockets and wakeups share it. The top byte of a completion's `user_data` identifies
//! its owner.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, Submitter, opcode, squeue};

/// Completions of WAL writes.
pub(crate) const TAG_WAL: u8 = 1;
/// Completions of socket operations.
pub(crate) const TAG_NET: u8 = 2;
/// Completions of the wake-up read.
pub(crate) const TAG_WAKE: u8 = 3;

const ENTRIES: u32 = 512;

/// One completion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) user_data: u64,
    pub(crate) result: i32,
    pub(crate) flags: u32,
}

impl Completion {
    pub(crate) fn tag(self) -> u8 {
        (self.user_data >> 56) as u8
    }
}

/// The ring of one shard, created and used on the shard's thread.
pub(crate) struct Ring {
    uring: IoUring,
    wake: RawFd,
    /// The buffer of the eventfd read. Its 8 bytes are leaked, because the kernel cancels
    /// operations asynchronously after the ring is closed.
    wake_count: *mut u64,
    wake_armed: bool,
    /// An eventfd is registered for [`Ring::watch`].
    has_doorbell: bool,
}

impl Ring {
    /// Creates a ring that also waits on the eventfd `wake`, which must outlive it.
    pub(crate) fn new(wake: &impl AsRawFd) -> io::Result<Self> {
        // Not `DEFER_TASKRUN`, with which the doorbell can be milliseconds late. See decision 0096.
        let uring = IoUring::builder()
            .setup_single_issuer()
            .setup_coop_taskrun()
            .setup_clamp()
            .setup_cqsize(ENTRIES * 4)
            .build(ENTRIES)?;
        Ok(Self {
            uring,
            wake: wake.as_raw_fd(),
            wake_count: Box::leak(Box::new(0)),
            wake_armed: false,
            has_doorbell: false,
        })
    }

    /// Returns the submitter, for registering files and buffers.
    pub(crate) fn submitter(&self) -> Submitter<'_> {
        self.uring.submitter()
    }

    /// Takes all completions that have appeared, and returns their number. Appends all but a
    /// wake-up to `out`.
    pub(crate) fn reap(&mut self, out: &mut Vec<Completion>) -> usize {
        let queue = self.uring.completion();
        let count = queue.len();
        for cqe in queue {
            let completion =
                Completion { user_data: cqe.user_data(), result: cqe.result(), flags: cqe.flags() };
            if completion.tag() == TAG_WAKE {
                self.wake_armed = false;
            } else {
                out.push(completion);
            }
        }
        count
    }

    /// Lets `fill` put entries into the submission queue.
    pub(crate) fn fill<R>(
        &mut self,
        fill: impl FnOnce(&mut squeue::SubmissionQueue<'_>) -> R,
    ) -> R {
        fill(&mut self.uring.submission())
    }

    /// Whether the submission queue is full, so that more submissions may be waiting.
    pub(crate) fn is_full(&mut self) -> bool {
        self.uring.submission().is_full()
    }

    /// Submits without waiting. Returns whether anything was submitted. Errors are left for
    /// [`Ring::enter`] to report.
    pub(crate) fn submit(&mut self) -> bool {
        let is_empty = self.uring.submission().is_empty();
        !is_empty && self.uring.submit().is_ok()
    }

    /// Submits, and waits up to `wait` for a completion, or indefinitely for `None`. A zero wait
    /// still runs the kernel's pending task work, which posts completions.
    pub(crate) fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
        self.arm_wake();
        let result = match wait {
            Some(wait) => {
                let timespec = Timespec::from(wait);
                self.uring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&timespec))
            }
            None => self.uring.submitter().submit_and_wait(1),
        };
        match result {
            Ok(_) => Ok(()),
            Err(e) => match e.raw_os_error() {
                Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY) => Ok(()),
                _ => Err(e),
            },
        }
    }

    /// Submits, and prepares for a sleep elsewhere. If it returns true, the ring is idle and its
    /// next completion signals the eventfd `doorbell`, until [`Ring::unwatch`].
    pub(crate) fn watch(&mut self, doorbell: BorrowedFd<'_>) -> io::Result<bool> {
        // Operations that complete on submission should not leave a signal behind.
        if self.needs_enter() {
            self.enter(Some(Duration::ZERO))?;
        }
        if !self.is_idle() {
            return Ok(false);
        }
        if !self.has_doorbell {
            self.uring.submitter().register_eventfd(doorbell.as_raw_fd())?;
            self.has_doorbell = true;
        }
        self.uring.completion().enable_eventfd();
        fence(Ordering::SeqCst);
        // A completion since the last check has not signalled.
        let is_idle = self.is_idle();
        if !is_idle {
            self.unwatch();
        }
        Ok(is_idle)
    }

    /// Stops signalling the doorbell.
    pub(crate) fn unwatch(&mut self) {
        self.uring.completion().disable_eventfd();
    }

    /// Whether there is something to submit, or the kernel holds completions that did not fit.
    fn needs_enter(&mut self) -> bool {
        let queue = self.uring.submission();
        !queue.is_empty() || queue.cq_overflow()
    }

    /// Whether there is nothing to submit or to reap.
    fn is_idle(&mut self) -> bool {
        !self.needs_enter() && self.uring.completion().is_empty()
    }

    fn arm_wake(&mut self) {
        if self.wake_armed {
            return;
        }
        let entry = opcode::Read::new(Fd(self.wake), self.wake_count.cast(), 8)
            .build()
            .user_data(u64::from(TAG_WAKE) << 56);
        // SAFETY: the buffer is a leaked word, so it stays valid, and nothing else accesses it.
        self.wake_armed = unsafe { self.uring.submission().push(&entry) }.is_ok();
    }
}

/// Checks that this process may use io_uring.
pub(crate) fn probe() -> io::Result<()> {
    wal::uring::check_support()
}
