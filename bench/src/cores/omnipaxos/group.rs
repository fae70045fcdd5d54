//! One group of three replicas.

use omnipaxos::messages::Message;
use omnipaxos::util::LogEntry;

use super::{Command, NODES, Replica, replica};
use crate::cores::{Corpus, Ledger, Pass, ReplicaGroup, STEPS_MAX, Timed, part, unexpected};
use crate::error::BenchError;
use crate::heap::Part;

/// See [`ReplicaGroup`]. With `FULL`, the crate holds commands back until a batch is full.
/// Otherwise each step sends its proposals, as in the other cores.
pub(crate) struct Group<const FULL: bool> {
    nodes: Vec<Replica>,
    /// The applied index of each replica.
    applied: [usize; 3],
    ledgers: [Ledger; 3],
    inboxes: [Vec<Message<Command>>; 3],
    outgoing: Vec<Message<Command>>,
}

impl<const FULL: bool> Group<FULL> {
    fn step_replica<P: Pass>(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        P::enter(part(at));
        for message in self.inboxes[at].drain(..) {
            node.handle_incoming(message);
        }
        // This swaps the empty list with the replica's, which reuses both allocations.
        node.take_outgoing_messages(&mut self.outgoing);
        P::enter(Part::Harness);
        for message in self.outgoing.drain(..) {
            self.inboxes[message.get_receiver() as usize - 1].push(message);
        }
        P::enter(part(at));
        if node.get_decided_idx() > self.applied[at] {
            let decided = node.read_decided_suffix(self.applied[at]).unwrap_or_default();
            self.applied[at] += decided.len();
            for entry in decided {
                if let LogEntry::Decided(Command(payload)) = entry {
                    self.ledgers[at].record::<P>(&payload);
                }
            }
        }
    }
}

impl<const FULL: bool> ReplicaGroup for Group<FULL> {
    fn new(batch: usize, entries_max: usize) -> Result<Self, BenchError> {
        let batch = if FULL { batch } else { 1 };
        let nodes = NODES.into_iter().map(|pid| replica(pid, NODES[0], batch, 1, entries_max));
        let mut group = Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            applied: [0; 3],
            ledgers: Default::default(),
            inboxes: Default::default(),
            outgoing: Vec::new(),
        };
        for _ in 0..STEPS_MAX {
            // Each heartbeat round completes before the next tick.
            group.nodes.iter_mut().for_each(Replica::tick);
            group.step::<Timed>(&Corpus::new(), 0, 0)?;
            while group.inboxes.iter().any(|inbox| !inbox.is_empty()) {
                group.step::<Timed>(&Corpus::new(), 0, 0)?;
            }
            let led = |node: &Replica| node.get_current_leader() == Some((NODES[0], true));
            if group.nodes.iter().all(led) {
                return Ok(group);
            }
        }
        Err(unexpected("no leader was elected"))
    }

    fn step<P: Pass>(
        &mut self,
        corpus: &Corpus,
        from: u64,
        count: usize,
    ) -> Result<(), BenchError> {
        for number in from..from + count as u64 {
            P::enter(Part::Payload);
            let command = Command(corpus.payload(number));
            P::enter(Part::Leader);
            if self.nodes[0].append(command).is_err() {
                return Err(unexpected("a proposal was rejected"));
            }
        }
        for at in 0..NODES.len() {
            self.step_replica::<P>(at);
        }
        Ok(())
    }

    /// An idle omnipaxos leader sends the decided index by itself.
    fn broadcast_commit(&mut self) -> Result<(), BenchError> {
        Ok(())
    }

    fn ledgers(&self) -> [Ledger; 3] {
        self.ledgers
    }
}
