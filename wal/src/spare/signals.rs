//! How the WAL controls the jobs of its background thread, and paces their zero-filling.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// A fill that is ahead of the appends checks again after this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// It continues after this many checks. If none has seen an append, the WAL counts as idle.
const CHECKS_MAX: u32 = 10;

/// The flags with which the WAL controls a running job.
pub(crate) struct Signals {
    stop: AtomicBool,
    urgent: AtomicBool,
    /// Whether the current load profits from zero-filled segments.
    zeros_pay: AtomicBool,
    /// The minimum size of new segments, in bytes.
    bytes_min: AtomicU64,
    /// The bytes of zeros that the appends so far call for.
    demand: AtomicU64,
    /// The removals that are queued. They must not wait for a slow fill.
    removals: AtomicU64,
}

impl Signals {
    pub(crate) const fn new(stop: bool, urgent: bool) -> Self {
        Self {
            stop: AtomicBool::new(stop),
            urgent: AtomicBool::new(urgent),
            zeros_pay: AtomicBool::new(false),
            bytes_min: AtomicU64::new(0),
            demand: AtomicU64::new(0),
            removals: AtomicU64::new(0),
        }
    }

    /// Returns whether the thread must stop.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Returns whether appends are waiting for the segment, or soon will be.
    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent.load(Ordering::Relaxed)
    }

    /// Returns whether optional zeros should be written. No append or shutdown waits for them.
    pub(super) fn wants_zeros(&self) -> bool {
        self.zeros_pay.load(Ordering::Relaxed) && !self.is_urgent() && !self.is_stopped()
    }

    pub(super) fn set_zeros_pay(&self, zeros_pay: bool) {
        self.zeros_pay.store(zeros_pay, Ordering::Relaxed);
    }

    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Ordering::Relaxed);
    }

    pub(super) fn bytes_min(&self) -> u64 {
        self.bytes_min.load(Ordering::Relaxed)
    }

    pub(super) fn set_bytes_min(&self, bytes: u64) {
        self.bytes_min.store(bytes, Ordering::Relaxed);
    }

    fn demand(&self) -> u64 {
        self.demand.load(Ordering::Relaxed)
    }

    /// Only the WAL's thread may call it.
    pub(super) fn add_demand(&self, bytes: u64) {
        self.demand.store(self.demand() + bytes, Ordering::Relaxed);
    }

    pub(super) fn queue_removal(&self) {
        self.removals.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn begin_removal(&self) {
        self.removals.fetch_sub(1, Ordering::Relaxed);
    }

    fn must_hurry(&self) -> bool {
        self.is_stopped() || self.is_urgent() || self.removals.load(Ordering::Relaxed) > 0
    }
}

/// Keeps one fill close to the demand while the WAL is written. Each sync waits for the zeros
/// before it, and the fills of several cores together would saturate the disk.
pub(crate) struct FillPacer<'a> {
    signals: &'a Signals,
    /// The demand that this fill has met.
    met: u64,
    /// The demand when the WAL was last found idle.
    idle_at: u64,
}

impl<'a> FillPacer<'a> {
    pub(crate) fn new(signals: &'a Signals) -> Self {
        let demand = signals.demand();
        Self { signals, met: demand, idle_at: demand }
    }

    /// Waits until `bytes` more zeros are due.
    pub(crate) fn wait(&mut self, bytes: u64) {
        self.wait_with(bytes, || thread::sleep(CHECK_INTERVAL));
    }

    fn wait_with(&mut self, bytes: u64, mut sleep: impl FnMut()) {
        let before = self.signals.demand();
        for _ in 0..CHECKS_MAX {
            if self.signals.demand() >= self.met + bytes {
                self.met += bytes;
                return;
            } else if before == self.idle_at || self.signals.must_hurry() {
                return;
            }
            sleep();
        }
        self.idle_at = before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the sleeps before a write of 100 bytes, if each adds `demand`.
    fn sleeps(pacer: &mut FillPacer<'_>, demand: u64) -> u32 {
        let (signals, mut count) = (pacer.signals, 0);
        pacer.wait_with(100, || {
            signals.add_demand(demand);
            count += 1;
        });
        count
    }

    #[test]
    fn a_fill_follows_the_appends_and_does_not_wait_for_an_idle_wal() {
        let signals = Signals::new(false, false);
        let mut pacer = FillPacer::new(&signals);
        assert_eq!(sleeps(&mut pacer, 0), 0);
        signals.add_demand(200);
        let counts = [0, 0, 25, 1, 0, 0].map(|demand| sleeps(&mut pacer, demand));
        assert_eq!(counts, [0, 0, 4, CHECKS_MAX, CHECKS_MAX, 0]);
    }

    #[test]
    fn a_fill_holds_up_neither_appends_nor_removals_nor_a_stop() {
        for signal in [|it: &Signals| it.set_urgent(true), Signals::queue_removal, Signals::stop] {
            let signals = Signals::new(false, false);
            let mut pacer = FillPacer::new(&signals);
            signals.add_demand(1);
            signal(&signals);
            assert_eq!(sleeps(&mut pacer, 1), 0);
        }
    }
}
