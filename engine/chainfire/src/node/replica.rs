//! A replica with its state machine and pending requests. It has no I/O, clock or thread:
//! [`super::host`] supplies real ones and the simulation virtual ones.
//!
//! Every member accepts proposals and reads. A follower asks the leader to append the command or
//! confirm the read, then replies from its own state machine.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{
    Applied, Entry, EntryKind, Event, Index, InstallSnapshot, LogId, Message, NodeId, RaftCore,
    ReadId, ReadOutcome, Ready, Receipt, Role, SnapshotMeta, SnapshotStatus, Storage, Tick,
    TransferError,
};

use super::error::WriteError;
use super::handover::Handover;
use super::joining::JoiningNode;
use super::pending_proposals::{PendingProposal, PendingProposals, Responder};
use super::pending_reads::{PendingReads, ReadBatch, ReadFn};
use super::quorum_check::QuorumCheck;
use super::replica_io::{Batch, ReplicaIo};
use super::rpc::{Proposal, Rpc};
use super::state_machine::StateMachine;

/// Limit on forwarded command bytes awaiting the leader's reply. Further proposals queue locally.
const FORWARDED_BYTES_MAX: usize = 4 << 20;

/// The origin of a read index request.
pub(super) enum ReadOrigin<M> {
    Local(ReadBatch<M>),
    Peer(NodeId, u64),
}

/// One member's Raft core, state machine and pending requests.
pub(crate) struct Replica<S: Storage, M: StateMachine> {
    pub(super) core: RaftCore<S>,
    machine: M,
    ready: Ready,
    proposals: PendingProposals<M::Reply>,
    pub(super) reads: PendingReads<M>,
    /// Read index requests awaiting confirmation by the core.
    pub(super) read_index_requests: BTreeMap<ReadId, ReadOrigin<M>>,
    /// Indexes of forwarded commands whose commit a follower awaits, in ascending order.
    awaited: VecDeque<Index>,
    /// Forwarded membership changes: log ID, requesting peer and request ID.
    pub(super) changes: Vec<(LogId, NodeId, u64)>,
    /// The last request ID issued, for a proposal or a read.
    last_request_id: u64,
    /// State machines restored from received snapshots, until the core accepts or ignores them.
    restored: Vec<(LogId, M)>,
    pub(super) applied: LogId,
    /// Payload applied so far, in bytes.
    applied_bytes: u64,
    /// When to retry parked requests.
    retry_at: Tick,
    expire_at: Tick,
    fault: Option<raft_core::Fault>,
    handover: Handover,
    /// Present while this node must not vote.
    pub(super) joining: Option<JoiningNode>,
    pub(super) quorum_check: Option<QuorumCheck>,
}

impl<S: Storage, M: StateMachine> Replica<S, M> {
    /// `machine` must hold the state of the newest snapshot in the core's storage.
    pub(crate) fn new(core: RaftCore<S>, mut machine: M) -> Self {
        let applied = core.storage().snapshot_meta().last;
        // Publish the restored state now: the next entry may be a long time away.
        machine.on_batch_applied();
        // Replies to requests from before a restart may still arrive, so IDs must not repeat.
        let last_request_id = core.config().seed;
        Self {
            core,
            machine,
            ready: Ready::default(),
            proposals: PendingProposals::default(),
            reads: PendingReads::default(),
            read_index_requests: BTreeMap::new(),
            awaited: VecDeque::new(),
            changes: Vec::new(),
            last_request_id,
            restored: Vec::new(),
            applied,
            applied_bytes: 0,
            retry_at: Tick(0),
            expire_at: Tick(0),
            fault: None,
            handover: Handover::default(),
            joining: None,
            quorum_check: None,
        }
    }

    pub(crate) const fn core(&self) -> &RaftCore<S> {
        &self.core
    }

    pub(crate) const fn machine(&mut self) -> &mut M {
        &mut self.machine
    }

    pub(crate) const fn applied(&self) -> LogId {
        self.applied
    }

    pub(crate) const fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// Returns the fault that permanently stopped the replica, if any.
    pub(crate) const fn fault(&self) -> Option<raft_core::Fault> {
        self.fault
    }

    /// Returns the tick at which the next timer fires.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        let waiting = self.proposals.is_waiting() || self.reads.is_waiting();
        let submit = waiting.then_some(self.retry_at);
        self.core.next_deadline().into_iter().chain(submit).chain([self.expire_at]).min()
    }

    /// See [`RaftCore::excuse_busy`].
    pub(crate) fn excuse_busy(
        &mut self,
        now: Tick,
        grace: u64,
        at: impl Fn(NodeId) -> Option<Tick>,
    ) {
        self.core.excuse_busy(now, grace, at);
    }

    pub(crate) fn handle_time(&mut self, now: Tick) {
        self.core.handle_time(now);
        if now >= self.expire_at {
            self.proposals.expire(now);
            self.reads.expire(now);
            self.expire_at = Tick(now.0 + self.core.config().heartbeat_interval_ticks);
        }
    }

    /// Handles a Raft message. A rejected message has no effect.
    pub(crate) fn handle_message(&mut self, from: NodeId, message: Message) {
        if !self.admits(from, &message) {
            return;
        }
        if let Some(check) = self.quorum_check.as_mut().filter(|_| message.is_reply()) {
            check.record_reply(from, self.core.now());
        }
        if let Message::TimeoutNow(request) = message
            && self.handover.is_replaying(self.applied.index)
        {
            return self.core.decline_transfer(from, request);
        }
        if let Err(error) = self.core.handle_message(from, message) {
            tracing::debug!(peer = %from, %error, "Raft message rejected");
        }
    }

    /// Offers the core a received, durable snapshot, with the state machine restored from it.
    pub(crate) fn install(&mut self, from: NodeId, message: InstallSnapshot, machine: M) {
        self.restored.push((message.snapshot.last, machine));
        self.handle_message(from, Message::InstallSnapshot(message));
    }

    pub(crate) fn persisted(&mut self, receipt: Receipt) {
        self.core.handle_persisted(receipt);
        self.note_disk_progress();
    }

    pub(crate) fn note_disk_progress(&mut self) {
        self.core.note_disk_progress(self.core.now());
    }

    pub(crate) fn fetched(&mut self) {
        self.core.handle_fetched();
    }

    pub(crate) fn compacted(&mut self, through: Index) {
        self.core.handle_compacted(through);
    }

    pub(crate) fn snapshot_status(&mut self, to: NodeId, status: SnapshotStatus) {
        self.core.handle_snapshot_status(to, status);
    }

    /// Handles a connection reset: recent messages to and from `peer` may be lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        self.core.handle_unreachable(peer);
        self.proposals.unreachable(peer);
        self.reads.retry_forwarded(|to| to == peer);
        // Drop the peer's outstanding requests too: it may have restarted, and must not match their
        // replies to new requests.
        self.read_index_requests
            .retain(|_, origin| !matches!(origin, ReadOrigin::Peer(id, _) if *id == peer));
        self.changes.retain(|(_, id, _)| *id != peer);
    }

    /// Starts an election without waiting for the election timeout.
    pub(crate) fn campaign(&mut self) {
        self.core.handle_campaign();
    }

    pub(crate) fn transfer(&mut self, to: NodeId) -> Result<(), TransferError> {
        self.core.handle_transfer(to)
    }

    /// From now on, offers leadership to the other voters until one accepts.
    pub(crate) fn begin_shutdown(&mut self) {
        self.handover.begin_shutdown();
        self.handover.poll(&mut self.core, self.applied.index);
    }

    pub(crate) fn propose(
        &mut self,
        proposal: Proposal,
        responder: Responder<M::Reply>,
        deadline: Tick,
    ) {
        let pending = PendingProposal { proposal, responder, deadline };
        if pending.proposal.bytes() > self.core.config().entry_bytes_max {
            // The leader would reject it, and forwarding it would delay other proposals.
            return pending.fail(WriteError::TooLarge);
        }
        self.proposals.add(pending);
    }

    pub(crate) fn read(&mut self, read: ReadFn<M>, deadline: Tick) {
        self.reads.add(read, deadline);
    }

    /// Begins a snapshot of the applied state. Returns `None` if none can be taken now.
    pub(crate) fn begin_snapshot(&mut self) -> Option<SnapshotMeta> {
        let conf = self.core.conf_at(self.applied.index)?.clone();
        let has_begun = self.applied.index > Index(0) && self.machine.begin_snapshot();
        has_begun.then_some(SnapshotMeta { last: self.applied, conf })
    }

    /// Fails all pending requests.
    pub(crate) fn stop(&mut self) {
        self.proposals.stop();
        self.reads.stop();
        self.read_index_requests.clear();
    }

    /// Handles a forwarding RPC from a peer.
    pub(crate) fn handle_rpc(&mut self, from: NodeId, rpc: Rpc, io: &mut impl ReplicaIo) {
        match rpc {
            Rpc::Propose { request_id, proposal } => {
                let reply = match self.append(&proposal) {
                    Ok(id) if matches!(proposal, Proposal::Change(_)) => {
                        return self.changes.push((id, from, request_id));
                    }
                    Ok(id) => {
                        self.awaited.push_back(id.index);
                        Rpc::Appended { request_id, id }
                    }
                    Err(reason) => Rpc::Rejected { request_id, reason },
                };
                io.send_rpc(from, &reply);
            }
            Rpc::Appended { request_id, id } => {
                if let Some(pending) = self.proposals.take_forwarded(request_id, from) {
                    self.proposals.mark_appended(id, self.applied.index, pending);
                }
            }
            Rpc::Changed { request_id } => {
                if let Some(pending) = self.proposals.take_forwarded(request_id, from) {
                    pending.complete(None);
                }
            }
            Rpc::Rejected { request_id, reason } => {
                if self.core.leader() == Some(from) {
                    // Back off: the leader is overloaded or has stepped down.
                    let pause = self.core.config().heartbeat_interval_ticks;
                    self.retry_at = Tick(self.core.now().0 + pause);
                }
                if let Some(pending) = self.proposals.take_forwarded(request_id, from) {
                    pending
                        .rejected(reason)
                        .into_iter()
                        .for_each(|pending| self.proposals.park(pending));
                } else if let Some(batch) = self.reads.take_forwarded(request_id, from) {
                    self.reads.park(batch);
                }
            }
            Rpc::Read { request_id } => {
                self.request_read_index(ReadOrigin::Peer(from, request_id), io)
            }
            Rpc::ReadIndex { request_id, index } => {
                if let Some(batch) = self.reads.take_forwarded(request_id, from) {
                    self.reads.confirmed(request_id, index, batch);
                    self.reads.applied(self.applied.index, &mut self.machine);
                }
            }
            // Handled by the host.
            _ => {}
        }
    }

    /// Submits pending requests and processes all output of the core.
    pub(crate) fn poll(&mut self, io: &mut impl ReplicaIo) {
        let leader = self.core.leader();
        self.poll_joining(io);
        self.handover.poll(&mut self.core, self.applied.index);
        self.submit(io);
        self.drain(io);
        let commit = self.core.commit();
        let before = self.awaited.len();
        while self.awaited.front().is_some_and(|index| *index <= commit) {
            self.awaited.pop_front();
        }
        if self.awaited.len() < before {
            self.core.handle_commit_awaited();
            self.drain(io);
        }
        // The core has installed or ignored these snapshots by now.
        self.restored.clear();
        if self.core.leader() != leader {
            self.retry_at = Tick(0);
        }
    }

    fn drain(&mut self, io: &mut impl ReplicaIo) {
        while self.core.has_ready() {
            let mut ready = std::mem::take(&mut self.ready);
            self.core.poll_ready(&mut ready);
            self.process_ready(&mut ready, io);
            self.ready = ready;
        }
    }

    /// Returns whether `poll` should be called again without waiting.
    pub(crate) fn has_work(&self) -> bool {
        let waiting = self.proposals.is_waiting() || self.reads.is_waiting();
        waiting && self.retry_at <= self.core.now()
    }

    pub(super) fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    /// Submits new requests to the leader, and parked ones if their retry is due.
    fn submit(&mut self, io: &mut impl ReplicaIo) {
        let retry_due = self.core.now() >= self.retry_at;
        if retry_due {
            self.retry_at = Tick(self.core.now().0 + 1);
        }
        let (leads, leader) = (self.core.role() == Role::Leader, self.core.leader());
        if !leads && leader.is_none() {
            return;
        }
        for pending in self.proposals.take(retry_due) {
            match leader.filter(|_| !leads) {
                Some(_) if self.proposals.forwarded_bytes() > FORWARDED_BYTES_MAX => {
                    self.proposals.park(pending)
                }
                Some(leader) => {
                    let (request_id, proposal) = (self.next_request_id(), pending.proposal.clone());
                    if io.send_rpc(leader, &Rpc::Propose { request_id, proposal }) {
                        self.proposals.mark_forwarded(request_id, leader, pending);
                    } else {
                        self.proposals.park(pending);
                    }
                }
                None => match self.append(&pending.proposal) {
                    Ok(id) => self.proposals.mark_appended(id, self.applied.index, pending),
                    Err(reason) => {
                        pending
                            .rejected(reason)
                            .into_iter()
                            .for_each(|pending| self.proposals.park(pending));
                    }
                },
            }
        }
        for batch in self.reads.take(retry_due) {
            match leader.filter(|_| !leads) {
                Some(leader) => {
                    let request_id = self.next_request_id();
                    if io.send_rpc(leader, &Rpc::Read { request_id }) {
                        self.reads.mark_forwarded(request_id, leader, batch);
                    } else {
                        self.reads.park(batch);
                    }
                }
                None => self.request_read_index(ReadOrigin::Local(batch), io),
            }
        }
    }

    fn process_ready(&mut self, ready: &mut Ready, io: &mut impl ReplicaIo) {
        for (to, message) in ready.messages.drain(..) {
            if !self.joining.as_ref().is_some_and(|joining| joining.withholds(&message)) {
                io.send(to, message);
            }
        }
        for event in ready.events.drain(..) {
            self.handle_event(event, io);
        }
        if let Some(snapshot) = &ready.snapshot {
            self.replace_machine(snapshot.last);
        }
        if let Some(receipt) = ready.receipt.take() {
            let entries = ready.entries_to_persist.to_vec();
            let (snapshot, hard_state) = (ready.snapshot.take(), ready.hard_state.take());
            io.persist(Batch { snapshot, hard_state, entries, receipt });
        }
        if !ready.committed_entries.is_empty() {
            for entry in &ready.committed_entries {
                self.apply(entry);
            }
            self.machine.on_batch_applied();
            self.core.handle_applied(Applied(self.applied.index));
            self.reads.applied(self.applied.index, &mut self.machine);
            self.reply_to_changes(io);
        }
        for (id, outcome) in ready.reads.drain(..) {
            let Some(origin) = self.read_index_requests.remove(&id) else { continue };
            match (outcome, origin) {
                (ReadOutcome::Ready { index }, ReadOrigin::Local(batch)) => {
                    self.reads.confirmed(id.0, index, batch);
                    self.reads.applied(self.applied.index, &mut self.machine);
                }
                (ReadOutcome::Ready { index }, ReadOrigin::Peer(peer, request_id)) => {
                    self.core.handle_commit_awaited();
                    io.send_rpc(peer, &Rpc::ReadIndex { request_id, index });
                }
                (ReadOutcome::Lost, origin) => self.retry_read(origin, io),
            }
        }
    }

    fn handle_event(&mut self, event: Event, io: &mut impl ReplicaIo) {
        match event {
            Event::Changed { role, term, leader } => {
                tracing::info!(?role, %term, ?leader, "Raft state changed");
                self.awaited.clear();
                self.quorum_check = None;
                // The former leader may be frozen.
                self.reads.retry_forwarded(|to| Some(to) != leader);
            }
            Event::Fetch { from, to } => {
                // Only a follower can need entries that are already applied here.
                if from > self.applied.index {
                    self.handover.note_replay(to.min(self.core.commit()));
                }
                io.fetch(from, to);
            }
            Event::Fault(fault) => {
                tracing::error!(?fault, "replica stopped after a fatal fault");
                self.fault = Some(fault);
                self.stop();
            }
            // A proposal's outcome is determined when its index is applied.
            Event::Lost { .. } | Event::Uncertain { .. } => {}
            Event::Established { .. } => self.retry_at = Tick(0),
            Event::ConfChanged { .. } | Event::TransferAborted { .. } | Event::Succeeds { .. } => {}
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let reply = match entry.kind {
            EntryKind::Normal => Some(self.machine.apply(entry.id, &entry.data)),
            EntryKind::NoOp | EntryKind::ConfChange => None,
        };
        if std::mem::replace(&mut self.applied, entry.id).term < entry.id.term {
            self.proposals.term_applied(entry.id.term);
        }
        self.applied_bytes += entry.data.len() as u64;
        self.proposals.applied(entry.id, reply);
    }

    /// Switches to the state machine restored from the snapshot at `last`.
    fn replace_machine(&mut self, last: LogId) {
        if let Some(append) = self.restored.iter().position(|(id, _)| *id == last) {
            let (_, machine) = self.restored.swap_remove(append);
            let before = std::mem::replace(&mut self.machine, machine);
            self.machine.inherit_from(before);
        } else {
            // At startup, the snapshot may be durable while the log restart after it is not.
            assert_eq!(self.applied, last, "State Machine Safety: no state for a snapshot");
        }
        self.applied = last;
        self.proposals.snapshot_installed(last.index);
        // The snapshot hides the outcome of these changes.
        self.changes.clear();
        self.machine.on_batch_applied();
        self.reads.applied(last.index, &mut self.machine);
    }
}

/// Fails a proposal that arrived after the replica stopped.
pub(crate) fn fail_stopped<R>(responder: Responder<R>) {
    let pending =
        PendingProposal { proposal: Proposal::Command(Bytes::new()), responder, deadline: Tick(0) };
    pending.fail(WriteError::Stopped);
}
