//! The state that all parts of a shard share.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use multi_raft::MultiRaft;
use raft_core::{GroupId, NodeId, PeerState, RaftCore, ReadId, Storage, Tick};

use super::ReplicaFactory;
use super::config::ShardLimits;
use super::health::faults::Faults;
use super::replicas::panics::Panics;
use super::replicas::prefetch::CACHE;
use super::replicas::table::Replicas;
use crate::api::state_machine::StateMachine;
use crate::api::view::{GROUP_NUMBER_MAX, NodeView, shard_of};
use crate::telemetry::metrics::ShardMetrics;

/// A state machine constructor that stays on one shard and need not be `Send`.
pub(crate) type LocalFactory = dyn Fn(GroupId) -> Box<dyn StateMachine>;

/// The replicas of a shard, with their Raft cores, the time and the settings.
///
/// State that only one feature uses belongs in that feature's [`Part`](super::Part) instead.
pub(super) struct Context<S: Storage> {
    pub(super) node: NodeId,
    /// The index of this shard, and the shard count of its node.
    pub(super) index: usize,
    pub(super) shards: u64,
    pub(super) limits: ShardLimits,
    /// The state machines of this shard are on disk.
    pub(super) is_on_disk: bool,
    /// Creates state machines. Required to install snapshots.
    pub(super) machines: Option<Rc<LocalFactory>>,
    /// Required to create replicas at run time.
    pub(super) replica_factory: Option<Rc<ReplicaFactory<S>>>,

    pub(super) now: Tick,
    /// The node's wall clock. Only state machines use it.
    pub(super) unix_ms: u64,

    pub(super) raft: MultiRaft<S>,
    pub(super) replicas: Replicas,
    /// Every call of a state machine goes through this guard.
    pub(super) panics: Panics,
    pub(super) faults: Faults,
    /// The WAL has failed, so nothing more is acknowledged.
    pub(super) failed: bool,
    /// The number of requests that have no outcome yet.
    pub(super) requests: usize,
    /// The number of groups that this shard leads.
    pub(super) led: u64,
    /// The nodes that have connected since this shard started.
    pub(super) peers_seen: BTreeSet<NodeId>,
    next_read: u64,

    pub(super) view: Arc<NodeView>,
    pub(super) metrics: Arc<ShardMetrics>,
}

impl<S: Storage> Context<S> {
    pub(super) fn new(index: usize, limits: ShardLimits, view: Arc<NodeView>) -> Self {
        let shards = view.shards().len();
        let mut raft = MultiRaft::new(view.node());
        raft.set_prefetcher(CACHE);
        view.set_uses_read_leases(limits.lease_ticks > 0);
        Self {
            node: view.node(),
            index,
            shards: shards as u64,
            limits,
            is_on_disk: false,
            machines: None,
            replica_factory: None,
            now: Tick(0),
            unix_ms: 0,
            raft,
            replicas: Replicas::new(shards),
            panics: Panics::default(),
            faults: Faults::default(),
            failed: false,
            requests: 0,
            led: 0,
            peers_seen: BTreeSet::new(),
            next_read: 0,
            metrics: Arc::clone(&view.shards()[index]),
            view,
        }
    }

    /// Returns the voters of the latest local configuration; empty if there is none.
    pub(super) fn voters(&self, group: GroupId) -> &[NodeId] {
        self.raft.replica(group).map_or(&[], |core| &core.conf().voters)
    }

    /// The time after this many election timeouts.
    pub(super) fn after_timeouts(&self, election_timeouts: u64) -> Tick {
        Tick(self.now.0 + self.timeout_ticks(election_timeouts))
    }

    /// The length of this many election timeouts.
    pub(super) fn timeout_ticks(&self, election_timeouts: u64) -> u64 {
        election_timeouts * self.limits.outcome_timeout_ticks / 2
    }

    /// Updates the leader count, given whether this node led a group before and leads it now.
    pub(super) fn count_led(&mut self, before: bool, now: bool) {
        self.led = self.led + u64::from(now) - u64::from(before);
        self.metrics.groups_led.set(self.led);
    }

    /// Maps an ID of generation 0 to the local replica that currently has its number.
    pub(super) fn resolve(&self, group: GroupId) -> GroupId {
        let there = self.replicas.of_number(group).filter(|_| group.generation() == 0);
        there.map_or(group, |replica| replica.id)
    }

    /// Whether the group number belongs to this shard and is in range, which excludes the
    /// catalogue's reserved ID.
    pub(super) fn may_hold(&self, group: GroupId) -> bool {
        let here = shard_of(group, self.shards as usize) == self.index;
        here && (1..=GROUP_NUMBER_MAX).contains(&group.number())
    }

    /// Calls the state machine of a group, if this shard leads it.
    #[inline]
    pub(super) fn ask_leader<'a, T>(
        &'a self,
        group: GroupId,
        ask: impl FnOnce(&'a dyn StateMachine) -> Option<T>,
    ) -> Option<T> {
        let replica = self.replicas.get(group).filter(|r| r.leading)?;
        self.panics.query(group, || ask(&*replica.machine))?
    }

    pub(super) fn new_read(&mut self) -> ReadId {
        self.next_read += 1;
        ReadId(self.next_read)
    }

    /// Whether this node is transferring the leadership of the group.
    pub(super) fn is_transferring(&self, group: GroupId) -> bool {
        self.raft.status(group).is_some_and(|status| status.transfer.is_some())
    }

    /// Whether a follower of the group awaits a snapshot, which another leader would begin again.
    pub(super) fn is_sending_snapshot(&self, group: GroupId) -> bool {
        let mut peers = self.raft.replica(group).into_iter().flat_map(RaftCore::peers);
        peers.any(|peer| peer.state == PeerState::Snapshot)
    }

    #[inline]
    pub(super) fn uses_leases(&self) -> bool {
        self.limits.lease_ticks > 0
    }

    /// Whether a request with this ID is known to be for a destroyed group.
    pub(super) fn reaches_no_group(&self, named: GroupId) -> bool {
        let group = self.resolve(named);
        // Without a local replica, generation 0 may stand for a later one that runs elsewhere.
        let runs_elsewhere =
            group.generation() == 0 && self.raft.tombstone(group).is_some_and(|it| !it.gone);
        !runs_elsewhere && self.first_live_generation(group) > group
    }
}
