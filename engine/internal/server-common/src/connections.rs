//! A limit on open connections that idle ones cannot use to lock out new ones, such as probes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// The interval at which a connection that waits for admission looks for room.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Counts connections. At the limit, a new one replaces the one that has been idle the longest.
#[derive(Debug)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    grace: Duration,
    idle: Arc<Mutex<IdleQueue>>,
}

/// The idle connections, in the order in which they became idle.
#[derive(Debug, Default)]
struct IdleQueue {
    next_position: u64,
    evictions: BTreeMap<u64, (Instant, Arc<Notify>)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ConnectionLimit {
    /// Allows `max` open connections. One that is idle has `grace` to send a request before it can
    /// be evicted; otherwise a burst of new connections would evict each other.
    #[must_use]
    pub fn new(max: usize, grace: Duration) -> Self {
        Self { permits: Arc::new(Semaphore::new(max)), grace, idle: Arc::default() }
    }

    /// Returns whether the limit is reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Admits a connection, which starts as idle. At the limit, this waits for an evicted one to
    /// close, or returns `None` if all are busy.
    pub async fn admit(&self) -> Option<Connection> {
        while self.is_full() && !self.evict()? {
            sleep(POLL_INTERVAL).await;
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
        let (idle, eviction) = (Arc::clone(&self.idle), Arc::default());
        let activity = Arc::new(Activity { idle, eviction, state: Mutex::new(State::Busy) });
        activity.set_idle();
        Some(Connection { activity, _permit: permit })
    }

    /// Evicts the longest idle connection if its grace has expired. Returns `None` if none is idle.
    fn evict(&self) -> Option<bool> {
        let mut idle = lock(&self.idle);
        let oldest = idle.evictions.first_entry()?;
        let has_expired = oldest.get().0.elapsed() >= self.grace;
        if has_expired {
            oldest.remove().1.notify_one();
        }
        Some(has_expired)
    }
}

/// An admitted connection.
#[derive(Debug)]
pub struct Connection {
    activity: Arc<Activity>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// Returns the handle with which the request handler reports on the connection.
    #[must_use]
    pub fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.activity)
    }

    /// Runs `serve`, which owns the socket, until it ends or the connection is evicted.
    pub async fn run(self, serve: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.activity.eviction.notified() => {}
            () = serve => {}
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.activity.leave_queue(State::Closed);
    }
}

/// Whether a connection may be evicted.
#[derive(Debug)]
pub struct Activity {
    idle: Arc<Mutex<IdleQueue>>,
    eviction: Arc<Notify>,
    state: Mutex<State>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Idle { position: u64 },
    Busy,
    Closed,
}

impl Activity {
    /// Protects the connection from eviction.
    pub fn set_busy(&self) {
        self.leave_queue(State::Busy);
    }

    /// Allows the connection to be evicted, after those that are idle already.
    pub fn set_idle(&self) {
        let mut state = lock(&self.state);
        if *state == State::Busy {
            let mut idle = lock(&self.idle);
            let position = idle.next_position;
            idle.next_position += 1;
            idle.evictions.insert(position, (Instant::now(), Arc::clone(&self.eviction)));
            *state = State::Idle { position };
        }
    }

    fn leave_queue(&self, next: State) {
        let mut state = lock(&self.state);
        if let State::Idle { position } = *state {
            lock(&self.idle).evictions.remove(&position);
        }
        if *state != State::Closed {
            *state = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn the_longest_idle_connection_is_evicted_and_busy_ones_never() {
        let limit = ConnectionLimit::new(3, Duration::from_millis(20));
        let open = async || {
            let connection = limit.admit().await?;
            Some((connection.activity(), tokio::spawn(connection.run(pending()))))
        };
        let [a, b, c] = [open().await, open().await, open().await].map(Option::unwrap);
        a.0.set_busy();
        a.0.set_idle();
        b.0.set_busy();
        let d = open().await.unwrap();
        assert_eq!([&a, &b, &c].map(|it| it.1.is_finished()), [false, false, true]);

        // A late report about a closed connection must not queue it.
        c.0.set_busy();
        c.0.set_idle();
        a.0.set_busy();
        d.0.set_busy();
        assert!(open().await.is_none());
        b.0.set_idle();
        assert!(open().await.is_some() && b.1.is_finished());
    }

    #[tokio::test]
    async fn a_new_connection_is_not_evicted_during_its_grace() {
        let limit = ConnectionLimit::new(1, Duration::from_secs(3600));
        let first = limit.admit().await.unwrap();
        let activity = first.activity();
        let served = tokio::spawn(first.run(pending()));
        let request = async {
            sleep(POLL_INTERVAL * 2).await;
            activity.set_busy();
        };
        let (second, ()) = tokio::join!(limit.admit(), request);
        assert!(second.is_none() && !served.is_finished());
    }
}
