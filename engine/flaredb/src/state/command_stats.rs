//! Per-command latency, measured from parsing a command until its result is available.

use std::sync::OnceLock;

use engine::{Durations, Histogram};

/// The most commands that the command table may have. The compiler checks it.
pub(crate) const COMMANDS_MAX: usize = 512;

/// Per-command latency histograms of one shard. Written only by the shard's thread.
#[derive(Debug)]
pub(crate) struct CommandTimes(Box<[OnceLock<Histogram>]>);

impl Default for CommandTimes {
    fn default() -> Self {
        Self((0..COMMANDS_MAX).map(|_| OnceLock::new()).collect())
    }
}

impl CommandTimes {
    /// Counts one command, by its number in the table.
    pub(crate) fn record(&self, command: u16, micros: u64) {
        if let Some(place) = self.0.get(usize::from(command)) {
            let took = std::time::Duration::from_micros(micros);
            place.get_or_init(Histogram::default).record(took);
        }
    }

    fn add_to(&self, sums: &mut [Durations]) {
        for (sum, times) in sums.iter_mut().zip(&self.0) {
            if let Some(times) = times.get() {
                times.add_to(sum);
            }
        }
    }
}

/// The times of all commands, by their numbers in the table, of all these shards together.
pub(crate) fn of_all<'t>(shards: impl Iterator<Item = &'t CommandTimes>) -> Vec<Durations> {
    let mut sums = vec![Durations::default(); COMMANDS_MAX];
    shards.for_each(|times| times.add_to(&mut sums));
    sums
}
