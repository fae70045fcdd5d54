//! Where a shard waits between turns: in its own ring, or in glommio.
//!
//! Only glommio knows the timers and sockets of an embedder's tasks, so a shard that may have tasks
//! has to sleep there. Its ring and the mesh then wake it through the doorbell. See decision 0096.

use std::io;
use std::time::{Duration, Instant};

use net::SocketEvent;

use super::Host;
use super::mesh::Sleep;
use super::shutdown::Shutdown;
use crate::io::runtime::Pause;

/// How often a busy shard with tasks polls glommio's reactor.
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// The same without known tasks. A closure may have spawned one on glommio, which cannot be asked.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// A task of glommio's own counts as known for this long after it ran.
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
    is_parked: bool,
}

impl Pacing {
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Records that an embedder's closure has run, and may have started I/O on glommio.
    pub(super) fn note_closure(&mut self) {
        (self.is_enabled, self.resumed) = (true, None);
    }

    /// Returns how long glommio has run no task of its own.
    fn glommio_idle(&self, now: Instant) -> Duration {
        self.glommio_ran.map_or(Duration::MAX, |ran| now.saturating_duration_since(ran))
    }

    /// Returns how long the loop may keep the thread, whether it works or sleeps.
    fn time_to_pause(&self, has_tasks: bool, sleeps: bool, now: Instant) -> Duration {
        let interval = match (has_tasks || self.glommio_idle(now) < RECENT, sleeps) {
            (true, true) => Duration::ZERO,
            (true, false) => POLL_INTERVAL,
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
            self.sleep_in_ring(wait)?;
            if wait != Some(Duration::ZERO) && self.has_only_sent() {
                self.finish_sends()?;
            }
            return Ok(None);
        }
        let (now, tasks) = (Instant::now(), self.handle.tasks());
        let sleeps = wait != Some(Duration::ZERO) && !tasks.has_ready();
        let left = self.pacing.time_to_pause(!tasks.is_empty(), sleeps, now);
        if !left.is_zero() {
            let wait = if sleeps { wait.unwrap_or(left).min(left) } else { Duration::ZERO };
            return self.sleep_in_ring(Some(wait)).map(|()| None);
        }
        if !sleeps || !self.receiver.prepare_sleep(Sleep::InGlommio) {
            self.ring.enter(Some(Duration::ZERO))?;
        } else if self.ring.watch(self.receiver.doorbell())? {
            self.pacing.is_parked = true;
            return Ok(Some(Pause::Park(self.pacing.park_timeout(wait, self.tick, now))));
        } else {
            self.receiver.woke();
        }
        // The shard is busy after all, or was from the start.
        let is_due = self.pacing.time_to_pause(!tasks.is_empty(), false, now).is_zero();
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

    /// Most sends complete as they are submitted, which ends the sleep. Resumes it without a turn.
    fn finish_sends(&mut self) -> io::Result<()> {
        let now = Instant::now();
        self.handle_socket_events(now);
        self.ring.fill(|sq| self.sockets.submit(sq));
        if self.connections.has_resumable() || self.ring.is_full() {
            return Ok(());
        }
        self.sleep_in_ring(self.time_to_sleep(now))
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
        if tasks_ran {
            self.pacing.glommio_ran = Some(now);
        }
        if std::mem::take(&mut self.pacing.is_parked) {
            self.receiver.woke();
            self.ring.unwatch();
        }
    }
}
