//! Reads the keys at each cut as a backup does, and adds the reads to the histories.
//!
//! The cuts are prefixes of one order, so a single replay of each group's log passes them all.

use std::collections::BTreeMap;

use engine::{ApplyBatch, Cut, GroupId, Index, Replies, StateMachine};
use flaredb::kv::{CutTransactions, Kv};
use flaredb::resp::reply::Reply;
use flaredb::slots::{SlotMap, SlotRange, SlotSet};

use super::Count;
use super::cells::WRONG_TYPE;
use super::command::{Command, FIELDS};
use super::objects::{Object, Operation, Outcome};
use crate::Nanos;
use crate::boot::CLUSTER;
use crate::cluster::Cluster;
use crate::reshard::ownership::{Contents, contents};

/// A cut is not added to the history of an object that has been unused for this long.
const UNUSED: Nanos = 500 * crate::NANOS_PER_MS;

pub(super) struct TakenCut {
    started: Nanos,
    ended: Nanos,
    /// The number of commands in it, counted over all groups that have ever existed.
    position: u64,
    indexes: Vec<(GroupId, Index)>,
}

/// The reply that a read would get from these contents.
fn evaluate(command: &Command, names: &[String], contents: &Contents) -> Reply {
    // A string is one field without a name.
    let field = |key: &usize, name: &str| {
        let found = contents.get(&names[*key])?.1.iter().find(|(field, ..)| field == name);
        found.map(|(_, value, _)| Reply::Bulk(value.clone().into_bytes()))
    };
    let all = |values: Vec<Option<Reply>>| {
        Reply::Array(values.into_iter().map(|value| value.unwrap_or(Reply::Nil)).collect())
    };
    match command {
        Command::GetMany(keys) => all(keys.iter().map(|key| field(key, "")).collect()),
        Command::GetFields(key) if field(key, "").is_some() => Reply::Error(WRONG_TYPE.to_vec()),
        Command::GetFields(key) => all(FIELDS.map(|name| field(key, name)).into()),
        _ => unreachable!("{command:?} does not read a whole object"),
    }
}

/// The keys of all groups, with the committed transactions completed, and how many were locked.
fn complete(groups: &[&Kv]) -> (Contents, usize) {
    let (mut all, mut locked) = (Contents::new(), 0);
    let (mut transactions, slots) = (CutTransactions::default(), SlotRange::ALL.into());
    for kv in groups {
        let own = contents(kv, &kv.ownership().slots());
        all.extend(own.into_iter().filter(|(key, _)| !kv.is_locked(key.as_bytes())));
        locked += kv.transaction_stats().locked_keys as usize;
        transactions.add(kv);
    }
    all.extend(contents(&transactions.finish(), &slots));
    (all, locked)
}

impl TakenCut {
    /// Whether clients used the object at about the time of the cut.
    fn is_near(&self, object: &Object) -> bool {
        let by_clients = object.history().iter().filter(|o| o.client.is_some());
        by_clients.map(|o| o.started).any(|at| at <= self.ended && self.started <= at + UNUSED)
    }

    fn read(&self, object: &Object, contents: &Contents) -> Operation {
        let request = object.read();
        let replies = request.commands.iter().map(|read| evaluate(read, object.names(), contents));
        let outcome = Outcome::Done(self.ended, replies.collect());
        Operation { client: None, request, started: self.started, outcome, pipeline: None }
    }
}

impl Cluster {
    pub(in crate::reshard) fn keep_cut(&mut self, cut: &Cut, started: Nanos, position: u64) {
        let indexes = cut.groups().iter().map(|at| (at.group, at.last.index)).collect();
        self.reshard.transactions.cuts.push(TakenCut {
            started,
            ended: self.now,
            position,
            indexes,
        });
    }

    pub(super) fn read_cuts(&mut self) {
        let (state, check) = (&mut self.reshard.transactions, self.reshard.ownership.borrow());
        let initial = SlotMap::new(self.plan.groups as usize);
        // Each group's state, and the number of entries in it.
        let mut replayed: BTreeMap<GroupId, (Kv, usize)> = BTreeMap::new();
        state.cuts.sort_by_key(|cut| cut.position);
        for cut in &state.cuts {
            for (group, index) in &cut.indexes {
                let create = || (Kv::for_group(*group, initial, CLUSTER), 0);
                let (kv, applied) = replayed.entry(*group).or_insert_with(create);
                let log = check.log(*group);
                let end = log.partition_point(|entry| entry.id.index <= *index);
                kv.apply(&mut ApplyBatch::new(&log[*applied..end], &mut Replies::default()));
                *applied = end;
            }
            let groups = Vec::from_iter(cut.indexes.iter().map(|(group, _)| &replayed[group].0));
            let unowned = |rest: SlotSet, kv: &&Kv| rest.difference(&kv.ownership().slots());
            if !groups.iter().fold(SlotRange::ALL.into(), unowned).is_empty() {
                // Its coordinator did not know an unreachable group. A backup rejects such a cut.
                state.counts.add(Count::IncompleteCuts);
                continue;
            }
            let (contents, locked) = complete(&groups);
            state.counts.add(Count::CutsRead);
            (0..locked).for_each(|_| state.counts.add(Count::LockedInCut));
            for object in 0..state.objects.all().len() {
                let object = state.objects.get_mut(object);
                if cut.is_near(object) {
                    object.record(cut.read(object, &contents));
                }
            }
        }
    }
}
