//! Data for SLOWLOG and LATENCY: recent slow commands and the worst latency of each second.

use std::collections::VecDeque;
use std::net::SocketAddr;

/// Seconds with a spike that are remembered.
const SPIKES_MAX: usize = 160;

/// A command that was slow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlowCommand {
    /// Its number since the start.
    pub(crate) id: u64,
    /// When it was answered, in seconds since 1970.
    pub(crate) at: u64,
    /// How long its client waited.
    pub(crate) micros: u64,
    /// Its words, shortened as Redis does.
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) client: SocketAddr,
    pub(crate) client_name: Vec<u8>,
}

/// The worst command of a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spike {
    /// The second since 1970.
    pub(crate) at: u64,
    pub(crate) millis: u64,
}

/// The log of slow commands.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// The latest first.
    commands: VecDeque<SlowCommand>,
    noted: u64,
    spikes: VecDeque<Spike>,
    worst_millis: u64,
}

impl SlowLog {
    /// Notes a slow command and forgets those before the latest `length`.
    pub(crate) fn note(&mut self, mut command: SlowCommand, length: usize) {
        command.id = self.noted;
        self.noted += 1;
        self.commands.push_front(command);
        self.commands.truncate(length);
    }

    /// Notes a spike.
    pub(crate) fn spike(&mut self, at: u64, millis: u64) {
        self.worst_millis = self.worst_millis.max(millis);
        match self.spikes.back_mut().filter(|spike| spike.at >= at) {
            Some(spike) => spike.millis = spike.millis.max(millis),
            None => self.spikes.push_back(Spike { at, millis }),
        }
        if self.spikes.len() > SPIKES_MAX {
            self.spikes.pop_front();
        }
    }

    /// The slow commands, the latest first.
    pub(crate) fn commands(&self) -> impl ExactSizeIterator<Item = &SlowCommand> {
        self.commands.iter()
    }

    /// Seconds with a spike, the latest last.
    pub(crate) fn spikes(&self) -> impl ExactSizeIterator<Item = &Spike> {
        self.spikes.iter()
    }

    /// The worst of all spikes since they were forgotten last, in milliseconds.
    pub(crate) fn worst_millis(&self) -> u64 {
        self.worst_millis
    }

    pub(crate) fn clear_commands(&mut self) {
        self.commands.clear();
    }

    /// Whether there were any.
    pub(crate) fn clear_spikes(&mut self) -> bool {
        self.worst_millis = 0;
        !std::mem::take(&mut self.spikes).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_are_remembered_and_numbers_go_on() {
        let mut log = SlowLog::default();
        let slow = |micros| SlowCommand {
            id: 0,
            at: 1,
            micros,
            words: Vec::new(),
            client: SocketAddr::from(([127, 0, 0, 1], 1)),
            client_name: Vec::new(),
        };
        (0..5).for_each(|micros| log.note(slow(micros), 3));
        let seen: Vec<_> = log.commands().map(|command| (command.id, command.micros)).collect();
        assert_eq!(seen, [(4, 4), (3, 3), (2, 2)]);
        log.clear_commands();
        log.note(slow(9), 3);
        assert_eq!(log.commands().map(|command| command.id).collect::<Vec<_>>(), [5]);
    }

    #[test]
    fn a_second_has_one_spike_the_worst() {
        let mut log = SlowLog::default();
        for (at, millis) in [(1, 5), (1, 9), (1, 7), (3, 2)] {
            log.spike(at, millis);
        }
        let spikes = [Spike { at: 1, millis: 9 }, Spike { at: 3, millis: 2 }];
        assert_eq!(log.spikes().copied().collect::<Vec<_>>(), spikes);
        assert_eq!(log.worst_millis(), 9);
        (4..1000).for_each(|at| log.spike(at, 1));
        assert_eq!((log.spikes().len(), log.worst_millis()), (SPIKES_MAX, 9));
        assert!(log.clear_spikes() && !log.clear_spikes());
    }
}
