//! The delay and bandwidth of a simulated link, and their command-line syntax.

use std::fmt;
use std::time::Duration;

/// The path between two nodes. The default has neither a delay nor a bandwidth limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Link {
    rtt: Duration,
    mbit_per_second: Option<f64>,
}

impl Link {
    pub(crate) fn new(rtt: Duration, mbit_per_second: Option<f64>) -> Self {
        Self { rtt, mbit_per_second }
    }

    /// Returns the link if it has a delay or a bandwidth limit, and therefore needs a relay.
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

    /// Returns the bytes that the link transmits in `time`, or `None` if there is no limit.
    pub(super) fn bytes_in(self, time: Duration) -> Option<usize> {
        self.bytes_per_second().map(|rate| (rate * time.as_secs_f64()) as usize)
    }

    /// Returns how long `bytes` occupy the link.
    pub(super) fn transmission_time(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(self.bytes_per_second().map_or(0.0, |rate| bytes as f64 / rate))
    }

    pub(super) fn bytes_per_second(self) -> Option<f64> {
        self.mbit_per_second.map(|mbit| mbit * 1e6 / 8.0)
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RTT {} ms", self.rtt_millis())?;
        match self.mbit_per_second {
            Some(mbit) => write!(f, ", {mbit} Mbit/s"),
            None => Ok(()),
        }
    }
}

/// Parses the value of `--rtt`.
pub(crate) fn parse_millis(text: &str) -> Result<Duration, &'static str> {
    let millis = text.parse().ok().filter(|millis: &f64| (0.0..=1000.0).contains(millis));
    Ok(Duration::from_secs_f64(millis.ok_or("expected 0 to 1000 milliseconds")? / 1e3))
}

/// Parses the value of `--bandwidth`.
pub(crate) fn parse_mbit(text: &str) -> Result<f64, &'static str> {
    let mbit = text.parse().ok().filter(|mbit: &f64| (0.1..=100_000.0).contains(mbit));
    mbit.ok_or("expected 0.1 to 100000 Mbit/s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bandwidth_is_a_positive_number_of_megabits() {
        let link = Link::new(Duration::ZERO, parse_mbit("100").ok());
        assert_eq!(link.bytes_in(Duration::from_secs(2)), Some(25_000_000));
        assert_eq!(link.if_limited(), Some(link));
        for bad in ["", "0", "-1", "NaN", "inf", "1G"] {
            assert!(parse_mbit(bad).is_err(), "{bad}");
        }
    }
}
