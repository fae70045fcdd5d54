//! Limits the blocking commands of a node that queue for the same locks.
//!
//! Pops across groups that share a key run one at a time. A client that waits for its turn here
//! costs the groups nothing, can still time out, and has no write whose outcome could be lost.

use std::collections::{BTreeMap, VecDeque};

/// The attempts in flight for one slot.
const ATTEMPTS_MAX: usize = 16;

/// The IDs of the clients that want to attempt, by the slot of their first key, in arrival order.
#[derive(Debug, Default)]
pub(super) struct Turns(BTreeMap<u16, VecDeque<u64>>);

impl Turns {
    pub(super) fn join(&mut self, slot: u16, client: u64) {
        self.0.entry(slot).or_default().push_back(client);
    }

    pub(super) fn has_turn(&self, slot: u16, client: u64) -> bool {
        self.0.get(&slot).is_some_and(|queue| queue.iter().take(ATTEMPTS_MAX).any(|c| *c == client))
    }

    /// Returns the client that gets the turn, if this one had one.
    pub(super) fn leave(&mut self, slot: u16, client: u64) -> Option<u64> {
        let queue = self.0.get_mut(&slot)?;
        let position = queue.iter().position(|other| *other == client)?;
        queue.remove(position);
        let next = queue.get(ATTEMPTS_MAX - 1).copied().filter(|_| position < ATTEMPTS_MAX);
        if queue.is_empty() {
            self.0.remove(&slot);
        }
        next
    }
}
