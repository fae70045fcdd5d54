//! Surveys: requests to all peers whose replies are added up, for counts that cover the cluster.

use std::collections::{BTreeMap, BTreeSet};

use engine::{ConnectionWaker, Messenger, NodeId};

use super::wire::{Kind, Message, Operation};

/// The sum of the replies to a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) counts: Vec<u64>,
    pub(crate) names: BTreeSet<Vec<u8>>,
}

impl Tally {
    pub(super) fn encode(&self, survey: u64) -> Vec<u8> {
        let counts = Vec::from_iter(self.counts.iter().map(|count| count.to_le_bytes()));
        let reply = if counts.is_empty() {
            Message::new(Operation::Names, Kind::Channel, self.names.iter().map(Vec::as_slice))
        } else {
            Message::new(Operation::Counts, Kind::Channel, counts.iter().map(|count| &count[..]))
        };
        Message { survey, ..reply }.encode()
    }

    fn add(&mut self, reply: &Message<'_>) {
        if reply.operation == Operation::Names {
            return self.names.extend(reply.items.iter().map(|name| name.to_vec()));
        }
        for (sum, item) in self.counts.iter_mut().zip(&reply.items) {
            *sum = sum.saturating_add(item.first_chunk().map_or(0, |n| u64::from_le_bytes(*n)));
        }
    }
}

#[derive(Debug)]
struct Survey {
    awaited: Vec<NodeId>,
    /// The messenger's generation when the request was sent.
    generation: u64,
    tally: Tally,
    waker: ConnectionWaker,
}

/// The open surveys of a node.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    last_id: u64,
    open: BTreeMap<u64, Survey>,
    /// Peers that let a survey time out. No survey waits for them until they reply again, or
    /// until a peer connects: the reply may have been lost with a connection.
    silent: BTreeSet<NodeId>,
    /// The messenger's generation at the last survey.
    generation: u64,
}

impl Surveys {
    /// Opens a survey that starts with the local `tally`, and returns its ID, which is not 0.
    pub(super) fn open(
        &mut self,
        messenger: &Messenger,
        tally: Tally,
        waker: ConnectionWaker,
    ) -> u64 {
        let (generation, mut peers) = (messenger.generation(), messenger.peers());
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.silent.clear();
        }
        peers.retain(|peer| !self.silent.contains(peer));
        self.last_id += 1;
        self.open.insert(self.last_id, Survey { awaited: peers, generation, tally, waker });
        self.last_id
    }

    /// Makes an open survey wait for no other peer than `node`.
    pub(super) fn narrow(&mut self, id: u64, node: NodeId) {
        if let Some(survey) = self.open.get_mut(&id) {
            survey.awaited.retain(|peer| *peer == node);
        }
    }

    pub(super) fn receive(&mut self, from: NodeId, reply: &Message<'_>) {
        self.silent.remove(&from);
        let Some(survey) = self.open.get_mut(&reply.survey) else { return };
        let Some(place) = survey.awaited.iter().position(|node| *node == from) else { return };
        survey.awaited.swap_remove(place);
        survey.tally.add(reply);
        if survey.awaited.is_empty() {
            survey.waker.wake();
        }
    }

    /// Closes a survey and returns its result, unless one of the connected `peers` may still reply.
    pub(super) fn poll(&mut self, id: u64, peers: &[NodeId], is_overdue: bool) -> Option<Tally> {
        let survey = self.open.get_mut(&id)?;
        survey.awaited.retain(|node| peers.contains(node) && !self.silent.contains(node));
        if is_overdue && survey.generation == self.generation {
            self.silent.extend(&survey.awaited);
        }
        if is_overdue || survey.awaited.is_empty() { self.close(id) } else { None }
    }

    pub(super) fn close(&mut self, id: u64) -> Option<Tally> {
        self.open.remove(&id).map(|survey| survey.tally)
    }
}
