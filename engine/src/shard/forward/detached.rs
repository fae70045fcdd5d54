//! The forwarded requests that have left their round because their reply is deferred.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, NodeId, Tick};

/// Requests of type `T` by ID, each with the time at which its receiver counts as silent.
#[derive(Debug)]
pub(super) struct Detached<T> {
    requests: BTreeMap<u64, (Tick, NodeId, GroupId, T)>,
    deadlines: BTreeSet<(Tick, u64)>,
}

impl<T> Default for Detached<T> {
    fn default() -> Self {
        Self { requests: BTreeMap::new(), deadlines: BTreeSet::new() }
    }
}

impl<T> Detached<T> {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn insert(&mut self, id: u64, at: Tick, node: NodeId, group: GroupId, request: T) {
        self.requests.insert(id, (at, node, group, request));
        self.deadlines.insert((at, id));
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<T> {
        let (at, .., request) = self.requests.remove(&id)?;
        self.deadlines.remove(&(at, id));
        Some(request)
    }

    /// Moves the deadline of a request. Returns whether it is here.
    pub(super) fn renew(&mut self, id: u64, deadline: Tick) -> bool {
        let Some((at, ..)) = self.requests.get_mut(&id) else { return false };
        self.deadlines.remove(&(std::mem::replace(at, deadline), id));
        self.deadlines.insert((deadline, id));
        true
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// The ID, receiver and group of each request whose deadline is not after `now`.
    pub(super) fn due(&self, now: Tick) -> impl Iterator<Item = (u64, NodeId, GroupId)> {
        self.deadlines.range(..=(now, u64::MAX)).map(|(_, id)| {
            let (_, node, group, _) = self.requests[id];
            (*id, node, group)
        })
    }
}
