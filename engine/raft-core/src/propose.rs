//! Proposals: appending commands to the leader's log.

use bytes::Bytes;

use crate::entry::{Entry, EntryKind};
use crate::error::ProposeError;
use crate::ids::LogId;
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;

/// The result of [`RaftCore::handle_proposals`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "commands may have been refused"]
pub struct Proposals {
    /// The ID of the first accepted command, if any. The others have consecutive indexes.
    pub first: Option<LogId>,
    /// The number of accepted commands.
    pub taken: usize,
    /// The first rejected command and the reason. Neither it nor any later command was appended.
    pub refused: Option<(Bytes, ProposeError)>,
}

impl<S: Storage> RaftCore<S> {
    /// Appends a command to the leader's log and returns its entry's ID. The ID later appears in
    /// [`crate::Ready::committed_entries`], [`crate::Event::Lost`] or [`crate::Event::Uncertain`].
    ///
    /// # Errors
    /// [`ProposeError`] if the command was not appended. It will never be applied.
    #[inline(always)]
    pub fn handle_proposal(&mut self, data: Bytes) -> Result<LogId, ProposeError> {
        if let Some(error) = self.admission_error().or_else(|| self.limit_error(data.len())) {
            return Err(error);
        }
        let id = self.append_command(data);
        #[cfg(debug_assertions)]
        self.check_invariants();
        Ok(id)
    }

    /// Proposes commands in order, like [`RaftCore::handle_proposal`], and stops at the first
    /// rejection. Pass `&mut commands` to keep the rest of the iterator.
    pub fn handle_proposals(&mut self, commands: impl IntoIterator<Item = Bytes>) -> Proposals {
        let before = self.log.last_index();
        let mut refused = None;
        if let Some(error) = self.admission_error() {
            refused = commands.into_iter().next().map(|data| (data, error));
        } else {
            for data in commands {
                if let Some(error) = self.limit_error(data.len()) {
                    refused = Some((data, error));
                    break;
                }
                self.append_command(data);
            }
        }
        #[cfg(debug_assertions)]
        self.check_invariants();
        let taken = (self.log.last_index().0 - before.0) as usize;
        let first = (taken > 0).then(|| LogId::new(self.term, before.next()));
        Proposals { first, taken, refused }
    }

    #[inline(always)]
    fn append_command(&mut self, data: Bytes) -> LogId {
        let id = self.append_own(EntryKind::Normal, data);
        self.proposed.track(id);
        id
    }

    /// Returns the error if this replica accepts no proposals now.
    #[inline]
    fn admission_error(&self) -> Option<ProposeError> {
        if self.role != Role::Leader {
            let error = ProposeError::NotLeader { leader: self.leader };
            return Some(if self.stopped { ProposeError::Stopped } else { error });
        }
        self.lead.transfer_to().map(|to| ProposeError::Transferring { to })
    }

    /// Returns the error if a command of `bytes` bytes would exceed a limit.
    #[inline(always)]
    fn limit_error(&self, bytes: usize) -> Option<ProposeError> {
        let config = &self.config;
        if bytes > config.entry_bytes_max {
            return Some(ProposeError::TooLarge);
        }
        let uncommitted = self.lead.uncommitted_bytes;
        let full = uncommitted > 0 && uncommitted + bytes > config.uncommitted_bytes_max;
        // Followers can commit without the leader's disk or state machine. Entries stay in memory
        // until both have caught up.
        let behind = self.log.held_bytes() > config.backlog_bytes_max();
        (full || behind).then_some(ProposeError::Busy)
    }

    /// Appends a current-term entry to the leader's log.
    #[inline(always)]
    pub(crate) fn append_own(&mut self, kind: EntryKind, data: Bytes) -> LogId {
        let id = LogId::new(self.term, self.log.last_index().next());
        let lead = &mut *self.lead;
        lead.uncommitted_bytes += data.len();
        lead.sends_due = true;
        self.log.append(Entry { id, kind, data }, self.config.message_bytes_max);
        id
    }
}
