//! Runs batches on the leader, and turns their changes into [write sets](super::write_set).
//!
//! They run on a *draft*: a copy of the replica that is never committed. It has the pinned state,
//! and on top of it the write sets in flight. Only the evaluator sees it, and every reply comes
//! from a committed write set. So nobody learns of a change that is then lost.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use engine::{Entry as LogEntry, Evaluation, Evaluator, LogId, ReadFailure, Splits};

use super::Machine;
use super::apply::Applier;
use super::pauses::PinOrder;
use super::write_set::WriteSet;
use crate::changes::Changes;
use crate::plant::Plant;
use crate::registry::RunningGuard;
use crate::storage::Snapshot;
use crate::sync::lock;
use crate::wire::{self, Class, Entry, SPLIT_PREFIX};

/// A kept draft is built again once it has this many write sets for each that is in flight.
const KEPT_RATIO_MAX: usize = 3;

/// The draft of a range's last evaluation, until its write sets are applied. It saves the next
/// evaluation from decoding them.
#[derive(Clone, Default)]
pub(super) struct KeptDraft(Arc<Mutex<Option<Box<Draft>>>>);

impl KeptDraft {
    pub(super) fn release_if_applied(&self, applied: u64) {
        let _applied = lock(&self.0).take_if(|draft| draft.machine.progress.applied <= applied);
    }
}

struct Draft {
    machine: Machine,
    /// Those of its write sets. They give the same state on a database that has the first few.
    changes: Changes,
    write_sets: usize,
    /// The entry of the last write set.
    last: Bytes,
}

impl Machine {
    /// `snapshot` must have the current state.
    pub(super) fn evaluator_on(&self, snapshot: Box<dyn Snapshot>) -> Evaluator {
        let (changes, write_sets, last) = Default::default();
        let base = Box::new(Draft { machine: self.draft(), changes, write_sets, last });
        let kept = self.kept_draft.clone();
        Box::new(move |evaluation| {
            let damage = base.machine.damage.clone();
            let result = damage.require_none().and_then(|()| {
                let earlier = lock(&kept.0).take();
                let draft = evaluate(base, earlier, &*snapshot, evaluation);
                damage.check(draft).map(|draft| *lock(&kept.0) = draft)
            });
            Ok(result.map_err(ReadFailure::new)?)
        })
    }

    fn draft(&self) -> Self {
        let (recent, detached, kept_draft) = Default::default();
        Self {
            store: self.store.clone(),
            descriptor: Arc::clone(&self.descriptor),
            progress: self.progress.clone(),
            items: self.items.draft(),
            recent,
            splits: Splits::new(SPLIT_PREFIX),
            detached,
            gauges: Arc::clone(&self.gauges),
            damage: self.damage.clone(),
            kept_draft,
            ..*self
        }
    }
}

/// Returns the draft with the new write sets, unless no later evaluation can use it.
fn evaluate(
    base: Box<Draft>,
    earlier: Option<Box<Draft>>,
    snapshot: &dyn Snapshot,
    evaluation: &mut Evaluation,
) -> io::Result<Option<Box<Draft>>> {
    let (gauges, registry) =
        (Arc::clone(&base.machine.gauges), Arc::clone(base.machine.store.registry()));
    let running = gauges.activity().begin_evaluation(registry.supervisor());
    let snapshot = running.watch(snapshot);

    let in_flight = if Plant::InFlightIgnored.is_enabled() { &[] } else { evaluation.in_flight() };
    let (mut draft, missing) = match earlier.and_then(|it| Some((it.lacks(in_flight)?, it))) {
        Some((missing, earlier)) => {
            // The replica would otherwise have to copy its locks to change them.
            drop(base);
            (earlier, missing)
        }
        None => (base, in_flight),
    };
    missing.iter().try_for_each(|entry| draft.follow(entry, &snapshot, &running))?;

    while let Some(write) = evaluation.next_write() {
        match draft.run(&write, &snapshot, &running, evaluation) {
            Ok(true) if running.is_spent() => break,
            Ok(true) => {}
            Ok(false) => return Ok(None),
            // Its result is no longer wanted, and its reads fail for that reason.
            Err(_) if running.expired_call().is_some() => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(draft).filter(|draft| draft.write_sets > 0))
}

impl Draft {
    /// Returns the entries after its last write set, if that is in flight and the draft is small.
    /// Equal bytes would not do, because a dropped write set may have had other predecessors.
    fn lacks<'a>(&self, in_flight: &'a [LogEntry]) -> Option<&'a [LogEntry]> {
        let place = in_flight.iter().rposition(|it| std::ptr::eq(&it.data[..], &self.last[..]))?;
        (self.write_sets <= KEPT_RATIO_MAX * in_flight.len()).then(|| &in_flight[place + 1..])
    }

    /// Adds an entry that is in flight.
    fn follow(
        &mut self,
        LogEntry { id, data, .. }: &LogEntry,
        snapshot: &dyn Snapshot,
        running: &RunningGuard<'_>,
    ) -> io::Result<()> {
        if !matches!(entry_of(data), Some((_, Entry::WriteSet { .. }))) {
            return Ok(());
        }
        self.apply(*id, data, snapshot, running)?;
        self.finish(data.clone());
        Ok(())
    }

    /// Proposes the entry for a write. Returns whether further writes can follow it.
    fn run(
        &mut self,
        write: &Bytes,
        snapshot: &dyn Snapshot,
        running: &RunningGuard<'_>,
        evaluation: &mut Evaluation,
    ) -> io::Result<bool> {
        let Some((class, Entry::Batch(_) | Entry::TimedBatch(..))) = entry_of(write) else {
            evaluation.propose(write.clone());
            return Ok(true);
        };
        let before = self.machine.progress.clone();
        let (reply, pin) = self.apply(evaluation.next_id(), write, snapshot, running)?;
        let (progress, changes) = ([&before, &self.machine.progress], self.machine.items.staged());
        let entry = WriteSet { class, progress, pin, changes, reply: &reply }.propose(evaluation);
        Ok(entry.map(|entry| self.finish(entry)).is_some())
    }

    /// Stages the changes of an entry. Returns its reply, and the pin that it asks for.
    fn apply(
        &mut self,
        id: LogId,
        entry: &[u8],
        snapshot: &dyn Snapshot,
        running: &RunningGuard<'_>,
    ) -> io::Result<(Vec<u8>, Option<PinOrder>)> {
        let (snapshot, mut reply) = (self.changes.over(snapshot), Vec::new());
        let mut applier = Applier::new(&mut self.machine, &snapshot, None, running);
        applier.apply(id, entry, &mut reply)?;
        Ok((reply, applier.pin_order))
    }

    /// Adds the staged changes, which are those of `entry`.
    fn finish(&mut self, entry: Bytes) {
        self.changes.extend(self.machine.items.take_staged());
        (self.write_sets, self.last) = (self.write_sets + 1, entry);
    }
}

fn entry_of(command: &[u8]) -> Option<(Class, Entry)> {
    let (class, mut body) = Class::of(command)?;
    Some((class, wire::take(&mut body)?))
}
