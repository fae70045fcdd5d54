//! Wraps the real key-value state machine and reports each applied entry to the invariant checker.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use engine::{ApplyBatch, Entry, GroupId, LogId, Mailbox, Replies, RestoreError, StateMachine};
use flaredb::kv::{Kv, Write, entry};
use flaredb::slots::SlotRange;

use crate::faults::Plan;
use crate::machine::{AppliedEntry, AppliedList, MachineFactory};
use crate::messaging::machine::MessagingState;
use crate::node::Node;
use crate::plant::Plant;

/// How often the digest of a state is taken, in entries.
const DIGEST_EVERY: u64 = 8;

impl Node {
    /// Returns a factory of empty state machines that report their entries to `applied`.
    pub(crate) fn key_value_machines(
        &self,
        applied: &AppliedList,
        clock_ms: &Rc<Cell<u64>>,
        plan: &Plan,
        plant: Option<Plant>,
    ) -> MachineFactory {
        let (node, applied, clock_ms) = (self.node, Rc::clone(applied), Rc::clone(clock_ms));
        let messaging = plan.messaging;
        Rc::new(move |group: GroupId| {
            let messaging = messaging.map(|plan| MessagingState::new(group, plan.plant));
            let kv = Kv::new(SlotRange::ALL, group.0, Arc::default());
            let (applied, clock_ms) = (Rc::clone(&applied), Rc::clone(&clock_ms));
            Box::new(Machine {
                kv,
                messaging,
                group,
                node,
                applied,
                clock_ms,
                plant,
                cached_replies: BTreeMap::new(),
            })
        })
    }
}

/// A replica's state machine.
struct Machine {
    kv: Kv,
    messaging: Option<MessagingState>,
    group: GroupId,
    node: usize,
    applied: AppliedList,
    clock_ms: Rc<Cell<u64>>,
    plant: Option<Plant>,
    /// For a planted bug: cached replies by session and sequence number, which snapshots omit.
    cached_replies: BTreeMap<(u64, u64), Vec<u8>>,
}

impl Machine {
    fn apply_one(&mut self, id: LogId, data: &Bytes, reply: &mut Vec<u8>) {
        let due = self.node == 0 && id.index.0 % 16 == 9;
        let (mut times, mut kept) = (1, None);
        let mut data = data.clone();
        match self.plant {
            Some(Plant::ApplyTwice) if due => times = 2,
            Some(Plant::SkipApply) if due => times = 0,
            Some(Plant::LocalClock) => {
                if let Some((_, write)) = Write::decode(&data.clone()) {
                    data = write.encode(self.clock_ms.get());
                }
            }
            Some(Plant::OnceMeansAgain) => {
                data = split_once(&data).map_or(data, |(_, inner)| inner)
            }
            Some(Plant::AnswersNotKept) => {
                if let Some((place, inner)) = split_once(&data) {
                    if let Some(answer) = self.cached_replies.get(&place) {
                        return reply.extend_from_slice(answer);
                    }
                    (kept, data) = (Some(place), inner);
                }
            }
            Some(Plant::WatchedNotCompared) => data = without_watches(&data),
            Some(Plant::HalfCommand) if id.index.0 % 16 == 9 => data = first_half(&data),
            _ => {}
        }
        let mut replies = Replies::default();
        for _ in 0..times {
            let entries = [Entry::command(id, data.clone())];
            self.kv.apply(&mut ApplyBatch::new(&entries, &mut replies));
        }
        reply.extend_from_slice(replies.reply(0));
        self.cached_replies.extend(kept.map(|place| (place, replies.reply(0).to_vec())));
    }
}

/// Splits a [`Write::Once`] into its session and sequence number, and the inner write.
fn split_once(data: &Bytes) -> Option<((u64, u64), Bytes)> {
    match Write::decode(data)? {
        (_, Write::Once { session, write, entry, .. }) => {
            Some(((session, write), data.slice_ref(entry)))
        }
        _ => None,
    }
}

/// Removes the watched keys from a transaction. Other commands are unchanged.
fn without_watches(data: &Bytes) -> Bytes {
    match Write::decode(data) {
        Some((stamp, Write::Transaction { steps, .. })) => {
            entry::transaction(stamp, std::iter::empty(), steps.iter())
        }
        _ => data.clone(),
    }
}

/// Removes the second half of the keys from an MSET. Other commands are unchanged.
fn first_half(data: &Bytes) -> Bytes {
    match Write::decode(data) {
        Some((stamp, Write::SetMany { pairs, only_if_none })) => {
            let pairs: Vec<&[u8]> = pairs.iter().collect();
            let kept = pairs.len() / 4 * 2;
            entry::set_many(stamp, pairs[..kept].iter().copied(), only_if_none)
        }
        _ => data.clone(),
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, data, reply)) = batch.next_entry() {
            let changes = self.messaging.as_mut().and_then(|state| state.apply(data, reply));
            if changes.is_none() {
                self.apply_one(id, data, reply);
            }
            let changes = changes.unwrap_or_default();
            let is_due = id.index.0 % DIGEST_EVERY == 0;
            let digest = is_due.then(|| self.digest());
            let (group, data) = (self.group, crate::hash(data));
            self.applied.borrow_mut().push(AppliedEntry { group, id, data, digest, changes });
        }
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        if !self.messaging.as_ref().is_some_and(|state| state.read(query, reply)) {
            self.kv.read(query, reply);
        }
    }

    fn command_footprint(&self, command: &[u8], footprint: &mut engine::Footprint) {
        match self.messaging {
            Some(_) => footprint.add_everything(),
            None => self.kv.command_footprint(command, footprint),
        }
    }

    fn query_footprint(&self, query: &[u8], footprint: &mut engine::Footprint) {
        match self.messaging {
            Some(_) => footprint.add_everything(),
            None => self.kv.query_footprint(query, footprint),
        }
    }

    fn is_final(&self, answer: &[u8]) -> bool {
        self.kv.is_final(answer)
    }

    fn digest(&self) -> u64 {
        self.kv.digest() ^ self.messaging.as_ref().map_or(0, MessagingState::digest)
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.messaging.as_ref().map(|state| &state.mailbox)
    }

    fn begin_snapshot(&mut self) -> bool {
        if let Some(state) = &mut self.messaging {
            state.begin_snapshot();
        }
        self.kv.begin_snapshot()
    }

    fn snapshot_chunk(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        if let Some(chunk) = self.messaging.as_mut().and_then(|state| state.chunk.take()) {
            piece.extend(chunk);
            return true;
        }
        self.kv.snapshot_chunk(bytes, piece)
    }

    fn restore_chunk(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let restored = self.messaging.as_mut().and_then(|state| state.restore(piece));
        restored.unwrap_or_else(|| self.kv.restore_chunk(piece))
    }
}
