//! Reorders, duplicates and drops Raft messages. A peer connection does not do this, but Raft must
//! tolerate it on any transport.

use raft_core::{GroupId, Message, NodeId};

use crate::Nanos;
use crate::rng::Rng;

/// A message and who sent it.
pub(crate) type Letter = (NodeId, GroupId, Message);

/// What a node has taken from its lanes and keeps from its replicas for a while.
#[derive(Debug, Default)]
pub(crate) struct Shuffle {
    /// Until when messages are mixed up.
    pub(crate) until: Nanos,
    late: Vec<Letter>,
}

impl Shuffle {
    /// What the replicas get, now that this has come.
    pub(crate) fn pass(&mut self, now: Nanos, letter: Letter, rng: &mut Rng) -> Vec<Letter> {
        if now >= self.until {
            let mut all = vec![letter];
            all.append(&mut self.late);
            return all;
        }
        let mut passed = Vec::new();
        match rng.below(8) {
            0 => {}
            1 => {
                self.late.push(letter.clone());
                passed.push(letter);
            }
            2..=4 => self.late.push(letter),
            _ => passed.push(letter),
        }
        if !self.late.is_empty() && rng.one_in(2) {
            passed.push(self.late.swap_remove(rng.place(self.late.len())));
        }
        passed
    }
}
