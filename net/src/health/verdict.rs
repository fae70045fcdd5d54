//! Turns noisy measurements into a verdict that changes rarely.

use std::fmt;

/// A measurement is bad if it exceeds this multiple of the peers', plus its margin. It then stays
/// bad down to half of that.
const FACTOR: u64 = 4;
/// The checks for which a penalty outlasts its cause. Each relapse doubles them, this many times.
const HOLD_CHECKS: u64 = 50;
const HOLD_DOUBLINGS: u32 = 4;
/// A penalty counts as a relapse within this many checks of the last one.
const RELAPSE_CHECKS: u64 = 1500;

/// WAL write latency, in microseconds.
pub(super) const DISK: Threshold = Threshold { margin: 20_000, checks: 5 };
/// Lost segments, in thousandths.
pub(super) const LOSS: Threshold = Threshold { margin: 40, checks: 3 };
/// 1 while many committed entries wait to be applied.
pub(super) const LAG: Threshold = Threshold { margin: 0, checks: 12 };

/// Why a running node serves clients badly, from the least to the most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Impairment {
    /// It applies entries more slowly than they commit, and its peers do not.
    UnappliedLog = 1,
    /// Its connections lose far more packets than those between its peers.
    PacketLoss = 2,
    /// Its WAL writes take far longer than those of its peers.
    SlowDisk = 3,
    /// WAL writes are pending, and none has completed for two seconds.
    StalledDisk = 4,
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::UnappliedLog => "unapplied log",
            Self::PacketLoss => "packet loss",
            Self::SlowDisk => "slow disk",
            Self::StalledDisk => "stalled disk",
        })
    }
}

/// How unfit a shard is to lead. The default is the lowest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Penalty {
    pub(super) is_impaired: bool,
    /// Grows with the healthy nodes that it cannot reach directly.
    pub(super) distance: u64,
}

impl Penalty {
    pub(super) const MAX: Self = Self { is_impaired: true, distance: u64::MAX };
}

#[derive(Clone, Copy)]
pub(super) struct Threshold {
    margin: u64,
    /// The consecutive checks that change the verdict.
    checks: u8,
}

/// Whether a measurement is far worse than that of the peers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Signal {
    is_set: bool,
    contrary_checks: u8,
}

impl Signal {
    pub(super) fn is_set(self) -> bool {
        self.is_set
    }

    /// Without a `usual` value, the signal can only be cleared.
    pub(super) fn update(&mut self, own: u64, usual: Option<u64>, threshold: Threshold) {
        let limit = usual.unwrap_or(0).saturating_mul(FACTOR).saturating_add(threshold.margin);
        let is_bad = own > if self.is_set { limit / 2 } else { limit };
        if is_bad == self.is_set {
            self.contrary_checks = 0;
        } else if self.is_set || usual.is_some() {
            self.contrary_checks += 1;
        }
        if self.contrary_checks == threshold.checks {
            *self = Self { is_set: is_bad, contrary_checks: 0 };
        }
    }
}

/// A level that rises at once and falls late.
#[derive(Debug, Default)]
pub(super) struct Hold {
    level: u64,
    /// The check at which the level may fall. `None` if it has never risen.
    until: Option<u64>,
    doublings: u32,
}

impl Hold {
    /// Returns the held level at check number `check`.
    pub(super) fn update(&mut self, level: u64, check: u64) -> u64 {
        if level > 0 && self.level == 0 {
            let is_relapse = self.until.is_some_and(|until| check < until + RELAPSE_CHECKS);
            self.doublings = if is_relapse { (self.doublings + 1).min(HOLD_DOUBLINGS) } else { 0 };
        }
        if level >= self.level || self.until.is_none_or(|until| check >= until) {
            self.level = level;
            if level > 0 {
                self.until = Some(check + (HOLD_CHECKS << self.doublings));
            }
        }
        self.level
    }
}
