//! Measures the memory, instructions and time of a run, and stops the run at a limit.
//!
//! An abort is raised as a Lua memory error, for which Lua calls no `xpcall` handler: a handler
//! called from the hook would run without hooks. Code that catches the error gains nothing, because
//! the hook raises it again before every further instruction.

use std::alloc::{self, Layout};
use std::cell::{Cell, UnsafeCell};
use std::ffi::{c_int, c_void};
use std::ptr::{self, NonNull};
use std::time::Duration;

use super::ffi::{self, lua_State};
use crate::api::{Host, Limits};

/// The most instructions between two checks.
const MAX_INTERVAL: usize = 64;
/// One instruction can scan a whole block, for example to compare strings. Blocks from this size
/// on shorten the interval, so that at most about `SCAN_BYTES` are scanned between two checks.
const LARGE_BLOCK: usize = 64 << 10;
const SCAN_BYTES: usize = MAX_INTERVAL * LARGE_BLOCK;
/// Blocks up to this size are never refused. Lua may allocate outside any protected call, where a
/// failure would exit the process.
const SMALL_BLOCK: usize = 1 << 10;
/// The work units that count as one instruction. A unit is about the cost of processing one byte.
pub(super) const STEP: usize = 64;
/// The least growth of the heap between two full collections.
const COLLECTION_GAP: usize = 8 << 20;
const ALIGNMENT: usize = 8;

/// The limit that a run exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Instructions,
    Time,
    Memory,
    Reply,
}

/// The state of the current run that library functions share.
#[derive(Default)]
pub(crate) struct Session {
    /// Distinguishes the runs of one interpreter.
    pub(crate) run: Cell<u64>,
    /// Set by `redis.setresp`.
    pub(crate) resp3: Cell<bool>,
    /// The state of `math.random`.
    pub(crate) random: Cell<u64>,
    /// The number of `redis.log` messages.
    pub(crate) logged: Cell<u32>,
    pub(super) argument_bytes: Cell<usize>,
    pub(super) host: Cell<Option<NonNull<dyn Host>>>,
    pub(super) host_reply: UnsafeCell<Vec<u8>>,
}

/// The allocator's user data, which every thread of an interpreter can reach.
#[derive(Default)]
pub(super) struct Budget {
    pub(super) session: Session,
    pub(super) limits: Cell<Limits>,
    pub(super) exceeded: Cell<Option<Limit>>,
    /// The running Lua thread, if any.
    pub(super) thread: Cell<Option<NonNull<lua_State>>>,
    /// While set, no allocation is refused.
    pub(super) unprotected: Cell<bool>,
    pub(super) used: Cell<usize>,
    /// The part of `used` that is in large blocks.
    large: Cell<usize>,
    ceiling: Cell<usize>,
    collect_at: Cell<usize>,
    instructions: Cell<u64>,
    /// The work units that library functions may spend before the next check.
    credit: Cell<usize>,
    started: Cell<Duration>,
    /// The thread's CPU time when the clock first advanced. Short runs avoid that system call.
    cpu_started: Cell<Option<Duration>>,
}

impl Budget {
    /// Returns the budget of the interpreter that `thread` belongs to.
    ///
    /// # Safety
    /// `thread` must belong to an interpreter that uses [`allocate`] and outlives `'a`.
    pub(super) unsafe fn of<'a>(thread: *mut lua_State) -> &'a Self {
        let mut data = ptr::null_mut();
        // SAFETY: the user data of `allocate` is a `Budget`.
        unsafe {
            ffi::lua_getallocf(thread, &mut data);
            &*data.cast()
        }
    }

    /// Starts a run. Memory that is already in use does not count against it.
    pub(super) fn start(&self, limits: &Limits) {
        self.limits.set(*limits);
        self.ceiling.set(self.used.get().saturating_add(limits.memory));
        self.schedule_collection();
        self.instructions.set(0);
        self.credit.set(self.interval() * STEP);
        self.started.set(clock(libc::CLOCK_MONOTONIC_COARSE));
        self.cpu_started.set(None);
        self.session.run.set(self.session.run.get() + 1);
        self.session.resp3.set(false);
        self.session.logged.set(0);
        self.session.argument_bytes.set(0);
    }

    /// Lua's incremental collector falls far behind large allocations, and does not run when an
    /// allocation fails. Full collections keep garbage from exhausting the limit.
    fn schedule_collection(&self) {
        let used = self.used.get();
        let room = self.ceiling.get().saturating_sub(used);
        self.collect_at.set(used + used.max(COLLECTION_GAP).min(room / 2));
    }

    /// Returns the size of the largest block. It bounds the time of one instruction on one value.
    pub(super) fn largest_block(&self) -> usize {
        self.limits.get().memory / 4
    }

    fn interval(&self) -> usize {
        (SCAN_BYTES / self.large.get().max(LARGE_BLOCK)).max(1)
    }

    /// Records the first exceeded limit.
    pub(super) fn exceed(&self, limit: Limit) {
        self.exceeded.set(self.exceeded.get().or(Some(limit)));
        self.check_soon();
    }

    /// Causes a check before the next instruction or unit of work.
    pub(super) fn check_soon(&self) {
        self.credit.set(0);
        self.set_hook(1);
    }

    pub(super) fn arm(&self) {
        self.set_hook(self.interval());
    }

    fn set_hook(&self, interval: usize) {
        if let Some(thread) = self.thread.get() {
            // One concatenation can call hundreds of stock functions that each scan a large block.
            let calls = if self.large.get() > 0 { ffi::LUA_MASKCALL } else { 0 };
            let (mask, count) = (ffi::LUA_MASKCOUNT | calls, interval as c_int);
            // SAFETY: the thread is running. This only sets fields, and is allowed at any time.
            unsafe { ffi::lua_sethook(thread.as_ptr(), hook, mask, count) };
        }
    }

    /// Spends `units` of work. Returns false if a check is due.
    pub(super) fn spend(&self, units: usize) -> bool {
        let credit = self.credit.get();
        self.credit.set(credit.saturating_sub(units));
        credit > units
    }

    /// Reads the clock, and returns whether the run may continue.
    pub(super) fn poll(&self) -> bool {
        let elapsed = clock(libc::CLOCK_MONOTONIC_COARSE).saturating_sub(self.started.get());
        let cpu = || clock(libc::CLOCK_THREAD_CPUTIME_ID);
        let limit = self.limits.get().time;
        match self.cpu_started.get() {
            None if !elapsed.is_zero() => self.cpu_started.set(Some(cpu())),
            Some(started) if elapsed > limit => {
                // On a starved core, waiting for the full CPU time would cause an election.
                let share = if elapsed > limit + limit / 2 { 20 } else { 2 };
                if cpu().saturating_sub(started) > limit / share {
                    self.exceed(Limit::Time);
                }
            }
            _ => {}
        }
        self.exceeded.get().is_none()
    }

    /// Raises the abort if a limit is exceeded, and otherwise collects garbage if that is due.
    ///
    /// # Safety
    /// `thread` must be the running thread, in a hook or a C function.
    pub(super) unsafe fn check(&self, thread: *mut lua_State) {
        if !self.poll() {
            // SAFETY: the allocator refuses this size, so Lua raises a memory error.
            unsafe { ffi::lua_newuserdata(thread, isize::MAX as usize) };
        }
        if self.used.get() > self.collect_at.get() {
            // SAFETY: C functions may collect, and so may hooks with the patch in `build.rs`. There
            // are no finalizers.
            unsafe { ffi::lua_gc(thread, ffi::LUA_GCCOLLECT, 0) };
            self.schedule_collection();
        }
        self.credit.set(self.interval() * STEP);
    }

    /// Returns whether a block may grow by `growth` bytes to `size`.
    fn admit(&self, growth: usize, size: usize) -> bool {
        let used = self.used.get().saturating_add(growth);
        if used > self.ceiling.get() || size > self.largest_block() {
            self.exceed(Limit::Memory);
            return size <= SMALL_BLOCK || self.unprotected.get();
        }
        if size >= LARGE_BLOCK || used > self.collect_at.get() {
            self.check_soon();
        }
        true
    }
}

fn clock(id: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writing.
    unsafe { libc::clock_gettime(id, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

unsafe extern "C-unwind" fn hook(thread: *mut lua_State, frame: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls the hook with the running thread and a valid frame.
    let (budget, event, interval) =
        unsafe { (Budget::of(thread), (*frame).event, ffi::lua_gethookcount(thread)) };
    let mut count = 1;
    // Arming restarts the interval, so a call must not do it.
    if event == ffi::LUA_HOOKCOUNT {
        count = interval as u64;
        budget.arm();
    }
    budget.instructions.set(budget.instructions.get() + count);
    if budget.instructions.get() > budget.limits.get().instructions {
        budget.exceed(Limit::Instructions);
    }
    // SAFETY: as above.
    unsafe { budget.check(thread) };
}

/// The `lua_Alloc` function. `data` points to a [`Budget`].
pub(super) unsafe extern "C" fn allocate(
    data: *mut c_void,
    block: *mut c_void,
    old_size: usize,
    size: usize,
) -> *mut c_void {
    // SAFETY: the budget outlives its interpreter.
    let budget = unsafe { &*data.cast::<Budget>() };
    if size > old_size && (size >= isize::MAX as usize / 2 || !budget.admit(size - old_size, size))
    {
        budget.exceed(Limit::Memory);
        return ptr::null_mut();
    }
    // SAFETY: Lua passes the size with which `block` was allocated, or 0 with a null pointer. No
    // size is near `isize::MAX`.
    let block = unsafe {
        let layout = |size| Layout::from_size_align_unchecked(size, ALIGNMENT);
        match (old_size, size) {
            (0, 0) => ptr::null_mut(),
            (0, _) => alloc::alloc(layout(size)),
            (_, 0) => {
                alloc::dealloc(block.cast(), layout(old_size));
                ptr::null_mut()
            }
            _ => alloc::realloc(block.cast(), layout(old_size), size),
        }
    };
    if block.is_null() && size > 0 {
        budget.exceed(Limit::Memory);
        return ptr::null_mut();
    }
    budget.used.set(budget.used.get() - old_size + size);
    if size >= LARGE_BLOCK || old_size >= LARGE_BLOCK {
        let large = |size| if size >= LARGE_BLOCK { size } else { 0 };
        budget.large.set(budget.large.get() - large(old_size) + large(size));
    }
    block.cast()
}
