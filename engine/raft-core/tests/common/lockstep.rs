//! A network without delays or reordering, for replicas that finish each output before their next
//! input. The node with ID `n` is at position `n - 1`.

use std::collections::VecDeque;

use raft_core::{NodeId, Role};

/// A replica with its host.
pub(crate) trait Member {
    type Message;
    type Ready;

    fn tick(&mut self) -> Self::Ready;

    fn step(&mut self, from: NodeId, message: Self::Message) -> Self::Ready;

    /// Persists, applies and advances. Returns the messages to send.
    fn handle(&mut self, ready: Self::Ready) -> Vec<(NodeId, Self::Message)>;

    fn role(&self) -> Role;

    /// Whether the network drops the messages from and to this node.
    fn is_isolated(&self) -> bool {
        false
    }
}

/// Handles the output of node `at`, and all messages that follow from it.
pub(crate) fn deliver<M: Member>(nodes: &mut [M], at: usize, ready: M::Ready) {
    let mut network = VecDeque::from([(at, nodes[at].handle(ready))]);
    while let Some((from, messages)) = network.pop_front() {
        for (to, message) in messages {
            let to = to.0 as usize - 1;
            if !nodes[from].is_isolated() && !nodes[to].is_isolated() {
                let ready = nodes[to].step(NodeId(from as u64 + 1), message);
                network.push_back((to, nodes[to].handle(ready)));
            }
        }
    }
}

/// Ticks for several election timeouts, and returns the position of the only leader.
#[track_caller]
pub(crate) fn run<M: Member>(nodes: &mut [M]) -> usize {
    for at in (0..nodes.len()).cycle().take(500 * nodes.len()) {
        let ready = nodes[at].tick();
        deliver(nodes, at, ready);
    }
    let leaders = Vec::from_iter((0..nodes.len()).filter(|at| nodes[*at].role() == Role::Leader));
    assert_eq!(leaders.len(), 1, "the leaders are at {leaders:?}");
    leaders[0]
}
