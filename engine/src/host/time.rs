//! Converts clock time to Raft ticks, and computes how long a shard may sleep.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raft_core::Tick;
use rustix::time::{ClockId, clock_gettime};

use super::Host;
use super::shrink::WalShrinker;
use super::shutdown::Shutdown;
use crate::api::slice::SliceLength;
use crate::shard::{earliest, ticks_asleep, ticks_per_turn};

/// The 10 ms slice for entries and reads. Its clock is read after each, so it is the coarse one.
pub(super) const SLICE: SliceLength = SliceLength::Time(coarse_nanos, 10_000_000);

/// A shard with this many recent turns is *active*: it expects another within a tick. It checks
/// timeouts once per tick, and does not wake up for them sooner than a tick after its last turn.
const ACTIVE_TURNS: u32 = 8;
/// Each tick halves the count, so one tick without input ends the activity.
const RECENT_TURNS_MAX: u32 = 2 * ACTIVE_TURNS - 3;

fn coarse_nanos() -> u64 {
    let now = clock_gettime(ClockId::MonotonicCoarse);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

impl Host {
    /// Advances Raft time with the monotonic clock. A stall counts as one bounded step.
    #[inline]
    pub(super) fn move_time(&mut self) {
        if !self.is_active()
            || self.work.now >= self.work.next_tick
            || self.lease_ticks > 0 && self.work.suspended.has_tick_passed()
        {
            self.run_timers(Instant::now());
        }
        self.work.recent_turns = RECENT_TURNS_MAX.min(self.work.recent_turns + 1);
        // A handshake that is refused may already have replaced other connections.
        self.report_lost_peers();
    }

    fn is_active(&self) -> bool {
        self.work.recent_turns >= ACTIVE_TURNS
    }

    #[inline(never)]
    fn run_timers(&mut self, now: Instant) {
        self.advance_raft_time(now);
        self.work.next_tick = self.work.ticked + self.tick;
        self.peers.advance_to(now, &self.view, &mut self.sockets);
        self.report_lost_peers();
        self.handshakes.advance_to(now, &mut self.sockets);
        self.watch_health(self.work.now);
    }

    pub(super) fn advance_raft_time(&mut self, now: Instant) {
        let nanos = self.tick.as_nanos().max(1);
        let mut elapsed = now.saturating_duration_since(self.work.ticked);
        if self.lease_ticks > 0 {
            // The monotonic clock stops during a system suspend, which leases must count too.
            elapsed += self.work.suspended.take_growth(suspended());
        }
        let passed = u64::try_from(elapsed.as_nanos() / nanos).unwrap_or(u64::MAX);
        let step = passed.min(ticks_per_turn(self.lease_ticks));
        self.work.ticked = if passed > step {
            now
        } else {
            now - (elapsed - self.tick * u32::try_from(step).unwrap_or(u32::MAX))
        };
        if self.lease_ticks > 0 {
            self.work.suspended.set_next_tick(self.work.ticked + self.tick);
        }
        self.work.recent_turns >>= step.min(ACTIVE_TURNS.into());
        let tick = Tick(self.shard.now().0 + step);
        // Time spent asleep does not count as a stall, even with a very short election timeout.
        if passed > ticks_asleep(self.lease_ticks) + 1 && self.shard.is_stall(passed) {
            // The peers had nothing to reply to, and their busy notices may be unread.
            self.excuse_peers(None, tick);
        }
        self.shard.advance_to(tick);
    }

    pub(super) fn time_to_sleep(&self, now: Instant) -> Option<Duration> {
        let is_active = self.is_active();
        let timers = match is_active {
            true => {
                let is_near = |at: &Tick| at.0 <= self.shard.now().0 + 1;
                self.shard.next_urgent_deadline().filter(is_near).map(|at| self.time_of(at))
            }
            false => self.next_timer(),
        };
        let timers = match &self.delayed_syncs {
            None => timers,
            Some(delayed) => earliest([timers, delayed.next_deadline()]),
        };
        let due = earliest([
            timers,
            self.wal.next_deadline(),
            self.transfers.next_deadline(),
            self.catchup.next_deadline(),
            self.shrinker.as_ref().and_then(WalShrinker::next_deadline),
            self.work.remind_at,
            self.connections.next_deadline(),
            // During shutdown, the shards poll each other's progress.
            (self.shutdown != Shutdown::Running).then(|| now + Duration::from_millis(2)),
        ]);
        earliest([
            due.map(|due| due.saturating_duration_since(now)),
            is_active.then_some(self.tick),
            // `now` is the start of the turn, which is too coarse for a task's timer.
            self.handle.timers().time_to_next(),
        ])
    }

    /// Its cost grows with the number of peers.
    #[inline(never)]
    fn next_timer(&self) -> Option<Instant> {
        earliest([
            self.shard.next_deadline().map(|at| self.time_of(at)),
            self.peers.next_deadline(),
            self.handshakes.next_deadline(),
            self.next_health_check(),
        ])
    }

    /// Returns when to wake up for a tick.
    fn time_of(&self, tick: Tick) -> Instant {
        // A node without peers has no failures to detect.
        let alone = !self.peers.has_peers();
        let longest = if alone { 1_000_000 } else { ticks_asleep(self.lease_ticks) };
        let ticks = tick.0.saturating_sub(self.shard.now().0).min(longest);
        self.work.ticked + self.tick * u32::try_from(ticks).unwrap_or(u32::MAX)
    }
}

/// The clock of leases, which keeps running during a system suspend.
#[derive(Debug)]
pub(super) struct SuspendClock {
    /// The total time in system suspend, as of the last check.
    total: Duration,
    /// The next tick on `CLOCK_BOOTTIME`, or slightly earlier.
    next_tick: Duration,
}

impl SuspendClock {
    pub(super) fn new() -> Self {
        Self { total: suspended(), next_tick: Duration::ZERO }
    }

    /// Whether Raft time may be out of date. It reads one clock.
    pub(super) fn has_tick_passed(&self) -> bool {
        read_clock(ClockId::Boottime) >= self.next_tick
    }

    fn set_next_tick(&mut self, at: Instant) {
        let now = read_clock(ClockId::Monotonic) + self.total;
        self.next_tick = now + at.saturating_duration_since(Instant::now());
    }

    /// Returns the time in suspend since the last call, given the current total.
    fn take_growth(&mut self, now: Duration) -> Duration {
        let grown = now.saturating_sub(self.total);
        self.total = self.total.max(now);
        grown
    }
}

/// Returns the time in system suspend since boot: `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`.
fn suspended() -> Duration {
    // Reading the clocks in this order never overestimates it.
    let all = read_clock(ClockId::Boottime);
    all.saturating_sub(read_clock(ClockId::Monotonic))
}

fn read_clock(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

pub(super) fn unix_micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::config::EngineConfig;

    /// A stalled follower hears from the leader, promises not to vote, and then skips the ticks
    /// that it missed.
    #[test]
    fn a_promise_outlasts_a_lease_whatever_time_is_passed_over() {
        for election_timeout_ticks in 4..500 {
            let config = EngineConfig {
                election_timeout_ticks,
                read_leases: true,
                ..EngineConfig::single("unused", 1)
            };
            let lease = config.lease_ticks();
            let promised = election_timeout_ticks - ticks_per_turn(lease);
            assert!(lease > 0 && promised >= 2 * lease, "{promised} ticks for a lease of {lease}");
        }
    }

    #[test]
    fn a_suspend_is_counted_once_and_at_its_length() {
        let ms = Duration::from_millis;
        let mut suspended = SuspendClock { total: ms(100), next_tick: ms(0) };
        let growth = [99, 105, 400, 400].map(|total| suspended.take_growth(ms(total)));
        assert_eq!(growth, [0, 5, 295, 0].map(ms));
    }
}
