//! Polling for output, and convenience methods that combine one input with one poll.

use bytes::Bytes;

use crate::conf_change::ConfChange;
use crate::error::{ConfChangeError, ProposeError, ReadError, StepError, TransferError};
use crate::event::{Event, Fault};
use crate::ids::{Index, LogId, NodeId};
use crate::message::Message;
use crate::raft::RaftCore;
use crate::ready::{Applied, ReadId, Ready, Receipt};
use crate::sink::ReadySink;
use crate::state::{HardState, Role};
use crate::storage::{Storage, StorageError};

/// On a crowded host, the commit index is stored once it has advanced by this many entries.
const STORED_COMMIT_LAG: u64 = 16;

impl<S: Storage> RaftCore<S> {
    /// Returns whether [`RaftCore::poll_ready`] has work to do.
    #[must_use]
    #[inline(always)]
    pub fn has_ready(&self) -> bool {
        !self.outbox.is_empty() || self.has_more_than_messages()
    }

    #[inline(always)]
    fn has_more_than_messages(&self) -> bool {
        !self.stopped && (self.is_persist_due() || self.is_apply_due() || self.is_send_due())
            || !self.events.is_empty()
            || self.reads.has_outcome(self.log.applied)
    }

    #[inline]
    fn is_persist_due(&self) -> bool {
        let log_due = self.log.submitted < self.log.last_index() || self.is_snapshot_due();
        self.persist.is_hard_due() || log_due
    }

    #[inline]
    fn is_apply_due(&self) -> bool {
        let is_waiting = self.fetching || self.is_apply_paused;
        self.log.delivered < self.log.appliable() && !is_waiting && !self.is_installing()
    }

    /// Pauses or resumes the delivery of committed entries. A host that applies them in steps
    /// pauses while it has some left, which bounds its queue. Replication and reads continue.
    pub fn pause_apply(&mut self, is_paused: bool) {
        self.is_apply_paused = is_paused;
    }

    /// Returns the bytes of the log entries in memory. New entries stay until they are applied.
    #[must_use]
    pub fn cached_log_bytes(&self) -> usize {
        self.log.held_bytes()
    }

    /// Returns the payload bytes that this leader has proposed and not committed; zero otherwise.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.lead.uncommitted_bytes
    }

    #[inline(always)]
    fn is_send_due(&self) -> bool {
        let lead = &self.lead;
        self.role == Role::Leader
            && (lead.sends_due
                || lead.heartbeat_due
                || self.reads.is_waiting() && self.is_established())
    }

    /// Clears `out`, keeping its allocations, and fills it with the pending output. Call it after
    /// each batch of inputs, and again while [`RaftCore::has_ready`] is true.
    pub fn poll_ready(&mut self, out: &mut Ready) {
        out.clear();
        self.poll_into(out);
    }

    /// Like [`RaftCore::poll_ready`] for an empty `out`. Returns whether there was any work.
    #[inline(always)]
    pub(crate) fn take_ready(&mut self, out: &mut Ready) -> bool {
        if self.has_more_than_messages() {
            self.poll_into(out);
            return true;
        }
        // Fast path: on a follower, the only output after most batches is an acknowledgement.
        let has_messages = !self.outbox.is_empty();
        if has_messages {
            self.polled = true;
            self.outbox.flush(out);
        }
        has_messages
    }

    /// Like [`RaftCore::poll_ready`], but passes the output to `out`. Returns
    /// [`RaftCore::has_ready`] as it is afterwards.
    #[inline(always)]
    pub fn poll_into(&mut self, out: &mut impl ReadySink) -> bool {
        self.polled = true;
        // Only the delivery of committed entries is limited per poll.
        let mut has_more = false;
        if !self.stopped {
            if self.is_send_due() {
                if self.reads.is_waiting() {
                    self.start_read_round();
                }
                if self.lead.heartbeat_due {
                    self.send_heartbeats();
                }
                self.send_appends(out);
            }
            // A failed log read stops the replica, which must then deliver and persist nothing.
            if self.is_apply_due() && !self.stopped {
                self.deliver_committed(out);
                has_more = self.is_apply_due();
            }
            if self.is_persist_due() && !self.stopped {
                self.issue_batch(out);
            }
        }
        if self.reads.has_outcome(self.log.applied) {
            self.reads.deliver(self.log.applied, out);
        }
        self.outbox.flush(out);
        if !self.events.is_empty() {
            self.deliver_events(out);
        }
        debug_assert_eq!(has_more && !self.stopped, self.has_ready());
        has_more && !self.stopped
    }

    #[cold]
    fn deliver_events(&mut self, out: &mut impl ReadySink) {
        self.events.take().into_iter().for_each(|event| out.event(event));
    }

    #[inline(always)]
    fn deliver_committed(&mut self, out: &mut impl ReadySink) {
        let (from, to) = (self.log.delivered.next(), self.log.appliable());
        let bytes_max = self.config.committed_bytes_max;
        match self.log.take_committed(&self.storage, from, to, bytes_max, |part| out.apply(part)) {
            Ok(last) => self.log.delivered = last,
            Err(StorageError::Pending) => {
                self.fetching = true;
                self.events.push(Event::Fetch { from, to });
            }
            Err(error) => {
                self.stop(Fault::Storage { index: from, error });
            }
        }
    }

    #[inline(always)]
    fn issue_batch(&mut self, out: &mut impl ReadySink) {
        self.log.take_unpersisted(|part| out.persist(part));
        // The stored commit index never exceeds the durable index, so it lies within the stored log
        // even if only part of this batch survives a crash.
        let commit = self.commit_to_store();
        let hard = HardState { term: self.term, vote: self.vote, commit };
        let (seq, hard_state) = self.persist.issue(hard, self.log.submitted, self.timers.now());
        if self.is_installing() {
            out.end_batch(hard_state, self.issue_snapshot(seq), Receipt(seq));
        } else {
            out.end_batch(hard_state, None, Receipt(seq));
        }
    }

    /// On a crowded host, a hard state with every entry would nearly double the bytes of the log.
    #[inline(always)]
    fn commit_to_store(&self) -> Index {
        let (commit, stored) = (self.log.appliable(), self.persist.stored_commit());
        let may_lag = self.quiet.is_crowded
            && (stored.0..stored.0 + STORED_COMMIT_LAG).contains(&commit.0)
            && stored >= self.conf.newest_index()
            && !self.is_installing();
        if may_lag { stored } else { commit }
    }

    pub(crate) fn polled(&mut self) -> Ready {
        let mut ready = Ready::default();
        self.poll_ready(&mut ready);
        ready
    }

    /// Advances the clock by one tick and returns the resulting output.
    pub fn tick(&mut self) -> Ready {
        self.handle_time(self.timers.after(1));
        self.polled()
    }

    /// Processes a message and returns the resulting output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_message`].
    pub fn step(&mut self, from: NodeId, message: Message) -> Result<Ready, StepError> {
        self.handle_message(from, message)?;
        Ok(self.polled())
    }

    /// Proposes a command and returns its entry's ID and the resulting output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_proposal`].
    pub fn propose(&mut self, data: Bytes) -> Result<(LogId, Ready), ProposeError> {
        let id = self.handle_proposal(data)?;
        Ok((id, self.polled()))
    }

    /// Starts a linearizable read and returns the resulting output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_read`].
    pub fn read_index(&mut self, id: ReadId) -> Result<Ready, ReadError> {
        self.handle_read(id)?;
        Ok(self.polled())
    }

    /// Proposes a membership change and returns its entry's ID and the resulting output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_conf_change`].
    pub fn propose_conf_change(
        &mut self,
        change: &ConfChange,
    ) -> Result<(LogId, Ready), ConfChangeError> {
        let id = self.handle_conf_change(change)?;
        Ok((id, self.polled()))
    }

    /// Starts a leadership transfer and returns the resulting output.
    ///
    /// # Errors
    /// See [`RaftCore::handle_transfer`].
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<Ready, TransferError> {
        self.handle_transfer(to)?;
        Ok(self.polled())
    }

    /// Calls [`RaftCore::handle_campaign`] and returns the resulting output.
    pub fn campaign(&mut self) -> Ready {
        self.handle_campaign();
        self.polled()
    }

    /// Reports a durable batch ([`RaftCore::handle_persisted`]) and returns the resulting output.
    pub fn persisted(&mut self, receipt: Receipt) -> Ready {
        self.handle_persisted(receipt);
        self.polled()
    }

    /// Reports the applied index ([`RaftCore::handle_applied`]) and returns the resulting output.
    /// Call it after applying [`Ready::committed_entries`].
    ///
    /// **It does not report that anything is durable,** so no leader is elected unless you also
    /// call [`RaftCore::persisted`]. For a loop of only `tick`, `step`, `propose` and `advance`,
    /// use [`simple::RaftCore`](crate::simple::RaftCore).
    pub fn advance(&mut self, applied: Applied) -> Ready {
        self.handle_applied(applied);
        self.polled()
    }
}
