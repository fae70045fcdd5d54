//! Time slices for applying entries and serving reads.
//!
//! The shard checks its slice after each entry and each read, so a slice is overrun by at most one.

/// The length of a slice.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SliceLength {
    Unlimited,
    /// Nanoseconds on this clock, which must be cheap to read.
    Time(fn() -> u64, u64),
    /// A number of entries and reads, for simulations.
    Steps(u32),
}

/// What remains of a slice.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Slice {
    #[default]
    Unlimited,
    Until(fn() -> u64, u64),
    /// These nanoseconds begin after the first entry or read.
    Unstarted(fn() -> u64, u64),
    Steps(u32),
    Spent,
}

impl SliceLength {
    pub(crate) fn start(self) -> Slice {
        match self {
            Self::Unlimited => Slice::Unlimited,
            Self::Time(clock, length) => Slice::Until(clock, clock() + length),
            Self::Steps(steps) => Slice::Steps(steps),
        }
    }

    /// Returns the slice of an on-disk state machine. A call of a database has a high fixed cost,
    /// so the slice is longer and does not count the time until the first entry is complete.
    pub(crate) fn on_disk(self) -> Slice {
        match self {
            Self::Time(clock, length) => Slice::Unstarted(clock, 10 * length),
            _ => self.start(),
        }
    }
}

impl Slice {
    /// Records that an entry or a read is complete.
    #[inline]
    pub(crate) fn charge(&mut self) {
        match self {
            Self::Until(clock, end) if clock() > *end => *self = Self::Spent,
            Self::Until(..) => {}
            _ => self.charge_untimed(),
        }
    }

    #[inline(never)]
    fn charge_untimed(&mut self) {
        match self {
            Self::Unstarted(clock, length) => *self = Self::Until(*clock, clock() + *length),
            Self::Steps(0 | 1) => *self = Self::Spent,
            Self::Steps(steps) => *steps -= 1,
            Self::Until(..) | Self::Unlimited | Self::Spent => {}
        }
    }

    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        matches!(self, Self::Spent)
    }
}
