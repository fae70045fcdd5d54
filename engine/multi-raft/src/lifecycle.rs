//! Unloading and destroying replicas, and tracking their tombstones.

use raft_core::{GroupId, LogId, RaftCore, Storage, Term};

use crate::error::UnknownGroup;
use crate::multi::MultiRaft;
use crate::tombstones::Tombstone;

impl<S: Storage> MultiRaft<S> {
    /// Destroys the local replica of `group` and returns its tombstone. Its outstanding receipts,
    /// messages and timers cannot affect a successor. Set `gone` if the whole group is destroyed.
    ///
    /// Persist the tombstone before deleting the log, and restore it at startup with
    /// [`MultiRaft::add_tombstone`].
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn destroy(&mut self, group: GroupId, gone: bool) -> Result<Tombstone, UnknownGroup> {
        let (core, stopped) = self.vacate(group)?;
        let term = core.as_ref().map_or(Term(0), RaftCore::term);
        // A stopped replica may have acknowledged more entries than it has.
        let known = core.filter(|_| !stopped);
        let last = known.map_or(LogId::end_of(term), |core| core.promised());
        let tombstone = Tombstone { group, term, last, gone };
        self.tombstones.add(tombstone);
        Ok(tombstone)
    }

    /// Removes the local replica of `group` from memory, as a crash would, and leaves no tombstone.
    ///
    /// Keep its storage. Once all writes to that are durable, [`MultiRaft::create`] can start the
    /// replica from it again.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn unload(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        self.vacate(group).map(drop)
    }

    /// Frees the slot of a group. Returns its replica, and whether the host had stopped that.
    fn vacate(&mut self, group: GroupId) -> Result<(Option<RaftCore<S>>, bool), UnknownGroup> {
        let slot = self.router.remove(group).ok_or(UnknownGroup)?;
        // Marking it stopped removes it from the heartbeat sets and the election count.
        let stopped = std::mem::replace(&mut self.slots[slot as usize].stopped, true);
        self.settle(slot);
        let core = self.slots[slot as usize].core.take();
        self.cancel_timer(slot);
        self.outbox.discard(group);
        self.vacant.push(slot);
        Ok((core, stopped))
    }

    /// Restricts the votes of a newly created replica that may replace an earlier one. `Some` gives
    /// the predecessor's last log ID ([`RaftCore::set_predecessor`]). `None` means it is unknown
    /// whether one existed ([`RaftCore::mark_log_maybe_lost`]).
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn set_predecessor(
        &mut self,
        group: GroupId,
        known: Option<LogId>,
    ) -> Result<(), UnknownGroup> {
        self.notify(group, |core| match known {
            Some(predecessor) => core.set_predecessor(predecessor),
            None => core.mark_log_maybe_lost(),
        })
    }

    /// Adds a tombstone recovered at startup, or one for a group with no local replica. Only the
    /// latest generation of each group number is kept.
    pub fn add_tombstone(&mut self, tombstone: Tombstone) {
        self.tombstones.add(tombstone);
    }

    /// Returns the tombstone for the number of `group`, which may be of another generation.
    #[must_use]
    pub fn tombstone(&self, group: GroupId) -> Option<Tombstone> {
        self.tombstones.of(group)
    }

    /// Returns the tombstone with the highest group number.
    #[must_use]
    pub fn last_tombstone(&self) -> Option<Tombstone> {
        self.tombstones.last()
    }

    /// Returns all tombstones, one per group number, in ascending order.
    pub fn tombstones(&self) -> impl Iterator<Item = Tombstone> + '_ {
        self.tombstones.all()
    }
}
