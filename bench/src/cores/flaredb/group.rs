//! One group of three replicas.

use raft_core::{Config, EntryKind, Message, NodeId, RaftCore, Ready, Tick};

use super::{Arena, NODES};
use crate::cores::{Corpus, Ledger, Pass, ReplicaGroup, STEPS_MAX, Timed, part, unexpected};
use crate::error::BenchError;
use crate::heap::Part;

/// The messages in flight to each replica, with their sender.
type Inboxes = [Vec<(NodeId, Message)>; 3];

/// A replica and its host's state.
#[derive(Debug)]
struct Replica {
    core: RaftCore<Arena>,
    ready: Ready,
    ledger: Ledger,
}

/// See [`ReplicaGroup`].
#[derive(Debug)]
pub(crate) struct Group {
    replicas: Vec<Replica>,
    inboxes: Inboxes,
}

impl Replica {
    fn new(node: NodeId, entries_max: usize) -> Result<Self, BenchError> {
        // The leader also appends a no-op entry for its term.
        let arena = Arena::new(entries_max + 1);
        let core = RaftCore::new(Config::new(node), arena).map_err(unexpected)?;
        Ok(Self { core, ready: Ready::default(), ledger: Ledger::default() })
    }

    /// Handles the inbox, and then all resulting output.
    #[inline]
    fn step<P: Pass>(&mut self, at: usize, inboxes: &mut Inboxes) -> Result<(), BenchError> {
        P::enter(part(at));
        for (from, message) in inboxes[at].drain(..) {
            self.core.handle_message(from, message).map_err(unexpected)?;
        }
        while self.core.handle_done(&mut self.ready) {
            P::enter(Part::Harness);
            for part in self.ready.entries_to_persist.parts() {
                self.core.storage().append(part);
            }
            for addressed in self.ready.messages.drain(..) {
                let inbox = &mut inboxes[addressed.0.0 as usize - 1];
                inbox.push(addressed);
                // Replace the recipient with the sender.
                if let Some((node, _)) = inbox.last_mut() {
                    *node = NODES[at];
                }
            }
            P::enter(part(at));
            for part in self.ready.committed_entries.parts() {
                for entry in part.iter().filter(|entry| entry.kind == EntryKind::Normal) {
                    self.ledger.record::<P>(&entry.data);
                }
            }
        }
        Ok(())
    }
}

impl ReplicaGroup for Group {
    fn new(_batch: usize, entries_max: usize) -> Result<Self, BenchError> {
        let replicas = NODES.into_iter().map(|node| Replica::new(node, entries_max));
        let mut group =
            Self { replicas: replicas.collect::<Result<_, _>>()?, inboxes: Inboxes::default() };
        group.replicas[0].core.handle_campaign();
        for _ in 0..STEPS_MAX {
            group.step::<Timed>(&Corpus::new(), 0, 0)?;
            if group.replicas[0].core.status().established {
                return Ok(group);
            }
        }
        Err(unexpected("no leader was elected"))
    }

    #[inline]
    fn step<P: Pass>(
        &mut self,
        corpus: &Corpus,
        from: u64,
        count: usize,
    ) -> Result<(), BenchError> {
        let commands = (from..from + count as u64).map(|number| {
            P::enter(Part::Payload);
            let payload = corpus.payload(number);
            P::enter(Part::Leader);
            payload
        });
        if let Some((_, error)) = self.replicas[0].core.handle_proposals(commands).refused {
            return Err(unexpected(error));
        }
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            replica.step::<P>(at, &mut self.inboxes)?;
        }
        Ok(())
    }

    fn broadcast_commit(&mut self) -> Result<(), BenchError> {
        let leader = &mut self.replicas[0].core;
        leader.handle_time(Tick(leader.now().0 + 1));
        Ok(())
    }

    fn ledgers(&self) -> [Ledger; 3] {
        [0, 1, 2].map(|at: usize| self.replicas[at].ledger)
    }
}
