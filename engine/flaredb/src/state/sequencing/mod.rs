//! The inboxes of the cores' [sequencers](crate::Sequencer), and the hints that direct work.

mod hints;
mod wire;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use engine::{ConnectionWaker, GroupId, NodeId, Op, Outcome};

pub(crate) use self::hints::{Anchor, Hint, Hints, Subject};
pub(super) use self::wire::TAG;
pub(crate) use self::wire::{Header, Status};
use super::Server;
use crate::kv::batch::Shape;
use crate::slots::SlotList;
use crate::sync::lock;

/// One request, or a batch of requests that take effect in order.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) op: Op,
    /// The slots of its declared keys, in ascending order.
    pub(crate) slots: SlotList,
    pub(crate) shape: Shape,
}

/// Identifies a queue of a sequencer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueId {
    /// For the core's own clients. They need the same nodes, so a lost quorum stops all or none.
    Local {
        /// A hash of the replica sets of their groups.
        replica_sets: u64,
        has_scripts: bool,
        /// Set for scripts whose declared keys are in one group. If they turn out to need no other,
        /// its leader runs their batch.
        declared_slot: Option<u16>,
        /// Set for a client with slow scripts, which gets a queue of its own.
        client: Option<u64>,
    },
    /// For the clients of all cores and nodes that contend for some keys. It has their replica sets
    /// while the loss of one more node could stop only some of them.
    Contended(Anchor, Option<u64>),
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Settled {
    /// `None` if it had no effect, and may succeed without the other connections.
    pub(crate) outcome: Option<Outcome>,
    pub(crate) scripts: ScriptUsage,
}

/// What the scripts of a job have needed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptUsage {
    /// The slots that they have used, if they ran on this node.
    pub(crate) slots: Option<Arc<BTreeSet<u16>>>,
    pub(crate) cost: ScriptCost,
}

/// Decides which batches the next call of the same scripts may share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ScriptCost {
    #[default]
    Normal,
    /// They have needed many runs, or were in a slow batch. They share only on contended keys.
    High,
    /// They would fail any shared batch, and hold up their core.
    Excessive,
}

/// Where a connection receives the result of its run.
#[derive(Debug)]
pub(crate) struct Waiter {
    waker: ConnectionWaker,
    settled: Mutex<Option<Settled>>,
    is_withdrawn: AtomicBool,
}

impl Waiter {
    pub(crate) fn new(waker: ConnectionWaker) -> Self {
        Self { waker, settled: Mutex::default(), is_withdrawn: AtomicBool::new(false) }
    }

    /// Asks that the run be dropped unless its batch has started. It is settled in either case.
    pub(crate) fn withdraw(&self) {
        self.is_withdrawn.store(true, Relaxed);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Relaxed)
    }

    /// Whether the connection has withdrawn its run, or no longer exists.
    pub(crate) fn has_left(waiter: &Weak<Self>) -> bool {
        waiter.upgrade().is_none_or(|waiter| waiter.is_withdrawn())
    }

    pub(crate) fn settle(&self, settled: Settled) {
        *lock(&self.settled) = Some(settled);
        self.waker.wake();
    }

    pub(crate) fn take(&self) -> Option<Settled> {
        lock(&self.settled).take()
    }
}

/// An input of a sequencer.
#[derive(Debug)]
pub(crate) enum Input {
    /// From a connection of this node, which may close meanwhile.
    Run(QueueId, Run, Weak<Waiter>),
    /// From a sequencer of another node, with the payload.
    Message(NodeId, Header, Bytes),
    /// A request to forward for a connection that has closed. Nobody needs its outcome.
    Forward(GroupId, Op),
}

/// Each connection of the cluster has at most one run in any inbox or queue.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// Set once the sequencer has started.
    waker: OnceLock<ConnectionWaker>,
    inputs: Mutex<Vec<Input>>,
}

impl Server {
    pub(crate) fn hints(&self) -> &Hints {
        &self.hints
    }

    pub(crate) fn has_sequencer(&self, shard: usize) -> bool {
        self.core(shard).inbox.waker.get().is_some()
    }

    /// `core` is taken modulo the number of cores. Its sequencer must have started.
    pub(crate) fn send_to_sequencer(&self, core: usize, input: Input) {
        let Inbox { waker, inputs } = &self.core(core).inbox;
        lock(inputs).push(input);
        waker.get().inspect(|waker| waker.wake());
    }

    /// Takes the inputs of a sequencer. The first call opens its inbox.
    pub(crate) fn take_sequencer_inputs(
        &self,
        shard: usize,
        waker: impl FnOnce() -> ConnectionWaker,
    ) -> Vec<Input> {
        let inbox = &self.core(shard).inbox;
        inbox.waker.get_or_init(waker);
        std::mem::take(&mut lock(&inbox.inputs))
    }

    pub(super) fn receive_sequencing(&self, from: NodeId, message: &[u8]) -> Option<()> {
        let (header, payload) = Header::decode(message)?;
        let core = match header {
            Header::Run { anchor, .. } | Header::Withdraw { anchor, .. } => anchor.core(),
            Header::Result { core, .. } => core,
            Header::Hint(_) => 0,
        };
        if self.has_sequencer(core) {
            self.send_to_sequencer(
                core,
                Input::Message(from, header, Bytes::copy_from_slice(payload)),
            );
        } else if let Header::Run { core, sequence, .. } = header {
            self.send_to_node(
                from,
                Header::Result { core, sequence, status: Status::Excluded }.encode(&[]),
            );
        }
        Some(())
    }
}
