//! Keeps one bad call of the service from stopping its range or the whole cluster.
//!
//! The call cannot be undone, so its thread is given up and the call is *blocked*: when a request
//! comes to an equal call, with the same key and input, it fails without running it. The leader
//! logs that failure like any other, so no later leader repeats the call.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use flaredb_settings::memory::{available_bytes, used_bytes};

use super::aborts::{AbortDelay, CallState};
use crate::sync::lock;
use crate::wire::Fault;

/// A call expires after this many election timeouts. The engine offers to expire reads after 8.
const CALL_TIMEOUTS: u32 = 6;
/// A block waits this long for an equal call, unless the blocked call still runs.
const BLOCK_TIME: Duration = Duration::from_secs(60);
/// It then holds for this many election timeouts, because the first failure may not be logged.
const LOGGING_TIMEOUTS: u32 = 2;
/// A call that has taken less memory is never at fault.
const GROWTH_BYTES_MIN: u64 = 32 << 20;
/// In the data directory: the digests of the calls that have ended the process.
const FATAL_CALLS_FILE: &str = "FATAL_CALLS";
/// A key is cut to this many bytes.
const KEY_BYTES_MAX: usize = 200;

/// The reason that a call is given up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Violation {
    #[default]
    Time,
    Memory,
    Abort,
}

impl Violation {
    pub(crate) fn describe(self, key: &[u8]) -> String {
        let effect = match self {
            Self::Time => "takes longer than 6 election timeouts; divide its work",
            Self::Memory => "takes half of the memory that its node has left; correct the service",
            Self::Abort => {
                "aborts its node, as by exhausting the stack or the memory; correct the service"
            }
        };
        format!("the command or query for key \"{}\" {effect}", printable(key))
    }

    pub(crate) fn fault(self, key: &[u8]) -> Fault {
        Fault::TooLarge(self.describe(key))
    }
}

pub(super) fn printable(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(KEY_BYTES_MAX)].escape_ascii()
}

#[derive(Debug)]
struct BlockedCall {
    digest: u64,
    violation: Violation,
    /// It holds while the call keeps its thread, so that its repetitions take no further ones.
    call: Weak<CallState>,
    /// It also holds until this time, for the repetition of its batch.
    pending_until: Option<Instant>,
}

impl BlockedCall {
    fn is_running(&self) -> bool {
        self.call.strong_count() > 0
    }
}

#[derive(Debug)]
struct Settings {
    election_timeout: Duration,
    file: PathBuf,
    abort_delay: Option<AbortDelay>,
}

/// The limits on the calls of a node's service, and the blocked calls. Until it is started, as in
/// the simulator, no call expires.
#[derive(Debug, Default)]
pub(crate) struct Supervisor {
    settings: OnceLock<Settings>,
    blocked_calls: Mutex<Vec<BlockedCall>>,
    has_blocked_calls: AtomicBool,
}

impl Supervisor {
    /// Sets the limits, and blocks the calls that have ended the last process in `data`.
    pub(crate) fn start(&self, election_timeout: Duration, data: &Path) {
        let file = data.join(FATAL_CALLS_FILE);
        for digest in fs::read(&file).unwrap_or_default().as_chunks().0 {
            self.add(u64::from_le_bytes(*digest), Violation::Abort, Weak::new(), true);
        }
        // Usually there is none. One that stays only fails those calls again after the next start.
        let _ = fs::remove_file(&file);
        let abort_delay = AbortDelay::install(election_timeout, &file)
            .inspect_err(|error| tracing::warn!(%error, "failed to install a signal handler"));
        let abort_delay = abort_delay.ok();
        self.settings.get_or_init(|| Settings { election_timeout, file, abort_delay });
    }

    pub(super) fn is_started(&self) -> bool {
        self.settings.get().is_some()
    }

    #[inline]
    pub(super) fn election_timeout(&self) -> Duration {
        self.settings.get().map_or(Duration::MAX, |settings| settings.election_timeout)
    }

    /// Returns the time after which a call expires.
    pub(super) fn call_limit(&self) -> Duration {
        self.election_timeout().saturating_mul(CALL_TIMEOUTS)
    }

    #[inline]
    pub(super) fn abort_delay(&self) -> Option<&AbortDelay> {
        self.settings.get()?.abort_delay.as_ref()
    }

    /// Returns whether the process has grown by as much as it has left, since the first call with
    /// this `seen_bytes`. The other half gives the leader about as long again to log the failure.
    pub(super) fn has_taken_half(&self, seen_bytes: &mut Option<u64>) -> bool {
        // A call that was blocked for its memory explains any growth.
        let is_growing = |it: &BlockedCall| it.violation == Violation::Memory && it.is_running();
        if lock(&self.blocked_calls).iter().any(is_growing) {
            *seen_bytes = None;
        }
        let bytes = used_bytes();
        let growth = bytes.saturating_sub(*seen_bytes.get_or_insert(bytes));
        growth >= GROWTH_BYTES_MIN && growth >= available_bytes()
    }

    /// Blocks the current call of a batch. If that `is_repeated`, the repetition fails even if
    /// the call has returned by then.
    pub(super) fn block(
        &self,
        call: &Arc<CallState>,
        digest: u64,
        violation: Violation,
        is_repeated: bool,
    ) {
        self.add(digest, violation, Arc::downgrade(call), is_repeated);
        // The kernel ends a process without notice. An abort has stored its digest itself.
        if violation == Violation::Memory
            && let Some(Err(error)) = self.settings.get().map(|it| store(&it.file, digest))
        {
            tracing::warn!(%error, "failed to store a call that may end the process");
        }
    }

    fn add(&self, digest: u64, violation: Violation, call: Weak<CallState>, is_pending: bool) {
        let pending_until = is_pending.then(|| Instant::now() + BLOCK_TIME);
        let mut blocked_calls = lock(&self.blocked_calls);
        blocked_calls.push(BlockedCall { digest, violation, call, pending_until });
        self.has_blocked_calls.store(true, Relaxed);
    }

    /// Returns why the call for `key` with this digest must not run, if it must not.
    #[inline]
    pub(super) fn violation_of(&self, digest: u64, key: &[u8]) -> Option<Violation> {
        self.has_blocked_calls.load(Relaxed).then(|| self.find_blocked(digest, key))?
    }

    #[cold]
    fn find_blocked(&self, digest: u64, key: &[u8]) -> Option<Violation> {
        let (mut blocked_calls, now) = (lock(&self.blocked_calls), Instant::now());
        blocked_calls.retain(|it| it.is_running() || it.pending_until > Some(now));
        self.has_blocked_calls.store(!blocked_calls.is_empty(), Relaxed);
        let blocked = blocked_calls.iter_mut().find(|it| it.digest == digest)?;
        let (violation, is_from_file) = (blocked.violation, blocked.call.ptr_eq(&Weak::new()));
        let soon = now.checked_add(self.election_timeout().saturating_mul(LOGGING_TIMEOUTS));
        blocked.pending_until = blocked.pending_until.min(soon);
        drop(blocked_calls);
        if is_from_file {
            tracing::error!("{}", violation.describe(key));
        }
        Some(violation)
    }
}

fn store(file: &Path, digest: u64) -> io::Result<()> {
    OpenOptions::new().create(true).append(true).open(file)?.write_all(&digest.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_outlasts_an_evaluation_that_is_dropped() {
        let (dir, supervisor) = (tempfile::tempdir().unwrap(), Supervisor::default());
        supervisor.start(Duration::from_secs(1000), dir.path());
        supervisor.block(&Arc::default(), 0, Violation::Time, true);
        assert_eq!([0; 2].map(|_| supervisor.violation_of(0, b"")), [Some(Violation::Time); 2]);
    }

    #[test]
    fn a_block_holds_for_one_repetition_and_while_its_call_runs() {
        let (supervisor, call) = (Supervisor::default(), Arc::<CallState>::default());
        for (digest, ends_early) in [(1, true), (2, false)] {
            let call = if ends_early { Arc::default() } else { Arc::clone(&call) };
            supervisor.block(&call, digest, Violation::Time, true);
        }
        let are_refused = || [1, 2, 3].map(|digest| supervisor.violation_of(digest, b"").is_some());
        assert_eq!([are_refused(), are_refused()], [[true, true, false], [false, true, false]]);
        drop(call);
        assert_eq!(are_refused(), [false; 3]);
    }

    #[test]
    fn a_stored_call_fails_once_after_a_start() {
        let (dir, supervisor) = (tempfile::tempdir().unwrap(), Supervisor::default());
        let file = dir.path().join("FATAL_CALLS");
        store(&file, 0x0102).unwrap();
        assert_eq!(fs::read(&file).unwrap(), [2, 1, 0, 0, 0, 0, 0, 0]);
        supervisor.start(Duration::ZERO, dir.path());
        let violations = [0; 2].map(|_| supervisor.violation_of(0x0102, b""));
        assert_eq!((violations, file.exists()), ([Some(Violation::Abort), None], false));
    }
}
