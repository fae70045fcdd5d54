//! Per-group inputs. Each looks up the replica and updates its clock first.

use raft_core::{
    Bytes, ConfChange, GroupId, Index, LogId, Message, NodeId, RaftCore, ReadId, SnapshotStatus,
    Storage, Tick, TimeoutNow,
};

use crate::error::{
    ConfChangeError, InputError, ProposeError, ReadError, StepError, TransferError, UnknownGroup,
};
use crate::multi::MultiRaft;

impl<S: Storage> MultiRaft<S> {
    /// Processes a message from node `from` for `group`.
    ///
    /// # Errors
    /// [`StepError`] if the group is unknown or rejects the message. State is unchanged.
    #[inline]
    pub fn step(
        &mut self,
        group: GroupId,
        from: NodeId,
        message: Message,
    ) -> Result<(), StepError> {
        let is_heartbeat_reply = matches!(message, Message::HeartbeatReply(_));
        self.touch(
            group,
            #[inline(always)]
            |core| core.handle_message(from, message),
        )?
        .map_err(StepError::Refused)?;
        if is_heartbeat_reply && self.coalescer.is_some() {
            self.on_heartbeat_reply(group, from);
        }
        Ok(())
    }

    /// Proposes a command and returns its entry's ID; see [`RaftCore::handle_proposal`].
    ///
    /// # Errors
    /// [`ProposeError`] if the command was not appended. It will never be applied.
    #[inline(always)]
    pub fn propose(&mut self, group: GroupId, data: Bytes) -> Result<LogId, ProposeError> {
        let proposed = self.touch(
            group,
            #[inline(always)]
            |core| core.handle_proposal(data),
        );
        proposed?.map_err(ProposeError::Refused)
    }

    /// Starts a linearizable read. The result appears in [`crate::MultiReady::reads`].
    ///
    /// # Errors
    /// [`ReadError`] if the group is unknown or rejects the read.
    pub fn read_index(&mut self, group: GroupId, id: ReadId) -> Result<(), ReadError> {
        if self.router.slot(group).and_then(|slot| self.start_coalesced_read(slot, id)).is_some() {
            return Ok(());
        }
        self.touch(group, |core| core.handle_read(id))?.map_err(ReadError::Refused)
    }

    /// Starts a read that a follower has confirmed; see [`RaftCore::handle_confirmed_read`].
    ///
    /// # Errors
    /// [`ReadError`] if the group is unknown or rejects the read.
    pub fn confirmed_read(&mut self, group: GroupId, id: ReadId) -> Result<(), ReadError> {
        self.touch(group, |core| core.handle_confirmed_read(id))?.map_err(ReadError::Refused)
    }

    /// Sends a group's commit index to its followers at once; see
    /// [`RaftCore::handle_commit_awaited`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn commit_awaited(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.notify(group, RaftCore::handle_commit_awaited)
    }

    /// Proposes a membership change and returns its entry's ID; see
    /// [`RaftCore::handle_conf_change`].
    ///
    /// # Errors
    /// [`ConfChangeError`] if the group is unknown or rejects the change. The log is unchanged.
    pub fn propose_conf_change(
        &mut self,
        group: GroupId,
        change: &ConfChange,
    ) -> Result<LogId, ConfChangeError> {
        self.touch(group, |core| core.handle_conf_change(change))?.map_err(ConfChangeError::Refused)
    }

    /// Starts a leadership transfer to voter `to`; see [`RaftCore::handle_transfer`].
    ///
    /// # Errors
    /// [`TransferError`] if the transfer cannot start. State is unchanged.
    pub fn transfer_leader(&mut self, group: GroupId, to: NodeId) -> Result<(), TransferError> {
        self.touch(group, |core| core.handle_transfer(to))?.map_err(TransferError::Refused)
    }

    /// Declines a leadership transfer to this node; see [`RaftCore::decline_transfer`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn decline_transfer(
        &mut self,
        group: GroupId,
        from: NodeId,
        request: TimeoutNow,
    ) -> Result<(), UnknownGroup> {
        self.notify(group, |core| core.decline_transfer(from, request))
    }

    /// Starts an election in `group`; see [`RaftCore::handle_campaign`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn campaign(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.notify(group, RaftCore::handle_campaign)
    }

    /// Starts the first election in `group`; see [`RaftCore::handle_campaign_without_pre_vote`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn campaign_without_pre_vote(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.notify(group, RaftCore::handle_campaign_without_pre_vote)
    }

    /// Commits a replica's whole log without a quorum. See [`RaftCore::force_commit`] for the
    /// conditions.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn force_commit(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.notify(group, RaftCore::force_commit)
    }

    /// Schedules an election for tick `at`, or the next tick if that is later, unless a leader
    /// makes contact first.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn campaign_at(&mut self, group: GroupId, at: Tick) -> Result<(), UnknownGroup> {
        // Deadlines must be in the future: one at the current tick would not fire.
        let at = at.max(Tick(self.now().0 + 1));
        self.notify(group, |core| core.handle_campaign_at(at))
    }

    /// Pauses or resumes the delivery of a group's committed entries; see
    /// [`RaftCore::pause_apply`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn pause_apply(&mut self, group: GroupId, is_paused: bool) -> Result<(), UnknownGroup> {
        self.notify(group, |core| core.pause_apply(is_paused))
    }

    /// Reports that the entries requested by [`raft_core::Event::Fetch`] are now readable.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn fetched(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.notify(group, RaftCore::handle_fetched)
    }

    /// Reports that a group's storage has discarded entries up to and including `through`, which
    /// must be applied and covered by a snapshot.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn compacted(&mut self, group: GroupId, through: Index) -> Result<(), UnknownGroup> {
        self.notify(group, |core| core.handle_compacted(through))
    }

    /// Reports progress or failure of a group's snapshot transfer to `to`.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn snapshot_status(
        &mut self,
        group: GroupId,
        to: NodeId,
        status: SnapshotStatus,
    ) -> Result<(), UnknownGroup> {
        self.notify(group, |core| core.handle_snapshot_status(to, status))
    }

    /// Reports that a group's recent messages to `to` were probably lost, as after a disconnect.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn unreachable(&mut self, group: GroupId, to: NodeId) -> Result<(), UnknownGroup> {
        self.notify(group, |core| core.handle_unreachable(to))
    }

    /// Passes an infallible input to a group. A stopped replica ignores it.
    #[inline]
    pub(crate) fn notify(
        &mut self,
        group: GroupId,
        input: impl FnOnce(&mut RaftCore<S>),
    ) -> Result<(), UnknownGroup> {
        match self.touch(group, input) {
            Ok(()) | Err(InputError::Stopped) => Ok(()),
            Err(InputError::Unknown) => Err(UnknownGroup),
        }
    }
}
