//! One replica with its state machine and those who wait for it: what comes in and what follows,
//! without I/O, clock or thread. [`super::host`] puts a log, sockets and time around it; the
//! simulation in its tests others.
//!
//! Every member takes commands and reads. One that does not lead has the leader place a command in
//! the log, or confirm a read, and answers itself, from its own state machine.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_core::{
    Applied, Entry, EntryKind, Event, HardState, Index, InstallSnapshot, LogId, Message, NodeId,
    RaftCore, ReadId, ReadOutcome, Ready, Receipt, Role, SnapshotMeta, SnapshotStatus, Storage,
    Tick, TransferError,
};

use super::error::WriteError;
use super::looks::{Look, Looks, Round};
use super::state_machine::StateMachine;
use super::talk::{Proposal, Talk};
use super::wishes::{Answer, Wish, Wishes};

/// Commands that the leader was asked to take and has not answered, in bytes: what more there is
/// waits here, and is not sent in vain.
const ASKED_BYTES_MAX: usize = 4 << 20;

/// What a replica wants done, in the order of the calls.
pub(crate) trait Outlet {
    /// Say something to a member, before any message that is sent after it. May be lost; false if
    /// it certainly is.
    fn talk(&mut self, to: NodeId, talk: &Talk) -> bool;

    /// Send a message. May be lost.
    fn send(&mut self, to: NodeId, message: Message);

    /// Make this durable, all of it or nothing, and hand the receipt back then.
    fn persist(&mut self, batch: Batch);

    /// Bring these entries into memory, then say so.
    fn fetch(&mut self, from: Index, to: Index);
}

/// What is to be made durable.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The log begins anew behind this snapshot.
    pub(crate) snapshot: Option<SnapshotMeta>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) receipt: Receipt,
}

/// For whom a round of reads is confirmed.
pub(super) enum Asker<M> {
    Own(Round<M>),
    Peer(NodeId, u64),
}

/// One replica.
pub(crate) struct Replica<S: Storage, M: StateMachine> {
    pub(super) core: RaftCore<S>,
    machine: M,
    ready: Ready,
    wishes: Wishes<M::Reply>,
    pub(super) looks: Looks<M>,
    /// Rounds that the core is asked to confirm.
    pub(super) rounds: BTreeMap<ReadId, Asker<M>>,
    /// Other members wait for these places in the log to be committed, in ascending order.
    awaited: VecDeque<Index>,
    /// Changes of members that others asked for, by their numbers, and where in the log they lie.
    pub(super) changes: Vec<(LogId, NodeId, u64)>,
    /// The number of the last question of any kind.
    last_ask: u64,
    /// State machines made of snapshots, until the core has taken one or not.
    arrived: Vec<(LogId, M)>,
    pub(super) applied: LogId,
    /// Payload applied so far, in bytes.
    applied_bytes: u64,
    /// When parked requests are offered again.
    offer_at: Tick,
    expire_at: Tick,
    fault: Option<raft_core::Fault>,
}

impl<S: Storage, M: StateMachine> Replica<S, M> {
    /// `machine` holds what the newest snapshot of the core's storage stands for.
    pub(crate) fn new(core: RaftCore<S>, mut machine: M) -> Self {
        let applied = core.storage().snapshot_meta().last;
        // Nothing may follow it for long.
        machine.settled();
        // Others may still answer what was asked before the last start: no number comes again.
        let last_ask = core.config().seed;
        Self {
            core,
            machine,
            ready: Ready::default(),
            wishes: Wishes::default(),
            looks: Looks::default(),
            rounds: BTreeMap::new(),
            awaited: VecDeque::new(),
            changes: Vec::new(),
            last_ask,
            arrived: Vec::new(),
            applied,
            applied_bytes: 0,
            offer_at: Tick(0),
            expire_at: Tick(0),
            fault: None,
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

    /// Why the replica has stopped for good, if it has.
    pub(crate) const fn fault(&self) -> Option<raft_core::Fault> {
        self.fault
    }

    /// The next time at which time alone changes something.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        let waiting = self.wishes.is_waiting() || self.looks.is_waiting();
        let offer = waiting.then_some(self.offer_at);
        self.core.next_deadline().into_iter().chain(offer).chain([self.expire_at]).min()
    }

    pub(crate) fn time(&mut self, now: Tick) {
        self.core.handle_time(now);
        if now >= self.expire_at {
            self.wishes.expire(now);
            self.looks.expire(now);
            self.expire_at = Tick(now.0 + self.core.config().heartbeat_interval_ticks);
        }
    }

    /// Takes a message; one that is refused changes nothing and is forgotten.
    pub(crate) fn message(&mut self, from: NodeId, message: Message) {
        if let Err(error) = self.core.handle_message(from, message) {
            tracing::debug!(%from, %error, "a message was refused");
        }
    }

    /// Takes a snapshot that arrived and is durable here, with the state machine made of it.
    pub(crate) fn install(&mut self, from: NodeId, message: InstallSnapshot, machine: M) {
        self.arrived.push((message.snapshot.last, machine));
        self.message(from, Message::InstallSnapshot(message));
    }

    pub(crate) fn persisted(&mut self, receipt: Receipt) {
        self.core.handle_persisted(receipt);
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

    /// What was sent to this member lately, and what it sent, may be lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        self.core.handle_unreachable(peer);
        self.wishes.unreachable(peer);
        self.looks.unreachable(peer);
        // Nor may it hear answers to what it asked before: if it has started again, its questions
        // have the same numbers as then.
        self.rounds.retain(|_, asker| !matches!(asker, Asker::Peer(id, _) if *id == peer));
        self.changes.retain(|(_, id, _)| *id != peer);
    }

    /// Wants to lead, without waiting for an election timeout.
    pub(crate) fn campaign(&mut self) {
        self.core.handle_campaign();
    }

    pub(crate) fn transfer(&mut self, to: NodeId) -> Result<(), TransferError> {
        self.core.handle_transfer(to)
    }

    pub(crate) fn wish(&mut self, proposal: Proposal, answer: Answer<M::Reply>, until: Tick) {
        let wish = Wish { proposal, answer, until };
        if wish.proposal.bytes() > self.core.config().entry_bytes_max {
            // No leader takes it: sent to one, it would only hold up others.
            return wish.fail(WriteError::TooLarge);
        }
        self.wishes.add(wish);
    }

    pub(crate) fn look(&mut self, look: Look<M>, until: Tick) {
        self.looks.add(look, until);
    }

    /// Begins a snapshot of everything applied so far; `None` if there can be none now.
    pub(crate) fn begin_snapshot(&mut self) -> Option<SnapshotMeta> {
        let conf = self.core.conf_at(self.applied.index)?.clone();
        let begun = self.applied.index > Index(0) && self.machine.begin_snapshot();
        begun.then_some(SnapshotMeta { last: self.applied, conf })
    }

    /// Everybody who waits is told that this replica has stopped.
    pub(crate) fn stop(&mut self) {
        self.wishes.stop();
        self.looks.stop();
        self.rounds.clear();
    }

    /// Takes what another member says beside Raft.
    pub(crate) fn talk(&mut self, from: NodeId, talk: Talk, io: &mut impl Outlet) {
        match talk {
            Talk::Propose { ask, proposal } => {
                let answer = match self.place(&proposal) {
                    Ok(id) if matches!(proposal, Proposal::Change(_)) => {
                        return self.changes.push((id, from, ask));
                    }
                    Ok(id) => {
                        self.awaited.push_back(id.index);
                        Talk::Placed { ask, id }
                    }
                    Err(why) => Talk::Refused { ask, why },
                };
                io.talk(from, &answer);
            }
            Talk::Placed { ask, id } => {
                if let Some(wish) = self.wishes.take_asked(ask, from) {
                    self.wishes.place(id, self.applied.index, wish);
                }
            }
            Talk::Changed { ask } => {
                if let Some(wish) = self.wishes.take_asked(ask, from) {
                    wish.fulfil(None);
                }
            }
            Talk::Refused { ask, why } => {
                if self.core.leader() == Some(from) {
                    // It has enough to do, or does not lead any more, and another is heard of soon.
                    let pause = self.core.config().heartbeat_interval_ticks;
                    self.offer_at = Tick(self.core.now().0 + pause);
                }
                if let Some(wish) = self.wishes.take_asked(ask, from) {
                    wish.refused(why).into_iter().for_each(|wish| self.wishes.park(wish));
                } else if let Some(round) = self.looks.take_asked(ask, from) {
                    self.looks.again(round);
                }
            }
            Talk::Read { ask } => self.confirm(Asker::Peer(from, ask), io),
            Talk::Readable { ask, index } => {
                if let Some(round) = self.looks.take_asked(ask, from) {
                    self.looks.confirmed(ask, index, round);
                    self.looks.applied(self.applied.index, &mut self.machine);
                }
            }
            // Between the nodes themselves.
            Talk::Belongs { .. } | Talk::Removed { .. } => {}
        }
    }

    /// Does all that follows from what came in.
    pub(crate) fn turn(&mut self, io: &mut impl Outlet) {
        let leader = self.core.leader();
        self.offer(io);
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
        // The core has taken one by now, or has no need of it.
        self.arrived.clear();
        if self.core.leader() != leader {
            self.offer_at = Tick(0);
        }
    }

    fn drain(&mut self, io: &mut impl Outlet) {
        while self.core.has_ready() {
            let mut ready = std::mem::take(&mut self.ready);
            self.core.poll_ready(&mut ready);
            self.carry_out(&mut ready, io);
            self.ready = ready;
        }
    }

    /// Whether another turn has something to do at once.
    pub(crate) fn is_eager(&self) -> bool {
        let waiting = self.wishes.is_waiting() || self.looks.is_waiting();
        waiting && self.offer_at <= self.core.now()
    }

    pub(super) fn next_ask(&mut self) -> u64 {
        self.last_ask += 1;
        self.last_ask
    }

    /// Offers what is new to whoever leads, and from time to time what was refused.
    fn offer(&mut self, io: &mut impl Outlet) {
        let again = self.core.now() >= self.offer_at;
        if again {
            self.offer_at = Tick(self.core.now().0 + 1);
        }
        let (leads, leader) = (self.core.role() == Role::Leader, self.core.leader());
        if !leads && leader.is_none() {
            return;
        }
        for wish in self.wishes.take(again) {
            match leader.filter(|_| !leads) {
                Some(_) if self.wishes.asked_bytes() > ASKED_BYTES_MAX => self.wishes.park(wish),
                Some(leader) => {
                    let (ask, proposal) = (self.next_ask(), wish.proposal.clone());
                    if io.talk(leader, &Talk::Propose { ask, proposal }) {
                        self.wishes.ask(ask, leader, wish);
                    } else {
                        self.wishes.park(wish);
                    }
                }
                None => match self.place(&wish.proposal) {
                    Ok(id) => self.wishes.place(id, self.applied.index, wish),
                    Err(why) => {
                        wish.refused(why).into_iter().for_each(|wish| self.wishes.park(wish));
                    }
                },
            }
        }
        for round in self.looks.take(again) {
            match leader.filter(|_| !leads) {
                Some(leader) => {
                    let ask = self.next_ask();
                    if io.talk(leader, &Talk::Read { ask }) {
                        self.looks.ask(ask, leader, round);
                    } else {
                        self.looks.again(round);
                    }
                }
                None => self.confirm(Asker::Own(round), io),
            }
        }
    }

    fn carry_out(&mut self, ready: &mut Ready, io: &mut impl Outlet) {
        for (to, message) in ready.messages.drain(..) {
            io.send(to, message);
        }
        for event in ready.events.drain(..) {
            self.note(event, io);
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
            self.machine.settled();
            self.core.handle_applied(Applied(self.applied.index));
            self.looks.applied(self.applied.index, &mut self.machine);
            self.answer_changes(io);
        }
        for (id, outcome) in ready.reads.drain(..) {
            let Some(asker) = self.rounds.remove(&id) else { continue };
            match (outcome, asker) {
                (ReadOutcome::Ready { index }, Asker::Own(round)) => {
                    self.looks.confirmed(id.0, index, round);
                    self.looks.applied(self.applied.index, &mut self.machine);
                }
                (ReadOutcome::Ready { index }, Asker::Peer(peer, ask)) => {
                    self.core.handle_commit_awaited();
                    io.talk(peer, &Talk::Readable { ask, index });
                }
                (ReadOutcome::Lost, asker) => self.unconfirmed(asker, io),
            }
        }
    }

    fn note(&mut self, event: Event, io: &mut impl Outlet) {
        match event {
            Event::Changed { role, term, leader } => {
                tracing::info!(?role, %term, ?leader, "the group");
                self.awaited.clear();
            }
            Event::Fetch { from, to } => io.fetch(from, to),
            Event::Fault(fault) => {
                tracing::error!(?fault, "this replica has stopped for good");
                self.fault = Some(fault);
                self.stop();
            }
            // What became of a proposal is seen when its place is applied.
            Event::Lost { .. } | Event::Uncertain { .. } => {}
            Event::Established { .. } => self.offer_at = Tick(0),
            Event::ConfChanged { .. } | Event::TransferAborted { .. } | Event::Succeeds { .. } => {}
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let reply = match entry.kind {
            EntryKind::Normal => Some(self.machine.apply(entry.id, &entry.data)),
            EntryKind::NoOp | EntryKind::ConfChange => None,
        };
        self.applied = entry.id;
        self.applied_bytes += entry.data.len() as u64;
        self.wishes.applied(entry.id, reply);
    }

    /// The log gives way to a snapshot.
    fn replace_machine(&mut self, last: LogId) {
        if let Some(place) = self.arrived.iter().position(|(id, _)| *id == last) {
            let (_, machine) = self.arrived.swap_remove(place);
            let before = std::mem::replace(&mut self.machine, machine);
            self.machine.replaces(before);
        } else {
            // So it is at a start that finds a snapshot and not yet the log behind it.
            assert_eq!(self.applied, last, "State Machine Safety: no state for a snapshot");
        }
        self.applied = last;
        self.wishes.covered(last.index);
        // Nobody can tell what became of them.
        self.changes.clear();
        self.machine.settled();
        self.looks.applied(last.index, &mut self.machine);
    }
}

/// A command that no node may take any more.
pub(crate) fn refuse<R>(answer: Answer<R>) {
    let wish = Wish { proposal: Proposal::Command(Bytes::new()), answer, until: Tick(0) };
    wish.fail(WriteError::Stopped);
}
