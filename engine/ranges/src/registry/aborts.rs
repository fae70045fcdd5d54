//! Delays the abort of a thread that runs the service, until its call has failed.
//!
//! Rust aborts after a stack overflow and after a failed allocation. The call is in no log, so each
//! new leader would repeat it and abort too. A signal handler therefore holds the thread for a few
//! seconds, in which the others [block](super::supervisor) the call and log its failure. The
//! thread may have a lock that they need, so the handler also stores the call for the next start.
//!
//! A stack overflow is held at its `SIGSEGV`. The standard library's handler of that aborts with a
//! lock, without which no thread can start.
//!
//! The handler uses only atomics and async-signal-safe functions. It always passes the signal to
//! the earlier action, so it prevents no end of the process.

use std::cell::{Cell, OnceCell};
use std::ffi::{CString, c_int, c_void};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{io, ptr, thread};

use super::activity::CoarseTime;

/// The thread waits this many election timeouts for its call to expire. That of a read takes 10.
const EXPIRY_TIMEOUTS: u32 = 11;
/// It then waits this many for the failure to be committed, and for the repetition of its batch.
const COMMIT_TIMEOUTS: u32 = 2;
const POLLS_PER_TIMEOUT: u32 = 8;
/// After a stack overflow, the handler of `SIGABRT` runs within that of `SIGSEGV`. The standard
/// library's stack for signals has room for only one of them.
const SIGNAL_STACK_BYTES: usize = 64 << 10;
/// A fault this close to the end of the stack is an overflow. Others may be normal for a runtime.
const OVERFLOW_DISTANCE_BYTES: usize = 64 << 10;
const SIGNALS: [c_int; 2] = [libc::SIGABRT, libc::SIGSEGV];

type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

/// The actions of the [`SIGNALS`] before the handler.
static EARLIER_ACTIONS: OnceLock<[libc::sigaction; 2]> = OnceLock::new();

thread_local! {
    /// Null, except within [`AbortDelay::guard`], which borrows both.
    static CURRENT: Cell<(*const AbortDelay, *const CallState)> =
        const { Cell::new((ptr::null(), ptr::null())) };
    /// The lowest address of the thread's stack, or zero if it is not known.
    static STACK_END: Cell<usize> = const { Cell::new(0) };
    static SIGNAL_STACK: OnceCell<SignalStack> = const { OnceCell::new() };
}

/// What the handler shares with a batch.
#[derive(Debug, Default)]
pub(super) struct CallState {
    /// When the batch began.
    pub(super) started: CoarseTime,
    /// A hash of the key and the input of the current call.
    pub(super) digest: AtomicU64,
    pub(super) is_aborting: AtomicBool,
    pub(super) is_expired: AtomicBool,
}

/// The settings of one node for the handler.
#[derive(Debug)]
pub(super) struct AbortDelay {
    election_timeout: Duration,
    /// The handler appends the digest of its call here.
    file: CString,
}

impl AbortDelay {
    /// Installs the handler, unless the process has it.
    pub(super) fn install(election_timeout: Duration, file: &Path) -> io::Result<Self> {
        let file = CString::new(file.as_os_str().as_bytes())?;
        // The handler must find the earlier actions from its first moment.
        if EARLIER_ACTIONS.set(SIGNALS.map(action_of)).is_ok() {
            SIGNALS.into_iter().try_for_each(install_handler)?;
        }
        Ok(Self { election_timeout, file })
    }

    /// Runs `call`, and holds this thread if that aborts.
    #[inline]
    pub(super) fn guard<T>(&self, state: &CallState, call: impl FnOnce() -> T) -> T {
        /// Also runs if the call unwinds.
        struct Restore((*const AbortDelay, *const CallState));

        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }

        SIGNAL_STACK.with(|stack| _ = stack.get_or_init(SignalStack::install));
        let _restore = Restore(CURRENT.replace((self, state)));
        call()
    }

    fn hold(&self, state: &CallState) {
        let (digest, spent) = (state.digest.load(Relaxed).to_le_bytes(), state.started.elapsed());
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND;
        // SAFETY: The path ends with a zero, and the buffer has the given length. If the file does
        // not open, `write` fails. The process is about to end, and closes the file.
        unsafe {
            let file = libc::open(self.file.as_ptr(), flags, 0o600);
            libc::write(file, digest.as_ptr().cast(), digest.len());
        }
        state.is_aborting.store(true, Relaxed);
        let polls = 0..EXPIRY_TIMEOUTS * POLLS_PER_TIMEOUT;
        for _ in polls.take_while(|_| !state.is_expired.load(Relaxed)) {
            // This is `clock_nanosleep`, repeated after interruptions.
            thread::sleep(self.election_timeout / POLLS_PER_TIMEOUT);
        }
        thread::sleep(self.election_timeout * COMMIT_TIMEOUTS + spent);
    }
}

fn action_of(signal: c_int) -> libc::sigaction {
    // SAFETY: Zeros are a valid `sigaction`, the default one. The call only writes to it.
    unsafe {
        let mut action = std::mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action);
        action
    }
}

fn install_handler(signal: c_int) -> io::Result<()> {
    // SAFETY: Zeros are a valid `sigaction` with an empty mask. The handler has the signature for
    // an action with `SA_SIGINFO`.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle as Handler as libc::sighandler_t;
        action.sa_flags = libc::SA_ONSTACK | libc::SA_SIGINFO;
        libc::sigaction(signal, &raw const action, ptr::null_mut())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    let (delay, state) = CURRENT.get();
    // SAFETY: Both are null, or are borrowed by a call of `guard` that this signal has interrupted.
    if let Some((delay, state)) = unsafe { delay.as_ref().zip(state.as_ref()) } {
        // SAFETY: The kernel, or a later handler, passes a valid `info` to an `SA_SIGINFO` action.
        let address = || unsafe { (*info).si_addr() }.addr();
        let is_overflow = || address().abs_diff(STACK_END.get()) <= OVERFLOW_DISTANCE_BYTES;
        if !state.is_aborting.load(Relaxed) && (signal == libc::SIGABRT || is_overflow()) {
            delay.hold(state);
        }
    }

    let Some(actions) = EARLIER_ACTIONS.get() else { return };
    let earlier = &actions[usize::from(signal == libc::SIGSEGV)];
    // SAFETY: The action has come from the kernel, and its flags tell the handler's signature. A
    // raised signal is blocked until this handler returns, and is then delivered to that action.
    unsafe {
        if earlier.sa_flags & libc::SA_RESETHAND != 0 {
            libc::signal(signal, libc::SIG_DFL);
        }
        match earlier.sa_sigaction {
            libc::SIG_DFL | libc::SIG_IGN => {
                libc::sigaction(signal, earlier, ptr::null_mut());
                libc::raise(signal);
            }
            handler if earlier.sa_flags & libc::SA_SIGINFO != 0 => {
                std::mem::transmute::<usize, Handler>(handler)(signal, info, context);
            }
            handler => std::mem::transmute::<usize, extern "C" fn(c_int)>(handler)(signal),
        }
    }
}

/// Returns the lowest address of this thread's stack, or zero.
fn stack_end() -> usize {
    let (mut attributes, mut end, mut bytes) = (MaybeUninit::uninit(), ptr::null_mut(), 0);
    // SAFETY: The attributes are used and destroyed only if the first call has initialized them.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) == 0 {
            libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut end, &raw mut bytes);
            libc::pthread_attr_destroy(attributes.as_mut_ptr());
        }
    }
    end.addr()
}

/// The stack on which this thread's signal handlers run.
struct SignalStack(Vec<MaybeUninit<u8>>);

impl SignalStack {
    #[cold]
    fn install() -> Self {
        STACK_END.set(stack_end());
        let mut stack = Self(Box::new_uninit_slice(SIGNAL_STACK_BYTES).into_vec());
        let (ss_sp, ss_size) = (stack.0.as_mut_ptr().cast(), stack.0.len());
        let enabled = libc::stack_t { ss_sp, ss_flags: 0, ss_size };
        // SAFETY: The memory is used for nothing else, and is disabled before it is freed. After a
        // failure, the thread keeps its earlier stack.
        unsafe { libc::sigaltstack(&raw const enabled, ptr::null_mut()) };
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
