//! Linearizable reads: all reads of a group that come in one turn share one confirmation (thesis
//! 6.4).
//!
//! A read is answered before anything is applied that was proposed after it, and, if its caller has
//! writes under way, after everything that was proposed before it. So a caller that sends a write
//! and a read without waiting sees its own write, and the other way round does not; and nobody
//! waits for the writes of others. When an entry proposed after a read is committed, a quorum has
//! followed this leader since the read came: that confirms the read as well.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use multi_raft::MultiReady;
use raft_core::{Entry, GroupId, Index, LogId, ReadId, ReadOutcome, Storage, Term};

use super::replica::{ReadBatch, WaitingRead};
use super::{Effects, Shard};
use crate::api::request::{Op, RequestError};

/// Until when a reader should wait that was refused for the length of others' answers.
const ANSWERS_RETRY: Duration = Duration::from_millis(10);
/// Later than any entry.
const LATEST: LogId = LogId::new(Term(u64::MAX), Index(u64::MAX));
/// Of so many reads the state machine hears before they are answered.
const PREFETCH_READS: usize = 32;
/// Room for an answer that is kept for the next one, in bytes.
const SCRATCH_MAX: usize = 1 << 20;

impl<S: Storage> Shard<S> {
    pub(super) fn new_read(&mut self) -> ReadId {
        self.next_read += 1;
        ReadId(self.next_read)
    }

    /// Asks for one confirmation per group with reads that came in this turn.
    pub(super) fn request_read_indexes(&mut self, io: &mut impl Effects) {
        for group in std::mem::take(&mut self.reads_open) {
            let id = self.new_read();
            let Some(replica) = self.replica(group) else { continue };
            let reads = std::mem::take(&mut replica.reads_open);
            if reads.is_empty() {
                continue;
            }
            if self.raft.read_index(group, id).is_err() {
                self.reroute(group, reads, io);
            } else if let Some(replica) = self.replica(group) {
                replica.reads_asked.push_back(ReadBatch { id, confirmed: false, reads });
            }
        }
    }

    /// Leadership was lost before these reads could be answered: nothing was read, they start over.
    pub(super) fn reroute(
        &mut self,
        group: GroupId,
        reads: impl IntoIterator<Item = WaitingRead>,
        io: &mut impl Effects,
    ) {
        let mut reads = reads.into_iter().peekable();
        if let Some(leader) = self.raft.leader(group).filter(|leader| *leader != self.node) {
            for WaitingRead { reply_to, .. } in reads {
                self.reply(reply_to, Err(RequestError::NotLeader { leader }), io);
            }
        } else if reads.peek().is_some() {
            // The event that says who leads, or that nobody does, is on its way.
            let wrote = self.last_writes(group);
            for WaitingRead { query, reply_to, floor } in reads {
                let own = reply_to.connection().and_then(|connection| wrote.get(&connection));
                if own.is_some_and(|write| *write > floor) {
                    // What its caller wrote after it may be applied by the time that somebody
                    // leads: then the read would see it.
                    self.reply(reply_to, Err(RequestError::NoLeader), io);
                } else {
                    self.park(group, Op::Read(query), reply_to, None, io);
                }
            }
        }
    }

    /// The last write of each client connection that waits for one.
    fn last_writes(&mut self, group: GroupId) -> BTreeMap<(usize, u64), LogId> {
        let mut last = BTreeMap::new();
        let Some(replica) = self.replica(group) else { return last };
        let logged = replica.writes.iter().map(|write| (&write.reply_to, write.id));
        // What waits for a leader came after all that was asked of the last one.
        let parked = replica.parked.iter().filter(|parked| matches!(parked.op, Op::Write(_)));
        for (reply_to, id) in logged.chain(parked.map(|parked| (&parked.reply_to, LATEST))) {
            if let Some(connection) = reply_to.connection() {
                let newest = last.entry(connection).or_insert(id);
                *newest = id.max(*newest);
            }
        }
        last
    }

    /// Answers the reads that became safe, and starts those over that lost their leader.
    pub(super) fn settle_reads(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (group, id, outcome) in ready.reads.drain(..) {
            self.finish_membership_check(group, id, outcome);
            let Some(replica) = self.replica(group) else { continue };
            // A batch that is not there was answered when a later entry was committed, or started
            // over when leadership was lost.
            let Some(place) = replica.reads_asked.iter().position(|b| b.id == id) else { continue };
            match outcome {
                ReadOutcome::Ready { .. } => self.serve_confirmed(group, place, io),
                ReadOutcome::Lost => {
                    let lost = replica.reads_asked.remove(place);
                    self.reroute(group, lost.into_iter().flat_map(|b| b.reads), io);
                }
            }
        }
    }

    /// A batch of reads is confirmed: answers those that need not wait for writes of their callers.
    fn serve_confirmed(&mut self, group: GroupId, place: usize, io: &mut impl Effects) {
        let Some(replica) = self.replica(group) else { return };
        let applied = replica.applied.index;
        let batch = &mut replica.reads_asked[place];
        batch.confirmed = true;
        let mut reads = std::mem::take(&mut batch.reads);
        for number in 0..reads.len() {
            if number % PREFETCH_READS == 0 {
                self.prefetch(group, &reads);
            }
            let Some(read) = reads.pop_front() else { break };
            let early = read.floor.index > applied;
            let waits = early && read.reply_to.follows_writes();
            reads.extend(if waits { Some(read) } else { self.serve_read(group, read, early, io) });
        }
        let Some(replica) = self.replica(group) else { return };
        if reads.is_empty() {
            replica.reads_asked.remove(place);
        } else {
            replica.reads_asked[place].reads = reads;
            self.serve_reads(group, applied, None, io);
        }
    }

    /// Tells the state machine which of these reads are next.
    fn prefetch(&mut self, group: GroupId, reads: &VecDeque<WaitingRead>) {
        if let Some(replica) = self.replica(group).filter(|_| reads.len() > 1) {
            replica
                .machine
                .expect(&mut reads.iter().take(PREFETCH_READS).map(|read| &read.query[..]));
        }
    }

    /// Answers a read from the state as it is. One that is asked `early`, before everything is
    /// applied that was proposed before it, is given back if its answer would hold only then.
    fn serve_read(
        &mut self,
        group: GroupId,
        read: WaitingRead,
        early: bool,
        io: &mut impl Effects,
    ) -> Option<WaitingRead> {
        // All answers are in memory until the turn ends.
        if self.answer_bytes > self.limits.answer_bytes_max {
            self.refuse(read.reply_to, ANSWERS_RETRY, io);
            return None;
        }
        let mut answer = std::mem::take(&mut self.answer_scratch);
        let replica = self.replica(group)?;
        let shared = replica.machine.read_shared(&read.query, &mut answer);
        let waits = early && !replica.machine.is_final(shared.as_deref().unwrap_or(&answer));
        let read = if waits && self.persistence.is_stuck() {
            // What it waits for may take hours.
            self.refuse(read.reply_to, ANSWERS_RETRY, io);
            None
        } else if waits {
            Some(read)
        } else {
            self.answer_bytes += answer.len();
            self.metrics.reads.add(1);
            let answer = shared.unwrap_or_else(|| Bytes::copy_from_slice(&answer));
            self.reply(read.reply_to, Ok(answer), io);
            None
        };
        answer.clear();
        answer.shrink_to(SCRATCH_MAX);
        self.answer_scratch = answer;
        read
    }

    /// Leadership is lost: reads wait for entries that may never come, confirmed or not.
    pub(super) fn reroute_all(&mut self, group: GroupId, io: &mut impl Effects) {
        let Some(replica) = self.replica(group) else { return };
        let asked = std::mem::take(&mut replica.reads_asked);
        self.reroute(group, asked.into_iter().flat_map(|b| b.reads), io);
    }

    /// Answers the reads whose place in the log is reached, in order: `applied` is, and `next`, if
    /// given, is about to be.
    pub(super) fn serve_reads(
        &mut self,
        group: GroupId,
        applied: Index,
        next: Option<LogId>,
        io: &mut impl Effects,
    ) {
        loop {
            let Some(replica) = self.replica(group) else { return };
            let Some(batch) = replica.reads_asked.front_mut() else { return };
            let Some(read) = batch.reads.front() else {
                replica.reads_asked.pop_front();
                continue;
            };
            let passed = next.is_some_and(|next| is_behind(read.floor, next));
            if !(batch.confirmed && read.floor.index <= applied || passed) {
                return;
            }
            let Some(read) = batch.reads.pop_front() else { return };
            self.serve_read(group, read, false, io);
        }
    }

    /// How many of these entries may be applied before a read has its turn.
    pub(super) fn entries_before_reads(&mut self, group: GroupId, entries: &[Entry]) -> usize {
        let waiting = self.replica(group).and_then(|replica| {
            let reads = replica.reads_asked.iter().flat_map(|b| b.reads.front());
            reads.map(|read| read.floor).next()
        });
        let Some(floor) = waiting else { return entries.len() };
        entries.iter().position(|entry| is_behind(floor, entry.id)).unwrap_or(entries.len())
    }
}

/// Whether an entry was proposed by the same leadership after everything up to `floor`.
fn is_behind(floor: LogId, entry: LogId) -> bool {
    entry.term == floor.term && entry.index > floor.index
}
