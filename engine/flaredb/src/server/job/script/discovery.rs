//! Finds the keys of a script that cannot get past a missing one, such as a sum over a list of IDs.
//!
//! Each ordinary run would find one more key, at the cost of reading all earlier ones. Lua 5.1
//! cannot suspend a script inside `pcall` or an iterator, so it runs on a thread, which waits for
//! each missing value from the nearest replica. These values are guesses: such a run is incomplete
//! like any other that has lacked a key, and only its needs are used.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use bytes::Bytes;
use engine::{Client, GroupId};
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};

/// The threads of a process, including those of slow scripts. Further scripts run on their shards.
const THREADS_MAX: usize = 16;

static THREADS: AtomicUsize = AtomicUsize::new(0);

/// The right to run one thread.
pub(super) struct Permit(());

impl Permit {
    pub(super) fn take() -> Option<Self> {
        THREADS
            .try_update(Relaxed, Relaxed, |n| (n < THREADS_MAX).then_some(n + 1))
            .ok()
            .map(|_| Self(()))
    }

    /// Starts the thread. The script's own time limit ends it.
    pub(super) fn spawn<T: Send + 'static>(
        self,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        let body = move || {
            let _permit = self;
            // The thread inherits the CPU of a pinned shard, and shares it if this fails.
            let _ = sched_getaffinity(Some(getpid())).and_then(|all| sched_setaffinity(None, &all));
            run()
        };
        thread::Builder::new().name("script".into()).spawn(body).ok()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        THREADS.fetch_sub(1, Relaxed);
    }
}

/// Reads from this node's replica, or from the leader if there is none.
pub(super) fn read_nearest(
    client: &Client,
    group: GroupId,
    query: Bytes,
    deadline: Instant,
) -> Option<Bytes> {
    let left = || deadline.checked_duration_since(Instant::now());
    let local = client.read_stale(group, query.clone()).wait_timeout(left()?)?;
    local.ok().or_else(|| client.forwarding().read(group, query).wait_timeout(left()?)?.ok())
}
