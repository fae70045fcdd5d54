//! TCP relays that act as links of 100 Mbit/s with deep buffers, or only add a delay.
//!
//! Each direction of each connection has that rate. Nothing is dropped: a full buffer blocks the
//! sender. A node advertises the address of its relay, and binds another one with `listen_peer`.

#[path = "../../../src/node/test_cluster/delay_line.rs"]
mod delay_line;

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use socket2::SockRef;

use self::delay_line::Capacity;
use crate::ports::addresses;
use crate::wait::wait_for;

/// The transmission time of a byte at 100 Mbit/s.
const BYTE_TIME: Duration = Duration::from_nanos(80);
/// A full buffer takes 1.3 s to drain, which exceeds an election timeout.
const BUFFER: Capacity = Capacity { read_bytes: 32 << 10, reads: 512 };

#[derive(Debug, Default)]
struct Limits {
    is_rate_lifted: bool,
    /// The bytes that all links together may still deliver.
    budget: Option<usize>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The time that a byte takes in each direction, after its transmission.
    delay: Duration,
    limits: Mutex<Limits>,
    budget_changed: Condvar,
    delivered_bytes: AtomicUsize,
}

impl Shared {
    fn limits(&self) -> MutexGuard<'_, Limits> {
        self.limits.lock().unwrap()
    }

    fn set_budget(&self, budget: Option<usize>) {
        self.limits().budget = budget;
        self.budget_changed.notify_all();
    }

    /// Blocks while the budget is used up. The end of a connection has no bytes, and passes.
    fn spend(&self, bytes: usize) {
        let is_paused = |limits: &mut Limits| bytes > 0 && limits.budget == Some(0);
        let mut limits = self.budget_changed.wait_while(self.limits(), is_paused).unwrap();
        limits.budget = limits.budget.map(|left| left.saturating_sub(bytes));
        self.delivered_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// One relay for each node. They accept connections until this is dropped.
#[derive(Debug)]
pub struct SlowLinks {
    shared: Arc<Shared>,
    targets: Vec<SocketAddr>,
    listeners: Vec<(TcpListener, JoinHandle<()>)>,
}

impl SlowLinks {
    /// Listens on the advertised peer addresses.
    #[must_use]
    pub fn start(peers: &[SocketAddr]) -> Self {
        Self::listen(peers, addresses(peers.len()), Shared::default())
    }

    /// Like [`Self::start`], but the links have a round-trip time and no rate limit.
    #[must_use]
    pub fn with_round_trip(peers: &[SocketAddr], round_trip: Duration) -> Self {
        Self::in_front_of(addresses(peers.len()), peers, round_trip)
    }

    /// Like [`Self::with_round_trip`], for nodes that bind `targets`, which may be on other hosts.
    #[must_use]
    pub fn in_front_of(
        targets: Vec<SocketAddr>,
        peers: &[SocketAddr],
        round_trip: Duration,
    ) -> Self {
        let shared = Shared { delay: round_trip / 2, ..Shared::default() };
        let links = Self::listen(peers, targets, shared);
        links.lift_rate_limit();
        links
    }

    fn listen(peers: &[SocketAddr], targets: Vec<SocketAddr>, shared: Shared) -> Self {
        let shared = Arc::new(shared);
        let mut listeners = Vec::new();
        for (peer, &target) in peers.iter().zip(&targets) {
            let listener = TcpListener::bind(peer).unwrap();
            let (accepting, shared) = (listener.try_clone().unwrap(), Arc::clone(&shared));
            listeners.push((listener, thread::spawn(move || accept(&accepting, target, &shared))));
        }
        Self { shared, targets, listeners }
    }

    /// Returns the address that each node must bind.
    #[must_use]
    pub fn targets(&self) -> &[SocketAddr] {
        &self.targets
    }

    /// Returns each node's line of configuration.
    #[must_use]
    pub fn settings(&self) -> Vec<String> {
        self.targets.iter().map(|target| format!("listen_peer = '{target}'\n")).collect()
    }

    /// Returns the bytes that all links have delivered so far, in both directions.
    #[must_use]
    pub fn delivered_bytes(&self) -> usize {
        self.shared.delivered_bytes.load(Ordering::Relaxed)
    }

    /// Removes the rate limit, so that a backlog drains quickly.
    pub fn lift_rate_limit(&self) {
        self.shared.limits().is_rate_lifted = true;
    }

    /// Limits links that were created with a round-trip time to 100 Mbit/s too.
    pub fn limit_rate(&self) {
        self.shared.limits().is_rate_lifted = false;
    }

    /// Makes all links pause once they have together delivered `bytes` more. Ends an earlier pause.
    pub fn pause_after(&self, bytes: usize) {
        self.shared.set_budget(Some(bytes));
    }

    /// Waits for the pause that [`Self::pause_after`] has arranged.
    #[track_caller]
    pub fn wait_until_paused(&self) {
        wait_for("the links pause", || self.shared.limits().budget == Some(0));
    }

    /// Ends the pause.
    pub fn resume(&self) {
        self.shared.set_budget(None);
    }
}

impl Drop for SlowLinks {
    fn drop(&mut self) {
        self.resume();
        for (listener, thread) in self.listeners.drain(..) {
            // On Linux, this fails the pending `accept`.
            if SockRef::from(&listener).shutdown(Shutdown::Both).is_ok() {
                let _ = thread.join();
            }
        }
    }
}

fn accept(listener: &TcpListener, target: SocketAddr, shared: &Arc<Shared>) {
    while let Ok((inbound, _)) = listener.accept() {
        // The node may be down. Its peer then connects again.
        let Ok(outbound) = TcpStream::connect(target) else { continue };
        for (from, to) in [(&inbound, &outbound), (&outbound, &inbound)] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            to.set_nodelay(true).unwrap();
            let shared = Arc::clone(shared);
            thread::spawn(move || relay(&from, &to, &shared));
        }
    }
}

/// Delivery times are fixed on arrival, so a thread that wakes late does not lower the rate.
fn relay(from: &TcpStream, to: &TcpStream, shared: &Shared) {
    let mut sent = Instant::now();
    let schedule = |bytes| {
        sent = sent.max(Instant::now());
        if !shared.limits().is_rate_lifted {
            sent += BYTE_TIME * bytes as u32;
        }
        Some(sent + shared.delay)
    };
    delay_line::copy(from, to, &BUFFER, schedule, |bytes| shared.spend(bytes));
}
