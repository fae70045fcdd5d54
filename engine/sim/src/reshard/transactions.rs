//! The `--transactions` workload: commands on keys of several slots, during resharding.
//!
//! It replaces the clients of `--reshard`. An *object* is a few keys that requests use together.
//! `requests` generates them, `clients` sends them, and `objects` records them. At the end,
//! `lists`, `cells` and `checks` verify each object's history, to which `cuts` has added reads.
//! `locks` observes the groups and aims faults at open transactions.

mod cells;
mod checks;
mod clients;
mod command;
mod counts;
mod cuts;
mod lists;
mod locks;
mod objects;
mod replies;
mod requests;
mod scripts;

pub(super) use self::clients::is_standalone;
use self::clients::{CLIENTS, Client};
use self::counts::Count;
pub use self::counts::TransactionCounts;
use self::cuts::TakenCut;
pub(super) use self::locks::LockCheck;
use self::objects::{KINDS, Kind, Objects};
use super::{ReshardEvent, STARTUP};
use crate::Nanos;
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::oracle::CheckResult;
use crate::rng::Rng;

/// The invariants that `checks`, `replies` and `locks` add.
pub(crate) const INVARIANTS: &[&str] = &[
    "Strict Serializability: The dependencies between list transactions, real-time order and send \
     order form no cycle. Send order covers a whole pipeline on the standalone port; on the \
     cluster port, one slot and the cross-slot commands; with order per key, one slot.",
    "Linearizability: Each multi-key request takes effect atomically, between its start and its \
     reply.",
    "Bank Total: Every read of all accounts sums to zero.",
    "Watched Expiry: An EXEC that passes its WATCH does not see the watched key expired.",
    "Complete Keyspace: KEYS and DBSIZE see the keys of every acknowledged write.",
    "Cut Contents: The checks above also hold when each cut is read as a backup reads it.",
    "Client Errors: Without faults, no request is uncertain, or refused except behind a MOVED, so \
     no transaction deadlocks. The standalone port never redirects.",
    "Transactions End: After healing, every lock and open transaction ends without client traffic.",
    "Leader Stamp: No entry has a timestamp ahead of its leader's clock. One that only advances \
     the group clock may have an earlier leader's.",
];

/// The number of objects in use at a time.
const ACTIVE_OBJECTS: usize = 6;
/// The longest pause between two bursts of requests.
const BURST_INTERVAL_MS: u64 = 2000;

/// The transaction settings of one seed.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransactionPlan {
    /// Each new object has one of these kinds.
    kinds: [Kind; 3],
    has_cuts: bool,
    has_scripts: bool,
    /// The clients have no sessions, so that they share batches. In every other burst they use one
    /// core of one node.
    shares_batches: bool,
}

impl Plan {
    /// Replaces the clients of the resharding workload.
    pub(crate) fn use_transactions(&mut self, rng: &mut Rng) {
        self.use_reshard(rng);
        let Some(reshard) = &mut self.reshard else { return };
        self.groups = rng.between(2, 4);
        // Only a run without faults can tell a deadlock from an outage.
        if rng.one_in(8) {
            self.faults.clear();
            (reshard.has_clock_leap, reshard.moves_replicas) = (false, false);
        }
        self.faults_for = STARTUP + (self.faults_for - STARTUP) * 2 / 3;
        reshard.operator_ms *= 2;
        let mut kinds = [(); 3].map(|()| KINDS[rng.index(KINDS.len())]);
        let (has_cuts, shares_batches) = (rng.one_in(2), rng.one_in(4));
        if shares_batches {
            // Most writes to lists can join a batch.
            kinds[1..].fill(Kind::Lists);
        }
        reshard.transactions =
            Some(TransactionPlan { kinds, has_cuts, has_scripts: false, shares_batches });
    }

    /// Sends most requests of the transaction workload as scripts.
    pub(crate) fn use_scripts(&mut self) {
        let Some(reshard) = &mut self.reshard else { return };
        reshard.transactions.iter_mut().for_each(|plan| plan.has_scripts = true);
        // The reply of a script is a part of its entry.
        reshard.entry_bytes = 16 << 10;
    }
}

/// The clients and histories of the workload.
#[derive(Default)]
pub(super) struct Transactions {
    counts: TransactionCounts,
    clients: [Client; CLIENTS],
    objects: Objects,
    cuts: Vec<TakenCut>,
    /// The place among the active objects of the one that gets most requests.
    focus: usize,
    /// Until this time the clients barely pause.
    burst_until: Nanos,
}

impl Transactions {
    pub(super) fn counts(&self) -> TransactionCounts {
        self.counts.clone()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.clients.iter().all(Client::is_idle)
    }

    fn is_token_burst(&self, now: Nanos) -> bool {
        let focus = self.objects.active().nth(self.focus);
        now < self.burst_until && focus.is_some_and(|object| object.kind() == Kind::Token)
    }

    /// The slots of the keys in use.
    pub(super) fn active_slots(&self) -> Vec<u16> {
        self.objects.active().flat_map(|object| object.slots()).copied().collect()
    }
}

impl Cluster {
    pub(super) fn has_transactions(&self) -> bool {
        self.reshard_plan().transactions.is_some()
    }

    pub(super) fn shares_batches(&self) -> bool {
        self.reshard_plan().transactions.is_some_and(|plan| plan.shares_batches)
    }

    fn transaction_plan(&self) -> TransactionPlan {
        let plan = self.reshard_plan().transactions;
        plan.unwrap_or_else(|| unreachable!("the transaction workload is off"))
    }

    pub(super) fn start_transactions(&mut self) {
        let plan = self.transaction_plan();
        if plan.has_cuts {
            self.reshard.ownership.borrow_mut().cuts.enable();
        }
        self.reshard.ownership.borrow_mut().locks.enable();
        self.reshard.transactions.objects.shares_slots = plan.has_scripts;
        for place in 0..ACTIVE_OBJECTS {
            let kind = plan.kinds[place % plan.kinds.len()];
            self.reshard.transactions.objects.activate(place, kind, &mut self.rng);
        }
        self.schedule(STARTUP, ReshardEvent::Burst);
    }

    /// Makes all clients compete for one object for a while.
    pub(super) fn start_burst(&mut self) {
        if self.has_traffic() {
            let commits = self.rng.between(10, 80);
            self.focus_clients(commits);
            let commit_time = self.commit_time();
            let state = &mut self.reshard.transactions;
            // A slow reader needs time.
            if state.is_token_burst(self.now) {
                state.burst_until += 200 * commit_time;
            }
            let at = state.burst_until - self.now + self.within_ms(BURST_INTERVAL_MS);
            self.schedule(at, ReshardEvent::Burst);
        }
    }

    /// Starts or extends a burst. A new one prefers an object with a slot that is moving.
    pub(super) fn focus_clients(&mut self, commits: u64) {
        let until = self.now + commits * self.commit_time();
        let state = &mut self.reshard.transactions;
        let is_running = self.now < state.burst_until;
        state.burst_until = state.burst_until.max(until);
        if is_running {
            return;
        }
        let moving = self.reshard.ownership.borrow().moving();
        let start = self.rng.index(ACTIVE_OBJECTS);
        let is_moving = |slots: &[u16]| slots.iter().any(|slot| moving.contains(*slot));
        let moves = Vec::from_iter(state.objects.active().map(|object| is_moving(object.slots())));
        state.focus =
            (start..ACTIVE_OBJECTS).chain(0..start).find(|at| moves[*at]).unwrap_or(start);
        (0..CLIENTS).for_each(|client| self.pause_client(client, self.commit_time()));
    }

    /// Checks the history of every object.
    pub(super) fn check_transactions(&mut self) -> CheckResult {
        self.read_cuts();
        let objects = &self.reshard.transactions.objects;
        for object in objects.all() {
            self.stats.undecided += u64::from(!checks::check(object)?);
        }
        checks::check_sizes(objects.all())
    }
}
