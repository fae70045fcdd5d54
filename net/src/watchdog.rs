//! A thread that detects a stalled event loop, and tells the peers that the node is busy, not dead.
//!
//! A stalled loop cannot send, so each notice takes a connection of its own to the peer port.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::NodeId;

use crate::inquiry::inquire;
use crate::session::Hello;
use crate::tls::Tls;

/// How much longer than usual a group waits for a busy node, in election timeouts.
pub const BUSY_GRACE_TIMEOUTS: u32 = 10;
/// Checks per election timeout. A stall is detected by the second check.
const CHECKS_PER_TIMEOUT: u32 = 8;
const INTERVAL_MIN: Duration = Duration::from_millis(5);

/// The running thread. Dropping this stops it.
#[derive(Debug)]
pub struct Watchdog {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Calls `check` eight times per election timeout. `own` is the hello of the node's shard 0.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(
        own: &Hello,
        tls: Option<Tls>,
        election_timeout: Duration,
        mut check: impl FnMut(&mut BusyNotifier) + Send + 'static,
    ) -> io::Result<Self> {
        let interval = (election_timeout / CHECKS_PER_TIMEOUT).max(INTERVAL_MIN);
        let mut notifier =
            BusyNotifier { notice: own.busy_notice(), tls, senders: BTreeMap::new() };
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                notifier.senders.retain(|_, sender| !sender.is_finished());
                check(&mut notifier);
            }
        };
        let thread = thread::Builder::new().name(format!("n{}-watchdog", own.node)).spawn(run)?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if self.stop.send(()).is_err() || self.thread.take().is_some_and(|t| t.join().is_err()) {
            tracing::error!("watchdog thread exited abnormally");
        }
    }
}

/// Sends the busy notices of a [`Watchdog`].
pub struct BusyNotifier {
    notice: Hello,
    tls: Option<Tls>,
    /// The notices in flight. Each has a thread, so that a slow peer delays no other.
    senders: BTreeMap<NodeId, JoinHandle<()>>,
}

impl BusyNotifier {
    /// Sends a notice to the first of `addrs` at which `node` answers, unless one is in flight.
    /// Does not block: another thread iterates over `addrs`.
    pub fn notify(
        &mut self,
        node: NodeId,
        addrs: impl Iterator<Item = SocketAddr> + Send + 'static,
    ) {
        if self.senders.contains_key(&node) {
            return;
        }
        let (notice, tls) = (self.notice, self.tls.clone());
        let send = move || {
            for addr in addrs {
                match inquire(&notice, node, addr, tls.as_ref()) {
                    Ok(_) => return,
                    Err(error) => tracing::debug!(%node, %addr, %error, "busy notice failed"),
                }
            }
        };
        match thread::Builder::new().name("busy-notice".into()).spawn(send) {
            Ok(sender) => drop(self.senders.insert(node, sender)),
            Err(error) => tracing::warn!(%node, %error, "failed to start a busy notice thread"),
        }
    }
}

/// The progress of one event loop, as observed by the checks of a [`Watchdog`].
#[derive(Clone, Copy, Debug, Default)]
pub struct LoopProgress {
    iteration: Option<u64>,
    stalled_checks: u32,
}

impl LoopProgress {
    /// Records the number of the loop's current iteration, or `None` if it is asleep.
    pub fn observe(&mut self, iteration: Option<u64>) {
        let is_stalled = iteration.is_some() && iteration == self.iteration;
        self.stalled_checks = if is_stalled { self.stalled_checks.saturating_add(1) } else { 0 };
        self.iteration = iteration;
    }

    /// Returns the consecutive checks that found the loop in the same iteration as the one before.
    #[must_use]
    pub fn stalled_checks(self) -> u32 {
        self.stalled_checks
    }

    /// Returns whether the stall has reached an election timeout with the latest check.
    #[must_use]
    pub fn has_just_timed_out(self) -> bool {
        self.stalled_checks == CHECKS_PER_TIMEOUT
    }

    /// Returns whether the loop is stalled. After the grace period it is hung, not busy.
    #[must_use]
    pub fn is_busy(self) -> bool {
        (1..=BUSY_GRACE_TIMEOUTS * CHECKS_PER_TIMEOUT).contains(&self.stalled_checks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_is_busy_while_it_is_awake_in_one_iteration_until_it_counts_as_hung() {
        let mut progress = LoopProgress::default();
        let mut is_busy = |iteration| {
            progress.observe(iteration);
            progress.is_busy()
        };
        let checks = [None, None, Some(1), Some(2), Some(2), Some(3), None, Some(3)];
        assert_eq!(checks.map(&mut is_busy), [0, 0, 0, 0, 1, 0, 0, 0].map(|busy| busy == 1));
        assert_eq!((0..1000).filter(|_| is_busy(Some(3))).count(), 80);
    }
}
