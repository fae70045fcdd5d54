//! Converts clock time to Raft ticks, and computes how long a shard may sleep.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raft_core::Tick;
use rustix::time::{ClockId, clock_gettime};

use super::Host;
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
        if !self.is_active() || self.lease_ticks > 0 || self.work.now >= self.work.next_tick {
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
        let nanos = self.tick.as_nanos().max(1);
        let passed = now.saturating_duration_since(self.work.ticked).as_nanos() / nanos;
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        // The monotonic clock stops during a system suspend, which a lease must not survive either.
        let woke = self.lease_ticks > 0 && self.work.suspended.has_grown(suspended(), self.tick);
        let passed = if woke { u64::MAX } else { passed };
        let step = passed.min(ticks_per_turn(self.lease_ticks));
        self.work.ticked = if passed > step {
            now
        } else {
            self.work.ticked + self.tick * u32::try_from(step).unwrap_or(u32::MAX)
        };
        self.work.next_tick = self.work.ticked + self.tick;
        self.work.recent_turns >>= step.min(ACTIVE_TURNS.into());
        let tick = Tick(self.shard.now().0 + step);
        // Time spent asleep does not count as a stall, even with a very short election timeout.
        if passed > ticks_asleep(self.lease_ticks) + 1 && self.shard.is_stall(passed) {
            // The peers had nothing to reply to, and their busy notices may be unread.
            self.excuse_peers(None, tick);
        }
        self.shard.advance_to(tick);
        self.peers.advance_to(now, &self.view, &mut self.sockets);
        self.report_lost_peers();
        self.handshakes.advance_to(now, &mut self.sockets);
        self.watch_health(self.work.now);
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
        let due = earliest([
            timers,
            self.wal.next_deadline(),
            self.transfers.next_deadline(),
            self.catchup.next_deadline(),
            self.work.remind_at,
            self.connections.next_deadline(),
            // During shutdown, the shards poll each other's progress.
            (self.shutdown != Shutdown::Running).then(|| now + Duration::from_millis(2)),
        ]);
        earliest([
            due.map(|due| due.saturating_duration_since(now)),
            is_active.then_some(self.tick),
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

/// The total time in system suspend, as of the last check.
#[derive(Debug)]
pub(super) struct SuspendClock(Duration);

impl SuspendClock {
    pub(super) fn new() -> Self {
        Self(suspended())
    }

    /// Whether the system was suspended since the last check. Growth of up to `least` is ignored as
    /// the delay between two clock reads.
    fn has_grown(&mut self, now: Duration, least: Duration) -> bool {
        let grown = now > self.0 + least;
        self.0 = self.0.max(now);
        grown
    }
}

/// Returns the time in system suspend since boot: `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`.
fn suspended() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    // Reading the clocks in this order never overestimates it.
    let all = read(ClockId::Boottime);
    all.saturating_sub(read(ClockId::Monotonic))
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
    fn a_sleep_is_noticed_once() {
        let (ms, tick) = (Duration::from_millis, Duration::from_millis(10));
        let mut suspended = SuspendClock(ms(100));
        assert!(!suspended.has_grown(ms(99), tick));
        assert!(!suspended.has_grown(ms(110), tick), "time passes between two looks");
        assert!(suspended.has_grown(ms(400), tick));
        assert!(!suspended.has_grown(ms(400), tick));
    }
}
