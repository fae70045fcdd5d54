//! The groups of one shard.

use std::fmt;
use std::sync::Arc;

use raft_core::{
    Config, GroupId, NodeId, Prefetcher, RaftCore, SharedConfs, Status, Storage, Tick,
};

use crate::busy::BusyNodes;
use crate::covered::{Coalescer, SetRole, prepare_input};
use crate::elections::{DeferredElections, Election, ElectionBudget};
use crate::error::{CreateError, InputError, UnknownGroup};
use crate::outbox::Outbox;
use crate::ready::{GroupSink, MultiReady};
use crate::receipts::{Receipts, SlotVersion};
use crate::router::Router;
use crate::timers::{NEVER, Timers};
use crate::tombstones::Tombstones;

/// The slot vector grows by its length divided by this, and by at least this many slots.
const SLOTS_SPARE: usize = 16;
/// The capacity that a list of slots to visit keeps after a poll.
const VISITS_KEPT: usize = 1024;

/// A replica and the shard's bookkeeping for it.
// The fields before the core are adjacent to its most used ones.
#[repr(C)]
pub(crate) struct Slot<S: Storage> {
    pub(crate) group: GroupId,
    /// The deadline in the timer wheel, or any later tick.
    scheduled: Tick,
    /// The group's role in the heartbeat sets.
    pub(crate) role: SetRole,
    pub(crate) version: SlotVersion,
    /// Stopped by the host. A replica that stopped itself tracks that internally.
    pub(crate) stopped: bool,
    pub(crate) election: Election,
    /// Listed for the next poll.
    is_dirty: bool,
    /// `None` from the replica's destruction until the slot is reused.
    pub(crate) core: Option<RaftCore<S>>,
}

/// The Raft replicas of one shard. See the [crate docs](crate) for the event loop.
///
/// Group clocks are updated lazily: a group catches up with the shard's clock just before it
/// handles an input.
pub struct MultiRaft<S: Storage> {
    pub(crate) node: NodeId,
    pub(crate) now: Tick,
    pub(crate) slots: Vec<Slot<S>>,
    /// Slots without a replica.
    pub(crate) vacant: Vec<u32>,
    pub(crate) router: Router,
    pub(crate) tombstones: Tombstones,
    /// The slots that the next poll must visit, each once.
    dirty: Vec<(GroupId, u32)>,
    pub(crate) timers: Timers,
    /// `None` unless coalesced heartbeats are enabled.
    pub(crate) coalescer: Option<Box<Coalescer>>,
    pub(crate) busy: BusyNodes,
    pub(crate) receipts: Receipts,
    pub(crate) outbox: Outbox,
    /// The number of elections in flight.
    pub(crate) electing: u64,
    pub(crate) deferred_elections: DeferredElections,
    /// The timers that have recently expired in excess of the rate that counts as crowded.
    pub(crate) excess_timers: u64,
    /// Many groups were awake during the last ticks.
    pub(crate) is_crowded: bool,
    /// When the disk last completed a write, if the host reports that.
    pub(crate) disk_progress: Tick,
    pub(crate) prefetcher: Prefetcher,
    /// The distinct group configs. Nearly all groups share one.
    configs: Vec<Arc<Config>>,
    pub(crate) confs: SharedConfs,
    /// An empty list, which a poll exchanges with `dirty`.
    visits: Vec<(GroupId, u32)>,
    pub(crate) touched: u64,
}

impl<S: Storage> MultiRaft<S> {
    /// Creates a shard of `node` with no groups, at tick zero.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            now: Tick(0),
            slots: Vec::new(),
            vacant: Vec::new(),
            router: Router::new(),
            tombstones: Tombstones::default(),
            dirty: Vec::new(),
            timers: Timers::default(),
            coalescer: None,
            busy: BusyNodes::default(),
            receipts: Receipts::default(),
            outbox: Outbox::default(),
            electing: 0,
            deferred_elections: DeferredElections::default(),
            excess_timers: 0,
            is_crowded: false,
            disk_progress: Tick(0),
            prefetcher: Prefetcher::NONE,
            configs: Vec::new(),
            confs: SharedConfs::default(),
            visits: Vec::new(),
            touched: 0,
        }
    }

    /// Starts the local replica of `group` from `storage`. Overrides `config.id` with this node's
    /// ID, and mixes the group ID into `config.seed` so that groups do not all campaign at once.
    ///
    /// # Errors
    /// [`CreateError`] if the replica exists, a tombstone forbids it or it fails to start. State is
    /// unchanged.
    pub fn create(
        &mut self,
        group: GroupId,
        config: Config,
        storage: S,
    ) -> Result<(), CreateError> {
        if self.router.slot(group).is_some() {
            return Err(CreateError::Exists);
        }
        self.tombstones.allow(group, &storage)?;
        let seed = config.seed ^ group.0.wrapping_mul(0xD6E8_FEB8_6659_FD93);
        let config = self.intern_config(Config { id: self.node, seed: 0, ..config });
        let mut core =
            RaftCore::with_shared(config, seed, storage, self.now).map_err(CreateError::Boot)?;
        if let Some(old) = self.tombstones.of(group).filter(|old| old.group == group) {
            core.set_predecessor(old.last);
        }
        core.share_conf(&mut self.confs);
        if self.coalescer.is_some() {
            core.allow_sleep();
        }
        let slot = self.allocate_slot(group, core);
        self.router.insert(group, slot);
        self.settle(slot);
        Ok(())
    }

    /// Stores a replica in a vacant or new slot.
    fn allocate_slot(&mut self, group: GroupId, core: RaftCore<S>) -> u32 {
        if let Some(slot) = self.vacant.pop() {
            let entry = &mut self.slots[slot as usize];
            entry.version = entry.version.wrapping_add(1);
            (entry.group, entry.core, entry.stopped) = (group, Some(core), false);
            if std::mem::take(&mut entry.is_dirty) {
                // It is listed under the ID of its former group.
                self.dirty.retain(|(_, listed)| *listed != slot);
            }
            return slot;
        }
        let slot = self.slots.len() as u32;
        if self.slots.len() == self.slots.capacity() {
            // Replicas are large: doubling the capacity would cost more than moving them more
            // often.
            self.slots.reserve_exact((self.slots.len() / SLOTS_SPARE).max(SLOTS_SPARE));
        }
        let (core, role, election) = (Some(core), SetRole::None, Election::None);
        let (stopped, is_dirty, version, scheduled) = (false, false, 0, NEVER);
        self.slots.push(Slot {
            group,
            scheduled,
            role,
            version,
            stopped,
            election,
            is_dirty,
            core,
        });
        self.timers.grow();
        slot
    }

    /// Returns the shared copy of `config`, adding it if it is new.
    fn intern_config(&mut self, config: Config) -> Arc<Config> {
        if let Some(known) = self.configs.iter().find(|c| ***c == config) {
            return Arc::clone(known);
        }
        let config = Arc::new(config);
        self.configs.push(Arc::clone(&config));
        config
    }

    /// Advances the clock by one tick.
    pub fn tick(&mut self) {
        self.advance_to(Tick(self.now.0 + 1));
    }

    /// Advances the clock to `now`, never backwards, and runs the groups whose timers expired.
    pub fn advance_to(&mut self, now: Tick) {
        let (ticks, touched) = (now.0.saturating_sub(self.now.0), self.touched);
        self.now = self.now.max(now);
        self.busy.expire(self.now);
        let mut budget = self.election_budget();
        if !self.deferred_elections.is_empty() && ticks > 0 {
            self.resume_elections(&mut budget);
        }
        while let Some(slot) = self.timers.pop_expired(self.now) {
            self.prefetch_next_expired();
            self.slots[slot as usize].scheduled = NEVER;
            self.fire_timers(slot, &mut budget);
        }
        self.count_expired(self.touched - touched, ticks);
        self.advance_coalescer();
    }

    /// Runs the expired timers of a slot, unless they would start an election beyond the budget.
    #[inline(always)]
    pub(crate) fn fire_timers(&mut self, slot: u32, budget: &mut ElectionBudget) {
        let Some(core) = &mut self.slots[slot as usize].core else { return };
        core.note_disk_progress(self.disk_progress);
        if !core.election_due(self.now) || self.admit_election(slot, budget) {
            self.touch_slot(slot, |_| ());
        }
    }

    /// Returns the tick at which to call [`MultiRaft::advance_to`] next, or `None` if no timer is
    /// set. It may be early, but is never late.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        if !self.deferred_elections.is_empty() {
            return Some(Tick(self.now.0 + 1));
        }
        let nodes = self.coalescer.as_ref().and_then(|c| c.next_deadline(self.now));
        self.timers.next().into_iter().chain(nodes).min()
    }

    /// Returns the current tick.
    #[must_use]
    pub fn now(&self) -> Tick {
        self.now
    }

    /// Stops the local replica of `group` permanently. It accepts no input, produces no output and
    /// ignores outstanding receipts. Call it when the host cannot carry out the replica's work,
    /// such as installing a snapshot.
    ///
    /// # Errors
    /// [`UnknownGroup`] if the group has no local replica.
    pub fn stop(&mut self, group: GroupId) -> Result<(), UnknownGroup> {
        let slot = self.router.slot(group).ok_or(UnknownGroup)?;
        self.slots[slot as usize].stopped = true;
        self.outbox.discard(group);
        self.check_set_role(slot);
        self.settle(slot);
        Ok(())
    }

    /// Returns whether [`MultiRaft::poll_ready`] has work to do.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.dirty.is_empty()
            || !self.outbox.is_empty()
            || self.coalescer.as_ref().is_some_and(|c| c.has_output())
    }

    /// Clears `out`, keeping its allocations, and fills it with the pending output of all groups.
    /// Returns whether there is any. Call it after each batch of inputs.
    pub fn poll_ready(&mut self, out: &mut MultiReady) -> bool {
        out.clear();
        if !self.outbox.is_empty() {
            self.outbox.move_to(out);
        }
        let mut visits = std::mem::replace(&mut self.dirty, std::mem::take(&mut self.visits));
        // The output is in ascending order of group. Inputs often are too, which the sort detects.
        visits.sort_unstable_by_key(|(group, _)| *group);
        for (group, slot) in visits.drain(..) {
            self.slots[slot as usize].is_dirty = false;
            let mut sink = GroupSink { out, group, receipt: None };
            self.visit(
                slot,
                false,
                #[inline(always)]
                |core| core.poll_into(&mut sink),
                |_, has_more| *has_more,
            );
            if let Some(receipt) = sink.receipt {
                self.receipts.add(slot, self.slots[slot as usize].version, receipt);
            }
        }
        visits.shrink_to(VISITS_KEPT);
        self.visits = visits;
        if let Some(coalescer) = self.coalescer.as_mut().filter(|it| it.has_output()) {
            coalescer.take_output(self.now, out);
        }
        out.receipt = self.receipts.issue();
        !out.is_empty()
    }

    /// Returns the status of `group`, or `None` if it has no local replica.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<Status> {
        self.replica(group).map(RaftCore::status)
    }

    /// Returns the leader of `group`, if known.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.replica(group).and_then(RaftCore::leader)
    }

    /// Returns the local replica of `group`, if any.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<&RaftCore<S>> {
        self.router.slot(group).and_then(|slot| self.slots[slot as usize].core.as_ref())
    }

    /// Returns the storage of `group` for writing, or `None` if it has no local replica; see
    /// [`RaftCore::storage_mut`].
    #[must_use]
    pub fn storage_mut(&mut self, group: GroupId) -> Option<&mut S> {
        let slot = self.router.slot(group)?;
        self.slots[slot as usize].core.as_mut().map(RaftCore::storage_mut)
    }

    /// Returns the IDs of the local groups in ascending order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = GroupId> + '_ {
        self.router.groups()
    }

    /// Returns the number of local groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.router.len()
    }

    /// Returns whether there are no local groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.router.is_empty()
    }

    /// Returns the total number of group visits so far, a deterministic measure of cost.
    #[must_use]
    pub fn touches(&self) -> u64 {
        self.touched
    }

    /// Passes an input to a group's replica.
    #[inline(always)]
    pub(crate) fn touch<R>(
        &mut self,
        group: GroupId,
        input: impl FnOnce(&mut RaftCore<S>) -> R,
    ) -> Result<R, InputError> {
        let slot = self.router.slot(group).ok_or(InputError::Unknown)?;
        self.touch_slot(slot, input).ok_or(InputError::Stopped)
    }

    /// Updates a replica's clock and passes it an input. Returns `None` if the host has stopped it.
    #[inline(always)]
    pub(crate) fn touch_slot<R>(
        &mut self,
        slot: u32,
        input: impl FnOnce(&mut RaftCore<S>) -> R,
    ) -> Option<R> {
        self.touch_or_nudge(slot, false, input)
    }

    /// Like [`MultiRaft::touch_slot`]. With `nudge`, a quiesced leader sends heartbeats
    /// immediately.
    #[inline(always)]
    pub(crate) fn touch_or_nudge<R>(
        &mut self,
        slot: u32,
        nudge: bool,
        input: impl FnOnce(&mut RaftCore<S>) -> R,
    ) -> Option<R> {
        let is_crowded = self.is_crowded;
        self.visit(
            slot,
            nudge,
            #[inline(always)]
            |core| {
                core.set_crowded(is_crowded);
                input(core)
            },
            #[inline(always)]
            |core, _| core.has_ready(),
        )
    }

    /// Updates a replica's clock, calls `act` and settles the slot. `has_ready` tells whether the
    /// replica then has output.
    #[inline(always)]
    fn visit<R>(
        &mut self,
        slot: u32,
        nudge: bool,
        act: impl FnOnce(&mut RaftCore<S>) -> R,
        has_ready: impl FnOnce(&RaftCore<S>, &R) -> bool,
    ) -> Option<R> {
        self.touched += 1;
        let Slot { group, core, stopped, role, scheduled, election, is_dirty, .. } =
            &mut self.slots[slot as usize];
        let core = core.as_mut().filter(|_| !*stopped)?;
        if *role != SetRole::None {
            prepare_input(self.coalescer.as_deref(), core, (slot, *role), self.now, nudge);
        }
        self.busy.postpone_timeouts(core, self.now);
        core.handle_time(self.now);
        let result = act(core);
        let is_steady = role.fits(core)
            && election.is_some() == core.is_electing()
            && core.next_deadline().unwrap_or(NEVER) >= *scheduled;
        if !is_steady {
            self.settle(slot);
        } else if !*is_dirty && has_ready(core, &result) {
            *is_dirty = true;
            self.dirty.push((*group, slot));
        }
        Some(result)
    }

    /// Updates a slot's heartbeat role, election count, timer and dirty flag from its replica.
    #[inline(never)]
    pub(crate) fn settle(&mut self, slot: u32) {
        if self.slots[slot as usize].role != SetRole::None {
            self.check_set_role(slot);
        }
        let Slot { core: Some(core), election, stopped, scheduled, .. } =
            &mut self.slots[slot as usize]
        else {
            return;
        };
        let is_electing = core.is_electing() && !*stopped;
        if is_electing != election.is_some() {
            let state = if is_electing { Election::InFlight } else { Election::None };
            election.set(state, &mut self.electing);
        }
        self.timers.schedule(slot, core.next_deadline());
        *scheduled = core.next_deadline().unwrap_or(NEVER).min(*scheduled);
        self.list_if_ready(slot);
    }

    /// Lists a slot for the next poll if its replica has output.
    #[inline(always)]
    pub(crate) fn list_if_ready(&mut self, slot: u32) {
        let Slot { group, core, is_dirty, .. } = &mut self.slots[slot as usize];
        if !*is_dirty && core.as_ref().is_some_and(RaftCore::has_ready) {
            *is_dirty = true;
            self.dirty.push((*group, slot));
        }
    }

    /// Removes a slot from the timer wheel.
    pub(crate) fn cancel_timer(&mut self, slot: u32) {
        self.slots[slot as usize].scheduled = NEVER;
        self.timers.cancel(slot);
    }
}

impl<S: Storage> fmt::Debug for MultiRaft<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiRaft")
            .field("node", &self.node)
            .field("now", &self.now)
            .field("groups", &self.router.len())
            .finish_non_exhaustive()
    }
}
