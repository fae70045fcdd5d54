//! Limits the elections that a shard starts at once.
//!
//! An election takes several turns of each voter's host. If many of them make those turns long,
//! all time out, and their retries keep the turns long. So each advance of the clock has a budget,
//! however many ticks it covers, and retries are subject to it too. The others wait in order.

use std::collections::{BTreeMap, VecDeque};

use raft_core::{Role, Storage, Tick};

use crate::multi::{MultiRaft, Slot};

/// Each advance of the clock may start at least this fraction of `elections_max`, of each kind.
const ELECTIONS_SHARE: u64 = 32;

/// A group's part in the count of elections in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Election {
    None,
    InFlight,
    /// The election has timed out, and its retry is deferred. Late votes can still complete it.
    TimedOut,
}

impl Election {
    /// Changes the state, and updates the shard's count of elections in flight.
    pub(crate) fn set(&mut self, state: Self, in_flight: &mut u64) {
        *in_flight -= u64::from(*self == Self::InFlight);
        *in_flight += u64::from(state == Self::InFlight);
        *self = state;
    }

    #[inline(always)]
    pub(crate) fn is_some(self) -> bool {
        self != Self::None
    }
}

/// Each kind of election has its own queue and a guaranteed share of the budget. Groups that
/// cannot elect a leader would otherwise hold up the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    lacks_quorum: bool,
    is_retry: bool,
}

impl Kind {
    /// In the order in which they are served.
    const ALL: [Self; 4] = [
        Self { lacks_quorum: false, is_retry: false },
        Self { lacks_quorum: false, is_retry: true },
        Self { lacks_quorum: true, is_retry: false },
        Self { lacks_quorum: true, is_retry: true },
    ];

    fn index(self) -> usize {
        2 * usize::from(self.lacks_quorum) + usize::from(self.is_retry)
    }
}

/// The elections that one advance of the clock may start.
pub(crate) struct ElectionBudget {
    /// What the elections in flight leave of the limit.
    free: u64,
    /// How many more of each kind may start regardless.
    guaranteed: [u64; Kind::ALL.len()],
}

impl ElectionBudget {
    fn allows(&self, kind: Kind) -> bool {
        self.free > 0 || self.guaranteed[kind.index()] > 0
    }

    fn spend(&mut self, kind: Kind) {
        self.free = self.free.saturating_sub(1);
        self.guaranteed[kind.index()] = self.guaranteed[kind.index()].saturating_sub(1);
    }
}

/// The state of a replica when its election was deferred.
#[derive(Clone, Copy, Debug)]
struct Deferral {
    kind: Kind,
    role: Role,
    /// The tick to which the election timer was moved.
    timer: Tick,
}

/// The slots whose elections wait for the budget.
#[derive(Debug, Default)]
pub(crate) struct DeferredElections {
    slots: BTreeMap<u32, Deferral>,
    /// A slot whose kind has changed also remains in its former queue, where it is skipped.
    queues: [VecDeque<u32>; Kind::ALL.len()],
}

impl DeferredElections {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// A slot that already waits as this kind keeps its place.
    fn push(&mut self, slot: u32, deferral: Deferral) {
        if self.slots.insert(slot, deferral).is_none_or(|former| former.kind != deferral.kind) {
            self.queues[deferral.kind.index()].push_back(slot);
        }
    }

    fn pop(&mut self, kind: Kind) -> Option<(u32, Deferral)> {
        loop {
            let slot = self.queues[kind.index()].pop_front()?;
            if self.slots.get(&slot).is_some_and(|deferral| deferral.kind == kind) {
                return self.slots.remove_entry(&slot);
            }
        }
    }
}

impl<S: Storage> MultiRaft<S> {
    pub(crate) fn election_budget(&self) -> ElectionBudget {
        let max = self.coalescer.as_ref().map_or(u64::MAX, |c| c.elections_max());
        ElectionBudget {
            free: max.saturating_sub(self.electing),
            guaranteed: [(max / ELECTIONS_SHARE).max(1); Kind::ALL.len()],
        }
    }

    /// Starts the deferred elections that the budget allows.
    #[cold]
    pub(crate) fn resume_elections(&mut self, budget: &mut ElectionBudget) {
        for kind in Kind::ALL {
            while budget.allows(kind) {
                let Some((slot, deferral)) = self.deferred_elections.pop(kind) else { break };
                let Some(core) = &mut self.slots[slot as usize].core else { continue };
                // A replica that has restarted its timer since, as for a vote, waits for that.
                // One that has won its pre-vote may have drawn the same tick again.
                if core.next_deadline() == Some(deferral.timer) && core.role() == deferral.role {
                    core.defer_election(self.now);
                    self.fire_timers(slot, budget);
                }
            }
        }
        if self.deferred_elections.is_empty() {
            self.deferred_elections = DeferredElections::default();
        }
    }

    /// Returns whether the due election of a slot may start, and otherwise defers it.
    pub(crate) fn admit_election(&mut self, slot: u32, budget: &mut ElectionBudget) -> bool {
        let Slot { group, core: Some(core), election, .. } = &mut self.slots[slot as usize] else {
            return false;
        };
        let coalescer = self.coalescer.as_ref();
        let lacks_quorum =
            coalescer.is_some_and(|c| !c.is_quorum_up(self.node, *group, core.conf()));
        let kind = Kind { lacks_quorum, is_retry: election.is_some() };
        let is_admitted = budget.allows(kind);
        if kind.is_retry {
            let state = if is_admitted { Election::InFlight } else { Election::TimedOut };
            election.set(state, &mut self.electing);
        }
        if is_admitted {
            budget.spend(kind);
        } else {
            // If the slot still waits then, its kind is determined again.
            let timer = Tick(self.now.0.saturating_add(core.config().election_timeout_ticks));
            core.defer_election(timer);
            self.timers.schedule(slot, Some(timer));
            self.deferred_elections.push(slot, Deferral { kind, role: core.role(), timer });
        }
        is_admitted
    }
}
