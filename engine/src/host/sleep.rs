//! Where a shard waits between turns: in its own ring, or in glommio.
//!
//! Only glommio knows its own timers and sockets, so a shard whose tasks use those has to sleep
//! there. Its ring and the mesh then wake it through the doorbell. glommio cannot be asked whether
//! they do, so other shards probe it now and then. See decision 0096.

use std::io;
use std::time::{Duration, Instant};

use net::SocketEvent;

use super::Host;
use super::mesh::Sleep;
use super::shutdown::Shutdown;
use super::tasks::Scheduler;
use crate::io::runtime::{Pause, has_executor};
use crate::shard::earliest;

/// How often a busy shard polls glommio's reactor, if that is in use.
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// The same if it is not known to be in use.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// glommio counts as in use for this long after a task of its own ran, or a closure started tasks.
const RECENT: Duration = Duration::from_secs(1);
/// The longest park, in Raft ticks.
const PARK_TICKS_MAX: u32 = 100;

/// Decides when glommio gets the thread.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// An embedder's closure has run on this shard. Until then glommio has nothing to do.
    is_enabled: bool,
    /// When the last pause ended. `None` if the next one is due at once.
    resumed: Option<Instant>,
    /// When glommio last ran a task of its own.
    glommio_ran: Option<Instant>,
    /// When the last closure ran.
    closure_ran: Option<Instant>,
    /// glommio has woken one of the engine's tasks.
    has_woken_task: bool,
    /// The tasks that waited for a poll when the last pause began.
    ready_at_pause: usize,
    is_parked: bool,
}

impl Pacing {
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Records that an embedder's closure has run, and may have started I/O on glommio.
    pub(super) fn note_closure(&mut self, now: Instant) {
        (self.is_enabled, self.resumed, self.closure_ran) = (true, None, Some(now));
    }

    /// Whether these tasks may be waiting for glommio.
    fn needs_glommio(&self, tasks: &Scheduler, now: Instant) -> bool {
        let is_new = || self.closure_ran.is_some_and(|ran| now < ran + RECENT);
        !tasks.is_empty() && (self.has_woken_task || is_new())
    }

    /// Returns how long glommio has run no task of its own.
    fn glommio_idle(&self, now: Instant) -> Duration {
        self.glommio_ran.map_or(Duration::MAX, |ran| now.saturating_duration_since(ran))
    }

    /// Returns how long the loop may keep the thread, whether it works or sleeps.
    fn time_to_pause(&self, tasks: &Scheduler, sleeps: bool, now: Instant) -> Duration {
        let is_used = self.needs_glommio(tasks, now) || self.glommio_idle(now) < RECENT;
        let interval = match (is_used, sleeps) {
            (true, true) => Duration::ZERO,
            (true, false) => POLL_INTERVAL,
            // Only a poll renews the time slice of `yield_if_needed`.
            (false, false) if tasks.has_yielded() => POLL_INTERVAL,
            (false, _) => PROBE_INTERVAL,
        };
        self.resumed.map_or(Duration::ZERO, |at| (at + interval).saturating_duration_since(now))
    }

    /// Limits a park. If the thread loses its CPU at the wrong moment, glommio parks although tasks
    /// of its own are runnable, and runs them at its next event.
    fn park_timeout(&self, wait: Option<Duration>, tick: Duration, now: Instant) -> Duration {
        let limit = self.glommio_idle(now).max(PROBE_INTERVAL).min(tick * PARK_TICKS_MAX);
        wait.map_or(limit, |wait| wait.min(limit))
    }
}

impl Host {
    /// Submits I/O, and waits for an event for up to `wait`. Returns a pause if glommio is to run.
    pub(super) fn sleep(&mut self, wait: Option<Duration>) -> io::Result<Option<Pause>> {
        if !self.pacing.is_enabled {
            return self.sleep_past_sends(wait, None).map(|()| None);
        }
        let (now, tasks) = (Instant::now(), self.handle.tasks());
        let sleeps = wait != Some(Duration::ZERO) && !self.has_task_work();
        if !has_executor() {
            let wait = if sleeps { wait } else { Some(Duration::ZERO) };
            return self.sleep_past_sends(wait, None).map(|()| None);
        }
        let left = self.pacing.time_to_pause(tasks, sleeps, now);
        if !left.is_zero() {
            let wait = if sleeps { wait.unwrap_or(left).min(left) } else { Duration::ZERO };
            return self.sleep_past_sends(Some(wait), Some(left)).map(|()| None);
        }
        self.pacing.ready_at_pause = tasks.ready_count();
        if !sleeps || !self.receiver.prepare_sleep(Sleep::InGlommio) {
            self.ring.enter(Some(Duration::ZERO))?;
        } else if self.ring.watch(self.receiver.doorbell())? {
            self.pacing.is_parked = true;
            return Ok(Some(Pause::Park(self.pacing.park_timeout(wait, self.tick, now))));
        } else {
            self.receiver.woke();
        }
        // The shard is busy after all, or was from the start.
        let is_due = self.pacing.time_to_pause(tasks, false, now).is_zero();
        Ok(is_due.then_some(Pause::Poll))
    }

    /// Takes the completions. Returns whether all are of sends for which no peer output waits.
    fn has_only_sent(&mut self) -> bool {
        let count = self.digest_completions();
        count > 0
            && count == self.work.events.len()
            && self.work.events.iter().all(|event| matches!(event, SocketEvent::Sent { .. }))
            && !self.peers.is_congested()
            && !self.has_node_message_backlog()
            && self.shutdown == Shutdown::Running
    }

    /// Sleeps in the ring. Most sends complete as they are submitted, which ends the sleep. It is
    /// then resumed without a turn, for at most `limit`.
    fn sleep_past_sends(
        &mut self,
        wait: Option<Duration>,
        limit: Option<Duration>,
    ) -> io::Result<()> {
        self.sleep_in_ring(wait)?;
        if wait == Some(Duration::ZERO) || !self.has_only_sent() {
            return Ok(());
        }
        let now = Instant::now();
        self.handle_socket_events(now);
        self.ring.fill(|sq| self.sockets.submit(sq));
        if self.connections.has_resumable() || self.ring.is_full() || self.has_task_work() {
            return Ok(());
        }
        self.sleep_in_ring(earliest([self.time_to_sleep(now), limit]))
    }

    fn sleep_in_ring(&mut self, wait: Option<Duration>) -> io::Result<()> {
        let asleep = wait != Some(Duration::ZERO) && self.receiver.prepare_sleep(Sleep::InRing);
        self.ring.enter(if asleep { wait } else { Some(Duration::ZERO) })?;
        if asleep {
            self.receiver.woke();
        }
        Ok(())
    }

    /// Takes the thread back after a pause. `tasks_ran` tells whether glommio ran tasks of its own.
    pub(super) fn resume(&mut self, tasks_ran: bool) {
        let now = Instant::now();
        self.pacing.resumed = Some(now);
        self.pacing.has_woken_task |=
            self.handle.tasks().ready_count() > self.pacing.ready_at_pause;
        self.handle.tasks().clear_yielded();
        if tasks_ran {
            self.pacing.glommio_ran = Some(now);
        }
        if std::mem::take(&mut self.pacing.is_parked) {
            self.receiver.woke();
            self.ring.unwatch();
        }
    }
}
