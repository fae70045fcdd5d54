//! Appends catalogue records and compacts the catalogue incrementally.
//!
//! Each new record also rewrites a few live records, in order of group number. After a full round,
//! all older records are purged. The catalogue thus stays proportional to the live state without
//! ever being rewritten at once.

use multi_raft::MultiReady;
use raft_core::{ConfState, Event, GroupId, HardState, Index, LogId, Storage, Term};

use super::annotations::Annotation;
use super::catalogue::{Mark, Record};
use super::{Ack, Membership};
use crate::shard::{Context, Effects, Shard};

/// Group numbers whose records are rewritten with each new record.
const RENEWED_AT_ONCE: usize = 4;

/// The progress of the current round of rewriting.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Renewal {
    /// The first index of this round.
    since: Index,
    /// The next position in the replica list.
    place: usize,
}

impl Membership {
    /// Returns the record of the replica at this position in the replica list.
    fn record_of(&self, ctx: &Context<impl Storage>, place: usize) -> Option<Record> {
        let group = ctx.replicas.at(place)?.id;
        if self.annotations.seed(group).is_some() {
            // Its annotation creates it.
            return None;
        }
        let (hard, conf) = match self.inactive.get(&group) {
            Some(inactive) => (inactive.hard, inactive.origin.clone()),
            None => {
                let began = ctx.raft.replica(group)?.storage().initial_state().ok()?;
                (began.hard, began.conf)
            }
        };
        let is_successor = ctx.raft.tombstone(group).is_some_and(|t| t.group == group);
        Some(origin_record(group, hard, conf, is_successor))
    }
}

impl<S: Storage> Shard<S> {
    /// Appends a record. `acks` run once it is durable.
    pub(in crate::shard) fn record(
        &mut self,
        record: &Record,
        mut acks: Vec<Ack>,
        io: &mut impl Effects,
    ) {
        if let Some(through) = self.renew_records(io) {
            acks.push(Ack::GiveUp(through));
        }
        self.append_record(record, acks, io);
    }

    /// Adds an annotation to a replica, and appends its record.
    pub(in crate::shard) fn annotate(
        &mut self,
        group: GroupId,
        annotation: Annotation,
        io: &mut impl Effects,
    ) {
        self.membership.annotations.insert(group, annotation.clone());
        self.record(&Record::Annotated { group, annotation }, Vec::new(), io);
    }

    /// Writes a record that changes nothing, so that the disk can be timed.
    pub(in crate::shard) fn probe_disk(&mut self, io: &mut impl Effects) {
        if !self.ctx.failed && !self.repair.is_founding() {
            self.record(&Record::Begun, Vec::new(), io);
        }
    }

    fn append_record(&mut self, record: &Record, acks: Vec<Ack>, io: &mut impl Effects) {
        let index = self.membership.next;
        let (hard, entry) = record.entry(index);
        self.membership.next = index.next();
        if !self.persistence.append_record(hard, entry, acks, io) {
            self.fail(io);
        }
    }

    /// Rewrites a few live records. At the end of a round, returns the index up to which records
    /// can be purged once the rewrite is durable.
    fn renew_records(&mut self, io: &mut impl Effects) -> Option<Index> {
        let Renewal { since, place } = self.membership.renewal;
        let (mut since, mut records) = (since, Vec::new());
        if place == 0 {
            since = self.membership.next;
            records.push(Record::Begun);
            records.extend(self.membership.node_updates().into_iter().map(Record::Node));
        }
        let shards = self.ctx.shards as usize;
        let last =
            self.ctx.raft.last_tombstone().map_or(0, |t| t.group.number() as usize / shards + 1);
        let end = last.max(self.ctx.replicas.places());
        let next = (place + RENEWED_AT_ONCE).min(end);
        for place in place..next {
            let number = GroupId((place * shards + self.ctx.index) as u64);
            records.extend(self.ctx.raft.tombstone(number).map(Record::Buried));
            records.extend(self.membership.record_of(&self.ctx, place));
            if let Some(group) = self.ctx.replicas.at(place).map(|replica| replica.id) {
                let annotations = self.membership.annotations.of(group);
                records
                    .extend(annotations.map(|annotation| Record::Annotated { group, annotation }));
            }
            records.extend(self.membership.mark_record_of(&self.ctx, place));
        }
        for record in records {
            if self.ctx.failed {
                return None;
            }
            self.append_record(&record, Vec::new(), io);
        }
        let over = next == end;
        self.membership.renewal = Renewal { since, place: if over { 0 } else { next } };
        over.then(|| since.prev())
    }
}

impl Membership {
    fn mark_record_of(&self, ctx: &Context<impl Storage>, place: usize) -> Option<Record> {
        let group = ctx.replicas.at(place)?.id;
        let mark = *self.marks.get(&group)?;
        Some(Record::Marked { group, mark })
    }

    /// Applies the recorded mark to a new replica. Returns whether the replica may participate.
    pub(in crate::shard) fn apply_mark(
        &self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
    ) -> bool {
        let known = match self.marks.get(&group) {
            Some(Mark::Stopped | Mark::Lost) => return ctx.raft.stop(group).is_err(),
            Some(Mark::Succeeds(term)) => Some(LogId::end_of(*term)),
            None => None,
        };
        // Cannot fail: the replica was just created.
        let _ = ctx.raft.set_predecessor(group, known);
        true
    }
}

impl<S: Storage> Shard<S> {
    /// Records a mark, ahead of everything persisted later. Rewrites no other records, because many
    /// replicas may be marked at once.
    pub(in crate::shard) fn mark(&mut self, group: GroupId, mark: Mark, io: &mut impl Effects) {
        self.membership.marks.insert(group, mark);
        if !self.ctx.failed {
            self.append_record(&Record::Marked { group, mark }, Vec::new(), io);
        }
    }

    /// Records the predecessor terms that replicas have learned.
    pub(in crate::shard) fn mark_successors(&mut self, ready: &MultiReady, io: &mut impl Effects) {
        for (group, event) in &ready.events {
            if let Event::Succeeds { predecessor } = event {
                if *predecessor > Term(0) {
                    tracing::info!(
                        %group, term = %predecessor,
                        "replica is newer than its group and will vote once it has caught up"
                    );
                }
                self.mark(*group, Mark::Succeeds(*predecessor), io);
            }
        }
    }
}

fn origin_record(group: GroupId, hard: HardState, conf: ConfState, is_successor: bool) -> Record {
    match conf.voters.is_empty() {
        true => Record::Joined { group, term: hard.term },
        // Without its term, the predecessor's tombstone would cover this replica too.
        false if is_successor => Record::Rebuilt { group, term: hard.term, voters: conf.voters },
        false => Record::Created { group, voters: conf.voters },
    }
}
