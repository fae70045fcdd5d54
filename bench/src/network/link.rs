//! The delay of a simulated link.

use std::fmt;
use std::time::Duration;

/// The path between two nodes. The default has no delay.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Link {
    rtt: Duration,
}

impl Link {
    pub(crate) fn new(rtt: Duration) -> Self {
        Self { rtt }
    }

    /// Returns the link if it has a delay, and therefore needs a relay.
    pub(crate) fn if_limited(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }

    pub(crate) fn rtt(self) -> Duration {
        self.rtt
    }

    pub(crate) fn rtt_millis(self) -> f64 {
        self.rtt.as_nanos() as f64 / 1e6
    }

    /// Returns the delay in one direction.
    pub(super) fn delay(self) -> Duration {
        self.rtt / 2
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RTT {} ms", self.rtt_millis())
    }
}
