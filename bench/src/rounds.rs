//! The order of measurements, and their repetition on a busy machine.

use std::time::Duration;

use clap::Args;

use crate::error::BenchError;
use crate::machine;

/// How often a disturbed measurement is attempted. The last attempt counts.
const ATTEMPTS_MAX: usize = 8;

/// Returns the systems in the order of a round, so that each is first in turn. Rounds count from 1.
pub(crate) fn rotated<T>(systems: &[T], round: usize) -> impl Iterator<Item = &T> {
    systems.iter().cycle().skip(round - 1).take(systems.len())
}

/// Returns each round with each system, in [`rotated`] order.
pub(crate) fn schedule<T>(systems: &[T], rounds: usize) -> impl Iterator<Item = (usize, &T)> {
    (1..=rounds).flat_map(|round| rotated(systems, round).map(move |system| (round, system)))
}

/// Options that guard measurements against other load on the machine.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct QuietArgs {
    /// Seconds to wait at most for an idle machine before each measurement [default: no wait].
    #[arg(long)]
    quiet: Option<u64>,
    /// Retry a measurement (up to 8 attempts) if other processes and the hypervisor used more than
    /// this many cores [default: no retry].
    #[arg(long)]
    lost_max: Option<f64>,
}

impl QuietArgs {
    /// Calls `measure` as `--quiet` and `--lost-max` specify. `lost_cores` returns the cores that
    /// other work used during a measurement, or `None` if it must not be repeated.
    pub(crate) fn undisturbed<T>(
        &self,
        mut measure: impl FnMut() -> Result<T, BenchError>,
        lost_cores: impl Fn(&T) -> Option<f64>,
    ) -> Result<T, BenchError> {
        let mut attempt = 1;
        loop {
            let timeout = self.quiet.map(Duration::from_secs);
            if timeout.is_some_and(|timeout| !machine::wait_until_quiet(timeout)) {
                println!("  machine still busy after the --quiet timeout; continuing");
            }
            let measured = measure()?;
            match lost_cores(&measured).zip(self.lost_max) {
                Some((lost, max)) if lost > max && attempt < ATTEMPTS_MAX => {
                    println!("  repeating: lost {lost:.2} cores to other work");
                }
                _ => return Ok(measured),
            }
            attempt += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_is_first_in_turn() {
        let order = schedule(&['a', 'b', 'c'], 4).map(|(_, system)| system);
        assert_eq!(String::from_iter(order), "abcbcacababc");
    }
}
