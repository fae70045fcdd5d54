//! The model common to both implementations: a replica, its stored state and its visible state.

use std::cell::RefCell;
use std::fmt::Debug;
use std::rc::Rc;

use raft_core::{ConfChange, ConfState, HardState, LogId, PeerState, Role, SnapshotMeta};

/// Ticks after which a silent leader counts as dead. No replica campaigns on its own timer, because
/// the implementations draw their timeouts from different generators.
pub(crate) const ELECTION_TICKS: u64 = 10;
/// Ticks between heartbeats.
pub(crate) const HEARTBEAT_TICKS: u64 = 2;
/// A tick that no run reaches.
pub(crate) const NEVER: u64 = 1 << 30;

/// The settings of a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) id: u64,
    pub(crate) pre_vote: bool,
    pub(crate) check_quorum: bool,
}

/// The initial state of a replica. All committed entries are applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Start {
    pub(crate) hard: HardState,
    pub(crate) base: LogId,
    /// After the base.
    pub(crate) entries: Vec<LogId>,
    pub(crate) conf: ConfState,
}

impl Start {
    /// The snapshot that precedes the log, or the default if the log is not compacted.
    pub(crate) fn snapshot(&self) -> SnapshotMeta {
        if self.base == LogId::default() {
            return SnapshotMeta::default();
        }
        SnapshotMeta { last: self.base, conf: self.conf.clone() }
    }
}

/// A member as its leader sees it: ID, match index, next index and replication state.
pub(crate) type Peer = (u64, u64, u64, PeerState);

/// The observable state of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) term: u64,
    pub(crate) vote: Option<u64>,
    pub(crate) role: Role,
    pub(crate) leader: Option<u64>,
    pub(crate) commit: u64,
    /// From the base to the end.
    pub(crate) log: Vec<LogId>,
    pub(crate) conf: ConfState,
    /// Empty unless it leads.
    pub(crate) peers: Vec<Peer>,
    /// The target of the leadership transfer in progress.
    pub(crate) transfer: Option<u64>,
    pub(crate) stopped: bool,
}

impl View {
    pub(crate) fn last(&self) -> LogId {
        self.log.last().copied().unwrap_or_default()
    }

    pub(crate) fn leads(&self) -> bool {
        self.role == Role::Leader
    }
}

/// An applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: LogId,
    /// The entry's command, if it has one.
    pub(crate) command: Option<u64>,
}

/// The entries that any replica of a cluster has applied. Snapshots are restored from it.
#[derive(Debug, Default)]
pub(crate) struct History(Vec<Option<Record>>);

impl History {
    /// Records an applied entry, and asserts that no replica applied another at its index.
    pub(crate) fn note(&mut self, record: Record) {
        let place = record.id.index.0 as usize - 1;
        if self.0.len() <= place {
            self.0.resize(place + 1, None);
        }
        let known = *self.0[place].get_or_insert(record);
        assert_eq!(known, record, "State Machine Safety (thesis figure 3.2)");
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn at(&self, index: u64) -> Option<Record> {
        self.0.get(index.checked_sub(1)? as usize).copied().flatten()
    }

    /// The contents of a snapshot. Indexes that no replica has applied, as in single-replica tests,
    /// are blank.
    pub(crate) fn prefix(&self, last: LogId) -> Vec<Record> {
        let blank = Record { id: LogId::default(), command: None };
        let at = |index| self.at(index).unwrap_or(blank);
        (1..=last.index.0).map(at).collect()
    }
}

pub(crate) type SharedHistory = Rc<RefCell<History>>;

/// A replica of either implementation with its disk and its state machine, which is durable.
///
/// Every input also collects the output: messages go to [`Replica::take_sent`], persist batches to
/// the disk, and committed entries to the queue of [`Replica::apply`].
pub(crate) trait Replica: Sized {
    type Message: Clone + Debug;

    fn boot(setup: Setup, start: &Start, history: SharedHistory) -> Self;
    fn handle(&mut self, from: u64, message: Self::Message);
    fn tick(&mut self);
    /// Campaigns, if it may lead.
    fn campaign(&mut self);
    /// Returns the command's log ID, if this replica is the leader and accepts it.
    fn propose(&mut self, command: u64) -> Option<LogId>;
    /// Returns whether the read was accepted; see [`Replica::take_reads`].
    fn read(&mut self, read: u64) -> bool;
    /// Returns whether the change was accepted.
    fn change(&mut self, change: &ConfChange) -> bool;
    fn transfer(&mut self, to: u64);
    /// Reports that a message to this member was lost.
    fn report_lost(&mut self, to: u64, snapshot: bool);
    fn sync(&mut self, count: usize);
    fn writes(&self) -> usize;
    fn apply(&mut self, count: usize);
    fn pending(&self) -> usize;
    /// Compacts the log up to the applied index.
    fn compact(&mut self);
    /// Crashes and restarts, keeping only the oldest `kept` pending writes.
    fn crash(&mut self, kept: usize);
    fn take_sent(&mut self) -> Vec<(u64, Self::Message)>;
    /// The completed reads, each with its read index.
    fn take_reads(&mut self) -> Vec<(u64, u64)>;
    /// The proposals that can never be committed.
    fn take_lost(&mut self) -> Vec<LogId>;
    fn is_snapshot(message: &Self::Message) -> bool;
    fn view(&self) -> View;
    /// The term it leads, if it does.
    fn leads(&self) -> Option<u64>;
    fn machine(&self) -> &[Record];
}
