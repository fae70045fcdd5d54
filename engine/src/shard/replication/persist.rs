//! Orders WAL appends and tracks their durability.
//!
//! A full disk is not a failure: units queue here, in order, until the WAL has space. Their
//! receipts wait too, so no dependent message is sent, while heartbeats and reads continue.
//! Catalogue records and deletions go first, because they free space.
//!
//! A WAL that runs on its reserve still accepts votes and no-ops, which a group needs to serve
//! reads. A queued command would hold those of all groups back, so the shard then admits none.

use std::collections::VecDeque;
use std::slice;

use multi_raft::{MultiReady, Receipt};
use raft_core::{Entries, Entry, EntryKind, GroupId, HardState, LogId, Storage, Tick};

use crate::shard::disk::DiskMachines;
use crate::shard::effects::Persisted;
use crate::shard::membership::Ack;
use crate::shard::membership::catalogue::CATALOGUE;
use crate::shard::replicas::prefetch::CACHE;
use crate::shard::{Context, Effects, Part, Shard};
use crate::telemetry::events::Event;

/// Maximum size of an atomic WAL unit, in bytes. Longer runs of entries are split, which is safe
/// because any prefix is a valid log.
const UNIT_BYTES_MAX: usize = 1 << 20;
/// Bytes per entry in addition to the payload, rounded up.
pub(crate) const ENTRY_OVERHEAD: usize = 64;

/// Returns a maximum unit size that fits into any segment of this size.
pub(crate) fn unit_bytes_max(segment_bytes: u64) -> usize {
    UNIT_BYTES_MAX.min(segment_bytes as usize / 2)
}

/// Estimates the WAL size of `entries`, in bytes.
pub(crate) fn weight(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.data.len() + ENTRY_OVERHEAD).sum()
}

/// Returns the [`weight`] of a whole part, without reading its entries.
#[inline]
pub(in crate::shard) fn part_weight(part: &Entries) -> usize {
    part.payload_bytes() + part.len() * ENTRY_OVERHEAD
}

/// Returns how many entries fit into `bytes_max`. The first entry always fits.
fn fitting(entries: &[Entry], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let overflows = |entry| {
        bytes += weight(slice::from_ref(entry));
        bytes > bytes_max
    };
    entries.iter().position(overflows).map_or(entries.len(), |place| place.max(1))
}

fn is_durable(at: Option<u64>, mark: u64) -> bool {
    at.is_some_and(|at| at <= mark)
}

fn first_group<T>(list: &[(GroupId, T)]) -> Option<GroupId> {
    list.first().map(|(group, _)| *group)
}

/// Returns the lower of two groups, or the only one.
fn lower(one: Option<GroupId>, other: Option<GroupId>) -> Option<GroupId> {
    one.zip(other).map(|(one, other)| one.min(other)).or(one).or(other)
}

/// Removes the first item of `list` if it belongs to `group`.
fn take_first<'a, T>(list: &mut &'a [(GroupId, T)], group: GroupId) -> Option<&'a T> {
    let ((_, item), rest) = list.split_first().filter(|((of, _), _)| *of == group)?;
    *list = rest;
    Some(item)
}

/// Ticks between retries while the WAL has no space.
const RETRY_TICKS: u64 = 10;
/// Ticks without WAL space after which the disk counts as full.
const FULL_TICKS: u64 = 5 * RETRY_TICKS;
/// Ticks that a slow disk may take to create a segment before the WAL counts as out of space.
const SEGMENT_TICKS: u64 = 30 * RETRY_TICKS;

/// A unit waiting for WAL space. `batches` counts the batches that it completes.
#[derive(Debug)]
struct Unit {
    group: GroupId,
    restart: Option<LogId>,
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    batches: usize,
}

/// A WAL operation that takes priority over waiting units.
#[derive(Debug)]
enum Step {
    Record(HardState, Entry),
    Delete(GroupId),
}

/// A batch that is not durable yet.
#[derive(Debug)]
struct Batch {
    /// The WAL position of its end; `None` while one of its units waits for space.
    at: Option<u64>,
    receipt: Receipt,
    /// Its size in bytes.
    bytes: usize,
    /// The number of its lists of entries, which is about the number of its groups.
    parts: usize,
}

/// The batches and catalogue records that are not durable yet.
#[derive(Debug, Default)]
pub(crate) struct Persistence {
    in_flight: VecDeque<Batch>,
    /// The total size of `in_flight`, in bytes.
    bytes: usize,
    /// The WAL position of each record (`None` while it waits for space), and the actions to run
    /// once it is durable.
    records: VecDeque<(Option<u64>, Vec<Ack>)>,
    /// Kept in order: a group whose log was deleted before its tombstone would restart empty.
    steps: VecDeque<Step>,
    /// The WAL position that was last reported durable.
    durable: u64,
    /// Since when appends have waited for a segment that is being created.
    awaits_segment_since: Option<Tick>,
    /// When the lack of space was reported.
    stuck_since: Option<Tick>,
    /// The last report said that the WAL or the database of the state machines is full.
    is_reported_full: bool,
    is_on_reserve: bool,
    backlog: VecDeque<Unit>,
    /// Logs to reset to a snapshot in the next batch, in ascending order of group.
    restarts: VecDeque<(GroupId, LogId)>,
}

impl Persistence {
    /// Makes the next batch reset the group's log to start after `after`.
    pub(crate) fn restart(&mut self, group: GroupId, after: LogId) {
        self.restarts.push_back((group, after));
    }

    /// Takes the pending reset of `group`, if any. Call it in ascending order of group.
    fn take_restart(&mut self, group: GroupId) -> Option<LogId> {
        let (_, after) = *self.restarts.front().filter(|(next, _)| *next == group)?;
        self.restarts.pop_front();
        Some(after)
    }

    /// Whether appends are waiting for WAL space.
    fn has_queue(&self) -> bool {
        !self.backlog.is_empty() || !self.steps.is_empty()
    }

    /// Whether the WAL has no space for a command. New writes are refused meanwhile.
    pub(in crate::shard) fn is_stuck(&self) -> bool {
        self.is_on_reserve || self.has_queue()
    }

    /// Whether the WAL runs on its reserve, which is not for these entries.
    pub(super) fn reserve_excludes(&self, entries: &Entries) -> bool {
        self.is_on_reserve && entries.iter().any(|entry| entry.kind != EntryKind::NoOp)
    }

    /// Whether appends wait for a slow disk, and not for a full one.
    pub(in crate::shard) fn awaits_segment(&self) -> bool {
        self.is_stuck() && self.awaits_segment_since.is_some()
    }

    /// Whether the wait is too long to be just the allocation of the next segment.
    pub(crate) fn is_full(&self, now: Tick) -> bool {
        self.stuck_since.is_some_and(|since| now.0 >= since.0 + FULL_TICKS)
    }

    /// Returns the bytes that are not durable yet.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether everything is durable.
    #[cfg(test)]
    pub(in crate::shard) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.records.is_empty()
    }

    /// Appends or queues a unit. Returns false if the WAL has failed.
    #[inline(always)]
    fn add(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
        mark: &mut u64,
        io: &mut impl Effects,
    ) -> bool {
        if !self.has_queue() {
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

    /// Appends a hard state outside any batch, unless that would overtake a queued unit.
    pub(in crate::shard) fn append_hard_state(
        &self,
        group: GroupId,
        hard: HardState,
        io: &mut impl Effects,
    ) -> Persisted {
        if self.has_queue() { Persisted::Later } else { io.persist(group, None, Some(hard), &[]) }
    }

    /// Whether the WAL is durable up to this position.
    pub(in crate::shard) fn has_reached(&self, position: u64) -> bool {
        position <= self.durable
    }

    /// Appends or queues a catalogue record. Returns false if the WAL has failed.
    pub(in crate::shard) fn append_record(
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

    /// Deletes a group from the WAL. Returns false if the WAL has failed.
    pub(crate) fn delete(&mut self, group: GroupId, io: &mut impl Effects) -> bool {
        self.steps.push_back(Step::Delete(group));
        self.take_steps(io)
    }

    /// Appends queued records and deletions. Returns false if the WAL has failed.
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

    /// Discards the queued units of a deleted group. Batches that waited only for them complete at
    /// `mark`.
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

    /// Assigns position `mark` to the oldest `batches` batches that waited for space.
    fn complete(&mut self, batches: usize, mark: u64) {
        let waiting = self.in_flight.iter_mut().filter(|batch| batch.at.is_none());
        waiting.take(batches).for_each(|batch| batch.at = Some(mark));
    }

    /// Defers `ack` until all earlier records are durable, or returns it if they already are.
    pub(in crate::shard) fn behind_records(&mut self, ack: Ack) -> Option<Ack> {
        match self.records.back_mut() {
            Some((_, acks)) => acks.push(ack),
            None => return Some(ack),
        }
        None
    }

    /// Returns the actions that wait for a record to become durable.
    pub(in crate::shard) fn acks(&self) -> impl Iterator<Item = &Ack> {
        self.records.iter().flat_map(|(_, acks)| acks)
    }

    /// Takes the actions that wait for a record to become durable.
    pub(in crate::shard) fn take_acks(&mut self) -> impl Iterator<Item = Ack> {
        std::mem::take(&mut self.records).into_iter().flat_map(|(_, acks)| acks)
    }

    /// Returns the receipts of durable batches to Raft, until they hold `parts_max` parts. Returns
    /// whether a durable batch remains.
    fn release_batches(
        &mut self,
        ctx: &mut Context<impl Storage>,
        mark: u64,
        parts_max: usize,
    ) -> bool {
        if std::mem::replace(&mut self.durable, mark) < mark && self.stuck_since.is_none() {
            ctx.raft.note_disk_progress();
        }
        let has_durable =
            |log: &Self| log.in_flight.front().is_some_and(|batch| is_durable(batch.at, mark));
        let (mut newest, mut parts) = (None, 0);
        while parts < parts_max && has_durable(self) {
            let Some(batch) = self.in_flight.pop_front() else { break };
            self.bytes -= batch.bytes;
            (newest, parts) = (Some(batch.receipt), parts + batch.parts);
        }
        if let Some(receipt) = newest {
            ctx.raft.persisted_with(receipt, || CACHE);
        }
        has_durable(self)
    }

    /// Appends the state in `ready` to the WAL as atomic units. Returns false if the WAL has
    /// failed.
    #[inline(never)]
    pub(in crate::shard) fn append(
        &mut self,
        ctx: &Context<impl Storage>,
        ready: &mut MultiReady,
        io: &mut impl Effects,
    ) -> bool {
        let Some(receipt) = ready.receipt.take() else { return true };
        if ctx.raft.is_crowded() {
            io.prefetch_logs(ready.entries_to_persist.iter().map(|(group, _)| *group), CACHE);
        }
        let unit_bytes_max = ctx.limits.unit_bytes_max;
        // A batch that appends nothing is durable with the previous batch.
        let mut mark = self.in_flight.back().and_then(|batch| batch.at).unwrap_or(0);
        let (mut states, mut parts) = (&ready.hard_states[..], &ready.entries_to_persist[..]);
        let mut bytes_in_all = 0;
        loop {
            // On a crowded shard, most groups have only entries.
            let other = lower(first_group(states), self.restarts.front().map(|(group, _)| *group));
            while let Some(((group, part), rest)) = parts.split_first() {
                let bytes = part_weight(part);
                if bytes > unit_bytes_max || other.is_some_and(|other| other <= *group) {
                    break;
                } else if !self.add(*group, None, None, part, &mut mark, io) {
                    return false;
                }
                (parts, bytes_in_all) = (rest, bytes_in_all + bytes);
            }
            // All lists are in ascending order of group; any may skip a group.
            let Some(group) = lower(other, first_group(parts)) else { break };
            let mut restart = self.take_restart(group);
            let mut state = take_first(&mut states, group).copied();
            // Later iterations append the group's other parts as separate units.
            let part = take_first(&mut parts, group);
            let (mut rest, bytes) = part.map_or((&[][..], 0), |part| (&**part, part_weight(part)));
            bytes_in_all += bytes;
            loop {
                let fits = bytes <= unit_bytes_max;
                let unit;
                (unit, rest) =
                    rest.split_at(if fits { rest.len() } else { fitting(rest, unit_bytes_max) });
                if !self.add(group, restart.take(), state.take(), unit, &mut mark, io) {
                    return false;
                }
                if rest.is_empty() {
                    break;
                }
            }
        }
        let parts = ready.entries_to_persist.len();
        ready.entries_to_persist.clear();
        let at = match self.backlog.back_mut() {
            None => Some(mark),
            Some(unit) => {
                unit.batches += 1;
                None
            }
        };
        self.in_flight.push_back(Batch { at, receipt, bytes: bytes_in_all, parts });
        self.bytes += bytes_in_all;
        true
    }

    /// Reports when the WAL or the database runs out of space, and when both have recovered.
    pub(in crate::shard) fn report_disk_space(
        &mut self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        io: &impl Effects,
    ) {
        let now = ctx.now;
        let may_wait = self.is_stuck() && self.stuck_since.is_none() && io.is_preparing_segment();
        let since = may_wait.then(|| self.awaits_segment_since.unwrap_or(now));
        self.awaits_segment_since = since.filter(|since| now.0 < since.0 + SEGMENT_TICKS);
        let stuck = self.is_stuck() && !self.awaits_segment();
        self.stuck_since = stuck.then_some(self.stuck_since.unwrap_or(now));
        let full = stuck || disk.lacks_space();
        if std::mem::replace(&mut self.is_reported_full, full) == full {
            return;
        }
        let shard = ctx.index;
        let event = if full { Event::DiskFull { shard } } else { Event::DiskHasRoom { shard } };
        ctx.metrics.disk_full.set(u64::from(full));
        let message = if stuck {
            "disk full: the WAL has no space, so writes are refused until space is freed"
        } else if full {
            "disk full: the database lacks space, so writes are refused until space is freed"
        } else if ctx.is_on_disk {
            "the WAL and the database have space again"
        } else {
            "the WAL has space again"
        };
        tracing::warn!(shard, full, "{message}");
        ctx.view.events().publish(event);
    }

    /// Retries the appends that waited for space. Returns false if the WAL has failed.
    pub(in crate::shard) fn append_backlog(&mut self, io: &mut impl Effects) -> bool {
        if !self.take_steps(io) {
            return false;
        }
        while let Some(unit) = self.backlog.front().filter(|_| self.steps.is_empty()) {
            let added = io.persist(unit.group, unit.restart, unit.hard_state, &unit.entries);
            let mark = match added {
                Persisted::At(mark) => mark,
                Persisted::Later => return true,
                Persisted::Failed => return false,
            };
            let batches = unit.batches;
            self.backlog.pop_front();
            self.complete(batches, mark);
        }
        true
    }
}

impl Part for Persistence {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        self.is_stuck().then_some(Tick(ctx.now.0 + RETRY_TICKS))
    }
}

impl<S: Storage> Shard<S> {
    /// Reports whether the WAL [runs on its reserve](wal::Wal::is_on_reserve).
    pub(crate) fn set_wal_on_reserve(&mut self, is_on_reserve: bool) {
        self.persistence.is_on_reserve = is_on_reserve;
    }

    /// Reports that the WAL is durable up to position `mark`.
    pub(crate) fn durable(&mut self, mark: u64) {
        let log = &mut self.persistence;
        while log.records.front().is_some_and(|(at, _)| is_durable(*at, mark)) {
            self.membership.ack(log.records.pop_front().into_iter().flat_map(|(_, acks)| acks));
        }
        self.persistence.release_batches(&mut self.ctx, mark, usize::MAX);
    }

    /// Like [`Shard::durable`], but stops after the batches of about `groups` groups. Returns
    /// whether it has stopped early.
    pub(crate) fn durable_in_part(&mut self, mark: u64, groups: usize) -> bool {
        // A catalogue record must not be overtaken by the batches behind it.
        if self.persistence.records.is_empty() {
            return self.persistence.release_batches(&mut self.ctx, mark, groups);
        }
        self.durable(mark);
        false
    }
}
