//! Batching of outgoing messages: one batch per node and poll.

use raft_core::{GroupId, Message, NodeId};

use crate::ready::PeerBatch;

/// The maximum number of empty message lists kept for reuse: a plausible cluster size.
const SPARE_MAX: usize = 64;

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
    for mut batch in batches.drain(..) {
        batch.messages.clear();
        if spare.len() < SPARE_MAX {
            spare.push(batch.messages);
        }
    }
}
