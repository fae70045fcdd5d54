//! The replica: translates inputs and output for a [`SyncRaft`].

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use super::adapter::Adapter;
use super::{Applied, HardState, LogEntry, Message, Ready, Snapshot, Storage};
use crate::{
    BootError, ConfChange, ConfChangeError, ConfState, Config, Event, Fault, Index, LogId, NodeId,
    PersistSeq, ProposeError, ReadError, ReadId, ReadOutcome, Role, SnapshotMeta, SnapshotStatus,
    Status, Storage as _, SyncRaft,
};

/// The state in which the writes of one [`Ready`] leave the storage.
#[derive(Debug)]
struct Write {
    seq: PersistSeq,
    hard_state: HardState,
    last: LogId,
}

/// One replica of one Raft group. The [module docs](super) describe its loop.
#[derive(Debug)]
pub struct RaftCore<S: Storage> {
    raft: SyncRaft<Adapter<S>>,
    /// The last hard state that was loaded or handed out.
    hard_state: HardState,
    /// The writes that were handed out and are not known to be stored, oldest first.
    writes: VecDeque<Write>,
    /// The number of `Ready`s minus the number of `advance` calls without newly applied entries.
    outstanding: u64,
    reads: Vec<(ReadId, ReadOutcome)>,
    fault: Option<Fault>,
}

impl<S: Storage> RaftCore<S> {
    /// Starts or restarts a replica. `voters` are the group's first members, the same at every
    /// start. A replica that joins an existing group passes none.
    ///
    /// At a restart, restore the state machine from [`Storage::snapshot`]. Later entries are
    /// delivered again once there is a leader. To skip those that a durable state machine already
    /// has, call [`advance`](Self::advance) before any input.
    ///
    /// # Errors
    /// [`BootError`] if `config` is invalid or the storage is inconsistent.
    pub fn new(
        config: Config,
        voters: impl IntoIterator<Item = NodeId>,
        storage: S,
    ) -> Result<Self, BootError> {
        let hard_state = storage.get_hard_state();
        let raft = SyncRaft::new(config, Adapter::new(storage, ConfState::of_voters(voters)))?;
        Ok(Self {
            raft,
            hard_state,
            writes: VecDeque::new(),
            outstanding: 0,
            reads: Vec::new(),
            fault: None,
        })
    }

    /// Advances the clock by one tick. The default [`Config`] suits a tick of 10 ms.
    pub fn tick(&mut self) -> Ready {
        let core = self.raft.core_mut();
        core.handle_time(core.timers.after(1));
        self.ready(None)
    }

    /// Processes a message. An [invalid](crate::StepError) one is dropped, as if it were lost.
    pub fn step(&mut self, msg: Message) -> Ready {
        let (from, body, data) = msg.into_parts();
        let received = match &body {
            crate::Message::InstallSnapshot(m) => Some(Snapshot::new((*m.snapshot).clone(), data)),
            _ => None,
        };
        let _ = self.raft.core_mut().handle_message(from, body);
        self.ready(received)
    }

    /// Proposes a command. **A refused command is dropped,** as on any replica but the leader;
    /// [`try_propose`](Self::try_propose) reports that.
    pub fn propose(&mut self, data: Vec<u8>) -> Ready {
        let _ = self.raft.core_mut().handle_proposal(data.into());
        self.ready(None)
    }

    /// Proposes a command, and also returns the ID of its entry.
    ///
    /// The command has succeeded when a committed entry has this [ID](LogEntry::id), and failed
    /// when another is committed at its index. If a snapshot skips the index, either is possible.
    ///
    /// # Errors
    /// [`ProposeError`] if the command was refused. It will never be applied.
    pub fn try_propose(&mut self, data: Vec<u8>) -> Result<(LogId, Ready), ProposeError> {
        let id = self.raft.core_mut().handle_proposal(data.into())?;
        Ok((id, self.ready(None)))
    }

    /// Like [`try_propose`](Self::try_propose), for a membership change.
    ///
    /// # Errors
    /// [`ConfChangeError`] if the change was refused.
    pub fn propose_conf_change(
        &mut self,
        change: &ConfChange,
    ) -> Result<(LogId, Ready), ConfChangeError> {
        let id = self.raft.core_mut().handle_conf_change(change)?;
        Ok((id, self.ready(None)))
    }

    /// Starts a linearizable read, whose outcome [`take_reads`](Self::take_reads) returns later.
    ///
    /// # Errors
    /// [`ReadError`] if the read was refused. It will have no outcome.
    pub fn read_index(&mut self, id: ReadId) -> Result<Ready, ReadError> {
        self.raft.core_mut().handle_read(id)?;
        Ok(self.ready(None))
    }

    /// Returns the reads that can now be served from the state machine, or that have failed.
    #[must_use]
    pub fn take_reads(&mut self) -> Vec<(ReadId, ReadOutcome)> {
        mem::take(&mut self.reads)
    }

    /// Reports that everything written to the storage is durable, and how far the state machine has
    /// applied the log. `applied` may lag behind the committed entries, but not behind a snapshot.
    ///
    /// Call it after each [`Ready`], or once after several. It confirms those whose writes are in
    /// the storage. A state machine that applies in the background may report progress at any time.
    ///
    /// # Panics
    /// If writes are still missing after as many calls as this replica has returned `Ready`s. It
    /// would otherwise wait for them forever. A call that raises `applied` never panics, and is not
    /// counted.
    #[track_caller]
    pub fn advance(&mut self, applied: Applied) {
        debug_assert_eq!(self.raft.has_batch(), !self.writes.is_empty());
        let (applied, stored) = (crate::Applied(Index(applied.0)), self.take_stored());
        if applied.0 <= self.status().applied {
            self.outstanding = self.outstanding.saturating_sub(1);
            let is_forgotten = self.outstanding == 0 && !self.writes.is_empty();
            assert!(
                !is_forgotten || self.fault.is_some(),
                "write each Ready to the Storage before calling advance"
            );
        }
        if self.writes.is_empty() {
            return self.raft.advance(applied);
        }
        // A host that takes inputs while it writes may never have stored all of its output.
        let core = self.raft.core_mut();
        if let Some(seq) = stored {
            core.handle_persisted_through(seq);
        }
        // A snapshot counts as applied only once it is stored.
        if !core.is_installing() {
            core.handle_applied(applied);
        }
    }

    /// Returns the output that [`advance`](Self::advance) has released, if any. Without this call,
    /// that output is part of the next [`Ready`], up to a tick later.
    #[must_use = "the output is handed out once: persist, send and apply it"]
    pub fn poll(&mut self) -> Option<Ready> {
        self.raft.core().has_ready().then(|| self.ready(None))
    }

    /// Compacts the log up to `index`, given the state machine's `data` as of that entry. Store the
    /// returned snapshot before the next input, and then discard the entries that it covers.
    ///
    /// Returns `None`, and changes nothing, if `index` has not been reported as applied, is covered
    /// by a snapshot, or precedes the first membership that a joining replica knows.
    ///
    /// A lagging follower gets the snapshot in one message. The input that sends it panics if
    /// [`Storage::snapshot`] does not return it.
    #[must_use = "store the snapshot before the next input"]
    pub fn compact(&mut self, index: u64, data: Vec<u8>) -> Option<Snapshot> {
        let (core, index) = (self.raft.core_mut(), Index(index));
        if index <= core.log.base().index || index > core.log.applied {
            return None;
        }
        let last = LogId::new(core.term_at(index)?, index);
        let meta = SnapshotMeta { last, conf: core.conf_at(index)?.clone() };
        core.handle_compacted(index);
        core.storage_mut().set_snapshot(meta.clone());
        Some(Snapshot::new(meta, data))
    }

    /// Reports that messages to `to` may have been lost, as when a send fails or a connection
    /// breaks. A snapshot among them is sent again when that node next replies.
    ///
    /// Without this call, the leader cannot tell a lost snapshot from a slow one, and waits for
    /// [`Config::snapshot_timeout_ticks`].
    pub fn report_unreachable(&mut self, to: NodeId) {
        self.raft.core_mut().handle_snapshot_status(to, SnapshotStatus::Failed);
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.raft.core().role()
    }

    /// Returns the leader, the term and the positions in the log.
    #[must_use]
    pub fn status(&self) -> Status {
        self.raft.core().status()
    }

    /// Returns why the replica has stopped, as of the last [`Ready`]. All later ones are empty.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// Returns the storage.
    #[must_use]
    pub fn storage(&self) -> &S {
        self.raft.core().storage().host()
    }

    /// Returns the storage, to write a [`Ready`] or a snapshot to it.
    #[must_use]
    pub fn storage_mut(&mut self) -> &mut S {
        self.raft.storage_mut().host_mut()
    }

    /// Removes the writes that the storage has, and returns the latest. They are stored in order,
    /// and a log never returns to an earlier state within a term, so the hard state and the last
    /// entry identify it.
    fn take_stored(&mut self) -> Option<PersistSeq> {
        if self.writes.is_empty() {
            return None;
        }
        let storage = self.raft.core().storage();
        let (hard_state, index) = (storage.host().get_hard_state(), storage.last_index());
        let last = LogId::new(storage.term_at(index).ok()?, index);
        let is_current = |write: &Write| write.hard_state == hard_state && write.last == last;
        let latest = self.writes.iter().rposition(is_current)?;
        self.writes.drain(..=latest).next_back().map(|write| write.seq)
    }

    /// Collects the output of an input, which may have `received` a snapshot.
    fn ready(&mut self, received: Option<Snapshot>) -> Ready {
        let ready = self.raft.poll_more();
        self.outstanding += 1;
        self.reads.extend(ready.reads);
        for event in ready.events {
            if let Event::Fault(fault) = event {
                self.fault = Some(fault);
            }
        }
        let hard_state = ready
            .hard_state
            .map(|hard| HardState { term: hard.term.0, voted_for: hard.vote })
            .filter(|hard| *hard != self.hard_state);
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        if let Some(receipt) = ready.receipt {
            let (seq, last) = (receipt.seq(), self.status().last);
            self.writes.push_back(Write { seq, hard_state: self.hard_state, last });
        }
        let snapshot = ready.snapshot.map(|meta| {
            self.raft.storage_mut().set_snapshot(meta.clone());
            // The core repeats an installation that a crash interrupted, without a message.
            received.filter(|it| it.meta() == meta).unwrap_or_else(|| self.load_snapshot(&meta))
        });
        Ready {
            messages: ready.messages.into_iter().map(|(to, m)| (to, self.outgoing(m))).collect(),
            entries_to_persist: ready.entries_to_persist.iter().map(LogEntry::copy_of).collect(),
            hard_state,
            committed_entries: ready.committed_entries.iter().map(LogEntry::copy_of).collect(),
            snapshot,
        }
    }

    fn outgoing(&self, body: crate::Message) -> Message {
        let data = match &body {
            crate::Message::InstallSnapshot(m) => self.load_snapshot(&m.snapshot).data,
            _ => Vec::new(),
        };
        Message::from_parts(self.raft.core().config().id, body, data)
    }

    fn load_snapshot(&self, meta: &SnapshotMeta) -> Snapshot {
        match self.storage().snapshot() {
            Some(snapshot) if snapshot.meta() == *meta => snapshot,
            _ => panic!("Storage::snapshot must return the latest snapshot, at {}", meta.last),
        }
    }
}
