//! What goes to the log, in order, and what happens when it is durable.
//!
//! A full disk is no failure: units wait here, in order, until the log takes them again. Their
//! receipts wait with them, so nothing that depends on them leaves; heartbeats and reads go on.
//! Records and deletions go before them: they make room.

use std::collections::VecDeque;
use std::slice;

use multi_raft::{MultiReady, Receipt};
use raft_core::{Entry, GroupId, HardState, LogId, Storage, Tick};

use super::effects::Persisted;
use super::membership::Ack;
use super::membership::catalogue::CATALOGUE;
use super::{Effects, Shard};
use crate::telemetry::events::Event;

/// One unit of the log at most, in bytes. Larger runs of entries become several units: a prefix of
/// them is as good a log as any.
const UNIT_BYTES_MAX: usize = 1 << 20;
/// What an entry takes beside its payload, in bytes, rounded up.
pub(crate) const ENTRY_OVERHEAD: usize = 64;

/// One unit at most, in a log of such segments: it must fit into the room of any of them.
pub(crate) fn unit_bytes_max(segment_bytes: u64) -> usize {
    UNIT_BYTES_MAX.min(segment_bytes as usize / 2)
}

/// What entries take in the log, in bytes.
pub(crate) fn weight(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.data.len() + ENTRY_OVERHEAD).sum()
}

/// How many of the entries go into a unit of so many bytes; the first does in any case.
fn fitting(entries: &[Entry], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let overflows = |entry| {
        bytes += weight(slice::from_ref(entry));
        bytes > bytes_max
    };
    entries.iter().position(overflows).map_or(entries.len(), |place| place.max(1))
}

/// Ticks between tries while the log takes nothing.
const RETRY_TICKS: u64 = 10;
/// Ticks after which a log that takes nothing has a full disk.
const FULL_TICKS: u64 = 5 * RETRY_TICKS;

/// A unit that waits for room, and how many batches are complete with it.
#[derive(Debug)]
struct Unit {
    group: GroupId,
    restart: Option<LogId>,
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    batches: usize,
}

/// What the log takes before any unit that waits.
#[derive(Debug)]
enum Step {
    Record(HardState, Entry),
    Delete(GroupId),
}

/// A batch on its way to the log.
#[derive(Debug)]
struct Batch {
    /// The mark at which it is durable; none yet while a unit of it waits for room.
    at: Option<u64>,
    receipt: Receipt,
    /// Its payload.
    bytes: usize,
}

/// Batches and records on their way to the log.
#[derive(Debug, Default)]
pub(crate) struct Persistence {
    in_flight: VecDeque<Batch>,
    /// The payload of these batches, in bytes.
    bytes: usize,
    /// The mark at which each record is durable, none yet while it waits for room, and what is to
    /// be done then.
    records: VecDeque<(Option<u64>, Vec<Ack>)>,
    /// In order: a group without a log and without a tombstone would begin anew.
    steps: VecDeque<Step>,
    /// Since when there is no room, as was told.
    stuck_since: Option<Tick>,
    backlog: VecDeque<Unit>,
    /// Logs that give way to a snapshot with the batch that comes next, in ascending order.
    restarts: VecDeque<(GroupId, LogId)>,
}

impl Persistence {
    /// The log of a group begins anew after this entry, with the batch that is persisted next.
    pub(crate) fn restart(&mut self, group: GroupId, after: LogId) {
        self.restarts.push_back((group, after));
    }

    /// After which entry the log of this group, which is next in order, begins anew, if it does.
    fn take_restart(&mut self, group: GroupId) -> Option<LogId> {
        let (_, after) = *self.restarts.front().filter(|(next, _)| *next == group)?;
        self.restarts.pop_front();
        Some(after)
    }

    /// Whether the log takes nothing at the moment: then no write is let in.
    pub(super) fn is_stuck(&self) -> bool {
        !self.backlog.is_empty() || !self.steps.is_empty()
    }

    /// Whether that has lasted: a log may also wait a moment for its next segment.
    pub(crate) fn is_full(&self, now: Tick) -> bool {
        self.stuck_since.is_some_and(|since| now.0 >= since.0 + FULL_TICKS)
    }

    /// Payload on its way to the disk, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether nothing is on its way.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.records.is_empty()
    }

    pub(super) fn next_try(&self, now: Tick) -> Option<Tick> {
        self.is_stuck().then_some(Tick(now.0 + RETRY_TICKS))
    }

    /// Adds one unit. False if the log has failed.
    fn add(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
        mark: &mut u64,
        io: &mut impl Effects,
    ) -> bool {
        if !self.is_stuck() {
            match io.persist(group, restart, hard_state, entries) {
                Persisted::At(at) => {
                    *mark = at;
                    return true;
                }
                Persisted::Later => {}
                Persisted::Failed => return false,
            }
        }
        let entries = entries.to_vec();
        self.backlog.push_back(Unit { group, restart, hard_state, entries, batches: 0 });
        true
    }

    /// Adds a record. False if the log has failed.
    pub(super) fn append_record(
        &mut self,
        hard_state: HardState,
        entry: Entry,
        acks: Vec<Ack>,
        io: &mut impl Effects,
    ) -> bool {
        self.records.push_back((None, acks));
        self.steps.push_back(Step::Record(hard_state, entry));
        self.take_steps(io)
    }

    /// Deletes a group from the log. False if the log has failed.
    pub(crate) fn delete(&mut self, group: GroupId, io: &mut impl Effects) -> bool {
        self.steps.push_back(Step::Delete(group));
        self.take_steps(io)
    }

    /// Offers the log records and deletions. False if it has failed.
    fn take_steps(&mut self, io: &mut impl Effects) -> bool {
        while let Some(step) = self.steps.front() {
            let taken = match step {
                Step::Record(hard, entry) => {
                    io.persist(CATALOGUE, None, Some(*hard), slice::from_ref(entry))
                }
                Step::Delete(group) => io.delete(*group),
            };
            let mark = match taken {
                Persisted::At(mark) => mark,
                Persisted::Later => return true,
                Persisted::Failed => return false,
            };
            if let Some(Step::Delete(group)) = self.steps.pop_front() {
                self.give_up(group, mark);
            } else if let Some((at, _)) = self.records.iter_mut().find(|(at, _)| at.is_none()) {
                *at = Some(mark);
            }
        }
        true
    }

    /// What waits of a group that was deleted is not written any more. Batches that waited for
    /// nothing else are complete with this mark.
    fn give_up(&mut self, group: GroupId, mark: u64) {
        let mut complete = 0;
        let mut kept: VecDeque<Unit> = VecDeque::with_capacity(self.backlog.len());
        for unit in self.backlog.drain(..) {
            if unit.group != group {
                kept.push_back(unit);
            } else {
                *kept.back_mut().map_or(&mut complete, |before| &mut before.batches) +=
                    unit.batches;
            }
        }
        self.backlog = kept;
        self.complete(complete, mark);
    }

    /// The log took all of the oldest batches that waited for room, up to this mark.
    fn complete(&mut self, batches: usize, mark: u64) {
        let waiting = self.in_flight.iter_mut().filter(|batch| batch.at.is_none());
        waiting.take(batches).for_each(|batch| batch.at = Some(mark));
    }

    /// Does this when every record that was added before is durable; gives it back if all are.
    pub(super) fn behind_records(&mut self, ack: Ack) -> Option<Ack> {
        match self.records.back_mut() {
            Some((_, acks)) => acks.push(ack),
            None => return Some(ack),
        }
        None
    }

    /// What waits for a record to become durable.
    pub(super) fn acks(&self) -> impl Iterator<Item = &Ack> {
        self.records.iter().flat_map(|(_, acks)| acks)
    }

    /// What waited for a record to become durable.
    pub(super) fn take_acks(&mut self) -> impl Iterator<Item = Ack> {
        std::mem::take(&mut self.records).into_iter().flat_map(|(_, acks)| acks)
    }
}

impl<S: Storage> Shard<S> {
    /// Everything up to this mark of the log is durable.
    pub(crate) fn durable(&mut self, mark: u64) {
        let is_durable = |at: Option<u64>| at.is_some_and(|at| at <= mark);
        let log = &mut self.persistence;
        let records = log.records.iter().take_while(|(at, _)| is_durable(*at)).count();
        self.membership.ack(log.records.drain(..records).flat_map(|(_, acks)| acks));
        let batches = log.in_flight.iter().take_while(|batch| is_durable(batch.at)).count();
        let mut newest = None;
        for batch in log.in_flight.drain(..batches) {
            log.bytes -= batch.bytes;
            newest = Some(batch.receipt);
        }
        if let Some(receipt) = newest {
            self.raft.persisted(receipt);
        }
    }

    /// Hands everything to persist to the log, as atomic units. False if the log has failed.
    pub(super) fn persist(&mut self, ready: &mut MultiReady, io: &mut impl Effects) -> bool {
        let Some(receipt) = ready.receipt.take() else { return true };
        let unit_bytes_max = self.limits.unit_bytes_max;
        let log = &mut self.persistence;
        // What nothing is added for is durable with what was added before.
        let mut mark = log.in_flight.back().and_then(|batch| batch.at).unwrap_or(0);
        let mut states = ready.hard_states.drain(..).peekable();
        let mut entries = ready.entries_to_persist.drain(..).peekable();
        let mut bytes_in_all = 0;
        loop {
            // All lists are in ascending order of group; any may skip a group.
            let next = [
                states.peek().map(|(group, _)| *group),
                entries.peek().map(|(group, _)| *group),
                log.restarts.front().map(|(group, _)| *group),
            ];
            let Some(group) = next.into_iter().flatten().min() else {
                break;
            };
            let mut restart = log.take_restart(group);
            let mut state = states.next_if(|(g, _)| *g == group).map(|(_, state)| state);
            // Further parts of the group come with the next rounds, in units of their own.
            let part = entries.next_if(|(g, _)| *g == group).unwrap_or_default().1;
            bytes_in_all += weight(&part);
            let mut rest = &part[..];
            loop {
                let unit;
                (unit, rest) = rest.split_at(fitting(rest, unit_bytes_max));
                if !log.add(group, restart.take(), state.take(), unit, &mut mark, io) {
                    return false;
                }
                if rest.is_empty() {
                    break;
                }
            }
        }
        let at = match log.backlog.back_mut() {
            None => Some(mark),
            Some(unit) => {
                unit.batches += 1;
                None
            }
        };
        log.in_flight.push_back(Batch { at, receipt, bytes: bytes_in_all });
        log.bytes += bytes_in_all;
        true
    }

    /// Says when the log has no room, and when it has again.
    pub(super) fn report_disk_space(&mut self) {
        let stuck = self.persistence.is_stuck();
        if self.persistence.stuck_since.is_some() == stuck {
            return;
        }
        self.persistence.stuck_since = stuck.then_some(self.now);
        let shard = self.index;
        let event = if stuck { Event::DiskFull { shard } } else { Event::DiskHasRoom { shard } };
        self.metrics.disk_full.set(u64::from(stuck));
        tracing::warn!(shard, full = stuck, "the disk under the log");
        self.view.events().publish(event);
    }

    /// Offers the log what it had no room for. False if it has failed.
    pub(super) fn persist_backlog(&mut self, io: &mut impl Effects) -> bool {
        let log = &mut self.persistence;
        if !log.take_steps(io) {
            return false;
        }
        while let Some(unit) = log.backlog.front().filter(|_| log.steps.is_empty()) {
            let added = io.persist(unit.group, unit.restart, unit.hard_state, &unit.entries);
            let mark = match added {
                Persisted::At(mark) => mark,
                Persisted::Later => return true,
                Persisted::Failed => return false,
            };
            let batches = unit.batches;
            log.backlog.pop_front();
            log.complete(batches, mark);
        }
        true
    }
}
