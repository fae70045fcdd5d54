//! The output of a poll, and the types that report its completion.

use alloc::vec::Vec;

use crate::event::Event;
use crate::ids::{Index, NodeId};
use crate::log::EntryParts;
use crate::message::Message;
use crate::state::HardState;
use crate::storage::SnapshotMeta;

/// The work that one poll asks the host to do.
///
/// Persist `hard_state`, `snapshot` and `entries_to_persist` atomically. The one exception is that
/// the snapshot's data may survive a crash without the rest.
///
/// Reuse one value across polls: each poll clears it and keeps its allocations.
#[derive(Debug, Default)]
#[must_use = "the output is handed out once: persist, send and apply it"]
pub struct Ready {
    /// Messages and their recipients. They can be sent before this batch is persisted.
    pub messages: Vec<(NodeId, Message)>,
    /// Term, vote and commit to persist, if they changed.
    pub hard_state: Option<HardState>,
    /// Entries to append, in order. Any stored entries at or after the first one's index must be
    /// discarded.
    pub entries_to_persist: EntryParts,
    /// A snapshot to install before the entries.
    pub snapshot: Option<SnapshotMeta>,
    /// Pass this to [`crate::RaftCore::handle_persisted`] once the hard state, snapshot and entries
    /// are durable. `None` if there is nothing to persist.
    pub receipt: Option<Receipt>,
    /// Entries to apply in order, exactly once. All are durable on this replica. A
    /// [`crate::EntryKind::NoOp`] has no effect but counts towards [`Applied`].
    pub committed_entries: EntryParts,
    /// Linearizable reads that can now be served, or that have failed.
    pub reads: Vec<(ReadId, ReadOutcome)>,
    /// State changes, proposal outcomes and requests to the host.
    pub events: Vec<Event>,
}

impl Ready {
    /// Clears all fields and keeps their allocations.
    #[inline]
    pub fn clear(&mut self) {
        // Often already empty, because hosts drain the fields that they use.
        if !self.is_empty() {
            self.clear_all();
        }
    }

    /// Whether it holds no work.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        let parts = self.entries_to_persist.parts().len() | self.committed_entries.parts().len();
        let lists = self.messages.len() | self.reads.len() | self.events.len();
        let state = self.hard_state.is_some() | self.receipt.is_some() | self.snapshot.is_some();
        parts | lists == 0 && !state
    }

    #[inline(always)]
    pub(crate) fn clear_all(&mut self) {
        self.hard_state = None;
        self.receipt = None;
        self.entries_to_persist.clear();
        self.committed_entries.clear();
        let lists = self.messages.len() | self.reads.len() | self.events.len();
        if lists > 0 || self.snapshot.is_some() {
            self.clear_rest();
        }
    }

    #[cold]
    fn clear_rest(&mut self) {
        self.messages.clear();
        self.reads.clear();
        self.events.clear();
        self.snapshot = None;
    }
}

/// The sequence number of a persist batch, incremented for each batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistSeq(pub u64);

/// A token for one persist batch. Only a poll creates one, and it cannot be copied.
///
/// Returning it declares that this batch **and every earlier one** is durable. It is valid only for
/// the core that issued it: when restarting a replica, drop the old receipts, including those of
/// writes still in flight.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "messages that depend on this batch are held until the receipt is returned"]
pub struct Receipt(pub(crate) PersistSeq);

impl Receipt {
    /// Returns the sequence number of the batch.
    #[must_use]
    pub const fn seq(&self) -> PersistSeq {
        self.0
    }
}

/// The highest index that the state machine has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Applied(pub Index);

/// A caller-chosen identifier for a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The result of a linearizable read (thesis 6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Leadership was confirmed and everything up to `index` has been applied: read the state
    /// machine now.
    Ready {
        /// The read index: the result reflects at least this entry.
        index: Index,
    },
    /// Leadership was lost before it could be confirmed. Nothing was read; ask the new leader.
    Lost,
}
