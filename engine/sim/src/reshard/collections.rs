//! The `--collections` workload: queues with moves and blocked consumers, during resharding.
//!
//! It replaces the clients of `--reshard`. An *object* is two keys of one type, usually in
//! different slots. Every element is unique, and can only move from the first key to the second.
//! `requests` generates the commands, `clients` sends them, and `checks` verifies each object's
//! history at the end. `node_messages` carries the wake-ups between the nodes.

mod checks;
mod clients;
mod requests;

use flaredb::slots::slot_of;

pub(super) use self::clients::is_standalone;
use self::clients::{CLIENTS, Client};
use self::requests::{Kind, Object};
use super::STARTUP;
use crate::Nanos;
use crate::cluster::Cluster;
use crate::counts::counts;
use crate::faults::Plan;
use crate::oracle::CheckResult;
use crate::rng::Rng;

/// The invariants that `checks` adds.
pub(crate) const INVARIANTS: &[&str] = &[
    "No Loss: An added element is missing only if a pop had an unknown outcome.",
    "No Duplicates: An element is found only after it was added, and leaves each key once.",
    "Queue Order: Elements leave a key in the order in which they entered it, except in sets.",
    "Linearizability: A consumer overlooks no element that was present throughout its request.",
    "Prompt Wake-up: Without faults or a recent handoff, a blocked consumer does not keep waiting \
     while an element is available.",
];

/// The types of the objects in use at a time.
const ACTIVE: [Kind; 6] =
    [Kind::List, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream, Kind::Group];
/// An object is replaced after this many requests, so that few have an unknown outcome.
const REQUESTS_PER_OBJECT: usize = 24;

counts! {
    /// How often each path of the collection workload was taken. Displays as one line per area.
    CollectionCounts
    "collections" {
        Lists "list requests",
        Sets "set requests",
        SortedSets "sorted set requests",
        Streams "stream requests",
        Groups "consumer group requests",
        MovesAcrossSlots "moves across slots",
        PopsAcrossSlots "pops across slots",
    }
    "blocking" {
        Served "served",
        TimedOut "timed out",
        Messages "node messages",
    }
    "recovery" {
        Abandoned "abandoned waits",
        LostMessages "lost node messages",
        Uncertain "unknown outcomes",
        OnceResolved "resolved by FLARE.ONCE",
    }
}

impl Plan {
    /// Replaces the clients of the resharding workload.
    pub(crate) fn use_collections(&mut self, rng: &mut Rng) {
        let Some(reshard) = &mut self.reshard else { return };
        self.groups = rng.between(2, 3);
        self.faults_for = STARTUP + (self.faults_for - STARTUP) * 2 / 3;
        // Only a calm run can tell a lost wake-up from an outage.
        if rng.one_in(4) {
            self.faults.clear();
            (reshard.has_clock_leap, reshard.moves_replicas) = (false, false);
            reshard.operator_ms *= 10;
        }
        self.snapshot_log_bytes *= 4;
        (reshard.entry_bytes, reshard.has_collections) = (16 << 10, true);
    }
}

/// The clients and histories of the workload.
#[derive(Default)]
pub(super) struct Collections {
    pub(super) counts: CollectionCounts,
    clients: [Client; CLIENTS],
    objects: Vec<Object>,
    /// The objects in use, in the order of [`ACTIVE`].
    active: Vec<usize>,
    /// The objects that are yet to be read at the end.
    unread: Vec<usize>,
    /// When groups have applied steps of a handoff.
    handoff_steps: Vec<Nanos>,
}

impl Collections {
    pub(super) fn is_idle(&self) -> bool {
        self.unread.is_empty() && self.clients.iter().all(Client::is_idle)
    }

    /// The slots of the keys in use.
    pub(super) fn active_slots(&self) -> impl Iterator<Item = u16> {
        let keys = self.active.iter().flat_map(|object| &self.objects[*object].keys);
        keys.map(|key| slot_of(key.as_bytes()))
    }

    fn create(&mut self, kind: Kind, rng: &mut Rng) -> usize {
        self.objects.push(Object::new(self.objects.len(), kind, rng));
        self.objects.len() - 1
    }

    /// The object for a new request, from a place among the active ones.
    fn next_use(&mut self, place: usize, rng: &mut Rng) -> usize {
        if self.objects[self.active[place]].requests >= REQUESTS_PER_OBJECT {
            self.active[place] = self.create(ACTIVE[place], rng);
        }
        self.active[place]
    }
}

impl Cluster {
    pub(super) fn count_node_message(&mut self, is_lost: bool) {
        let count = if is_lost { Count::LostMessages } else { Count::Messages };
        let is_counted = self.has_collections();
        self.reshard.collections.counts.add_if(is_counted, count);
    }

    pub(super) fn count_abandoned_wait(&mut self) {
        self.reshard.collections.counts.add(Count::Abandoned);
    }

    pub(super) fn has_collections(&self) -> bool {
        self.reshard_plan().has_collections
    }

    pub(super) fn start_collections(&mut self) {
        self.reshard.ownership.borrow_mut().locks.enable();
        let state = &mut self.reshard.collections;
        state.active = ACTIVE.map(|kind| state.create(kind, &mut self.rng)).to_vec();
        (0..CLIENTS).for_each(|client| self.pause_collection_client(client, STARTUP, 0));
    }

    /// Ends the pauses of the clients, because a handoff has made progress.
    pub(super) fn note_handoff_step(&mut self) {
        self.reshard.collections.handoff_steps.push(self.now);
        let pause = 4 * self.commit_time();
        (0..CLIENTS).for_each(|client| self.pause_collection_client(client, self.now, pause));
    }

    /// Reads every object. Each read must succeed.
    pub(super) fn read_all_collections(&mut self) {
        let state = &mut self.reshard.collections;
        state.unread = (0..state.objects.len()).collect();
        (0..CLIENTS).for_each(|client| self.pause_collection_client(client, self.now, 0));
    }

    pub(super) fn check_collections(&self) -> CheckResult {
        let state = &self.reshard.collections;
        let timing = self.plan.faults.is_empty().then_some(&state.handoff_steps[..]);
        state.objects.iter().try_for_each(|object| checks::check(object, timing))
    }
}
