//! Pending linearizable reads (Raft thesis, section 6.4).
//!
//! Reads that arrive in the same loop iteration form a batch, which shares one leadership
//! confirmation and one read index.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, Tick};

use super::error::ReadError;
use super::pending_proposals::take_where;

/// Called with the state machine once the read is linearizable, or with an error.
pub(crate) type ReadFn<M> = Box<dyn FnOnce(Result<&mut M, ReadError>) + Send>;

/// Reads that share a read index.
pub(crate) struct ReadBatch<M> {
    pub(crate) reads: Vec<ReadFn<M>>,
    /// When the reads time out.
    pub(crate) deadline: Tick,
}

impl<M> ReadBatch<M> {
    fn run(self, machine: &mut M) {
        self.reads.into_iter().for_each(|read| read(Ok(machine)));
    }

    fn fail(self, error: ReadError) {
        self.reads.into_iter().for_each(|read| read(Err(error)));
    }
}

/// All pending reads, by stage.
pub(crate) struct PendingReads<M> {
    /// Not yet submitted.
    new: Vec<ReadBatch<M>>,
    /// Waiting for a retry.
    parked: Vec<ReadBatch<M>>,
    /// Waiting for the leader's read index, by request ID.
    forwarded: BTreeMap<u64, (NodeId, ReadBatch<M>)>,
    /// Waiting for this node to apply the read index.
    due: BTreeMap<(Index, u64), ReadBatch<M>>,
}

impl<M> Default for PendingReads<M> {
    fn default() -> Self {
        Self {
            new: Vec::new(),
            parked: Vec::new(),
            forwarded: BTreeMap::new(),
            due: BTreeMap::new(),
        }
    }
}

impl<M> PendingReads<M> {
    pub(crate) fn add(&mut self, read: ReadFn<M>, deadline: Tick) {
        match self.new.last_mut().filter(|batch| batch.deadline == deadline) {
            Some(batch) => batch.reads.push(read),
            None => self.new.push(ReadBatch { reads: vec![read], deadline }),
        }
    }

    pub(crate) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Returns whether any batch needs to be submitted or retried.
    pub(crate) fn is_waiting(&self) -> bool {
        self.has_new() || !self.parked.is_empty()
    }

    /// Takes the new batches and, if `all` is set, the parked ones.
    pub(crate) fn take(&mut self, all: bool) -> Vec<ReadBatch<M>> {
        let mut taken = std::mem::take(&mut self.new);
        if all {
            taken.append(&mut self.parked);
        }
        taken
    }

    /// Queues a batch for retry, merging it with the previous one if their deadlines match.
    pub(crate) fn park(&mut self, batch: ReadBatch<M>) {
        match self.parked.last_mut().filter(|last| last.deadline == batch.deadline) {
            Some(last) => last.reads.extend(batch.reads),
            None => self.parked.push(batch),
        }
    }

    pub(crate) fn mark_forwarded(&mut self, request_id: u64, leader: NodeId, batch: ReadBatch<M>) {
        self.forwarded.insert(request_id, (leader, batch));
    }

    pub(crate) fn take_forwarded(
        &mut self,
        request_id: u64,
        leader: NodeId,
    ) -> Option<ReadBatch<M>> {
        let (peer, _) = self.forwarded.get(&request_id)?;
        if *peer == leader {
            self.forwarded.remove(&request_id).map(|(_, batch)| batch)
        } else {
            None
        }
    }

    /// Schedules the batch to run once `index` is applied.
    pub(crate) fn confirmed(&mut self, request_id: u64, index: Index, batch: ReadBatch<M>) {
        self.due.insert((index, request_id), batch);
    }

    /// Runs the batches whose read index is at most `index`.
    pub(crate) fn applied(&mut self, index: Index, machine: &mut M) {
        while let Some(next) = self.due.first_entry().filter(|e| e.key().0 <= index) {
            next.remove().run(machine);
        }
    }

    /// Retries the batches forwarded to some peers. Reads are always safe to retry.
    pub(crate) fn retry_forwarded(&mut self, is_lost: impl Fn(NodeId) -> bool) {
        let lost = take_where(&mut self.forwarded, |(peer, _)| is_lost(*peer));
        lost.into_iter().for_each(|(_, batch)| self.park(batch));
    }

    /// Fails the batches whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Tick) {
        let (late, left) = self.take(true).into_iter().partition(|batch| batch.deadline <= now);
        self.parked = left;
        let forwarded = take_where(&mut self.forwarded, |(_, batch)| batch.deadline <= now);
        let due = take_where(&mut self.due, |batch| batch.deadline <= now);
        let late: Vec<ReadBatch<M>> = late;
        let late = late.into_iter().chain(forwarded.into_iter().map(|(_, batch)| batch)).chain(due);
        late.for_each(|batch| batch.fail(ReadError::NotConfirmed));
    }

    /// Fails all batches because the node is stopping.
    pub(crate) fn stop(&mut self) {
        let forwarded = std::mem::take(&mut self.forwarded).into_values().map(|(_, batch)| batch);
        let due = std::mem::take(&mut self.due).into_values();
        let all = self.take(true).into_iter().chain(forwarded).chain(due);
        all.for_each(|batch| batch.fail(ReadError::Stopped));
    }
}
