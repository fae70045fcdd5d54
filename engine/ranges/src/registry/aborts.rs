//! Delays the abort of a thread that runs the service, until its call has failed.
//!
//! Rust aborts after a stack overflow and after a failed allocation. The call is in no log, so each
//! new leader would repeat it and abort too. The handler of `SIGABRT` therefore holds the thread
//! for a few seconds, in which the others [convict](super::supervisor) the call and log its
//! failure. The thread may have a lock that they need, so the handler also stores the call for the
//! next start.
//!
//! The handler uses only atomics and async-signal-safe functions. It always ends the process, as
//! the action before it would have.

use std::cell::{Cell, OnceCell};
use std::ffi::{CString, c_int};
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;
use std::{io, ptr};

/// The thread waits this many election timeouts for its call to expire. That of a read takes 10.
const EXPIRY_TIMEOUTS: u32 = 11;
/// It then waits this many for the failure to be committed.
const COMMIT_TIMEOUTS: u32 = 2;
const POLLS_PER_TIMEOUT: u32 = 8;
/// After a stack overflow, the handler runs within that of `SIGSEGV`. The standard library's stack
/// for signals has room for only one of them.
const SIGNAL_STACK_BYTES: usize = 64 << 10;

/// The action of `SIGABRT` before the handler, or the error number of its installation.
static EARLIER_ACTION: OnceLock<Result<libc::sigaction, c_int>> = OnceLock::new();

thread_local! {
    /// Null unless the thread has a [`ThreadGuard`], which keeps both alive.
    static CURRENT: Cell<(*const AbortDelay, *const CallState)> =
        const { Cell::new((ptr::null(), ptr::null())) };
    static SIGNAL_STACK: OnceCell<SignalStack> = const { OnceCell::new() };
}

/// What the handler shares with a batch.
#[derive(Debug, Default)]
pub(super) struct CallState {
    /// A hash of the key and the input of the current call.
    pub(super) digest: AtomicU64,
    pub(super) is_aborting: AtomicBool,
    pub(super) is_expired: AtomicBool,
}

/// The settings of one node for the handler.
#[derive(Debug)]
pub(super) struct AbortDelay {
    poll_interval: Duration,
    /// The handler appends the digest of its call here.
    file: CString,
}

impl AbortDelay {
    /// Installs the handler, unless the process has it.
    pub(super) fn install(election_timeout: Duration, file: &Path) -> io::Result<Self> {
        let file = CString::new(file.as_os_str().as_bytes())?;
        match EARLIER_ACTION.get_or_init(install_handler) {
            Ok(_) => Ok(Self { poll_interval: election_timeout / POLLS_PER_TIMEOUT, file }),
            Err(number) => Err(io::Error::from_raw_os_error(*number)),
        }
    }

    fn hold(&self, state: &CallState) {
        let (digest, flags) = (
            state.digest.load(Relaxed).to_le_bytes(),
            libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND,
        );
        // SAFETY: The path ends with a zero, and the buffer has the given length. If the file does
        // not open, `write` fails. The process is about to end, and closes the file.
        unsafe {
            let file = libc::open(self.file.as_ptr(), flags, 0o600);
            libc::write(file, digest.as_ptr().cast(), digest.len());
        }
        state.is_aborting.store(true, Relaxed);
        let polls = (0..EXPIRY_TIMEOUTS * POLLS_PER_TIMEOUT)
            .take_while(|_| !state.is_expired.load(Relaxed));
        // This is `clock_nanosleep`, repeated after interruptions.
        polls.for_each(|_| std::thread::sleep(self.poll_interval));
        std::thread::sleep(self.poll_interval * POLLS_PER_TIMEOUT * COMMIT_TIMEOUTS);
    }
}

fn install_handler() -> Result<libc::sigaction, c_int> {
    let mut earlier = MaybeUninit::uninit();
    // SAFETY: Zeros are a valid `sigaction` with an empty mask. The handler has the signature for
    // an action without `SA_SIGINFO`. On success, the call has initialized `earlier`.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle_abort as extern "C" fn(c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_ONSTACK;
        match libc::sigaction(libc::SIGABRT, &raw const action, earlier.as_mut_ptr()) {
            0 => Ok(earlier.assume_init()),
            _ => Err(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EINVAL)),
        }
    }
}

extern "C" fn handle_abort(signal: c_int) {
    let (delay, state) = CURRENT.get();
    // SAFETY: Both are null, or a `ThreadGuard` of this thread owns them. That thread is
    // interrupted, so it cannot drop the guard.
    if let Some((delay, state)) = unsafe { delay.as_ref().zip(state.as_ref()) } {
        delay.hold(state);
    }
    // SAFETY: The action has come from the kernel. The signal is blocked until this handler
    // returns, and is then delivered to that action.
    unsafe {
        match EARLIER_ACTION.get() {
            Some(Ok(earlier)) => _ = libc::sigaction(signal, earlier, ptr::null_mut()),
            _ => _ = libc::signal(signal, libc::SIG_DFL),
        }
        libc::raise(signal);
    }
}

/// Has the handler hold this thread. It is not `Send`, so only that thread can drop it.
pub(super) struct ThreadGuard {
    _delay: Arc<AbortDelay>,
    _state: Arc<CallState>,
    _on_this_thread: PhantomData<MutexGuard<'static, ()>>,
}

impl ThreadGuard {
    pub(super) fn new(delay: &Arc<AbortDelay>, state: &Arc<CallState>) -> Self {
        SIGNAL_STACK.with(|stack| _ = stack.get_or_init(SignalStack::install));
        CURRENT.set((Arc::as_ptr(delay), Arc::as_ptr(state)));
        Self { _delay: Arc::clone(delay), _state: Arc::clone(state), _on_this_thread: PhantomData }
    }
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        CURRENT.set((ptr::null(), ptr::null()));
    }
}

/// The stack on which this thread's signal handlers run.
struct SignalStack(Box<[MaybeUninit<u8>]>);

impl SignalStack {
    fn install() -> Self {
        let mut stack = Self(Box::new_uninit_slice(SIGNAL_STACK_BYTES));
        let (ss_sp, ss_size) = (stack.0.as_mut_ptr().cast(), stack.0.len());
        // SAFETY: The memory is used for nothing else, and is disabled before it is freed. After a
        // failure, the thread keeps its earlier stack.
        unsafe {
            libc::sigaltstack(&libc::stack_t { ss_sp, ss_flags: 0, ss_size }, ptr::null_mut())
        };
        stack
    }
}

impl Drop for SignalStack {
    fn drop(&mut self) {
        let (ss_sp, ss_size) = (ptr::null_mut(), self.0.len());
        let disabled = libc::stack_t { ss_sp, ss_flags: libc::SS_DISABLE, ss_size };
        // SAFETY: It names no memory. No handler runs a destructor, so the stack is not in use.
        unsafe { libc::sigaltstack(&raw const disabled, ptr::null_mut()) };
    }
}
