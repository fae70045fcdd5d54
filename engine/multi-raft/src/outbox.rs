//! Batching of outgoing messages: one batch per node and poll.

use raft_core::{GroupId, Message, NodeId};

use crate::ready::{MultiReady, PeerBatch};

/// The maximum number of empty message lists kept for reuse: a plausible cluster size.
const SPARE_MAX: usize = 64;

/// The acknowledgements that wait for the next poll.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Sorted by node.
    batches: Vec<PeerBatch>,
    /// Emptied message lists, for the next batches.
    spare: Vec<Vec<(GroupId, Message)>>,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the batch of a node. Adds it if there is none.
    #[inline(always)]
    pub(crate) fn batch_of(&mut self, to: NodeId) -> &mut Vec<(GroupId, Message)> {
        batch_of(&mut self.batches, &mut self.spare, to)
    }

    /// Drops the messages of a group.
    pub(crate) fn discard(&mut self, group: GroupId) {
        self.batches.iter_mut().for_each(|batch| batch.messages.retain(|(of, _)| *of != group));
        self.batches.retain(|batch| !batch.messages.is_empty());
    }

    /// Moves the messages to `out`, which has none, in exchange for as many empty lists.
    pub(crate) fn move_to(&mut self, out: &mut MultiReady) {
        std::mem::swap(&mut self.batches, &mut out.messages);
        self.spare.extend(out.messages.iter().map_while(|_| out.spare.pop()));
    }
}

/// Returns the batch of a node. Adds it if there is none.
#[inline(always)]
pub(crate) fn batch_of<'a>(
    batches: &'a mut Vec<PeerBatch>,
    spare: &mut Vec<Vec<(GroupId, Message)>>,
    to: NodeId,
) -> &'a mut Vec<(GroupId, Message)> {
    let known = batches.iter().position(|batch| batch.to == to);
    let at = known.unwrap_or_else(|| add_batch(batches, spare, to));
    &mut batches[at].messages
}

#[cold]
fn add_batch(
    batches: &mut Vec<PeerBatch>,
    spare: &mut Vec<Vec<(GroupId, Message)>>,
    to: NodeId,
) -> usize {
    let at = batches.partition_point(|batch| batch.to < to);
    batches.insert(at, PeerBatch { to, messages: spare.pop().unwrap_or_default() });
    at
}

/// Empties the batches and keeps the memory of their lists.
pub(crate) fn recycle(batches: &mut Vec<PeerBatch>, spare: &mut Vec<Vec<(GroupId, Message)>>) {
    while let Some(mut batch) = batches.pop() {
        batch.messages.clear();
        if spare.len() < SPARE_MAX {
            spare.push(batch.messages);
        }
    }
}
