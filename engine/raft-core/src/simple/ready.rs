//! The output of a replica, as plain data that a host can store and rebuild.

use alloc::vec::Vec;

use super::Message;
use crate::{ConfState, Entry, EntryKind, Index, LogId, NodeId, SnapshotMeta, Term};

/// The work that the host must do after an input; see [the loop](super#the-loop).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the output is handed out once: persist, send and apply it"]
pub struct Ready {
    /// Messages and their recipients.
    pub messages: Vec<(NodeId, Message)>,
    /// Entries to append. First discard any stored entries at or after the first one's index.
    pub entries_to_persist: Vec<LogEntry>,
    /// The term and vote to store, if they changed.
    pub hard_state: Option<HardState>,
    /// Entries to apply, in order.
    pub committed_entries: Vec<LogEntry>,
    /// A snapshot that replaces the **whole** log and the state machine, before any entries.
    pub snapshot: Option<Snapshot>,
}

/// The index of the last entry or snapshot that the state machine has applied; zero for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied(pub u64);

/// The term and vote, which must survive a restart. A new replica has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this replica has seen.
    pub term: u64,
    /// The candidate it voted for in that term.
    pub voted_for: Option<NodeId>,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The position in the log, from 1.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// Only [`EntryKind::Normal`] is a command, but all kinds count towards [`Applied`].
    pub kind: EntryKind,
    /// The payload.
    pub data: Vec<u8>,
}

impl LogEntry {
    /// Returns the term and index, to compare with the ID of a proposal.
    #[must_use]
    pub const fn id(&self) -> LogId {
        LogId::new(Term(self.term), Index(self.index))
    }

    pub(super) fn copy_of(Entry { id, kind, data }: &Entry) -> Self {
        Self { index: id.index.0, term: id.term.0, kind: *kind, data: data.to_vec() }
    }
}

/// The state machine as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The index of the last entry that it includes.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The membership as of that entry. [`ConfState::encode`] serializes it.
    pub conf: ConfState,
    /// The state, in the host's encoding.
    pub data: Vec<u8>,
}

impl Snapshot {
    pub(super) fn new(SnapshotMeta { last, conf }: SnapshotMeta, data: Vec<u8>) -> Self {
        Self { index: last.index.0, term: last.term.0, conf, data }
    }

    pub(super) fn meta(&self) -> SnapshotMeta {
        let last = LogId::new(Term(self.term), Index(self.index));
        SnapshotMeta { last, conf: self.conf.clone() }
    }
}
