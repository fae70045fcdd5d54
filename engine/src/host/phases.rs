//! Times the phases of a turn, and reports a slow one.
//!
//! The thread's CPU time tells the shard's own work from a stall of the machine.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A phase is slow from this duration on.
const SLOW: Duration = Duration::from_millis(50);
/// Reading the CPU time is a system call, so a turn reuses a reading of up to this age.
const CPU_AGE_MAX: Duration = Duration::from_millis(10);
/// At most one slow phase is logged in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Completions, peer messages, client input, and the tasks that those wake.
    Input,
    /// Raft, the state machines, and the delivery of their outcomes.
    Apply,
    /// Snapshot transfers, WAL writes and sends.
    Output,
    /// The slice for entries and reads that did not fit into their turn.
    Backlog,
}

/// A phase that has taken too long.
#[derive(Debug)]
pub(super) struct SlowPhase {
    phase: Phase,
    elapsed: Duration,
    /// May include up to [`CPU_AGE_MAX`] before the phase.
    cpu: Duration,
}

#[derive(Debug, Default)]
pub(super) struct PhaseClock {
    /// The start of the current phase.
    started: Duration,
    /// The last reading of the thread's CPU time, and when it was taken.
    cpu: (Duration, Duration),
    next_log: Duration,
}

impl PhaseClock {
    /// Starts a phase that follows no other.
    #[inline]
    pub(super) fn begin(&mut self) {
        self.begin_at(read(ClockId::MonotonicCoarse));
    }

    /// Ends a phase, and starts the next one. Returns it if it was slow.
    #[inline]
    pub(super) fn end(&mut self, phase: Phase) -> Option<SlowPhase> {
        let now = read(ClockId::MonotonicCoarse);
        if now == self.started {
            return None;
        }
        let (elapsed, (cpu_before, _)) = (now - self.started, self.cpu);
        self.begin_at(now);
        (elapsed >= SLOW).then(|| SlowPhase { phase, elapsed, cpu: self.cpu.0 - cpu_before })
    }

    #[cold]
    pub(super) fn log(&mut self, shard: usize, SlowPhase { phase, elapsed, cpu }: SlowPhase) {
        let (millis, cpu_millis) = (elapsed.as_millis() as u64, cpu.as_millis() as u64);
        if self.started >= self.next_log {
            self.next_log = self.started + LOG_INTERVAL;
            tracing::info!(shard, ?phase, millis, cpu_millis, "slow turn of the event loop");
        }
    }

    #[inline]
    fn begin_at(&mut self, now: Duration) {
        if now != self.started && now - self.cpu.1 > CPU_AGE_MAX {
            self.cpu = (read(ClockId::ThreadCPUTime), now);
        }
        self.started = now;
    }
}

#[inline]
fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_tells_work_from_a_stall() {
        let mut clock = PhaseClock::default();
        clock.begin();
        std::thread::sleep(2 * SLOW);
        let stall = clock.end(Phase::Input).unwrap();
        let before = read(ClockId::ThreadCPUTime);
        while read(ClockId::ThreadCPUTime) - before < 2 * SLOW {}
        let work = clock.end(Phase::Apply).unwrap();
        assert_eq!([stall.phase, work.phase], [Phase::Input, Phase::Apply]);
        assert!(stall.cpu < work.cpu, "{stall:?}, {work:?}");
    }
}
