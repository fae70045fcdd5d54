//! The receiver of a poll's output.

use crate::event::Event;
use crate::ids::NodeId;
use crate::log::Entries;
use crate::message::Message;
use crate::ready::{ReadId, ReadOutcome, Ready, Receipt};
use crate::state::HardState;
use crate::storage::SnapshotMeta;

/// Receives the output of [`RaftCore::poll_into`](crate::RaftCore::poll_into) item by item.
///
/// A host of many groups implements it to collect their output without a [`Ready`] in between. Each
/// method corresponds to a field of [`Ready`], whose rules apply.
pub trait ReadySink {
    /// Adds to [`Ready::messages`].
    fn send(&mut self, to: NodeId, message: Message);

    /// Adds a non-empty part to [`Ready::entries_to_persist`].
    fn persist(&mut self, entries: Entries);

    /// Completes the persist batch, after all its entries. Called at most once per poll.
    fn end_batch(
        &mut self,
        hard_state: Option<HardState>,
        snapshot: Option<SnapshotMeta>,
        receipt: Receipt,
    );

    /// Adds a non-empty part to [`Ready::committed_entries`].
    fn apply(&mut self, entries: Entries);

    /// Adds to [`Ready::reads`].
    fn read(&mut self, id: ReadId, outcome: ReadOutcome);

    /// Adds to [`Ready::events`].
    fn event(&mut self, event: Event);
}

impl ReadySink for Ready {
    #[inline(always)]
    fn send(&mut self, to: NodeId, message: Message) {
        self.messages.push((to, message));
    }

    #[inline(always)]
    fn persist(&mut self, entries: Entries) {
        self.entries_to_persist.push(entries);
    }

    #[inline(always)]
    fn end_batch(
        &mut self,
        hard_state: Option<HardState>,
        snapshot: Option<SnapshotMeta>,
        receipt: Receipt,
    ) {
        (self.hard_state, self.receipt) = (hard_state, Some(receipt));
        if snapshot.is_some() {
            self.snapshot = snapshot;
        }
    }

    #[inline(always)]
    fn apply(&mut self, entries: Entries) {
        self.committed_entries.push(entries);
    }

    fn read(&mut self, id: ReadId, outcome: ReadOutcome) {
        self.reads.push((id, outcome));
    }

    fn event(&mut self, event: Event) {
        self.events.push(event);
    }
}
