//! Decides which node leads each group. Raft elects; this directory only campaigns and transfers.
//!
//! - `elections`: the first campaigns after a start.
//! - `balance`: moves leaders to healthy shards, and evens out their counts.
//! - `rates`: moves the leaders of hot groups.
//! - `preference`: moves leaders to the nodes that an embedder prefers.
//! - `lag`: moves leaders away from replicas that are far behind.

mod balance;
mod elections;
mod lag;
pub(super) mod preference;
mod rates;

use raft_core::{GroupId, NodeId, Storage, Tick};

use self::balance::Balance;
use self::lag::LaggingLeaders;
use self::preference::Preferences;
use self::rates::RequestRates;
use super::config::ShardLimits;
use super::{Context, Part, Shard, earliest};

/// The state of leader placement on a shard.
#[derive(Debug)]
pub(super) struct Leadership {
    balance: Balance,
    rates: RequestRates,
    preferences: Preferences,
    lagging: LaggingLeaders,
    /// The shard is giving up all leadership.
    is_draining: bool,
}

impl Leadership {
    pub(super) fn new(limits: &ShardLimits) -> Self {
        Self {
            // Half the outcome timeout is one election timeout.
            balance: Balance::new(limits.outcome_timeout_ticks / 2),
            rates: RequestRates::default(),
            preferences: Preferences::default(),
            lagging: LaggingLeaders::default(),
            is_draining: false,
        }
    }

    /// Returns the loads that the peers have reported.
    pub(super) fn balance(&self) -> &Balance {
        &self.balance
    }

    pub(super) fn balance_mut(&mut self) -> &mut Balance {
        &mut self.balance
    }

    pub(super) fn set_draining(&mut self, is_draining: bool) {
        self.is_draining = is_draining;
    }

    /// Counts a request for a group that this shard leads.
    #[inline]
    pub(super) fn count_request(&mut self, group: GroupId) {
        self.rates.count(group);
    }

    /// Returns the requests per second of all groups that this shard leads.
    pub(super) fn request_rate(&self) -> u64 {
        self.rates.total()
    }

    /// Call it when the node `own` has won an election.
    pub(super) fn note_election(&mut self, group: GroupId, own: NodeId) {
        self.preferences.note_leader(group, own);
        self.rates.note_leader(group);
    }

    /// Call it when the members of a group that the node `own` leads have changed.
    pub(super) fn note_new_members(&mut self, group: GroupId, own: NodeId) {
        self.preferences.note_leader(group, own);
    }
}

/// The deadline of the balancer depends on the disks too; see [`Shard::next_balance`].
impl Part for Leadership {
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        earliest([self.preferences.next_deadline(), self.lagging.next_deadline()])
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.preferences.forget(group);
        self.rates.forget(group);
    }
}

impl<S: Storage> Shard<S> {
    /// Starts transferring away the leadership of every group.
    pub(crate) fn drain_leaders(&mut self) {
        self.leadership.is_draining = true;
    }
}
