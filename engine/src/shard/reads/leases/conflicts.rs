//! Finds out whether a group's unapplied entries may change the reply to a query.

use std::collections::VecDeque;

use raft_core::{Entry, EntryKind, Index, RaftCore, Storage};

use crate::api::footprint::Footprint;
use crate::api::id_map::IdMap;
use crate::api::state_machine::StateMachine;

/// With more unapplied entries or keys, every query conflicts. That bounds the work of one read.
const PENDING_MAX: usize = 8192;

/// The footprints of a group's unapplied entries. Each entry is examined once, by the first read
/// that meets it. A lease ends with its term, so no entry is ever replaced.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    examined: Index,
    /// The last entry that may change each key, by the key's hash.
    keys: IdMap<u64, Index>,
    /// The last entry that may change anything.
    everything: Index,
    /// The entries that advance the state machine's clock further than any later one, with their
    /// times. The first has the latest time.
    clocks: VecDeque<(Index, u64)>,
    scratch: Footprint,
}

impl PendingWrites {
    /// Returns whether an entry after `applied`, up to `last`, conflicts with the query.
    pub(super) fn conflict<S: Storage>(
        &mut self,
        core: &RaftCore<S>,
        machine: &dyn StateMachine,
        (applied, last): (Index, Index),
        query: &[u8],
    ) -> bool {
        self.examined = self.examined.max(applied);
        while self.clocks.front().is_some_and(|(index, _)| *index <= applied) {
            self.clocks.pop_front();
        }
        if self.examined < last {
            let is_bounded = last.0 - applied.0 <= PENDING_MAX as u64;
            match core.cached_entries(self.examined.next(), last).filter(|_| is_bounded) {
                Some(entries) => entries
                    .filter(|entry| entry.kind == EntryKind::Normal)
                    .for_each(|entry| self.add(machine, entry, applied)),
                None => self.everything = last,
            }
            self.examined = last;
        }
        if self.everything > applied {
            return true;
        }
        self.scratch.clear();
        machine.query_footprint(query, &mut self.scratch);
        let is_changed = |hash| self.keys.get(&hash).is_some_and(|index| *index > applied);
        self.scratch.is_affected(self.clocks.front().map(|(_, time)| *time), is_changed)
    }

    fn add(&mut self, machine: &dyn StateMachine, entry: &Entry, applied: Index) {
        self.scratch.clear();
        // The engine writes these entries itself, so a state machine's own rule may overlook them.
        let is_opaque = machine.splits().is_some_and(|splits| splits.is_entry(&entry.data))
            || machine.staging().is_some_and(|it| it.command_version(&entry.data).is_some());
        match is_opaque {
            true => self.scratch.add_everything(),
            false => machine.command_footprint(&entry.data, &mut self.scratch),
        }
        let index = entry.id.index;
        if let Some(time) = self.scratch.clock() {
            self.clocks.truncate(self.clocks.partition_point(|(_, earlier)| *earlier > time));
            self.clocks.push_back((index, time));
        }
        let Some(hashes) = self.scratch.hashes().filter(|it| it.len() <= PENDING_MAX) else {
            self.everything = index;
            return;
        };
        if self.keys.len() + hashes.len() > self.keys.capacity() {
            self.keys.retain(|_, last| *last > applied);
            if self.keys.len() > PENDING_MAX {
                self.keys.clear();
                self.everything = index;
            }
            // The spare room pays for the next pass.
            self.keys.reserve(self.keys.len() + hashes.len());
        }
        self.keys.extend(hashes.iter().map(|hash| (*hash, index)));
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{AppendEntries, Config, LogId, MemStorage, Message, NodeId, Term};

    use super::*;
    use crate::api::apply_batch::ApplyBatch;

    /// Commands and queries are lists of words: keys, `*` for everything, and numbers for times.
    struct Words;

    fn add_words(data: &[u8], footprint: &mut Footprint, add_time: fn(&mut Footprint, u64)) {
        for word in std::str::from_utf8(data).unwrap().split_whitespace() {
            match word.parse() {
                Ok(time) => add_time(footprint, time),
                Err(_) if word == "*" => footprint.add_everything(),
                Err(_) => footprint.add_key(word),
            }
        }
    }

    impl StateMachine for Words {
        fn apply(&mut self, _: &mut ApplyBatch<'_>) {}

        fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}

        fn command_footprint(&self, command: &[u8], footprint: &mut Footprint) {
            add_words(command, footprint, Footprint::advance_clock);
        }

        fn query_footprint(&self, query: &[u8], footprint: &mut Footprint) {
            add_words(query, footprint, Footprint::expire_at);
        }

        fn digest(&self) -> u64 {
            0
        }
    }

    struct Holder {
        core: RaftCore<MemStorage>,
        pending: PendingWrites,
    }

    impl Holder {
        /// A follower whose log has these commands, from index 1.
        fn with_log(commands: impl IntoIterator<Item = impl ToString>) -> Self {
            let storage = MemStorage::new([1, 2, 3].map(NodeId));
            let mut core = RaftCore::new(Config::new(NodeId(1)), storage).unwrap();
            let term = Term(1);
            let entries = (1..).zip(commands).map(|(index, command)| Entry {
                id: LogId::new(term, Index(index)),
                kind: EntryKind::Normal,
                data: command.to_string().into(),
            });
            let entries = Vec::from_iter(entries).into();
            let append = AppendEntries { term, prev: LogId::default(), commit: Index(0), entries };
            core.handle_message(NodeId(2), Message::AppendEntries(append)).unwrap();
            Self { core, pending: PendingWrites::default() }
        }

        fn waits(&mut self, applied: u64, last: u64, query: &str) -> bool {
            let unapplied = (Index(applied), Index(last));
            self.pending.conflict(&self.core, &Words, unapplied, query.as_bytes())
        }
    }

    #[test]
    fn a_key_conflicts_until_its_last_write_is_applied() {
        let mut holder = Holder::with_log(["a", "b", "a", "c"]);
        let mut waits = |applied, last| ["a", "b", "c"].map(|it| holder.waits(applied, last, it));
        assert_eq!(waits(0, 1), [true, false, false]);
        assert_eq!(waits(0, 3), [true, true, false]);
        assert_eq!(waits(2, 4), [true, false, true]);
        assert_eq!(waits(3, 4), [false, false, true]);
    }

    #[test]
    fn an_unknown_footprint_conflicts_with_every_other() {
        let mut holder = Holder::with_log(["*", "a"]);
        assert!(holder.waits(0, 2, "b"));
        assert!(!holder.waits(1, 2, "b"));
        assert!(holder.waits(1, 2, "*"));
        assert!(holder.waits(1, 3, "b"), "entry 3 is not in memory");
    }

    #[test]
    fn an_entry_conflicts_with_the_keys_that_it_may_expire() {
        let mut holder = Holder::with_log(["a 20", "a 10", "a"]);
        assert_eq!(["b 20", "b 21", "b"].map(|it| holder.waits(0, 2, it)), [true, false, false]);
        assert!(!holder.waits(2, 3, "b 20"));
    }

    #[test]
    fn the_limits_hide_no_conflict() {
        for (entries, keys) in [(PENDING_MAX + 1, 1), (1, PENDING_MAX + 1), (5, PENDING_MAX)] {
            let command = |entry| Vec::from_iter((0..keys).map(|key| format!("{entry}.{key}")));
            let mut holder = Holder::with_log((0..entries).map(|it| command(it).join(" ")));
            let last = entries as u64;
            assert!(holder.waits(0, last, "other"), "a limit is exceeded");
            for applied in 0..last {
                assert!(holder.waits(applied, last, &format!("{applied}.0")));
            }
        }
    }
}
